"""Nothing is deleted unless the reseeding can finish; a second loss doesn't prevent it."""

import asyncio
import json
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest
from support import fake_failover_group as copies
from support.fake_reads import closed_hsm, context
from support.key_states import state_of
from unit.actions.fake_reseed import (
    COPIES,
    FOG,
    GROUP,
    INVENTORY,
    JOB,
    KID,
    LATER,
    NOW,
    ORIGINALS,
    PAIR,
    SEEDED,
    A,
    Azure,
    B,
    missing,
    planned,
    second,
    send,
    step,
)

from drengine.actions.action import PastRun
from drengine.actions.follow_up.compare_instances import (
    _was_secondary,
    instance_key_changes,
    with_validations,
)
from drengine.actions.follow_up.plan_reseed import discover_reseed
from drengine.actions.follow_up.reseed import DELETE_GROUP, DROP_COPIES
from drengine.actions.registry import REGISTRY
from drengine.actions.sql.compare_settings import PROTECTOR_PATH
from drengine.common.canonical_json import sha256_hex
from drengine.common.errors import AzureError, GuardError
from drengine.common.times import utc_seconds
from drengine.engine.state.operations import OperationState, OperationStatus
from drengine.estate.access.verdict import VerdictReason
from drengine.estate.azure_permissions import LOCK_LEVELS, Restriction
from drengine.estate.azure_resources import Database, Instance, Protector
from drengine.estate.consumers.key_validation import KeyValidation
from drengine.estate.recovery.missing_resources import ConsumerChange, Next
from drengine.runbook.types.findings import all_hold

LOCK = f"{B}/databases/orders/providers/Microsoft.Authorization/locks/keep"
LOCKED = Restriction(
    LOCK, "keep", "CanNotDelete lock", f"{B}/databases/orders", (LOCK_LEVELS["CanNotDelete"],)
)
OLD = KID.replace("target", "source")
IN_THE_WAY = {
    f"az lock delete --ids {LOCK} --subscription sb": {"locked": [LOCKED]},
    f"--mi b -k {KID}": {"linked": OLD},
    f"az sql mi update --ids {B} --storage 512GB": {"sizes": (512, 256)},
    f"az sql mi update --ids {A} --storage 512GB": {"sizes": (256, 512)},
}


@pytest.mark.parametrize("remedy", IN_THE_WAY)
def test_what_azure_would_refuse_leaves_the_group_out_of_the_plan_with_only_the_remedy(remedy):
    ctx = planned(Azure(**IN_THE_WAY[remedy]))
    assert ctx.plan["reseed"]["groups"] == []
    (line,) = missing(ctx)[0].commands
    now, _, later = line.partition("   # ")
    assert now.endswith(remedy)
    assert "midb delete" not in line
    assert (LOCK in later and '"level":"CanNotDelete"' in later) == (LOCK in remedy)


@pytest.mark.parametrize("remedy", IN_THE_WAY)
@pytest.mark.parametrize(("action", "primary"), [(DELETE_GROUP, A), (DROP_COPIES, "")])
def test_it_also_stops_the_first_deletion_if_it_appears_after_the_plan(remedy, action, primary):
    azure = Azure(primary=primary, **IN_THE_WAY[remedy])
    with pytest.raises(GuardError) as refused:
        send(action, step(azure))
    assert (remedy in refused.value.hint, "midb delete" in refused.value.hint) == (True, False)
    assert azure.sent == []


def test_a_storage_size_that_cannot_be_read_is_no_obstacle():
    assert planned(Azure(sizes=None)).plan["reseed"]["groups"] == [PAIR.to_json()]


def test_a_drop_that_is_refused_for_lack_of_the_key_has_the_remedy():
    code = "CannotDropDatabaseAKVError"

    class Refusing(Azure):
        async def delete_resource(self, resource: str) -> None:
            raise AzureError(resource, status=400, service_code=code)

    azure = Refusing(job=OperationStatus(OperationState.FAILED, error_code=code))
    with pytest.raises(AzureError) as refused:
        send(DROP_COPIES, step(azure))
    for text in (refused.value.hint, asyncio.run(DROP_COPIES.poll(step(azure), JOB)).hint):
        assert f"--mi b -k {KID} && az rest --method post" in text


