"""Failed reads with one passing cause are one item, with advice for that cause."""

import pytest
from support.tenant_readings import tenant_of
from support.vault_readings import healthy_vault

from drengine.common.errors import AzureError, NoResponse, OutOfTime
from drengine.estate.request_failures import SharedCause
from drengine.protect.scan.findings import Level
from drengine.protect.scan.result import judge_tenant
from drengine.protect.scan.summary import group_by_rule, state_verdict

SQL = "/subscriptions/s/resourcegroups/g/providers/microsoft.sql/managedinstances"
FAILURES = {
    "hung": NoResponse("no response", transient=True),
    "failed": AzureError("503", status=503, transient=True),
    "throttled": AzureError("429", status=429, transient=True),
    "late": OutOfTime("too late", transient=True),
    "refused": AzureError("403", status=403, service_code="AuthorizationFailed"),
}
ERRORS = {f"{SQL}/{name}": error for name, error in FAILURES.items()}


def test_each_cause_is_one_row_with_advice_of_its_own():
    tenant = tenant_of(healthy_vault(), errors=ERRORS, error_regions={f"{SQL}/hung": "northeurope"})
    rows = group_by_rule(judge_tenant(tenant).of_level(Level.UNCHECKED))
    assert {row.findings[0].shared_cause: {f.name for f in row.findings} for row in rows} == {
        SharedCause.OUTAGE: {"hung", "failed"},
        SharedCause.THROTTLING: {"throttled"},
        SharedCause.TIME_LIMIT: {"late"},
        None: {"refused"},
    }
    assert len({finding.advice for row in rows for finding in row.findings}) == len(rows)
    assert ["northeurope" in row.text for row in rows].count(True) == 1


@pytest.mark.parametrize("name", FAILURES)
def test_each_failed_read_is_still_accepted_by_its_own_id(name):
    result = judge_tenant(tenant_of(healthy_vault(), errors=ERRORS), ignored=[f"unread:{name}"])
    assert [finding.name for finding in result.ignored] == [name]


def test_a_reading_that_was_cut_off_does_not_say_that_nothing_uses_a_key():
    nothing, cut_off = (
        state_verdict(judge_tenant(tenant_of(errors=errors)))[0] for errors in ({}, ERRORS)
    )
    assert cut_off != nothing
