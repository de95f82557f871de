"""The new HSM gets the lost one's name only where that is free, and stays this run's own by proof."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, ours

from drengine.actions.lookup.target import HOLDER_TAG, require_own_target
from drengine.actions.registry import REGISTRY
from drengine.actions.rules.catalogue import RULES
from drengine.common.errors import AzureError, GuardError, HandedOver, NotAuthorized
from drengine.engine.state.operations import Operation, OperationKind
from drengine.engine.state.run import Effect, StepState
from drengine.estate.azure_resources import DeletedHsm, HsmTrace, NameCheck
from drengine.runbook.types.findings import Severity, all_hold

SENT_MS = 1_795_000_000_000  # 2026-11-18T11:06:40Z
CREATED = "2026-11-18T11:06:45.000Z"
OWN = ours(id="/rg/target", created_at=CREATED, activation_status="Active")
MADE = StepState(
    "create-hsm",
    sends=1,
    effect=Effect.TOOK_EFFECT,
    began_ms=SENT_MS - 10_000,
    intent_at_ms=SENT_MS,
    operation=Operation(OperationKind.ARM, "https://management.azure.com/job", "1", OWN.id),
    outputs={"id": OWN.id, "created_at": CREATED},
)
SOFT = DeletedHsm("target", "northeurope", "2026-11-18", "2027-02-16", True, "/old/target", {})
RULES_OF_NAMES = ("name-available", "target-not-protected")
FREE, TAKEN = NameCheck(available=True, reason=""), NameCheck(available=False, reason="Exists")


def given(check: Any = TAKEN, live: Any = None, deleted: Any = None, **more: Any) -> Any:
    """Return what a step of a run is given whose source and target have one name."""

    async def check_name(_: str) -> Any:
        if isinstance(check, AzureError):
            raise check
        return check

    async def found(*_: str) -> Any:
        return live

    async def listed(one: Any) -> list[Any]:
        return [one] if one else []

    async def trace(*_: str) -> HsmTrace:
        return HsmTrace()

    hsms = SimpleNamespace(
        trace=trace,
        check_name=check_name,
        get=found,
        all=lambda: listed(live),
        deleted=lambda: listed(deleted),
    )
    made = more.pop("made", MADE)
    inputs = {"source_hsm": "Target", "overwrite": "target", "written_off": "target", **more}
    journal = {"hsm.create": made} if made else {}
    known = {"hsm": {"name": "target"}, "roles": []}
    cloud = SimpleNamespace(hsms=hsms)
    return context(cloud, inventory=known, inputs=inputs, by_action=journal)


def judged(ctx: Any, *rules: str) -> Any:
    names = {name for rule in rules for name in RULES[rule].needs}
    facts = {name: asyncio.run(REGISTRY.observers[name](ctx)) for name in names}
    return tuple(finding for rule in rules for finding in RULES[rule].check(facts, ctx))


def test_a_name_that_azure_calls_free_may_be_used_with_a_warning_about_cached_keys():
    found = judged(given(FREE), *RULES_OF_NAMES)
    assert all_hold(found)
    (told,) = [finding for finding in found if finding.severity is Severity.WARN]
    assert "may lose their cached key" in told.message


FORBIDDEN = NotAuthorized("no permission", status=403)


def test_a_name_check_that_is_not_permitted_is_a_warning_that_does_not_call_the_name_free():
    found = judged(given(FORBIDDEN), *RULES_OF_NAMES)
    assert all_hold(found)
    (told,) = [finding for finding in found if finding.severity is Severity.WARN]
    assert told.message.startswith("whether target is free in the whole cloud is not known (no pe")
    assert "may lose their cached key" in told.message


NOT_FREE = {
    "taken by nobody knows whom": given(TAKEN),
    "forbidden to ask, and soft-deleted": given(FORBIDDEN, deleted=SOFT),
    "forbidden to ask, and alive": given(FORBIDDEN, live=replace(OWN, tags={})),
    "no answer": given(AzureError("gone", status=503, transient=True)),
    "soft-deleted": given(FREE, deleted=SOFT),
    "the lost HSM itself": given(FREE, live=replace(OWN, tags={})),
    "free, and protected": given(FREE, protected_names=["target"]),
}


@pytest.mark.parametrize("ctx", NOT_FREE.values(), ids=NOT_FREE)
def test_every_other_answer_means_not_free_whatever_is_written_off_or_overwritten(ctx):
    assert not all_hold(judged(ctx, *RULES_OF_NAMES))


FOREIGN = {
    "another run's tag": {"live": replace(OWN, tags={"drengine-run": "r-another"})},
    "another id": {"live": replace(OWN, id="/other/target")},
    "made later": {"live": replace(OWN, created_at="2026-11-18T11:40:00.000Z")},
    "no create in the journal": {"live": OWN, "made": None},
    "a create that was refused": {"live": OWN, "made": replace(MADE, refused=1)},
}


@pytest.mark.parametrize("world", FOREIGN.values(), ids=FOREIGN)
def test_an_hsm_of_the_old_name_is_the_lost_one_where_not_all_of_the_proof_holds(world):
    ctx = given(**world)
    assert not all_hold(judged(ctx, "target-is-ours"))
    assert asyncio.run(REGISTRY.observers["source-hsm"](ctx))["exists"]
    with pytest.raises(GuardError):
        asyncio.run(require_own_target(ctx))


def test_the_runs_own_hsm_is_its_target_and_changes_nothing_of_what_people_approved():
    ctx = given(live=OWN)
    assert all_hold(judged(ctx, *RULES_OF_NAMES, "target-is-ours", "source-not-recoverable"))
    before = asyncio.run(REGISTRY.observers["source-hsm"](given()))
    assert asyncio.run(REGISTRY.observers["source-hsm"](ctx)) == before
    assert asyncio.run(require_own_target(ctx)) == OWN


def test_a_child_run_leaves_the_proof_to_the_run_above_and_still_knows_another_host():
    ctx = given(live=OWN, made=None, own_target=True)
    assert asyncio.run(require_own_target(ctx)) == OWN
    taken = replace(OWN, tags={**OWN.tags, HOLDER_TAG: "9.x"})
    with pytest.raises(HandedOver):
        asyncio.run(require_own_target(given(live=taken, made=None, own_target=True)))


def test_a_rollback_leaves_the_hsm_at_which_others_look_for_their_keys():
    kept = asyncio.run(REGISTRY.actions["hsm.create"].may_undo(given(live=OWN)))
    assert kept is not None
    assert "az keyvault delete --hsm-name target" in kept.why


def test_nothing_is_asked_where_the_names_differ():
    ctx = context(None, inputs={"source_hsm": "source"})
    assert asyncio.run(REGISTRY.observers["old-name"](ctx)) == {}
