"""A recovery shows earlier failovers, says when to fail back, and names the listener that is lost."""

import asyncio
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context

from drengine.actions.rules.failover import check_earlier_failovers
from drengine.actions.sql import group_history
from drengine.actions.sql.databases import REEVALUATE, find_secondaries
from drengine.actions.sql.group_history import FORCED, PLANNED, observe_group_history
from drengine.actions.sql.lost_settings import LOST_SETTINGS, lost_listener
from drengine.common.errors import AzureError, NotAuthorized
from drengine.common.times import instant_ms, utc_seconds
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.engine.state.run import LOST_LISTENERS
from drengine.estate.azure_resources import Database, FailoverGroup, Instance, KeyLoss
from drengine.estate.consumers.fail_back import (
    ROLE_MISMATCH,
    FailBack,
    GroupHistory,
    LoggedFailover,
    decide_fail_back,
)
from drengine.estate.consumers.listeners import LOST_AFTER
from drengine.runbook.types.findings import Severity

A, B = (
    f"/subscriptions/s{x}/resourceGroups/rg{x}/providers/Microsoft.Sql/managedInstances/{x}"
    for x in "ab"
)
REGIONS = {A: "west", B: "north"}
NOW = 1_795_000_000_000
RECORDED, BEFORE, LOST, AFTER = (utc_seconds(NOW - hours * 3_600_000) for hours in (9, 3, 2, 1))
JUST_NOW = utc_seconds(NOW - 60_000)
VIEW = {"name": "fog", "role": "Primary", "primary": A, "secondary": B}
INVENTORY = {"taken_at": RECORDED, "failover_groups": [VIEW]}
TO_A = "az sql instance-failover-group set-primary -g rga --subscription sa -l west -n fog"
FAILBACK = f"{TO_A} --allow-data-loss"
LINK_BROKEN = "ManagedInstanceNoConditionToMakeDatabaseAccessible"


@dataclass
class Azure:
    """By default, the group was forced over to B after both members had lost their key."""

    primary: str = B
    down: tuple[str, ...] = (A, B)
    log: Any = field(default_factory=lambda: {FORCED: AFTER})
    log_back: Any = field(default_factory=dict)  # failovers to A
    lost_at: str = LOST
    healed_at: str = ""
    error_code: str = LINK_BROKEN

    @property
    def cloud(self) -> Any:
        return SimpleNamespace(sql=self, resources=self, operations=self)

    async def logged(self, group: str, operations: tuple[str, ...], since: str) -> list[Any]:
        if isinstance(self.log, Exception):
            raise self.log
        log, region = (self.log, "north") if group.endswith("rgb") else (self.log_back, "west")
        fog = f"{group}/locations/{region}/instanceFailoverGroups/fog"
        return [(name, fog, log[name]) for name in operations if log.get(name, "") >= since]

    async def failover_groups(self, near: list[Instance]) -> list[FailoverGroup]:
        role = "Primary" if near[0].id == self.primary else "Secondary"
        return [FailoverGroup("/fog", "fog", "rg", "", role, "", A, B)] if self.primary else []

    async def get(self, instance: str) -> Instance:
        host = f"{instance[-1]}.zone.database.windows.net"
        return Instance(instance, instance[-1], "rg", REGIONS[instance], "", "", host, ())

    async def databases(self, instance: str) -> list[Database]:
        return [Database("hr", "Inaccessible" if instance in self.down else "Online")]

    async def inaccessible(self, instance: str) -> list[Database]:
        return await self.databases(instance) if instance in self.down else []

    async def losses(self, *_: str) -> list[KeyLoss]:
        return [
            KeyLoss(name, "hr", self.lost_at, False, self.healed_at)
            for name in "ab"
            if self.lost_at
        ]

    async def protector(self, _: str) -> Any:
        return SimpleNamespace(uri="")

    async def backups(self, _: Instance) -> list[Any]:
        return []

    async def retention(self, *_: str) -> dict[str, str]:
        return {}

    async def poll(self, _: Operation) -> OperationStatus:
        return OperationStatus(OperationState.FAILED, error_code=self.error_code)


