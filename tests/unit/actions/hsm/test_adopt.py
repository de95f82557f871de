"""Only an HSM of which an ended run's journal proves everything is taken over."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import RUN, context, target

from drengine.actions.action import Kept, PastRun
from drengine.actions.hsm.adopt import (
    ADOPT,
    discover_abandoned,
    observe_abandoned,
    observe_replaced_restore,
)
from drengine.actions.lookup.target import HOLDER_TAG, RUN_TAG, is_successor
from drengine.actions.rules.hsm import target_empty
from drengine.actions.rules.target import adoptable
from drengine.common.errors import AzureError, GuardError, InputError
from drengine.common.ids import RunId
from drengine.common.times import instant_ms
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.engine.state.own_changes import OwnStep, OwnWork
from drengine.engine.state.records import Head
from drengine.engine.state.run import Effect, RunState, RunStatus, StepState, StepStatus
from drengine.estate.azure_resources import RoleAssignment
from drengine.estate.recovery.left_hsm import find_left_hsm
from drengine.runbook.types.findings import all_hold
from drengine.runbook.types.runbook import RunClass

LEFT_BY = RunId("r-aaaaaaaaaaaa")
MADE = "2026-11-18T11:06:45.000Z"
JOB = Operation(OperationKind.ARM, "https://management.azure.com/job", "1", "/target")
HSM = target(admins=("me",), tags={RUN_TAG: LEFT_BY, "theirs": "kept"}, created_at=MADE)
ACTIVE = replace(HSM, activation_status="Active")
DONE = StepState("done", StepStatus.SUCCEEDED, sends=1, effect=Effect.TOOK_EFFECT)
CREATED = replace(DONE, operation=JOB, outputs={"id": "/target", "created_at": MADE})
UNKNOWN = replace(DONE, status=StepStatus.UNKNOWN, effect=Effect.IN_FLIGHT)
RESTORED_MS = 1_795_000_000_000
RESTORED = replace(DONE, intent_at_ms=RESTORED_MS)
CREATE, UPLOAD, RESTORE = "hsm.create", "securitydomain.upload", "hsm.restore"
SWITCH = "sql.set_protector"
ACTIONS = (CREATE, UPLOAD, RESTORE, SWITCH)
OLDER, BACKUP = "mhsm-source-2026110102000000", "mhsm-source-2026111702000000"
INPUTS = {"target_hsm": "target", "sd_file": {"sha256": "sd"}, "incident_at": MADE}
STATE = RunState(
    run=LEFT_BY,
    run_class=RunClass.DRILL,
    first_record={
        "inputs": INPUTS,
        "cloud": {"principal": "ME"},
        "path": [],
        "steps": ACTIONS,
        "actions": {action: action for action in ACTIONS},
    },
    head=Head(9, "0" * 64),
    status=RunStatus.CANCELLED,
    steps={},
    finished_ms=1_795_000_000_000,
)
NOT_ACTIVATED = AzureError("not activated", status=409)


def past(steps: Any = None, found: Any = None, **changes: Any) -> PastRun:
    """Return the run that created the HSM, with what else it has done."""
    steps = {**{name: StepState(name) for name in ACTIONS}, CREATE: CREATED, **(steps or {})}
    state = replace(STATE, steps=steps, **changes)
    found = {"backup": {"folder": BACKUP}, **(found or {})}
    plan: Any = SimpleNamespace(part=lambda _: SimpleNamespace(discovery=found))
    left = find_left_hsm([state], plan)
    return PastRun(state, steps, found, left_hsm=left, cancel_reason="olga: wrong backup")


def version(created_at: str) -> Any:
    return SimpleNamespace(name="tde", version="1", created=instant_ms(created_at) // 1000)


OLD_KEY, ROTATED = version("2026-01-01T00:00:00Z"), version("2026-11-10T00:00:00Z")
SINCE_RESTORE = version("2026-12-01T00:00:00Z")


class Azure:
    """A subscription with one HSM; `patches` is what was sent."""

    def __init__(self, hsm: Any, *others: str, keys: Any = (), upload: str = "") -> None:
        self.found, self.patches, self.stored, self.upload = hsm, [], keys, upload
        self.roles = [RoleAssignment("r", "/", "any", who) for who in ("me", *others)]

    async def get(self, *_: str) -> Any:
        return self.found

    async def role_assignments(self) -> Any:
        if self.found.activation_status != "Active":
            raise NOT_ACTIVATED
        if self.stored is None:
            raise AzureError("a restore operation is in progress", status=409)
        return self.roles

    async def upload_status(self) -> Any:
        return OperationStatus(OperationState.RUNNING, self.upload) if self.upload else None

    async def keys(self) -> Any:
        return self.stored

    async def key_names(self) -> Any:
        return [key.name for key in self.stored]

    async def start_update(self, group: str, name: str, patch: Any) -> Operation:
        self.patches.append((group, name, patch))
        return JOB

    def cloud(self) -> Any:
        return SimpleNamespace(hsms=self, hsm=lambda _: self)


def discover(run: PastRun, azure: Azure, **values: Any) -> dict[str, Any]:
    """Return what a plan is told of the HSM."""
    given = {
        "run": LEFT_BY,
        "source_hsm": "source",
        "target_hsm": "target",
        "resource_group": "rg",
        "location": "northeurope",
        "sd_file": {"sha256": "sd"},
        "backup": BACKUP,
        **values,
    }
    ctx = context(azure.cloud(), values=given, past_run=lambda _: run)
    return asyncio.run(discover_abandoned(ctx))


def adopting(azure: Azure, left: Any) -> Any:
    """Return what the steps of the next run are given."""
    inputs = {"location": "northeurope"}
    return context(azure.cloud(), plan={"abandoned": left}, holder="0.abcd", inputs=inputs)


def test_the_plan_knows_whether_the_hsm_has_its_security_domain():
    assert discover(past(), Azure(HSM))["domain"] == ""
    left = discover(past({UPLOAD: DONE}), Azure(ACTIVE))
    assert (left["run"], left["domain"], left["administrators"]) == (LEFT_BY, "sd", ["me"])


def test_a_run_that_had_adopted_the_hsm_itself_leaves_it_as_well():
    first = discover(past({UPLOAD: DONE, RESTORE: RESTORED}), Azure(ACTIVE, keys=[OLD_KEY]))
    second = past({CREATE: StepState("c")}, {"abandoned": first}, run=RUN)
    tagged = replace(ACTIVE, tags={RUN_TAG: str(RUN)})
    assert discover(second, Azure(tagged, keys=[OLD_KEY])) == {**first, "run": str(RUN)}
    with pytest.raises(InputError, match="it carries the run tag"):
        discover(second, Azure(ACTIVE))


@pytest.mark.parametrize(
    ("run", "why"),
    [
        (past(status=RunStatus.WAITING), "is waiting, and can still use it"),
        (past(status=RunStatus.ROLLING_BACK), "is rolling back"),
        (past(handed_to="another host"), "was handed over to another host"),
        (past(run_class=RunClass.INCIDENT), "class incident, this one is of class drill"),
        (past({CREATE: StepState("c")}), "no cancelled rebuild with an HSM of its own"),
    ],
)
def test_a_journal_that_does_not_prove_enough_refuses_the_plan(run, why):
    with pytest.raises(InputError, match=why):
        discover(run, Azure(HSM))


@pytest.mark.parametrize(
    ("hsm", "why"),
    [
        (None, "has no HSM of that name"),
        (replace(HSM, id="/other"), "its id is /other"),
        (replace(HSM, created_at="2026-11-19T00:00:00Z"), "it was created at 2026-11-19"),
        (replace(HSM, tags={}), "it carries the run tag None"),
        (replace(HSM, tags={**HSM.tags, HOLDER_TAG: "1.beef"}), "another host has taken"),
        (replace(HSM, provisioning_state="Failed"), "it is Failed"),
        (ACTIVE, "a security domain that run did not upload"),
        (replace(HSM, admins=("me", "eve")), "eve may administer it"),
        (replace(HSM, admins=()), "this principal is not among its administrators"),
    ],
)
def test_an_hsm_that_is_not_as_the_journal_has_it_refuses_the_plan(hsm, why):
    with pytest.raises(InputError, match=why):
        discover(past(), Azure(hsm))


def test_an_active_hsm_on_which_somebody_else_has_a_role_is_refused():
    with pytest.raises(InputError, match="eve may administer it"):
        discover(past({UPLOAD: DONE}), Azure(ACTIVE, "Eve"))


@pytest.mark.parametrize(
    ("values", "why"),
    [
        ({"sd_file": {"sha256": "other"}}, "the security domain of another file, SHA-256 sd"),
        ({"storage_identity": "/identity"}, "it does not have the identity /identity"),
    ],
)
def test_a_plan_that_the_hsm_does_not_fit_is_refused(values, why):
    with pytest.raises(InputError, match=why):
        discover(past({UPLOAD: DONE}), Azure(ACTIVE), **values)


UPLOADING = "The security domain is being restored"
FIRST_RESTORE = replace(UNKNOWN, before={"keys": 0})


@pytest.mark.parametrize("source", ["source", "target"])
@pytest.mark.parametrize(
    ("steps", "azure", "skipped"),
    [
        ({UPLOAD: DONE}, Azure(ACTIVE), ["upload"]),
        ({UPLOAD: UNKNOWN}, Azure(ACTIVE), ["upload"]),
        ({UPLOAD: UNKNOWN}, Azure(HSM, upload=UPLOADING), ["upload"]),
        ({UPLOAD: UNKNOWN}, Azure(HSM), []),
        ({UPLOAD: StepState("u", sends=1, refused=1)}, Azure(HSM), []),
        ({UPLOAD: DONE, RESTORE: RESTORED}, Azure(ACTIVE, keys=[OLD_KEY]), ["upload", "restore"]),
        ({UPLOAD: DONE, RESTORE: FIRST_RESTORE}, Azure(ACTIVE, keys=None), ["upload", "restore"]),
        ({UPLOAD: DONE, RESTORE: FIRST_RESTORE}, Azure(ACTIVE), ["upload"]),
        ({UPLOAD: DONE, RESTORE: RESTORED}, Azure(ACTIVE), ["upload"]),
    ],
)
def test_a_step_is_skipped_only_if_the_hsm_confirms_it(source, steps, azure, skipped):
    left = discover(past(steps), azure, source_hsm=source)
    is_skipped = {"upload": left["domain"], "restore": left.get("keeps_keys")}
    assert [step for step in is_skipped if is_skipped[step]] == skipped


def test_a_second_restore_without_a_result_leaves_the_backup_unknown():
    second_restore = replace(UNKNOWN, before={"keys": 1}, intent_at_ms=RESTORED_MS)
    left = discover(past({UPLOAD: DONE, RESTORE: second_restore}), Azure(ACTIVE, keys=[OLD_KEY]))
    assert (left["restore"]["folder"], left["keeps_keys"]) == ("", False)


@pytest.mark.parametrize(
    ("source", "steps", "keys", "why"),
    [
        ("source", {}, [OLD_KEY], ""),
        ("source", {}, [OLD_KEY, ROTATED], "would destroy key versions"),
        ("source", {}, [OLD_KEY, SINCE_RESTORE], "would destroy key versions"),
        ("source", {SWITCH: DONE}, [OLD_KEY], "consumers were switched to it"),
        ("target", {}, [OLD_KEY], ""),
        ("target", {}, [OLD_KEY, ROTATED], "would destroy key versions"),
    ],
)
def test_another_backup_is_restored_unless_that_may_destroy_a_key_in_use(source, steps, keys, why):
    run, azure = past({UPLOAD: DONE, RESTORE: RESTORED, **steps}), Azure(ACTIVE, keys=keys)
    if not why:
        assert discover(run, azure, source_hsm=source, backup=OLDER)["keeps_keys"] is False
        return
    with pytest.raises(InputError, match=why) as refusal:
        discover(run, azure, source_hsm=source, backup=OLDER)
    assert f"--input backup={BACKUP}" in refusal.value.hint


@pytest.mark.parametrize(("keys", "may_restore"), [([OLD_KEY], True), ([SINCE_RESTORE], False)])
def test_a_key_that_is_created_after_the_plan_stops_the_second_restore(keys, may_restore):
    run = past({UPLOAD: DONE, RESTORE: RESTORED})
    left = discover(run, Azure(ACTIVE, keys=[OLD_KEY]), backup=OLDER)
    ctx = adopting(Azure(ACTIVE, keys=keys), left)
    ctx.plan["backup"] = {"folder": OLDER}
    replaced = asyncio.run(observe_replaced_restore(ctx))
    facts = {"target-keys": {"names": ["tde"]}, "replaced-restore": replaced}
    assert all_hold(target_empty(facts, ctx)) is may_restore


@pytest.mark.parametrize(
    ("steps", "azure", "why"),
    [
        ({}, Azure(HSM, upload=UPLOADING), "a security domain that run did not upload"),
        ({UPLOAD: replace(DONE, marked_by="olga")}, Azure(ACTIVE), "that run did not upload"),
        ({UPLOAD: DONE}, Azure(ACTIVE, keys=[OLD_KEY]), "keys that that run did not restore"),
    ],
)
def test_what_people_have_done_on_the_hsm_is_not_taken_for_the_runs_work(steps, azure, why):
    with pytest.raises(InputError, match=why):
        discover(past(steps), azure, source_hsm="target")


def test_a_create_whose_response_was_never_recorded_is_proved_by_its_tag_and_time():
    sent_ms = instant_ms(MADE)
    create = replace(UNKNOWN, began_ms=sent_ms, intent_at_ms=sent_ms)
    assert discover(past({CREATE: create}), Azure(HSM))["id"] == "/target"
    with pytest.raises(InputError, match="not when this run sent its request"):
        discover(past({CREATE: create}), Azure(replace(HSM, created_at="2026-11-19T00:00:00Z")))


def test_only_the_proven_hsm_is_the_successor_under_the_old_name():
    left = discover(past(), Azure(HSM), source_hsm="target")
    ctx = context(None, plan={"abandoned": left}, inputs={"source_hsm": "target"})
    others = [replace(HSM, created_at="2026-11-19T00:00:00Z"), replace(HSM, tags={RUN_TAG: "r-3"})]
    assert [is_successor(ctx, hsm) for hsm in (HSM, *others)] == [True, False, False]


def test_the_gate_shows_the_hsm_as_it_is_now():
    left = discover(past(), Azure(HSM))
    for hsm, holds in ((HSM, True), (ACTIVE, False), (None, False), (replace(HSM, tags={}), False)):
        ctx = adopting(Azure(hsm), left)
        facts = asyncio.run(observe_abandoned(ctx))
        assert all_hold(adoptable({"abandoned-hsm": facts}, ctx)) is holds
    assert asyncio.run(observe_abandoned(context(None))) == {}


@pytest.mark.parametrize(("is_restored", "problems"), [(False, 1), (True, 0)])
def test_a_restore_that_was_done_by_hand_explains_other_administrators(is_restored, problems):
    ctx = adopting(Azure(ACTIVE, "Eve"), discover(past({UPLOAD: DONE}), Azure(ACTIVE)))
    ctx = replace(ctx, own_work=OwnWork((OwnStep(action=RESTORE, is_done=is_restored),)))
    assert len(asyncio.run(observe_abandoned(ctx))["problems"]) == problems


def test_the_facts_stay_the_same_once_the_hsm_has_the_new_tag():
    left = discover(past(), Azure(HSM))
    ours = replace(HSM, tags={RUN_TAG: str(RUN)})
    seen = [asyncio.run(observe_abandoned(adopting(Azure(hsm), left))) for hsm in (HSM, ours)]
    assert seen[0] == seen[1]


def test_the_hsm_gets_this_runs_tags_and_keeps_the_others():
    azure = Azure(HSM)
    ctx = adopting(azure, {"run": LEFT_BY})
    asyncio.run(ADOPT.start(ctx))
    tags = {RUN_TAG: str(RUN), HOLDER_TAG: "0.abcd", "theirs": "kept"}
    assert azure.patches == [("rg", "target", {"tags": tags})]


def test_an_hsm_that_another_run_has_taken_meanwhile_is_left_alone():
    azure = Azure(replace(HSM, tags={RUN_TAG: "r-another"}))
    with pytest.raises(GuardError, match="another run's tag since"):
        asyncio.run(ADOPT.start(adopting(azure, {"run": LEFT_BY})))
    assert azure.patches == []


def test_a_rollback_leaves_an_adopted_hsm_where_it_is():
    kept = asyncio.run(ADOPT.may_undo(adopting(Azure(HSM), {"run": LEFT_BY})))
    assert isinstance(kept, Kept)
    assert "az keyvault delete --hsm-name target -g rg" in kept.why
