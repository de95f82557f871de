"""An invalid input is refused before the first question."""

import pytest

from drengine.common.errors import InputError
from drengine.common.times import utc_ms
from drengine.estate.hsm.lineage import Lineage, succession
from drengine.recover.planner.questions import check_backup, check_values

BEGAN_MS = utc_ms("2026-12-01T02:00:00.000Z")
CONTAINER = "https://backups.blob.core.windows.net/hsm"


@pytest.mark.parametrize(
    ("given", "why"),
    [
        ({"locaton": "westeurope"}, "unknown input 'locaton'; did you mean 'location'?"),
        ({"location": "west-europe!"}, "expected a region such as westeurope"),
        ({"container_url": "contosobackups/hsm"}, "expected an https URL"),
    ],
)
def test_an_input_that_does_not_fit_is_refused_before_azure_is_asked(given, why):
    check_values({"hsm": "prod", "target_hsm": "prod2", "incident_at": "now", "sd_file": "x"}, 0)
    with pytest.raises(InputError) as caught:
        check_values(given, 0)
    assert why in caught.value.message
    assert "runbook" not in caught.value.message


def test_a_backup_of_another_hsm_is_refused_before_anything_is_asked():
    folder = "mhsm-{}-2026120101000000"
    for fits in ("latest", folder.format("PROD"), f"{CONTAINER}/{folder.format('prod')}/"):
        check_backup({"backup": fits}, "prod", Lineage())
    with pytest.raises(InputError, match="is not a backup of prod"):
        check_backup({"backup": folder.format("prod-dr")}, "prod", Lineage())


def test_a_backup_of_a_predecessor_may_be_named_only_from_before_the_succession():
    lineage = succession("prod", "old", BEGAN_MS)
    check_backup({"backup": "mhsm-old-2026120101000000"}, "prod", lineage)
    with pytest.raises(InputError):
        check_backup({"backup": "mhsm-old-2026120103000000"}, "prod", lineage)
