"""Each runbook that brings a key back to its address follows the same rules for its consumers.

Each is planned as a script would plan it: with its defaults, and only its required inputs.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest
from support.fake_reads import context, target

from drengine.actions.consumers import find
from drengine.actions.registry import REGISTRY
from drengine.common.errors import ExpressionError
from drengine.estate.azure_resources import Consumer
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.consumers.kinds import KINDS, SQL_DATABASE, SQL_SERVER
from drengine.estate.recovery.purpose import REVALIDATES
from drengine.host.runbooks.library import catalogue
from drengine.runbook.expressions.evaluate import references_in, resolve
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.planning.planner import make_plan
from drengine.runbook.types.plan import CloudIdentity, PlanPart
from drengine.runbook.types.runbook import InputType, Runbook, RunClass, Step

pytestmark = pytest.mark.expensive

RUNBOOKS = Path(__file__).resolve().parents[3] / "runbooks"
TRIAGE, UNDELETE = "tde-inaccessible-triage", "mhsm-recover-deleted"
ROLLBACK, REBUILD, VAULT = "mhsm-rollback-restore", "mhsm-full-recovery", "keyvault-repair"
STORE = "target"
KEY = f"https://{STORE}.managedhsm.azure.net/keys/tde/1"
REVALIDATED_KINDS = [
    name for name, kind in KINDS.items() if kind.key_use and kind.key_use.is_revalidated
]
GROUP = {"name": "mi", "id": "mi", "failover_group": None, "members": [{"id": "mi", "name": "mi"}]}
DISCOVERED = {
    "sqlmi.groups": [GROUP],
    "sqlmi.stopped": [],
    "region.declared": {"region": None, "regions": []},
    "backup.resolve": {"size": 1, "folder": "f", "restored_at": "2026-11-18T11:00:00Z"},
    "hsm.deleted": {"resource_group": "rg"},
    "keyvault.consumers": {"resource_id": "/vault"},
}
REQUIRED_VALUES = {
    InputType.URL: "https://any.blob.core.windows.net/any",
    InputType.LOCATION: "westeurope",
}


@cache
def shipped(name: str) -> Runbook:
    return load_runbook((RUNBOOKS / f"{name}.yaml").read_text(), f"{name}.yaml", catalogue())


def consumer_of(kind: str, name: str = "a") -> Consumer:
    return Consumer(f"/{kind}/{name}", kind, name, "rg", "westeurope", "s", KEY)


async def discover_consumers(values: Any, consumers: list[Consumer]) -> Any:
    """Return what the real discovery makes of a search that has found these consumers."""
    cloud = SimpleNamespace(hsms=SimpleNamespace(find=AsyncMock(return_value=target())))
    with patch.object(find, "find_users", AsyncMock(return_value=KeyUsers(tuple(consumers), ()))):
        return await find.discover_consumers(context(cloud, values=values))


@dataclass(frozen=True)
class PlannedStep:
    """A step that may run, and the consumer of its child run, if it has one."""

    step: Step
    consumer: dict[str, Any]


def plan_steps(runbook: Runbook, **inputs: Any) -> list[PlannedStep]:
    """Plan a runbook for one instance and one consumer of each revalidated kind."""

    async def discover(source: str, values: Any) -> Any:
        if source == "consumers.of":
            return await discover_consumers(values, [*map(consumer_of, REVALIDATED_KINDS)])
        return DISCOVERED.get(source, {})

    required = (spec for spec in runbook.inputs.values() if not (spec.optional or spec.has_default))
    given = {spec.name: REQUIRED_VALUES.get(spec.type, STORE) for spec in required}
    planning = make_plan(
        runbook=runbook,
        given=given | {name: value for name, value in inputs.items() if name in runbook.inputs},
        run_class=RunClass.INCIDENT,
        cloud=CloudIdentity("", "", "", ""),
        created_at="2026-11-18T12:00:00.000Z",
        tool_version="0",
        load=shipped,
        discover=discover,
        read_file=lambda path: {"path": path, "sha256": "0" * 64, "size": 1},
        allow_lab_names=True,
        catalogue=catalogue(),
    )
    return list(list_steps(runbook, asyncio.run(planning).root, {}))


def list_steps(runbook: Runbook, part: PlanPart, from_parent: Any) -> Iterator[PlannedStep]:
    """Yield the steps of a plan and its children, except those that it skips in any case."""
    inputs = {**part.inputs, **from_parent}
    scope = {"inputs": inputs, "plan": part.discovery}
    for step in runbook.steps:
        if evaluate(step.when, scope) is False:
            continue
        yield PlannedStep(step, inputs.get("consumer", {}))
        if step.id not in part.children:
            continue
        items = evaluate(step.foreach.items, scope) if step.foreach else None
        for item in [None] if items is None else items:
            child_inputs = {step.foreach.variable: item} if item else {}
            yield from list_steps(shipped(step.runbook), part.children[step.id], child_inputs)


def evaluate(expression: Any, scope: Any) -> Any:
    """Return an expression's value; None if only the run knows it."""
    if all(path[0] in scope for path in references_in(expression)):
        with suppress(ExpressionError):
            return resolve(expression, scope)
    return None


Rule = Callable[[list[PlannedStep]], bool]


