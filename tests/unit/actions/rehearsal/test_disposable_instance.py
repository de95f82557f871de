"""Only an empty, tagged instance is practised with, and only a practice's own HSM is exempt."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from support.fake_reads import context, ours

from drengine.actions.registry import REGISTRY
from drengine.actions.rehearsal import disposable_instance, practice
from drengine.actions.rehearsal.delete_copy import against_delete
from drengine.azure.sql import parse_database, parse_instance, parse_key_row, parse_protector
from drengine.common.errors import AzureError, GuardError, InputError, QuorumError
from drengine.common.times import utc_seconds
from drengine.engine.state.operations import OperationState, OperationStatus
from drengine.engine.state.run import StepState
from drengine.estate.azure_resources import HsmTrace, RoleAssignment
from drengine.estate.consumers.key_users import InstanceWithKeys, KeyUsers
from drengine.estate.hsm.roles import CRYPTO_USER
from drengine.runbook.types.findings import all_hold

pytestmark = pytest.mark.expensive

ID = "/subscriptions/s/resourceGroups/rg/providers/Microsoft.Sql/managedInstances/mi"
TAGS = {"Drengine-Practice": "Source "}
INSTANCE = parse_instance({"id": ID, "name": "mi", "identity": {"principalId": "p"}, "tags": TAGS})
SERVICE_KEY = {"properties": {"serverKeyType": "ServiceManaged"}}
KID = "https://source.managedhsm.azure.net/keys/practice-rsa/1"
HSM_KEY = {"name": "key", "properties": {"serverKeyType": "AzureKeyVault", "uri": KID}}
PLAN = {
    "practice_instance": {"group": {"id": ID, "name": "mi", "members": [{"principals": ["P"]}]}}
}
SENT = StepState("earlier", sends=1)
ENCRYPTED = dict.fromkeys(("practice.create", "practice.create_database", "practice.encrypt"), SENT)
IN_OTHER_USE = {
    "database": {"databases": [parse_database({"name": "payroll"})]},
    "group": {"failover_groups": [SimpleNamespace(name="fog", primary="", secondary=ID.upper())]},
    "linked key": {"keys": [replace(parse_key_row(HSM_KEY), uri=KID.replace("source", "real"))]},
    "protector": {"protector": replace(parse_protector(HSM_KEY), uri="")},
}
NOT_DISPOSABLE = {
    **IN_OTHER_USE,
    "missing": {"get": None},
    "no tag": {"get": replace(INSTANCE, tags={})},
    "another practice's tag": {"get": replace(INSTANCE, tags={"drengine-practice": "other"})},
    "no identity": {"get": replace(INSTANCE, principals=())},
    "an earlier practice's key": {"keys": [parse_key_row(HSM_KEY)]},
}


@pytest.fixture(autouse=True)
def azure(monkeypatch):
    reads = SimpleNamespace(
        check_permissions=AsyncMock(return_value={"lacking": [], "restricted": []}),
        find_hsm=AsyncMock(return_value=HsmTrace()),
        target_hsm=AsyncMock(return_value=ours(purge_protection=True, activation_status="Active")),
        users_of=AsyncMock(return_value=KeyUsers((), (), roles=())),
    )
    for name, read in vars(reads).items():
        monkeypatch.setattr(disposable_instance, name, read)
    return reads


def context_with(responses, **members):
    empty = {
        "get": INSTANCE,
        "keys": [parse_key_row(SERVICE_KEY)],
        "protector": parse_protector(SERVICE_KEY),
        "databases": [],
        "failover_groups": [],
    }
    reads = {name: AsyncMock(return_value=value) for name, value in (empty | responses).items()}
    return replace(
        context(SimpleNamespace(sql=SimpleNamespace(**reads))), **{"plan": PLAN} | members
    )


def discover(responses, **values):
    values = {"instance": ID, "hsm": "source", "is_accepted": True} | values
    return asyncio.run(
        disposable_instance.discover_instance(context_with(responses, values=values))
    )


def check_deletion(responses, **steps):
    ctx = context_with(responses, by_action=ENCRYPTED | steps, step="lose")
    asyncio.run(disposable_instance.require_no_other_use(ctx))


def test_an_empty_instance_is_planned_only_if_the_cost_is_accepted():
    assert discover({})["group"]["id"] == ID
    with pytest.raises(InputError, match="1,075 USD"):
        discover({}, is_accepted=False)


def test_an_instance_that_the_operator_could_not_clean_up_is_refused(azure):
    azure.check_permissions.return_value["lacking"] = [[ID, "databases/delete"]]
    with pytest.raises(InputError, match="databases/delete"):
        discover({})


@pytest.mark.parametrize("case", NOT_DISPOSABLE)
def test_an_instance_is_refused_by_the_plan_and_again_before_the_first_change(case):
    with pytest.raises(InputError):
        discover(NOT_DISPOSABLE[case])
    create = REGISTRY.actions["practice.create_database"]
    with pytest.raises(GuardError):
        asyncio.run(create.before(context_with(NOT_DISPOSABLE[case])))


@pytest.mark.parametrize("case", IN_OTHER_USE)
def test_not_even_the_planned_loss_happens_while_the_instance_is_in_other_use(case):
    with pytest.raises(GuardError):
        check_deletion(IN_OTHER_USE[case], **{"practice.lose_source": StepState("lose")})


def test_the_role_of_the_deleted_instance_does_not_keep_the_hsm(azure):
    role = RoleAssignment(name="n", scope="/keys", role=CRYPTO_USER, principal="p")
    azure.users_of.return_value = KeyUsers((), (), roles=(role,))
    check_deletion({"get": None})
    azure.users_of.return_value = KeyUsers((), (), roles=(replace(role, principal="app"),))
    with pytest.raises(GuardError):
        check_deletion({"get": None})


def test_only_the_planned_loss_deletes_an_hsm_while_its_key_is_linked():
    linked = {"keys": [parse_key_row(HSM_KEY)]}
    check_deletion(linked, **{"practice.lose_source": StepState("lose")})
    with pytest.raises(GuardError):
        check_deletion(linked, **{"practice.lose_source": SENT})


@pytest.mark.parametrize(
    "use",
    [
        {"instances": (InstanceWithKeys(replace(INSTANCE, id=f"{ID}2"), (), None),)},
        {"roles": (RoleAssignment(name="n", scope="/keys", role=CRYPTO_USER, principal="app"),)},
    ],
)
def test_an_hsm_that_others_may_use_is_not_deleted(azure, use):
    check_deletion({})
    azure.users_of.return_value = replace(azure.users_of.return_value, **use)
    with pytest.raises(GuardError):
        check_deletion({})


@pytest.mark.parametrize(
    ("plan", "steps", "is_kept"),
    [(PLAN, ENCRYPTED, False), ({}, ENCRYPTED, True), (PLAN, {}, True), ({}, {}, True)],
)
def test_purge_protection_keeps_every_hsm_but_that_of_a_practice_with_sql(plan, steps, is_kept):
    ctx = context_with({}, plan=plan, by_action={**steps, "hsm.create": SENT})
    protected, unprotected = (
        {*against_delete(ctx, ours(purge_protection=on))} for on in (True, False)
    )
    assert bool(protected - unprotected) is is_kept


@pytest.mark.parametrize(
    ("action", "day", "is_lost"),
    [
        ("practice.lose_source", 18, True),
        ("practice.lose_source", 17, False),
        ("command", 18, False),
    ],
)
def test_a_soft_deleted_hsm_counts_as_lost_only_if_this_practice_deleted_it(action, day, is_lost):
    deleted = {
        "deletion_date": "2026-11-18T12:00:00Z",
        "scheduled_purge_date": "x",
        "location": "x",
    }
    outputs = {"lose": {"deleted_at": f"2026-11-{day}T12:00:00Z"}}
    ctx = context_with({}, steps=[SimpleNamespace(id="lose", action=action)], outputs=outputs)
    facts = {"source-hsm": {"name": "source", "soft_deleted": deleted}}
    assert all_hold(REGISTRY.rules["source-not-recoverable"].check(facts, ctx)) is is_lost


def test_throwaway_certificates_are_refused_as_the_custodians_of_another_run(tmp_path):
    ctx = context_with({}, inputs={"quorum": 2}, state_directory=lambda: tmp_path)
    bundle = asyncio.run(REGISTRY.actions["practice.create_custodians"].create_document(ctx))
    inputs = {"quorum": 2, "custodians": {"sha256": "x"}}
    other_run = replace(ctx, inputs=inputs, objects=SimpleNamespace(get_object=lambda _: bundle))
    with pytest.raises(QuorumError, match="throwaway"):
        asyncio.run(REGISTRY.observers["new-custodians"](other_run))


def test_a_second_practice_with_the_same_name_is_not_told_to_undelete_the_first():
    ctx = context_with({}, steps=[SimpleNamespace(id="create", action="practice.create")])
    facts = {"source-hsm": {"name": "source", "soft_deleted": {"deletion_date": "x"}}}
    findings = REGISTRY.rules["source-not-recoverable"].check(facts, ctx)
    assert not all_hold(findings)
    assert "new names" in str(findings)


RUN = context_with({}).root
UNLINK_REFUSED = {"practice.reset_instance": replace(SENT, outputs={"unlink_refusal": "in use"})}


def test_the_restored_database_is_the_practices_own_only_after_its_request():
    copy = {"databases": [parse_database({"name": f"drengine-practice-{RUN}-restored"})]}
    loss = {"practice.lose_source": StepState("lose")}
    check_deletion(copy, **loss, **{"practice.restore_database": SENT})
    with pytest.raises(GuardError):
        check_deletion(copy, **loss)


@pytest.mark.parametrize("use", [*IN_OTHER_USE.values(), {"protector": parse_protector(HSM_KEY)}])
def test_a_refused_unlink_frees_the_hsm_only_if_the_instance_is_empty_and_service_managed(use):
    linked = {"keys": [parse_key_row(HSM_KEY)]}
    check_deletion(linked, **UNLINK_REFUSED)
    with pytest.raises(GuardError):
        check_deletion(linked | use, **UNLINK_REFUSED)


@pytest.mark.parametrize(
    ("is_unlink", "code", "is_task"),
    [
        (True, "AkvKeyDNS", True),
        (True, "ManagedInstanceIsBusy", False),
        (False, "AkvKeyDNS", False),
    ],
)
def test_only_a_failed_unlink_of_an_idle_instance_becomes_a_task(
    monkeypatch, is_unlink, code, is_task
):
    failed = OperationStatus(OperationState.FAILED, error_code=code)
    monkeypatch.setattr(practice.Action, "poll", AsyncMock(return_value=failed))
    reset = REGISTRY.actions["practice.reset_instance"]
    status = asyncio.run(reset.poll(context_with({}, before={"is_unlink": is_unlink}), None))
    assert bool(reset.outputs_of(status)) is is_task


@pytest.mark.parametrize(
    ("error", "way_out"),
    [("Client address (x)", "network-rule add"), ("denied", "keyvault delete")],
)
def test_unread_roles_stop_the_deletion_with_their_cause(azure, error, way_out):
    errors = {context_with({}).target.uri: AzureError(error, status=403)}
    azure.users_of.return_value = KeyUsers((), (), roles=None, errors=errors)
    with pytest.raises(GuardError) as stop:
        check_deletion({})
    assert error in stop.value.message
    assert way_out in stop.value.hint


def test_after_the_purge_of_the_source_the_way_out_is_to_delete_the_instance(azure, monkeypatch):
    monkeypatch.setattr(practice, "find_hsm", azure.find_hsm)
    undelete, steps = (
        REGISTRY.actions["practice.undelete"],
        ENCRYPTED | {"practice.lose_source": SENT},
    )
    with pytest.raises(GuardError) as stop:
        asyncio.run(
            undelete.probe(context_with({"protector": parse_protector(HSM_KEY)}, by_action=steps))
        )
    assert f"az sql mi delete --ids {ID}" in stop.value.hint
    assert isinstance(
        asyncio.run(undelete.probe(context_with({"get": None}, by_action=steps))), practice.Present
    )


@pytest.mark.parametrize(
    ("first", "minute", "passes", "point"),
    [
        ("", 59, False, None),
        ("", 60, True, None),
        (utc_seconds(1_200_000), 33, False, None),
        (utc_seconds(1_200_000), 34, True, utc_seconds(1_320_000)),
    ],
)
def test_the_loss_waits_for_a_backup_that_covers_the_restore_point(first, minute, passes, point):
    database = parse_database({"name": f"drengine-practice-{RUN}"})  # the list omits the point
    action = "practice.await_database_backup"
    ctx = context_with({"databases": [database]}, by_action={action: SENT}, now_ms=minute * 60_000)
    document = {"properties": {"earliestRestorePoint": first}}
    ctx.cloud.resources = SimpleNamespace(get=AsyncMock(return_value=document))
    verified = asyncio.run(REGISTRY.actions[action].verify(ctx))
    assert (all_hold(verified.findings), verified.outputs.get("restore_point")) == (passes, point)


@pytest.mark.parametrize(("minute", "is_own"), [(0, True), (64, True), (90, False)])
def test_the_trial_undelete_may_renew_the_creation_time_but_a_later_hsm_is_kept(minute, is_own):
    hsm = ours(
        created_at=utc_seconds(minute * 60_000),
        tags={},
        activation_status="NotActivated",
        purge_protection=False,
    )
    first = {"id": hsm.id, "created_at": utc_seconds(0)}
    steps = {
        "hsm.create": replace(SENT, outputs=first, began_ms=0, intent_at_ms=0),
        "practice.delete": replace(SENT, before=first),
        "practice.try_undelete": replace(SENT, intent_at_ms=3_600_000),
    }
    assert any(against_delete(context_with({}, plan={}, by_action=steps), hsm)) is not is_own
