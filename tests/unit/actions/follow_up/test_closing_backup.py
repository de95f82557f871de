"""A recovery ends with a backup and an inventory, and neither can keep it from ending."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import CONTAINER, context, ours

from drengine.actions.action import Absent, Verified
from drengine.actions.follow_up.closing_backup import (
    BACK_UP_SERVING,
    INVENTORY_OF_SERVING,
    find_access_task,
    observe_found_container,
    why_not_current,
)
from drengine.actions.lookup.inventory import inventory_reference
from drengine.actions.lookup.target import RUN_TAG
from drengine.actions.registry import CATALOGUE
from drengine.common.errors import AzureError, NotAuthorized
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.engine.state.run import WORK_LEFT, StepState, StepStatus, manual_tasks
from drengine.estate.azure_resources import BlobItem, KeyVersion
from drengine.estate.backup_folders import folder_time_ms
from drengine.estate.hsm.lineage import backups_for, lineage_of
from drengine.runbook.types.findings import all_hold
from drengine.runs.history.ended_tasks import find_endings

JOB = Operation(OperationKind.HSM_JOB, "https://target/job")
OLD, EMPTY = "mhsm-source-2026111800000000", "mhsm-target-2026111811050000"
NEW = "mhsm-target-2026111811064000"
NOW_MS = folder_time_ms(NEW) or 0
COMMAND = (
    f"az keyvault backup start --hsm-name target --storage-resource-uri {CONTAINER}"
    " --use-managed-identity true"
)


class World:
    """The target and its container. The job of a backup has the given state."""

    def __init__(self, state: Any = OperationState.SUCCEEDED, identities: Any = ("id",)) -> None:
        self.state, self.identities = state, identities
        self.sent: list[str] = []

    async def all(self) -> list[Any]:
        return [ours(identities=self.identities)]

    async def locate(self, *_: object, **__: object) -> None:
        """There is only one subscription."""

    async def start_backup(self, place: Any) -> Operation:
        if isinstance(self.state, Exception):
            raise self.state
        self.sent.append(place.container_url)
        return JOB

    async def poll(self, _: Operation) -> OperationStatus:
        return OperationStatus(self.state, result=f"{CONTAINER}/{NEW}")

    async def list_folders(self, *_: object) -> list[str]:
        return [EMPTY]

    async def list_blobs(self, _: Any, prefix: str) -> list[BlobItem]:
        return [BlobItem(f"{prefix}a", 1, "e")]

    def given(self, **more: Any) -> Any:
        cloud = SimpleNamespace(hsms=self, storage=self, operations=self, hsm=lambda _: self)
        return context(cloud, **{"now_ms": NOW_MS, "sends": 1, **more})


def back_up(ctx: Any) -> Verified:
    """Send the backup, poll it an hour later, and verify it."""
    outputs = asyncio.run(BACK_UP_SERVING.start(ctx))
    if isinstance(outputs, Operation):
        ctx = replace(ctx, intent_at_ms=NOW_MS, now_ms=NOW_MS + 3_600_000)
        status = asyncio.run(BACK_UP_SERVING.poll(ctx, outputs))
        assert status.state is OperationState.SUCCEEDED
        outputs = BACK_UP_SERVING.outputs_of(status)
    return asyncio.run(BACK_UP_SERVING.verify(replace(ctx, outputs={"step": outputs})))


def test_without_an_input_the_backup_goes_to_the_container_of_the_inventory():
    world, inventory = World(), {"backups": [{"folder": OLD, "container": CONTAINER}]}
    found = back_up(world.given(inputs={"container_url": None}, inventory=inventory))
    assert (world.sent, found.outputs["folder"]) == ([CONTAINER], NEW)
    assert WORK_LEFT not in found.outputs


@pytest.mark.parametrize(
    "world",
    [
        World(OperationState.FAILED),
        World(OperationState.RUNNING),
        World(NotAuthorized("403", status=403)),
        World(identities=()),
    ],
    ids=["fails", "hangs", "is refused", "has no identity"],
)
def test_a_backup_that_is_not_taken_is_the_first_task_and_fails_no_step(world):
    found = back_up(world.given())
    assert all_hold(found.findings)
    earlier = StepState("earlier", outputs={WORK_LEFT: ["lock it"]})
    first, second = manual_tasks([earlier, StepState("step", outputs=found.outputs)])
    assert (first.endswith(COMMAND), second) == (True, "lock it")


@pytest.mark.parametrize(
    ("action", "is_sent"),
    [("hsm.create", False), ("hsm.adopt", False), ("hsm.claim", False), ("hsm.protect", True)],
)
def test_an_hsm_that_this_run_tagged_is_not_backed_up_once_another_run_has_it(action, is_sent):
    async def get(*_: object) -> Any:
        return ours(identities=("id",), tags={RUN_TAG: "r-another"})

    world = World()
    world.get = get
    done = {action: StepState("any-id", status=StepStatus.SUCCEEDED)}
    back_up(world.given(by_action=done, planned_actions=lambda: [CATALOGUE.actions[action]]))
    assert world.sent == ([CONTAINER] if is_sent else [])


@pytest.mark.parametrize(("changed_after_seconds", "is_current"), [(-60, True), (60, False)])
def test_a_backup_from_before_a_key_was_enabled_is_not_current(changed_after_seconds, is_current):
    async def keys() -> list[KeyVersion]:
        updated = NOW_MS // 1000 + changed_after_seconds
        return [KeyVersion("tde", "1", "", "", (), enabled=True, created=1, updated=updated)]

    world = World()
    world.keys = keys
    reason = asyncio.run(why_not_current(world.given(), NEW, is_own=False))
    assert (reason == "") is is_current


def test_without_any_container_nothing_is_sent():
    world = World()
    assert len(back_up(world.given(inputs={"container_url": None})).outputs[WORK_LEFT]) == 1
    assert world.sent == []


def test_a_throttled_backup_is_sent_again_but_not_for_ever():
    world = World(AzureError("429", status=429, transient=True))
    with pytest.raises(AzureError):
        back_up(world.given())
    assert back_up(world.given(sends=3)).outputs["folder"] == ""


def test_after_a_lost_response_the_restore_point_is_not_taken_for_the_new_backup():
    ctx = World().given(intent_at_ms=NOW_MS)
    ctx = replace(ctx, before=asyncio.run(BACK_UP_SERVING.before(ctx)))
    assert isinstance(asyncio.run(BACK_UP_SERVING.probe(ctx)), Absent)


def test_a_backup_step_that_a_guard_refused_and_a_failed_inventory_are_both_tasks():
    refused = StepState("b", status=StepStatus.SKIPPED, error={"message": "not ours"})
    ctx = World().given(by_action={"recovery.backup": refused})
    outputs = asyncio.run(INVENTORY_OF_SERVING.start(ctx))  # the HSM is not active
    found = asyncio.run(INVENTORY_OF_SERVING.verify(replace(ctx, outputs={"step": outputs})))
    backup, inventory = found.outputs[WORK_LEFT]
    assert all_hold(found.findings)
    assert backup.endswith(COMMAND)
    assert f"drengine inventory --hsm target --container-url {CONTAINER} --out" in inventory


def test_the_run_is_not_proved_against_its_new_inventory():
    taken = {"recovery.inventory": StepState("i", outputs={"sha256": "new"})}
    assert inventory_reference(context(None, inputs={"inventory": None}, by_action=taken)) == {}


def test_the_new_inventory_has_the_domain_the_coming_firewall_rules_and_the_lineage():
    closed = {"name": "source", "network": {"defaultAction": "Deny"}}
    restore = StepState("r", status=StepStatus.SUCCEEDED, intent_at_ms=NOW_MS - 60_000)
    ctx = World().given(
        inventory={"hsm": closed, "security_domain": {"sha256": "d"}},
        by_action={"hsm.restore": restore, "hsm.configure_network": StepState("n")},
        outputs={"backup-target": {"folder": EMPTY}, "closing-backup": {"folder": NEW}},
    )
    now = {"hsm": {"name": "target", "network": {}}, "security_domain": None}
    stored = INVENTORY_OF_SERVING.complete_inventory(ctx, now)
    assert stored["hsm"] == {**closed, "name": "target"}
    assert stored["security_domain"] == {"sha256": "d"}
    assert backups_for("target", [OLD, EMPTY, NEW], lineage_of(stored)).usable == (NEW, OLD)


@pytest.mark.parametrize(
    ("inputs", "is_used"),
    [({}, True), ({"container_url": CONTAINER}, False), ({"storage_sas": "env:SAS"}, False)],
)
def test_a_found_container_is_used_only_if_the_gate_shows_it_and_gets_no_given_sas(inputs, is_used):
    world, url = World(), "https://found.blob.core.windows.net/backups"
    ctx = world.given(inputs={"container_url": None, "found_container_url": url, **inputs})
    back_up(ctx)
    assert (url in world.sent) is is_used
    assert asyncio.run(observe_found_container(ctx))["url"] == (url if is_used else "")


def test_the_comparison_replaces_a_steps_backup_task_and_keeps_its_own():
    of_step = BACK_UP_SERVING.task(World().given(), "no container")
    of_comparison = replace(of_step, text="take a new backup", resource="")
    proof = StepState("proof", StepStatus.SUCCEEDED, outputs={"restated_kinds": ["backup"]})
    first_record = {"steps": ["proof"], "actions": {"proof": "proof.protection"}}
    run = SimpleNamespace(run="r-1", first_record=first_record, steps={"proof": proof})
    assert list(dict(find_endings(run, [of_step, of_comparison], []))) == [of_step.sentence]


@pytest.mark.parametrize(
    ("refusal", "remedy"),
    [("AccessDenied", "Crypto User"), ("Client address is not authorized", "network-rule add")],
)
def test_an_operator_whom_the_hsm_refuses_gets_the_command_that_admits_them(refusal, remedy):
    class Refusing(World):
        async def key_names(self):
            raise NotAuthorized(refusal, status=403, service_code="AccessDenied")

    assert remedy in asyncio.run(find_access_task(Refusing().given())).command