def member(instance: str, role: str) -> dict[str, Any]:
    return {
        "id": instance,
        "name": instance[-1],
        "resource_group": "rg",
        "location": REGIONS[instance],
        "fqdn": f"{instance[-1]}.zone.database.windows.net",
        "role": role,
        "databases": [{"name": "hr", "status": "Inaccessible"}],
    }


def planned_group(primary: str) -> dict[str, Any]:
    members = [member(primary, "Primary"), member(A if primary == B else B, "Secondary")]
    return {"name": "fog", "failover_group": {"name": "fog"}, "members": members}


def finding_at_gate(azure: Azure, group: Any = None, inventory: Any = INVENTORY):
    plan = {"groups": [group or planned_group(azure.primary)]}
    ctx = context(azure.cloud, inventory=inventory, plan=plan)
    facts = {"group-history": asyncio.run(observe_group_history(ctx))}
    (finding,) = check_earlier_failovers(facts, ctx)
    assert finding.holds
    return finding


@pytest.mark.parametrize(
    ("known", "decision"),
    [
        ({"forced_at": AFTER, "lost_at": (LOST,)}, FailBack.NOW),
        ({"forced_at": AFTER, "lost_at": (LOST,), "unread": "refused"}, FailBack.ORDER_UNKNOWN),
        ({"forced_at": BEFORE, "lost_at": (LOST,)}, FailBack.WOULD_LOSE_WRITES),
        ({"planned_at": BEFORE, "lost_at": ("",)}, FailBack.WOULD_LOSE_WRITES),
        ({"forced_at": AFTER}, FailBack.WOULD_LOSE_WRITES),
        ({"lost_at": (LOST,)}, FailBack.ORDER_UNKNOWN),
        ({"forced_at": AFTER, "lost_at": (LOST, "")}, FailBack.ORDER_UNKNOWN),
        ({"forced_at": LOST, "lost_at": (BEFORE, AFTER)}, FailBack.ORDER_UNKNOWN),
        ({"forced_at": AFTER, "lost_at": (LOST,), "is_written_off": True}, FailBack.IMPOSSIBLE),
        ({"forced_at": AFTER, "roles_differ": False}, FailBack.NOT_NEEDED),
    ],
)
def test_only_a_failover_after_the_loss_of_the_key_is_undone(known, decision):
    turned = GroupHistory("fog", A, B, "west", RECORDED, roles_differ=True, is_log_settled=True)
    logged = tuple(
        LoggedFailover(known[at], B) for at in ("forced_at", "planned_at") if at in known
    )
    assert decide_fail_back(replace(turned, logged=logged, **known)) is decision


def test_the_gate_has_the_failback_in_the_region_and_subscription_of_the_recorded_primary():
    finding = finding_at_gate(Azure())
    assert AFTER in finding.message
    assert finding.advice.startswith(f"{FAILBACK}   # fails back")


def test_a_failback_is_conditional_while_the_log_lacks_the_order_of_events():
    assert finding_at_gate(Azure(lost_at="")).advice.startswith(f"{FAILBACK}   # ONLY if")


@pytest.mark.parametrize("azure", [Azure(healed_at=AFTER), Azure(log={FORCED: JUST_NOW})])
def test_a_loss_that_healed_or_whose_healing_may_not_be_logged_yet_proves_no_order(azure):
    assert finding_at_gate(azure).advice.startswith(f"{FAILBACK}   # ONLY if a ")


TO_B = "az sql instance-failover-group set-primary -g rgb --subscription sb -l north -n fog"
FAILBACK_TO_B = f"{TO_B} --allow-data-loss"
FORCED_TO_RECORDED_ROLES = Azure(primary=A, log={PLANNED: BEFORE}, log_back={FORCED: AFTER})


def test_the_failback_goes_to_the_primary_at_the_loss_and_not_to_the_recorded_one():
    advice = finding_at_gate(FORCED_TO_RECORDED_ROLES).advice
    assert advice.startswith(f"{FAILBACK_TO_B}   # fails back")


