"""A vault that is deleted again while its repair is open is another outage."""

from support.vault_readings import VAULT, deleted_vault

from drengine.actions.access.due_repairs import list_change_dates
from drengine.actions.vault_repair.plan_vault_repairs import add_repairs, plan_repairs
from drengine.common.times import instant_ms
from drengine.estate.access.diagnose import diagnose

FIRST, SECOND = "2027-01-02T10:00:00Z", "2027-01-02T11:00:00Z"


def test_the_gate_shows_only_the_newest_deletion():
    first, second = deleted_vault(at=FIRST), deleted_vault(at=SECOND)
    repairs = add_repairs(plan_repairs(first, diagnose(first)), second, diagnose(second).causes)
    assert repairs["changes"] == [
        {"undelete": SECOND},
        {"vault_grant": ["own", f"{VAULT}/keys/tde"]},
    ]


def test_a_deletion_has_the_date_by_which_a_second_one_is_told_from_it():
    reading = deleted_vault(at=FIRST)
    dates = list_change_dates(reading, diagnose(reading).causes)
    assert dates == {"vault-deleted:kv": instant_ms(FIRST)}
