"""The daily check withholds the deletion of an HSM that is needed again."""

from types import SimpleNamespace

import pytest

from drengine.evidence.report.readiness import ReadinessCheck, stopped_check
from drengine.protect.check.needed_hsms import explain_need
from drengine.recover.planner.stranded_consumers import Stranded

PASSED = ReadinessCheck("", "new", False, 0, ())
STOPPED = ReadinessCheck("", "new", False, 0, (stopped_check("new is gone", ""),))
INSTANCE = SimpleNamespace(name="mi")


@pytest.mark.parametrize(
    ("check", "users", "why"),
    [
        (PASSED, Stranded("old"), ""),
        (PASSED, Stranded("old", [INSTANCE]), "found that old is used by mi (SQL managed"),
        (PASSED, Stranded("old", stopped=[INSTANCE]), "found that old is used by mi"),
        (STOPPED, Stranded("old"), "couldn't confirm that the production HSM new has the keys"),
        (PASSED, None, "couldn't search for the consumers of old"),
        (PASSED, Stranded("old", unread=["a timeout"]), "yesterday's reason"),
    ],
)
def test_an_hsm_is_needed_until_a_check_finds_production_working_and_no_consumer(check, users, why):
    reason = explain_need("old", check, users, earlier="yesterday's reason")
    assert why in reason
    assert bool(reason) == bool(why)
