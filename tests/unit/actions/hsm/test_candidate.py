"""A rebuild continues on somebody else's HSM only with known administrators, and keeps its keys."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest
from support.fake_reads import RUN, context, target

from drengine.actions.action import Absent, Kept, Present, Undecidable
from drengine.actions.hsm.candidate import (
    ACTIONS,
    discover_candidate,
    observe_candidate,
    require_same_administrators,
)
from drengine.actions.hsm.create import CREATE
from drengine.actions.hsm.policies import observe_policies
from drengine.actions.lookup.candidate import read_candidate, read_missing_versions
from drengine.actions.lookup.planned_backup import backup_taken_at
from drengine.actions.lookup.target import RUN_TAG, is_successor
from drengine.actions.rules.target import candidate_is_usable
from drengine.common.errors import AzureError, GuardError, InputError, NotAuthorized
from drengine.engine.state.operations import OperationState, OperationStatus
from drengine.estate.azure_resources import RoleAssignment
from drengine.estate.candidate_hsm import Stage
from drengine.estate.hsm.roles import ADMINISTRATOR, CRYPTO_OFFICER, CRYPTO_USER
from drengine.estate.hsm.standby import Standby
from drengine.estate.signed_estate import SignedEstate, entries_to_sign
from drengine.host.runbooks.library import Library, catalogue
from drengine.runbook.types.findings import Severity, all_hold

_, ADOPT, INSPECT, RECORD = ACTIONS
MADE = "2026-11-18T11:06:45.000Z"
TENANT = context(SimpleNamespace()).where.tenant
CREATED = target(admins=("me", "Ada"), created_at=MADE, created_by="ada@contoso.com", tenant=TENANT)
ACTIVE = replace(CREATED, activation_status="Active")
INVENTORY = {
    "hsm": {"name": "source", "location": "westeurope", "network": {"defaultAction": "Deny"}},
    "keys": [{"name": "tde", "version": "v1"}],
    "roles": [{"role": ADMINISTRATOR, "scope": "/", "principal": "ada"}],
}
ADMINS = {"me": ADMINISTRATOR, "ada": ADMINISTRATOR}
REFUSED = NotAuthorized("403", status=403)
NO_ROLE = NotAuthorized("403", status=403, service_code="AccessDenied")
UPLOAD = OperationStatus(OperationState.RUNNING, "The Security Domain is being restored.")
RESTORING = AzureError("User triggered Restore operation is in progress.", status=409)


def answer(value):
    if isinstance(value, Exception):
        raise value
    return value


class Azure:
    def __init__(self, hsm, roles=None, keys=(), upload=None, deleted=()):
        roles = roles or (ADMINS if hsm and hsm.activation_status == "Active" else REFUSED)
        self.found, self.roles, self.held, self.upload = hsm, roles, keys, upload
        self.deleted_names, self.patches = deleted, []

    async def get(self, *_):
        return self.found

    async def role_assignments(self):
        return [RoleAssignment("", "/", role, who) for who, role in answer(self.roles).items()]

    async def key_names(self):
        return list(answer(self.held))

    async def deleted_key_names(self):
        return self.deleted_names

    async def versions(self, key):
        return [SimpleNamespace(version=self.held[key])]

    async def upload_status(self):
        return answer(self.upload)

    async def start_update(self, _group, _name, patch):
        self.patches.append(patch)

    def context(self, planned=None, **more):
        cloud = SimpleNamespace(hsms=self, hsm=lambda _: self)
        inputs = {"location": "northeurope", **more.pop("inputs", {})}
        return context(
            cloud, inventory=INVENTORY, plan={"adopted_candidate": planned}, inputs=inputs, **more
        )

    def plan(self, **values):
        ctx = self.context()
        return asyncio.run(
            discover_candidate(replace(ctx, values={**ctx.inputs, "id": CREATED.id, **values}))
        )


@pytest.mark.parametrize(
    ("azure", "stage", "administrators"),
    [
        (Azure(replace(CREATED, provisioning_state="Provisioning")), Stage.CREATING, ("ada", "me")),
        (Azure(CREATED, roles=REFUSED), Stage.CREATED, ("ada", "me")),
        (Azure(CREATED, upload=UPLOAD), Stage.UPLOADING, ("ada", "me")),
        (Azure(CREATED, upload=replace(UPLOAD, detail="")), Stage.CREATED, ("ada", "me")),
        (Azure(CREATED, {"eve": ADMINISTRATOR}, upload=UPLOAD), Stage.UPLOADING, ("eve",)),
        (Azure(replace(CREATED, activation_status="Unknown")), Stage.ACTIVE, ()),
        (Azure(ACTIVE, {"eve": CRYPTO_OFFICER, "app": CRYPTO_USER}), Stage.EMPTY, ("eve",)),
        (Azure(ACTIVE, {"eve": "a custom role"}, keys=REFUSED), Stage.ACTIVE, ("eve",)),
        (Azure(ACTIVE, roles=RESTORING), Stage.RESTORING, ()),
        (Azure(ACTIVE, keys={"tde": "v1"}), Stage.RESTORED, ("ada", "me")),
    ],
)
def test_the_stage_and_the_administrators_are_read(azure, stage, administrators):
    found = asyncio.run(read_candidate(azure.context().cloud, azure.found, {("tde", "v1")}))
    assert (found.stage, found.administrators) == (stage, administrators)


@pytest.mark.parametrize(
    ("azure", "values", "why"),
    [
        (Azure(None), {}, "wasn't found"),
        (Azure(CREATED), {"id": "/another"}, "wasn't found"),
        (Azure(CREATED), {"overwrite": "target"}, "never replaced"),
        (Azure(CREATED), {"adopt": "r-1"}, "the input adopt"),
        (Azure(CREATED), {"location": "westus"}, "the input location"),
        (Azure(replace(CREATED, tenant="other")), {}, "the tenant other"),
        (Azure(replace(CREATED, tags={RUN_TAG: "r-1"})), {}, "belongs to the run r-1"),
        (Azure(replace(ACTIVE, tags=Standby("source", "", "ready").tags)), {}, "standby"),
        (Azure(CREATED, upload=NO_ROLE), {}, "or upload the security domain and then grant you"),
        (Azure(ACTIVE, roles=REFUSED), {}, "administrators can't be read"),
        (Azure(ACTIVE, keys={"tde": "another version"}), {}, "none of those in the inventory"),
    ],
)
def test_the_plan_refuses_an_hsm_that_can_not_be_used(azure, values, why):
    with pytest.raises(InputError, match=why):
        azure.plan(**values)


def test_only_the_planned_hsm_may_have_the_old_name():
    azure = Azure(CREATED)
    inputs = {"source_hsm": "target"}
    assert is_successor(azure.context(azure.plan(), inputs=inputs), CREATED)
    assert not is_successor(azure.context(inputs=inputs), CREATED)
    younger = replace(CREATED, created_at="2026-11-18T12:00:00Z")
    assert not is_successor(azure.context(azure.plan(), inputs=inputs), younger)


def test_the_gate_marks_what_differs_from_the_signed_state_and_not_from_the_inventory():
    azure = Azure(ACTIVE, {**ADMINS, "eve": ADMINISTRATOR, "app": CRYPTO_USER})
    ctx = azure.context(azure.plan())
    fact = asyncio.run(observe_candidate(ctx))
    assert (fact["tenant"], fact["creator"]) == (TENANT, "ada@contoso.com")
    assert (fact["strangers"], fact["new_principals"]) == (["eve"], ["app"])
    assert fact["new_network"] == ["firewall default action allow"]
    signed = SignedEstate("kit", 1, entries_to_sign({**INVENTORY, "roles": []}))
    assert asyncio.run(observe_candidate(replace(ctx, signed=signed)))["strangers"] == [
        "ada",
        "eve",
    ]


def test_without_an_inventory_the_gate_says_what_was_not_proved():
    azure = Azure(ACTIVE, keys={"tde": "v1"})
    ctx = azure.context(azure.plan(), inputs={"inventory": None})
    findings = candidate_is_usable({"candidate-hsm": asyncio.run(observe_candidate(ctx))}, ctx)
    warnings = " ".join(found.message for found in findings if found.severity is Severity.WARN)
    assert all_hold(findings)
    assert "were not compared" in warnings
    assert "isn't proved that the keys" in warnings


def test_the_gate_names_a_missing_old_version_with_the_backup_that_has_it():
    azure = Azure(ACTIVE, keys={"TDE": "V1"})
    old = {"name": "tde", "version": "v0", "created": 1}
    inventory = {"keys": [*INVENTORY["keys"], old]}
    missing = asyncio.run(read_missing_versions(azure.context().cloud, ACTIVE, inventory))
    assert missing == [old]
    backup = {"folder": "mhsm-source-2026111810000000", "taken_at": "2026-11-18T10:00:00Z"}
    plan = {"adopted_candidate": {**azure.plan(), "missing_keys": missing}, "backup": backup}
    ctx = replace(azure.context(), plan=plan)
    findings = candidate_is_usable({"candidate-hsm": asyncio.run(observe_candidate(ctx))}, ctx)
    (warning,) = (finding for finding in findings if "tde/v0" in finding.message)
    assert backup["folder"] in warning.message
    assert backup_taken_at(ctx) == "", "a backup that isn't restored excuses no missing key"


def after_adoption(azure, approved=("ada", "me")):
    outputs = {"adopt": {"administrators": list(approved)} if approved else {}}
    steps = [SimpleNamespace(id="adopt", action=ADOPT.spec.name, gate=None)]
    steps.append(
        SimpleNamespace(id="ask", action="", gate=SimpleNamespace(facts=["candidate-hsm"]))
    )
    frozen = Azure(CREATED).plan()
    del frozen["asks_again"]  # as 0.4.0 planned it
    return azure.context(frozen, outputs=outputs, steps=steps)


@pytest.mark.parametrize(
    ("azure", "approved", "why"),
    [
        (Azure(replace(CREATED, admins=("me", "ada", "eve"))), ("ada", "me"), "eve was added"),
        (Azure(ACTIVE, {**ADMINS, "eve": CRYPTO_OFFICER}), ("ada", "me"), "eve was added"),
        (Azure(ACTIVE, {"me": ADMINISTRATOR}), ("ada", "me"), "ada was removed"),
        (Azure(ACTIVE, roles=REFUSED), ("ada", "me"), "can't be read"),
        (Azure(replace(CREATED, activation_status="Unknown")), ("ada", "me"), "can't be read"),
        (Azure(ACTIVE), (), "has not recorded"),
    ],
)
def test_other_or_unknown_administrators_stop_the_run_and_a_new_hsm_is_offered(
    azure, approved, why
):
    with pytest.raises(GuardError, match=why) as refusal:
        asyncio.run(require_same_administrators(after_adoption(azure, approved)))
    assert "--way mhsm-full-recovery" in refusal.value.hint


def test_only_the_run_s_own_restore_explains_other_administrators():
    ctx = after_adoption(Azure(ACTIVE, {"bob": ADMINISTRATOR, "app": CRYPTO_USER}))
    with pytest.raises(GuardError, match="bob was added"):
        asyncio.run(RECORD.verify(ctx))
    restored = replace(ctx, by_action={"hsm.restore": SimpleNamespace(sends=1, refused=0)})
    assert asyncio.run(RECORD.verify(restored)).outputs == {"administrators": ["bob"]}


@pytest.mark.parametrize(
    ("azure", "may_restore"),
    [
        (Azure(ACTIVE), True),
        (Azure(ACTIVE, keys={"tde": "v1", "only-here": "v1"}), False),
        (Azure(ACTIVE, deleted=["only-here"]), False),
        (Azure(ACTIVE, keys=REFUSED), False),
    ],
)
def test_a_restore_follows_only_if_the_candidate_has_no_key_at_all(azure, may_restore):
    planned = Azure(ACTIVE, keys=REFUSED).plan()
    assert not planned["has_keys"]
    assert all_hold(asyncio.run(INSPECT.verify(azure.context(planned))).findings) is may_restore


def test_the_identity_is_added_with_the_tags_or_on_its_own_if_they_are_set():
    azure = Azure(replace(CREATED, identities=("/theirs",)))
    planned = azure.plan()

    def send(sends):
        ctx = azure.context(planned, inputs={"storage_identity": "/ours"}, sends=sends)
        asyncio.run(ADOPT.start(replace(ctx, before=asyncio.run(ADOPT.before(ctx)))))
        return azure.patches[-1]

    assert [*send(0)["identity"]["userAssignedIdentities"]] == ["/theirs", "/ours"]
    assert [*send(1)] == ["tags", "identity"]
    azure.found = replace(azure.found, tags={RUN_TAG: str(RUN)})
    assert [*send(2)] == ["identity"]


@pytest.mark.parametrize(
    ("changes", "result"),
    [
        ({}, Absent),
        ({"tags": {RUN_TAG: str(RUN)}}, Absent),
        ({"tags": {RUN_TAG: str(RUN)}, "identities": ("/OURS",)}, Present),
        ({"tags": {RUN_TAG: "r-1"}}, Undecidable),
    ],
)
def test_the_adoption_is_found_by_its_tag_and_its_identity(changes, result):
    azure = Azure(replace(CREATED, **changes))
    ctx = azure.context(Azure(CREATED).plan(), inputs={"storage_identity": "/ours"})
    assert isinstance(asyncio.run(ADOPT.probe(ctx)), result)


def test_a_candidate_is_neither_deleted_by_a_rollback_nor_created_again():
    planned = Azure(CREATED).plan()
    ctx = Azure(replace(CREATED, tags={RUN_TAG: str(RUN)})).context(planned)
    assert isinstance(asyncio.run(CREATE.may_undo(ctx)), Kept)
    assert "delete" not in asyncio.run(ADOPT.may_undo(ctx)).why
    assert isinstance(asyncio.run(CREATE.probe(Azure(None).context(planned))), Undecidable)


def test_a_firewall_does_not_rule_out_an_hsm_that_waits_for_its_domain():
    assert Azure(CREATED, upload=REFUSED).plan()["stage"] == "created"


def test_the_gate_shows_the_tags_and_that_the_hsm_is_older_than_the_loss():
    azure = Azure(replace(CREATED, tags={"team": "payroll", "drengine-holder": "0.1"}))
    ctx = azure.context(azure.plan(), inputs={"incident_at": "2026-11-18T12:00:00Z"})
    fact = asyncio.run(observe_candidate(ctx))
    assert (fact["tags"], fact["predates_loss"]) == ({"team": "payroll"}, True)


@pytest.mark.parametrize("azure", [Azure(ACTIVE, keys={"tde": "v1"}), Azure(ACTIVE, deleted=["k"])])
def test_keys_that_rule_out_the_plan_block_the_adoption(azure):
    ctx = azure.context(Azure(ACTIVE, keys=REFUSED).plan())
    fact = asyncio.run(observe_candidate(ctx))
    assert not all_hold(candidate_is_usable({"candidate-hsm": fact}, ctx))


def test_no_policy_is_asked_about_an_hsm_that_is_not_requested():
    azure = Azure(CREATED)
    assert asyncio.run(observe_policies(azure.context(azure.plan()))) == {"denying": []}


def test_a_candidate_gets_purge_protection_between_the_proof_and_the_switch():
    runbook = Library(catalogue()).by_name("mhsm-full-recovery")
    assert "prove-keys" in runbook.step("protect-candidate").needs
    for switch in ("repoint", "switch-consumers", "databases", "find-late"):
        assert "protect-candidate" in runbook.step(switch).needs