def test_a_group_that_azure_keeps_for_its_lost_copies_needs_support_and_no_drop():
    code = "ManagedInstanceContainsInaccessibleDatabases"

    class Refusing(Azure):
        async def delete_resource(self, resource: str) -> None:
            raise AzureError(resource, status=409, service_code=code)

    azure = Refusing(primary=A, job=OperationStatus(OperationState.FAILED, error_code=code))
    with pytest.raises(AzureError) as refused:
        send(DELETE_GROUP, step(azure))
    failed = asyncio.run(DELETE_GROUP.poll(step(azure, before={"id": FOG}), JOB))
    for hint in (refused.value.hint, failed.hint):
        assert hint.startswith("Drop no database while the group exists")
        assert "support request" in hint


def test_an_instance_without_a_partner_that_was_written_off_is_missing_though_it_reads_online():
    inventory = {"instances": INVENTORY["instances"]}
    ctx = planned(Azure(on_b=SEEDED), inventory, groups=(), written_off_instances=["b"])
    found = missing(ctx)
    assert [one.id for one in found] == [B, f"{B}/databases/hr", f"{B}/databases/orders"]
    assert [f"source_instance={B}" in line for line in found[0].commands] == [True]


def test_without_an_inventory_the_recovery_shows_which_instance_was_the_secondary():
    with_inventory = planned(Azure(), INVENTORY)
    ctx = replace(with_inventory, inputs={**with_inventory.inputs, "inventory": None})
    assert [_was_secondary(ctx, instance) for instance in (A, B)] == [False, True]


def test_an_instance_that_was_written_off_gets_no_command_and_does_not_count_as_having_its_key():
    inventory = {"instances": [{"id": B, "protector": {"uri": OLD}}]}
    ctx = planned(Azure(on_b=SEEDED), inventory, groups=(), written_off_instances=["b"])
    with patch("drengine.actions.follow_up.compare_instances.added_instances", return_value=[]):
        (change,) = asyncio.run(instance_key_changes(ctx))
    assert (change.commands, change.state.has_key, change.state.is_counted) == ((), False, True)


@pytest.mark.parametrize(
    ("before", "now", "due"),
    [
        (OLD, KID, [Next.NOTHING]),
        (OLD, OLD, [Next.PEOPLE]),
        (OLD, "", [Next.PEOPLE]),
        (KID.replace("target", "other"), "", []),
        (KID.replace("target", "other"), KID, [Next.NOTHING]),
    ],
)
def test_a_protector_of_the_lost_hsm_must_be_on_the_serving_one(before, now, due):
    async def protector(_: str) -> Protector:
        return Protector("ServiceManaged", "", now, "", False)

    sql = SimpleNamespace(
        protector=protector,
        get=AsyncMock(return_value=Instance(B, "b", "rg", "westeurope", "Ready", "", "", ())),
        keys=AsyncMock(return_value=[]),
        inaccessible=AsyncMock(return_value=[]),
    )
    cloud = SimpleNamespace(sql=sql, hsm=closed_hsm)
    ctx = context(cloud, inventory={"instances": [{"id": B, "protector": {"uri": before}}]})
    with patch("drengine.actions.follow_up.compare_instances.added_instances", return_value=[]):
        found = asyncio.run(instance_key_changes(ctx))
    assert [one.next for one in found] == due
    for one in (one for one in found if one.next is Next.PEOPLE):
        assert [line.split()[3] for line in one.commands] == ["key", "tde-key"]
        assert all(line.endswith(f"-k {KID}") for line in one.commands)


@pytest.mark.parametrize(
    ("validation", "due"),
    [
        (KeyValidation(), Next.NOTHING),
        (KeyValidation.of_error("AuthorizationFailed"), Next.NOTHING),
        (KeyValidation("AkvKeyTimeout"), Next.PEOPLE),
    ],
)
def test_an_instance_that_is_cut_off_from_the_serving_hsm_lacks_its_key(validation, due):
    state = state_of(VerdictReason.PROVED, "", KID)
    change = ConsumerChange(B + PROTECTOR_PATH, "its protector", "team", Next.NOTHING, state=state)
    validate_key = AsyncMock(return_value=validation)
    ctx = context(SimpleNamespace(sql=SimpleNamespace(validate_key=validate_key)))
    (validated,) = asyncio.run(with_validations(ctx, [change]))
    validate_key.assert_awaited_once_with(B, KID)
    assert (validated.next, validated.state.has_key) == (due, due is Next.NOTHING)