def has_action(*actions: str) -> Rule:
    return lambda steps: any(planned.step.action in actions for planned in steps)


def revalidates_once(kind: str) -> Rule:
    """The vault's step chooses its consumers as it runs; `test_revalidate_servers.py` has that."""

    def holds(steps: list[PlannedStep]) -> bool:
        of_kind = [planned.step.action for planned in steps if planned.consumer.get("type") == kind]
        in_vault = has_action("keyvault.revalidate_servers")(steps)
        return in_vault or of_kind.count("consumer.revalidate") == 1

    return holds


def warns_of_earlier_failover(steps: list[PlannedStep]) -> bool:
    gates = (planned.step.gate for planned in steps if planned.step.gate)
    return any("earlier-failover" in gate.rules for gate in gates)


RULES: dict[str, Rule] = {
    "instances": has_action("sql.reevaluate"),
    **{kind: revalidates_once(kind) for kind in REVALIDATED_KINDS},
    "paused databases": has_action("consumer.revalidate", "keyvault.revalidate_servers"),
    "late instances": has_action("sql.find_late_groups"),
    "lost settings": has_action("sql.lost_settings"),
    "earlier failover": warns_of_earlier_failover,
}
WAYS = {"script": {}, "terminal": {"switch_consumers": True, "repair": True}}

_UNSEEN = "its gate names who regains access, so it adds nobody later; the proof reports them"
_ONLY_AT_TERMINAL = "proof.users finds such an instance, and leaves the command as a task"
EXCEPTIONS = {
    (TRIAGE, "late instances", "script"): _UNSEEN,
    (TRIAGE, "late instances", "terminal"): _UNSEEN,
    (VAULT, "late instances", "script"): _UNSEEN,
    (VAULT, "late instances", "terminal"): _UNSEEN,
    (UNDELETE, "late instances", "script"): _ONLY_AT_TERMINAL,
    (REBUILD, "late instances", "script"): _ONLY_AT_TERMINAL,
}

_NEW_ADDRESS = "the key gets a new address, so each consumer is switched, by the run or by a task"
_NO_OUTAGE = "it is planned work on keys that are usable, so no consumer is down"
OTHER_RUNBOOKS = {
    "mhsm-failback": _NEW_ADDRESS,
    "mhsm-standby-takeover": _NEW_ADDRESS,
    "sqlmi-repoint": _NEW_ADDRESS,
    "mhsm-region-failover": "the HSM still works, or its child mhsm-full-recovery rebuilds it",
    "mhsm-practice": "its only consumer is the instance of its practice database",
    "mhsm-rehearsal": _NO_OUTAGE,
    "mhsm-standby-build": _NO_OUTAGE,
}


def brings_key_back(runbook: Runbook) -> bool:
    """Whether a runbook, or one of its children, restores access to a key or revalidates one."""
    for step in runbook.steps:
        if step.runbook and brings_key_back(shipped(step.runbook)):
            return True
        action = REGISTRY.actions.get(step.action)
        if action and (action.spec.brings_key_back or step.action in REVALIDATES):
            return True
    return False


def list_recoveries() -> set[str]:
    runbooks = (shipped(path.stem) for path in RUNBOOKS.glob("*.yaml"))
    return {runbook.name for runbook in runbooks if runbook.situation and brings_key_back(runbook)}


def list_missed_rules(runbook: Runbook, way: str) -> list[str]:
    steps = plan_steps(runbook, **WAYS[way])
    return [name for name, holds in RULES.items() if not holds(steps)]


def test_each_rule_holds_for_each_runbook_and_way_or_is_a_named_exception():
    missed = {
        (name, rule, way)
        for name in list_recoveries() - OTHER_RUNBOOKS.keys()
        for way in WAYS
        for rule in list_missed_rules(shipped(name), way)
    }
    assert missed == EXCEPTIONS.keys()


def test_the_five_recoveries_are_checked_and_no_other_runbook_is_excused_needlessly():
    assert list_recoveries() >= {TRIAGE, UNDELETE, ROLLBACK, REBUILD, VAULT, *OTHER_RUNBOOKS}


def test_a_rollback_that_revalidates_only_instances_is_noticed():
    rollback = shipped(ROLLBACK)
    steps = [
        replace(step, when="${false}") if step.id == "revalidate-consumers" else step
        for step in rollback.steps
    ]
    missed = list_missed_rules(replace(rollback, steps=tuple(steps)), "script")
    assert missed == [SQL_SERVER, SQL_DATABASE, "paused databases"]


def test_databases_whose_names_differ_only_in_other_letters_get_child_runs_of_their_own():
    databases = [consumer_of(SQL_DATABASE, name) for name in ("顧客", "売上")]
    planned = asyncio.run(discover_consumers({"hsm": STORE, "target": STORE}, databases))
    assert [row["name"] for row in planned["revalidated"]] == ["売上", "顧客-2"]


def test_under_a_new_name_a_database_with_its_own_key_is_a_manual_switch():
    values = {"hsm": STORE, "target": "other"}
    planned = asyncio.run(discover_consumers(values, [consumer_of(SQL_DATABASE)]))
    assert (len(planned["people"]), planned.get("revalidated")) == (1, None)