def test_after_that_failback_nobody_is_told_to_undo_it():
    azure = Azure(log={PLANNED: BEFORE, FORCED: JUST_NOW}, log_back={FORCED: AFTER})
    assert finding_at_gate(azure).advice.startswith("Don't force it back")


def test_a_second_failover_that_only_the_roles_show_leaves_the_order_unknown():
    advice = finding_at_gate(Azure(primary=A, log={PLANNED: BEFORE})).advice
    assert advice.startswith(f"{FAILBACK_TO_B}   # ONLY if b ")


def test_after_a_forced_failover_of_a_group_that_is_gone_neither_side_may_be_dropped():
    survivor = {"members": [member(A, "Standalone")]}
    advice = finding_at_gate(Azure(primary="", log={FORCED: BEFORE}), survivor).advice
    assert "databases of b or a" in advice


def test_a_group_that_is_gone_is_not_failed_back():
    survivor = {"members": [member(A, "Standalone")]}
    assert "fail" not in finding_at_gate(Azure(primary="", log={FORCED: BEFORE}), survivor).advice


@pytest.mark.parametrize("azure", [Azure(), Azure(lost_at="")])
def test_a_failback_says_what_to_do_if_azure_refuses_it(azure):
    assert "drop nothing" in finding_at_gate(azure).advice


@pytest.mark.parametrize("azure", [Azure(log={FORCED: BEFORE}), Azure(down=(A,))])
def test_a_new_primary_that_has_served_is_never_forced_back(azure):
    advice = finding_at_gate(azure).advice
    assert "sqlmi-planned-failover" in advice
    assert "set-primary" not in advice


def test_nobody_is_told_to_fail_back_to_an_instance_that_is_written_off():
    survivor = {"members": [member(B, "Standalone")], "written_off": {"partner": A}}
    finding = finding_at_gate(Azure(), survivor)
    assert AFTER in finding.message
    assert "set-primary" not in finding.advice


def test_without_a_record_of_the_roles_a_failback_after_the_plan_is_not_undone():
    finding = finding_at_gate(Azure(primary=A), planned_group(B), inventory={})
    assert finding.severity is Severity.WARN
    assert "set-primary" not in finding.advice


def test_a_forced_failover_is_shown_although_the_roles_are_as_recorded():
    finding = finding_at_gate(Azure(primary=A))
    assert AFTER in finding.message
    assert "set-primary" not in finding.advice


@pytest.mark.parametrize(
    ("log", "severity"),
    [
        ({}, Severity.OK),
        (NotAuthorized("refused", status=403), Severity.WARN),
        (AzureError("busy", transient=True), Severity.WARN),
    ],
)
def test_a_log_that_cannot_be_read_is_a_warning(log, severity):
    assert finding_at_gate(Azure(primary=A, log=log)).severity is severity


def test_a_planned_failover_and_its_planned_failback_need_no_warning():
    azure = Azure(primary=A, log={PLANNED: BEFORE}, log_back={PLANNED: LOST}, lost_at="")
    assert finding_at_gate(azure).severity is Severity.OK


def test_a_log_that_does_not_respond_is_a_warning(monkeypatch):
    monkeypatch.setattr(group_history, "_READ_SECONDS", 0)
    monkeypatch.setattr(Azure, "logged", lambda *_: asyncio.Event().wait())
    assert finding_at_gate(Azure(primary=A)).severity is Severity.WARN


@pytest.mark.parametrize(
    ("azure", "inventory", "hint"),
    [
        (Azure(), INVENTORY, FAILBACK),
        (Azure(log={}), INVENTORY, FAILBACK),
        (FORCED_TO_RECORDED_ROLES, INVENTORY, FAILBACK_TO_B),
        (Azure(log={}, error_code=ROLE_MISMATCH), {}, FAILBACK),
        (Azure(log={FORCED: BEFORE}), INVENTORY, ""),
        (Azure(primary=A, log={}), INVENTORY, ""),
    ],
)
def test_a_failed_revalidation_names_the_failback_only_where_it_can_help(azure, inventory, hint):
    values, before = {"group": planned_group(azure.primary)}, {"instance": azure.primary}
    ctx = context(azure.cloud, inventory=inventory, values=values, before=before)
    status = asyncio.run(REEVALUATE.poll(ctx, Operation(OperationKind.ARM, "https://job", "1")))
    assert (status.state, status.hint.partition("   #")[0]) == (OperationState.FAILED, hint)


