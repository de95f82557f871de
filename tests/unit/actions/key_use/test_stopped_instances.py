"""A stopped managed instance is named where it uses the HSM, and is otherwise left alone."""

import asyncio
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from support.fake_consumers import FakeConsumers
from support.fake_reads import context
from support.key_states import state_of

from drengine.actions.consumers.remedy import find_remedy
from drengine.actions.key_use.key_users import find_users, users_of
from drengine.actions.key_use.stopped_instances import instance_as_consumer, stopped_task
from drengine.actions.key_use.users_of_lost_keys import RetiringVersions, instances_needing
from drengine.actions.regions.region_lost import discover_lost_region
from drengine.actions.registry import CATALOGUE, REGISTRY
from drengine.actions.sql.compare_settings import protector_changes, set_protector_command
from drengine.actions.sql.groups import discover_groups, discover_stopped
from drengine.actions.sql.lost_copies import link_command
from drengine.actions.standby.refresh import observe_standby_users
from drengine.common.errors import AzureError, InputError
from drengine.engine.state.run import WORK_LEFT
from drengine.estate.access.verdict import VerdictReason
from drengine.estate.azure_resources import Database, Instance, InstanceKey, Protector
from drengine.estate.recovery.outcome import NOT_IN_PLAN
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.types.findings import Severity

MI = "/subscriptions/s/resourceGroups/rg/providers/Microsoft.Sql/managedInstances"
OLD, NEW = (f"https://{name}.managedhsm.azure.net/keys/tde/1" for name in ("source", "target"))
IN_VAULT = "https://other.vault.azure.net/keys/tde/1"
START = "az sql mi start -g rg --mi dev --subscription s"
PLANNED = [{"instance": f"{MI}/dev", "name": "dev", "location": "westeurope", "state": "Stopped"}]


def instance(name: str, key_id: str, state: str = "Stopped") -> Instance:
    return Instance(f"{MI}/{name}", name, "rg", "westeurope", state, "GP", "", (), {}, key_id)


def recorded(name: str, uri: str) -> dict[str, Any]:
    protector = {"uri": uri, "auto_rotation": True}
    return {**instance(name, "").to_json(), "protector": protector, "keys": [{"uri": uri}]}


@dataclass
class Sql:
    """Instances of which only the running ones show their keys and databases."""

    listed: list[Instance]
    refused: list[str] = field(default_factory=list)

    def context(self, **more: Any) -> Any:
        cloud = SimpleNamespace(sql=self, consumers=FakeConsumers())
        return context(cloud, **more)

    async def instances(self, _: str) -> list[Instance]:
        return self.listed

    async def get(self, instance_id: str) -> Instance:
        return next(listed for listed in self.listed if listed.id == instance_id)

    async def protector(self, instance_id: str) -> Protector:
        listed = await self.get(instance_id)
        if listed.state != "Ready":
            self.refused.append(listed.name)
            raise AzureError("stopped", status=400, service_code="ManagedInstanceStoppingOrStopped")
        return Protector("row", "AzureKeyVault", listed.key_id, "AA", auto_rotation=False)

    async def keys(self, instance_id: str) -> list[InstanceKey]:
        return [InstanceKey("row", "AzureKeyVault", (await self.protector(instance_id)).uri, "AA")]

    async def databases(self, _: str) -> list[Database]:
        return [Database("sales", "Online")]

    async def failover_groups(self, _: Any) -> list[Any]:
        return []


def search(sql: Sql, inventory: Any = None) -> Any:
    ctx = sql.context()
    return asyncio.run(find_users(ctx.cloud, ctx.where, "source", inventory=inventory))


@pytest.mark.parametrize("state", ["Stopping", "Stopped", "Starting"])
def test_its_own_key_id_decides_whether_it_is_a_consumer_and_it_is_no_gap(state):
    users = search(Sql([instance("dev", OLD, state), instance("other", IN_VAULT, state)]))
    assert users.names == ["SQL managed instance dev (stopped)"]
    assert (users.instances, users.gaps) == ((), ())


def test_a_starting_instance_is_not_asked_because_its_refusal_would_be_retried():
    sql = Sql([instance("other", IN_VAULT, "Starting")])
    assert (search(sql).names, sql.refused) == ([], [])


@pytest.mark.parametrize(("key_id", "protector"), [("", OLD), (NEW, NEW), (IN_VAULT, OLD)])
def test_the_inventory_shows_that_it_has_used_the_hsm_and_only_another_hsm_counts_as_newer(
    key_id, protector
):
    users = search(Sql([instance("dev", key_id)]), {"instances": [recorded("dev", OLD)]})
    assert [stopped.protector_uri for stopped in users.stopped] == [protector]


def test_the_inventory_of_another_hsm_does_not_make_it_a_consumer():
    assert search(Sql([instance("dev", NEW)]), {"instances": [recorded("dev", NEW)]}).names == []


