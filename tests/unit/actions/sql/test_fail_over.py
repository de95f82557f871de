"""A failover group fails over to a named region, once."""

import asyncio
from dataclasses import replace
from typing import Any

import pytest
from support.fake_reads import context

from drengine.actions.action import InProgress
from drengine.actions.rules.failover import has_access, has_failed_over
from drengine.actions.sql.fail_over import FAIL_OVER, observe_failover
from drengine.common.errors import AzureError, GuardError
from drengine.common.traits import Trait
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.estate.azure_resources import Database, FailoverGroup
from drengine.runbook.types.findings import Severity, all_hold

WEST, NORTH = "westeurope", "northeurope"
JOB = Operation(OperationKind.ARM, "https://management.azure.com/job", "1")


def member(name: str, region: str) -> dict[str, str]:
    return {"id": f"/{name}", "name": name, "resource_group": f"rg-{name}", "location": region}


GROUP = {
    "name": "fog",
    "failover_group": {"name": "fog", "resource_group": "rg-a"},
    "members": [member("a", WEST), member("b", NORTH)],
}


class Azure:
    """One failover group whose primary is in the west; what is sent is kept."""

    def __init__(self, primary: str = WEST, refuses: str = "", sick: str = "") -> None:
        self.primary, self.refuses, self.sick = primary, refuses, sick
        self.sql = self.operations = self
        self.sent: list[Any] = []

    async def failover_groups(self, instances: Any) -> list[FailoverGroup]:
        (one,) = instances
        role = "Primary" if one.location == self.primary else "Secondary"
        place = (one.resource_group, one.location)
        return [FailoverGroup("id", "FOG", *place, role, "CATCH_UP", "/a", "/b")]

    async def inaccessible(self, instance: str) -> list[Database]:
        return [Database("hr", "Inaccessible")] if instance == self.sick else []

    async def start_failover(self, seen: FailoverGroup, *, data_loss: bool) -> Operation:
        self.sent.append((seen.resource_group, seen.location, data_loss))
        if self.refuses:
            raise AzureError("refused", status=400, service_code=self.refuses)
        self.primary = seen.location
        return JOB

    async def poll(self, _: Operation) -> OperationStatus:
        return OperationStatus(OperationState.RUNNING)


def asked(azure: Azure, to: str = "North Europe", **more: Any) -> Any:
    values = {"group": GROUP, "to": to, **more}
    return context(azure, values=values)


@pytest.mark.parametrize("data_loss", [False, True])
def test_the_region_of_the_secondary_is_asked_and_has_the_primary_then(data_loss: bool) -> None:
    azure = Azure()
    ctx = asked(azure, data_loss=data_loss)
    assert asyncio.run(FAIL_OVER.start(ctx)) == JOB
    assert azure.sent == [("rg-b", NORTH, data_loss)]
    seen = asyncio.run(FAIL_OVER.verify(ctx))
    assert all_hold(seen.findings)
    assert seen.outputs == {"primary": "/b", "region": NORTH}


def test_nothing_is_sent_where_the_region_has_the_primary_already() -> None:
    azure = Azure(primary=NORTH)
    assert asyncio.run(FAIL_OVER.start(asked(azure))) == {"primary": "/b", "region": NORTH}
    assert azure.sent == []


def test_a_refusal_because_the_region_has_become_the_primary_is_no_failure() -> None:
    azure = Azure(refuses="InstanceFailoverGroupFailoverRequestOnPrimary")
    assert asyncio.run(FAIL_OVER.start(asked(azure))) == {"primary": "/b", "region": NORTH}
    with pytest.raises(AzureError):
        asyncio.run(FAIL_OVER.start(asked(Azure(refuses="PlannedFailoverTimedOut"))))


def test_a_failover_under_way_is_waited_for() -> None:
    ctx = context(Azure(), values={"group": GROUP, "to": NORTH}, operation=JOB)
    assert isinstance(asyncio.run(FAIL_OVER.probe(ctx)), InProgress)


@pytest.mark.parametrize(
    ("group", "to", "why"),
    [
        (GROUP, "uksouth", "has no instance in uksouth; nothing was sent"),
        ({**GROUP, "failover_group": None}, NORTH, "is in no failover group"),
        ({**GROUP, "failover_group": {"name": "old"}}, NORTH, "is gone now"),
    ],
)
def test_what_cannot_fail_over_is_refused(group: Any, to: str, why: str) -> None:
    with pytest.raises(GuardError, match=why):
        asyncio.run(FAIL_OVER.probe(context(Azure(), values={"group": group, "to": to})))


def test_the_command_for_it_names_the_region_of_the_new_primary() -> None:
    text = FAIL_OVER.manual(asked(Azure(), data_loss=True))
    assert text == (
        "az sql instance-failover-group set-primary -g rg-b -l northeurope -n fog --allow-data-loss"
    )


@pytest.mark.parametrize(
    ("sick", "data_loss", "may"),
    [("", False, True), ("/a", False, False), ("/a", True, True), ("/b", True, False)],
)
def test_inaccessible_databases_get_their_key_back_first(
    sick: str, data_loss: bool, may: bool
) -> None:
    """Those of a lost primary count only where it is to take part."""
    ctx = asked(Azure(sick=sick), data_loss=data_loss)
    facts = {"failover": asyncio.run(observe_failover(ctx))}
    assert all_hold(has_access(facts, ctx)) is may
    assert not all_hold(has_failed_over(facts, ctx))


def test_a_group_that_was_left_out_is_not_failed_over_by_the_plan_of_an_earlier_release() -> None:
    left_out = [GROUP["members"][1]["id"].lower()]
    ctx = replace(asked(Azure(), data_loss=True), left_without_key=lambda: left_out)
    with pytest.raises(GuardError, match="was left out") as refusal:
        asyncio.run(FAIL_OVER.before(ctx))
    assert Trait.KEY_MISSING in refusal.value.traits


@pytest.mark.parametrize(("sends", "warnings"), [(0, 1), (1, 0)])
def test_a_failover_that_someone_else_has_made_is_a_deviation(sends: int, warnings: int) -> None:
    ctx = replace(asked(Azure(primary=NORTH)), sends=sends)
    findings = asyncio.run(FAIL_OVER.verify(ctx)).findings
    assert all_hold(findings)
    assert sum(finding.severity is Severity.WARN for finding in findings) == warnings