@pytest.mark.parametrize(("last_code", "is_repeated"), [("", False), ("NeverSeenCode", True)])
def test_a_revalidation_with_an_unknown_code_is_repeated_before_a_forced_failback(
    last_code, is_repeated
):
    cloud = Azure(error_code="NeverSeenCode").cloud
    given = {"values": {"group": planned_group(B)}, "before": {"instance": B}}
    inputs = {"target_hsm": "", "source_hsm": ""}
    ctx = context(cloud, inventory=INVENTORY, inputs=inputs, last_code=last_code, **given)
    status = asyncio.run(REEVALUATE.poll(ctx, Operation(OperationKind.ARM, "https://job", "1")))
    assert bool(status.patience_ms) is not is_repeated
    assert (FAILBACK in status.hint) is is_repeated
    assert ("hasn't replicated are lost" in status.hint) is is_repeated


@pytest.mark.parametrize(("lost_at", "earliest"), [(LOST, LOST), ("", RECORDED)])
def test_a_group_that_was_gone_before_the_plan_is_dated_no_later_than_its_loss(lost_at, earliest):
    azure = Azure(primary="", down=(B,), log={}, lost_at=lost_at)
    ctx = context(azure.cloud, inventory=INVENTORY, values={"groups": ALONE})
    assert asyncio.run(LOST_SETTINGS.verify(ctx)).outputs[LOST_AFTER] == {
        "fog": instant_ms(earliest)
    }


@pytest.mark.parametrize(("down", "secondary"), [((B,), B), ((A,), A), ((A, B), A)])
def test_after_a_failback_and_a_late_heal_the_member_that_healed_is_the_primary(down, secondary):
    ctx = context(Azure(primary="", down=down).cloud, inventory=INVENTORY)
    assert asyncio.run(find_secondaries(ctx, [planned_group(B)])) == {secondary.lower()}


def listeners_after(azure: Azure, *groups: dict[str, Any]) -> list[tuple[str, str]]:
    ctx = context(azure.cloud, inventory=INVENTORY, values={"groups": groups})
    rows = asyncio.run(LOST_SETTINGS.verify(ctx)).outputs.get(LOST_LISTENERS, ())
    return [(row["listener"], row["use_host"]) for row in rows]


LISTENER, HOST = "fog.zone.database.windows.net", "a.zone.database.windows.net"
ALONE = [{"failover_group": None, "members": [member(it, "Standalone")]} for it in (A, B)]


@pytest.mark.parametrize(
    ("azure", "groups", "listeners"),
    [
        (Azure(primary=A, down=()), [planned_group(A)], []),
        (Azure(primary="", down=(B,)), [planned_group(A)], [(LISTENER, HOST)]),
        (Azure(primary="", down=(B,)), [planned_group(B)], [(LISTENER, HOST)]),
        (Azure(primary="", down=(A, B)), [planned_group(A)], [(LISTENER, "")]),
        (Azure(primary="", down=(B,), log={}), ALONE, [(LISTENER, HOST)]),
        (Azure(primary="", down=()), ALONE, [(LISTENER, "")]),
    ],
)
def test_a_lost_group_is_a_lost_listener_and_only_a_serving_primary_is_named(
    azure, groups, listeners
):
    assert listeners_after(azure, *groups) == listeners


def test_a_primary_that_cannot_be_read_is_not_said_to_work(monkeypatch):
    async def refuse(*_):
        raise NotAuthorized("refused", status=403)

    monkeypatch.setattr(Azure, "get", refuse)
    ctx = context(Azure().cloud, inventory={"instances": [member(A, "Primary")]})
    listener = asyncio.run(lost_listener(ctx, "fog", A))
    assert (listener.listener, listener.use_host) == (LISTENER, "")