def test_a_plan_names_a_stopped_consumer_and_has_no_group_for_any_stopped_instance():
    sql = Sql([instance("live", OLD, "Ready"), instance("dev", OLD), instance("other", IN_VAULT)])
    ctx = sql.context(values={"hsm": "source"})
    assert [group["name"] for group in asyncio.run(discover_groups(ctx))] == ["live"]
    assert asyncio.run(discover_stopped(ctx)) == PLANNED


def test_a_plan_for_only_a_stopped_instance_says_how_to_start_it():
    ctx = Sql([instance("dev", OLD)]).context(values={"hsm": "source", "only": [f"{MI}/dev"]})
    with pytest.raises(InputError, match="dev, which is stopped") as refusal:
        asyncio.run(discover_groups(ctx))
    assert refusal.value.hint.endswith(START)


@pytest.mark.parametrize(
    ("plan", "severity"), [({}, Severity.WARN), ({"retiring": {}}, Severity.BLOCK)]
)
def test_a_gate_names_it_and_only_a_key_retirement_is_refused(plan, severity):
    ctx = replace(context(None), plan={**plan, "stopped": PLANNED})
    (finding,) = REGISTRY.rules["stopped"].check({"stopped": {"instances": []}}, ctx)
    assert finding.severity is severity
    assert finding.message.startswith("dev uses the HSM, and was stopped")
    assert START in finding.advice


@pytest.mark.parametrize(
    ("step", "severity"),
    [
        ("approve-replace", Severity.WARN),
        ("approve-disable", Severity.BLOCK),
        ("unlink", Severity.BLOCK),
    ],
)
def test_a_compromised_key_is_replaced_without_it_but_not_disabled(step, severity):
    runbook = Path(__file__).parents[4] / "runbooks" / "key-retirement.yaml"
    ctx = replace(
        context(None, inputs={"compromised": True}),
        plan={"retiring": {}, "stopped": PLANNED},
        step=step,
        steps=load_runbook(runbook.read_bytes(), runbook.name, CATALOGUE).steps,
    )
    (finding,) = REGISTRY.rules["stopped"].check({"stopped": {"instances": []}}, ctx)
    assert finding.severity is severity


@pytest.mark.parametrize("was_running", [True, False])
def test_the_proof_of_databases_names_it_and_does_not_wait_for_it(was_running):
    sql = Sql([instance("live", NEW, "Ready"), instance("dev", OLD)])
    names = ["live", "dev"] if was_running else ["live"]
    groups = [{"name": name, "members": [{"id": f"{MI}/{name}"}]} for name in names]
    ctx = sql.context(values={"groups": groups}, inventory={"instances": [recorded("dev", OLD)]})
    ctx = replace(ctx, plan={"groups": groups, "stopped": [] if was_running else PLANNED})
    verified = asyncio.run(REGISTRY.actions["proof.databases"].verify(ctx))
    assert [finding.severity for finding in verified.findings] == [Severity.OK, Severity.WARN]
    assert verified.findings[1].message.endswith("stopped instances are not proved: dev")
    assert NOT_IN_PLAN not in verified.evidence


def test_a_standby_run_says_that_it_has_linked_no_key_to_it():
    ctx = Sql([instance("dev", OLD)]).context(values={"groups": []})
    (task,) = asyncio.run(REGISTRY.actions["sql.name_unlinked"].verify(ctx)).outputs[WORK_LEFT]
    assert task.startswith("dev is stopped, so no key was linked")


def test_before_keys_are_destroyed_a_stopped_consumer_blocks_and_any_other_is_a_gap():
    ctx = Sql([instance("dev", OLD), instance("other", IN_VAULT)]).context()
    users = asyncio.run(users_of(ctx, ctx.source, roles=False))
    another_key = RetiringVersions(ctx.source, "older", True, frozenset({"7"}), "7")
    assert asyncio.run(instances_needing(ctx, another_key, users)) == [
        "dev (stopped: start it, so that its keys can be read)"
    ]
    assert users.gaps == ("the SQL managed instance other is stopped, so its keys can't be read",)


@pytest.mark.parametrize(
    ("key_id", "expected"),
    [
        (NEW, {"users": ["SQL managed instance dev (stopped)"], "unread": []}),
        (OLD, {"users": [], "unread": []}),
        ("", {"users": [], "unread": ["the protector of dev, which is stopped"]}),
    ],
)
def test_a_recorded_protector_never_shows_that_a_standby_is_unused(key_id, expected):
    linked = {**recorded("dev", OLD), "keys": [{"uri": OLD}, {"uri": NEW}]}
    ctx = Sql([instance("dev", key_id)]).context(inventory={"instances": [linked]})
    assert asyncio.run(observe_standby_users(ctx)) == expected


@pytest.mark.parametrize(("region", "lost"), [("westeurope", ["dev"]), ("northeurope", [])])
def test_it_is_lost_with_its_own_region_only(region, lost):
    cloud = SimpleNamespace(hsms=SimpleNamespace(all=AsyncMock(return_value=[])))
    values = {"hsm": "source", "region": region, "groups": [], "stopped": PLANNED}
    planned = asyncio.run(discover_lost_region(context(cloud, values=values)))
    assert (planned["instances"], planned["alone"]) == (lost, lost)


