"""Report, seal and verify a run through `evidence.operations`, without the command line."""

from __future__ import annotations

import pytest

from drengine.common.errors import InputError, UsageError
from drengine.common.times import DAY_MS
from drengine.engine.state.notes import SEALED
from drengine.estate.recovery.outcome import Verdict
from drengine.evidence.operations.compare import trends
from drengine.evidence.operations.verify import verify
from drengine.host.home import Home
from drengine.protect.readiness.assess import ReadinessRequest, assess_readiness
from drengine.runs.reports.report import write_report
from drengine.runs.reports.seal import SealOptions, seal


@pytest.fixture
def home(tmp_path):
    return Home(tmp_path / "home", user="ada")


@pytest.fixture
def run(home, tell, cast):
    with home.open() as store:
        return tell.recover(tell.Story(store, tell.make_plan(), cast=cast)).run


def test_a_report_verifies_but_not_as_a_sealed_bundle(home, run, cast, tmp_path):
    folder = write_report(home, run, tmp_path / "evidence")
    report = verify(folder)
    assert (report.problems, report.facts.verdict) == ((), Verdict.RECOVERED)
    assert len(verify(folder, cast.trust).problems) == 1


def test_a_sealed_run_is_marked_and_verifies_only_with_a_trust_folder(home, run, cast, tmp_path):
    folder = seal(home, run, cast.sealer, tmp_path / run, SealOptions())
    assert verify(folder, cast.trust).problems == ()
    with home.open() as store:
        assert store.get_document(run, SEALED) == {"by": "operator:ada"}
    with pytest.raises(UsageError):
        verify(folder)


def test_a_recovery_is_in_the_trends_but_is_no_readiness_check(home, run):
    assert [(row["run"], row["verdict"]) for row in trends(home)] == [(run, "recovered")]
    with pytest.raises(InputError):
        assess_readiness(home, ReadinessRequest(DAY_MS, DAY_MS))