def after_two_losses(
    azure: Azure, first: Any = INVENTORY, *, turned: bool = False, supplied_for: str = ""
) -> Any:
    """Plan after a second recovery, whose inventory shows Azure as it is now.

    With `supplied_for`, the first recovery had no inventory, and `first` was supplied for that run.
    """
    members = ((A, azure.on_a), (B, azure.on_b))
    now = [{"id": at, "databases": [one.to_json() for one in some]} for at, some in members]
    known = {"schema": "drengine/inventory/v1", "keys": []}
    before = json.dumps(known | first).encode()
    merged = {**INVENTORY, "instances": now, "before_losses": {supplied_for: sha256_hex(before)}}
    texts = [before, json.dumps(known | merged).encode()]
    objects = {sha256_hex(text): text for text in texts}
    given = [{"sha256": sha256_hex(text), "path": "inventory.json"} for text in texts]
    roles = zip((B, A), GROUP["members"], strict=True)
    other = {**GROUP, "members": [{**one, "id": at} for at, one in roles]}

    def past(run: str) -> PastRun:
        is_first = run == "first"
        state: Any = SimpleNamespace(
            run=run,
            steps={},
            first_record={"inputs": {} if supplied_for else {"inventory": given[not is_first]}},
            created_ms=NOW - (3_600_000 if is_first else 60_000),
        )
        return PastRun(state, {}, {"groups": [GROUP] if is_first else [other] * turned})

    values = {"run": "second", "earlier": ["first"], "inventory": given[1]}
    ctx = context(azure.cloud, past_run=past, values=values)
    ctx = replace(ctx, objects=SimpleNamespace(get_object=objects.get))
    return asyncio.run(discover_reseed(ctx))


@pytest.mark.parametrize("supplied_for", ["", "first"])
def test_after_a_second_loss_the_first_recovery_proves_the_roles(supplied_for):
    assert after_two_losses(Azure(), supplied_for=supplied_for)["groups"] == [PAIR.to_json()]


@pytest.mark.parametrize(
    ("azure", "more", "why"),
    [
        (Azure(log=[(FOG, utc_seconds(NOW - 1_800_000))]), {}, "it failed over at"),
        (Azure(on_a=second(ORIGINALS, created=LATER)), {}, "is not the recorded database"),
        (Azure(on_b=second(COPIES, created=LATER)), {}, "is not the recorded copy"),
        (Azure(), {"first": {}}, "no inventory has recorded when"),
        (Azure(), {"supplied_for": "another"}, "no inventory has recorded when"),
        (Azure(on_b=second(COPIES, created=LATER)), {"supplied_for": "first"}, "not the recorded"),
        (Azure(on_a=COPIES, on_b=ORIGINALS), {"turned": True}, "a is a former primary"),
    ],
)
def test_what_happened_between_two_losses_still_forbids_a_drop(azure, more, why):
    found = after_two_losses(azure, **more)
    assert found["groups"] == []
    assert why in found["recorded"][0]["why"]


@pytest.mark.parametrize(
    ("pay", "other", "taken_at", "holds"),
    [
        ("Inaccessible", "Online", "2026-01-01T00:00:00Z", True),
        ("Online", "Online", "2026-01-01T00:00:00Z", False),
        ("Inaccessible", "Inaccessible", "2026-01-01T00:00:00Z", False),
        ("Inaccessible", "Online", "2026-03-01T00:00:00Z", False),
    ],
)
def test_a_database_that_was_inaccessible_before_the_loss_is_a_manual_task(
    pay, other, taken_at, holds
):
    alone = {"name": "copy", "failover_group": None, "members": [copies.group()["members"][1]]}
    instances = [
        {"id": at, "name": at.rpartition("/")[2], "databases": [Database("pay", status).to_json()]}
        for at, status in ((copies.COPY, pay), (copies.FIRST, other))
    ]
    ctx = copies.FakeGroup(primary="Online", secondary="Inaccessible").given(
        values={"group": alone, "groups": [alone]},
        inventory={"taken_at": taken_at, "instances": instances},
        inputs={"incident_at": "2026-02-01T00:00:00Z"},
    )
    reevaluate = REGISTRY.actions["sql.reevaluate"]
    asked = replace(ctx, before=asyncio.run(reevaluate.before(ctx)), sends=1)
    proof = asyncio.run(REGISTRY.actions["proof.databases"].verify(ctx))
    assert all_hold(asyncio.run(reevaluate.verify(asked)).findings) is holds
    assert all_hold(proof.findings) is holds
    tasks = " ".join(proof.outputs.get("work_left", ()))
    assert ("before this loss: copy/pay" in tasks) is holds