def test_a_failback_keeps_the_hsm_that_it_uses_and_says_how_to_switch_it():
    ctx = Sql([instance("dev", OLD)]).context()
    data = SimpleNamespace(
        key_names=AsyncMock(return_value=[]), role_assignments=AsyncMock(return_value=[])
    )
    ctx.cloud.hsm = lambda _: data
    keep, switch = asyncio.run(REGISTRY.actions["hsm.check_left"].verify(ctx)).outputs[WORK_LEFT]
    assert keep.endswith("source: it is still used by SQL managed instance dev (stopped)")
    assert f"{START} && az sql mi key create" in switch
    assert switch.endswith(f"-t AzureKeyVault --kid {NEW}")


def test_a_follow_up_does_not_count_its_unreadable_settings_as_missing():
    ctx = Sql([instance("dev", OLD)]).context(inventory={"instances": [recorded("dev", OLD)]})
    assert asyncio.run(protector_changes(ctx)) == []


def group_of(*names: str) -> dict[str, Any]:
    members = [{"id": f"{MI}/{name}", "protector": {"uri": OLD}} for name in names]
    return {"name": names[0], "members": members}


def prove(sql: Sql, groups: list[Any], stopped: list[Any], *actions: str) -> Any:
    ctx = replace(
        sql.context(values={"groups": groups}),
        plan={"groups": groups, "stopped": stopped},
        steps=[SimpleNamespace(action=action) for action in actions],
    )
    return asyncio.run(REGISTRY.actions["proof.databases"].verify(ctx))


@pytest.mark.parametrize(
    ("members", "reason"),
    [
        (["dev"], "dev is stopped, so this run leaves it as it is"),
        (["live"], ""),
        (["dev", "live"], ""),
    ],
)
def test_a_child_run_ends_only_if_all_of_its_instances_are_stopped(members, reason):
    sql = Sql([instance("live", OLD, "Ready"), instance("dev", OLD)])
    ctx = sql.context(inputs={"group": group_of(*members)})
    assert asyncio.run(REGISTRY.actions["sql.reevaluate"].why_run_ends(ctx)) == reason


def test_the_proof_does_not_call_an_instance_stopped_that_has_started_since_the_plan():
    (finding,) = prove(Sql([instance("dev", OLD, "Ready")]), [], PLANNED).findings
    assert finding.message.endswith("have started since the plan was made are not proved: dev")


def test_a_gate_says_that_it_has_started_since_the_plan():
    ctx = Sql([instance("dev", OLD, "Ready")]).context()
    ctx = replace(ctx, plan={"groups": [], "stopped": PLANNED})
    facts = {"stopped": asyncio.run(REGISTRY.observers["stopped"](ctx))}
    (finding,) = REGISTRY.rules["stopped"].check(facts, ctx)
    assert finding.message.endswith("but is running now: the plan doesn't include it")


def test_one_that_starts_after_its_child_run_has_ended_is_not_proved_and_gets_its_command():
    refusal, advice = prove(Sql([instance("dev", OLD, "Ready")]), [group_of("dev")], []).findings
    assert refusal.severity is Severity.BLOCK
    assert ": az sql mi key create -g rg --mi dev" in advice.message


@pytest.mark.parametrize(("actions", "count"), [((), 1), (("proof.users",), 0)])
def test_the_proof_leaves_its_task_only_if_no_search_follows(actions, count):
    verified = prove(Sql([instance("dev", OLD)]), [group_of("dev")], [], *actions)
    assert [START in task for task in verified.outputs.get(WORK_LEFT, ())] == [True] * count


def test_a_run_and_a_check_give_the_same_remedy():
    ctx = context(None)
    consumer = instance_as_consumer(f"{MI}/dev", OLD)
    remedy = find_remedy(
        consumer, state_of(VerdictReason.STOPPED, ""), ctx.target, ctx.where.subscription
    )
    assert stopped_task(ctx, consumer.id, OLD).sentence.endswith(
        f"{remedy.advice}: {remedy.command}"
    )


def test_a_refusal_for_a_stopped_member_says_how_to_start_it_and_resume():
    ctx = context(None)
    facts = {"group-state": {"members": [{"id": f"{MI}/dev", "state": "Stopped"}]}}
    (finding,) = REGISTRY.rules["S01"].check(facts, ctx)
    assert finding.advice.endswith(f"{START} && drengine resume {ctx.root}")


@pytest.mark.parametrize("make_command", [link_command, set_protector_command])
def test_a_command_for_an_instance_names_its_subscription(make_command):
    assert make_command(f"{MI}/dev", NEW).count("--subscription s ") == 1


def test_the_check_for_lost_settings_names_it_and_does_not_fail():
    ctx = Sql([instance("dev", OLD)]).context(values={"groups": [group_of("dev")]})
    ctx.cloud.sql.databases = ctx.cloud.sql.protector  # refused, as all reads of it are
    verified = asyncio.run(REGISTRY.actions["sql.lost_settings"].verify(ctx))
    assert verified.findings[-1].message.endswith("stopped instances are not checked: dev")
