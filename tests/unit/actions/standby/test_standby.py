"""A standby says by its tags what it is; one that is in use is never called ready again."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, target

from drengine.actions.action import Absent, Busy, Present, Undecidable
from drengine.actions.registry import REGISTRY
from drengine.actions.standby.mark import _no_standby_hint, observe_standby
from drengine.common.errors import AzureError, GuardError
from drengine.engine.state.run import WORK_LEFT, StepState
from drengine.estate.azure_resources import HsmResource
from drengine.estate.hsm.lineage import predecessor_tag
from drengine.estate.hsm.standby import Standby, standby_entries, standbys_for
from drengine.runbook.types.findings import Severity, all_hold

FOLDER = "mhsm-source-2026111810120000"
TAKEN = "2026-11-18T10:12:00Z"
MARK = REGISTRY.actions["standby.mark"]


def standby(state: str = "ready", source: str = "source", **more: Any) -> HsmResource:
    tags = {"owner": "ada", **Standby(source, TAKEN, state).tags}
    return target(**{"activation_status": "Active", "tags": tags, **more})


def cloud(hsm: HsmResource | None, sent: list[Any] | None = None) -> Any:
    async def get(*_: str) -> Any:
        return hsm

    async def start_update(_group: str, _name: str, body: Any) -> None:
        assert sent is not None
        sent.append(body)

    return SimpleNamespace(hsms=SimpleNamespace(get=get, start_update=start_update))


def test_a_new_standby_is_marked_with_the_time_of_its_backup_and_keeps_its_other_tags():
    sent: list[Any] = []
    hsm = target(tags={"owner": "ada"})
    values = {"state": "ready", "backup": FOLDER}
    assert asyncio.run(MARK.start(context(cloud(hsm, sent), values=values))) == {}
    assert sent == [{"tags": {"owner": "ada", **Standby("source", TAKEN, "ready").tags}}]


def test_who_marks_a_standby_manually_sets_all_its_tags():
    told = MARK.manual(context(None, values={"state": "ready", "backup": FOLDER}))
    assert told == (
        "az keyvault update-hsm --hsm-name target -g rg --set tags.drengine-standby-of=source"
        f" tags.drengine-standby-refreshed={TAKEN} tags.drengine-standby-state=ready"
    )


def test_a_takeover_keeps_the_time_of_the_keys():
    sent: list[Any] = []
    asyncio.run(MARK.start(context(cloud(standby(), sent), values={"state": "taken-over"})))
    assert sent[0]["tags"]["drengine-standby-refreshed"] == TAKEN


def test_a_standby_that_took_over_is_never_marked_as_ready():
    ctx = context(cloud(standby("taken-over")), values={"state": "ready", "backup": FOLDER})
    assert isinstance(asyncio.run(MARK.probe(ctx)), Undecidable)
    with pytest.raises(GuardError, match="consumers may use it; nothing was sent"):
        asyncio.run(MARK.start(ctx))


TAKE_OVER = {"state": "taken-over"}
REFRESHED = {"state": "ready", "backup": "mhsm-source-2026111910120000"}


@pytest.mark.parametrize(("azure", "tasks"), [("Updating", 0), ("Succeeded", 1)])
def test_a_takeover_does_not_wait_until_azure_shows_the_tags(azure, tasks):
    there = cloud(standby(provisioning_state=azure))
    seen = asyncio.run(MARK.verify(context(there, values=TAKE_OVER)))
    assert all_hold(seen.findings)
    assert len(seen.outputs.get(WORK_LEFT, ())) == tasks
    assert not all_hold(asyncio.run(MARK.verify(context(there, values=REFRESHED))).findings)


def refusing() -> Any:
    async def start_update(*_: Any) -> None:
        raise AzureError("403 AuthorizationFailed", status=403)

    found = cloud(standby())
    found.hsms.start_update = start_update
    return found


@pytest.mark.parametrize(("attempt", "tasks"), [(None, 1), ("first", 0), ("last", 1)])
def test_a_mark_that_is_refused_is_a_warning_and_a_manual_task_in_a_takeover(attempt, tasks):
    values = {**TAKE_OVER, "attempt": attempt}
    outputs = asyncio.run(MARK.start(context(refusing(), values=values)))
    seen = asyncio.run(MARK.verify(context(refusing(), values=values, outputs={"step": outputs})))
    assert [found.severity for found in seen.findings] == [Severity.WARN]
    left: Any = seen.outputs.get(WORK_LEFT, ())
    assert ["drengine-standby-state=taken-over" in task for task in left] == [True] * tasks


def test_a_refresh_fails_if_its_mark_is_refused():
    with pytest.raises(AzureError):
        asyncio.run(MARK.start(context(refusing(), values=REFRESHED)))


@pytest.mark.parametrize(
    ("attempt", "minutes", "azure", "sends", "found"),
    [
        (None, 0, "Succeeded", 0, Absent),
        (None, 0, "Succeeded", 1, Present),
        ("first", 0, "Updating", 0, Present),
        ("last", 9, "Updating", 0, Busy),
        ("last", 9, "Succeeded", 1, Absent),
        ("last", 11, "Updating", 0, Present),
        ("last", 11, "Succeeded", 3, Present),
    ],
)
def test_only_the_last_attempt_of_a_takeover_waits_and_repeats(
    attempt, minutes, azure, sends, found
):
    ctx = context(
        cloud(standby(provisioning_state=azure)),
        values={**TAKE_OVER, "attempt": attempt},
        sends=sends,
        now_ms=1 + 60_000 * minutes,
        by_action={"standby.mark": StepState("step", began_ms=1)},
    )
    assert type(asyncio.run(MARK.probe(ctx))) is found


def test_the_standby_with_the_youngest_keys_is_found_first():
    old = target(name="old", tags=Standby("SOURCE", "2026-01-01T00:00:00Z", "ready").tags)
    found = standbys_for("source", [target(), old, standby(), standby(source="another")])
    assert found == [standby(), old]


def judged(hsm: HsmResource | None, /, **inventory: Any) -> Any:
    ctx = context(cloud(hsm), inventory=inventory)
    facts = {"standby": asyncio.run(observe_standby(ctx))}
    return REGISTRY.rules["standby-ready"].check(facts, ctx)


@pytest.mark.parametrize(
    ("hsm", "why"),
    [
        (None, "target does not exist in rg"),
        (target(), "target is no standby, not that of source"),
        (standby(source="another"), "target is the standby of another, not that of source"),
        (standby(activation_status="NotActivated"), "it never had a key"),
        (standby(purge_protection=False), "has no purge protection"),
        (standby(tags=Standby("source", "", "ready").tags), "never got the keys of source"),
    ],
)
def test_what_cannot_take_over_is_refused(hsm, why):
    (found,) = judged(hsm)
    assert found.severity is Severity.BLOCK
    assert why in found.message


def test_keys_that_are_younger_than_the_standby_are_named():
    keys = [{"name": name, "version": f"{name}-1234567", "created": at} for name, at in KEYS]
    warning, fits = judged(standby(), keys=keys)
    assert warning.message == "1 key version is newer than the standby's keys: young/young-12"
    assert fits.message == f"target in northeurope has the keys of source as of {TAKEN}"


KEYS = (("old", 1_763_000_000), ("young", 1_795_000_000))


def test_who_approves_a_takeover_is_told_that_the_standby_is_being_restored_into():
    async def refuse() -> None:
        raise AzureError("409 Conflict", status=409, transient=True)

    there = SimpleNamespace(hsm=lambda _: SimpleNamespace(ask=refuse))
    facts = {"standby-answer": asyncio.run(REGISTRY.observers["standby-answer"](context(there)))}
    (found,) = REGISTRY.rules["standby-answers"].check(facts, context(None))
    assert found.severity is Severity.WARN
    assert found.message == "target does not answer now: 409 Conflict"


def test_a_living_hsm_without_a_standby_is_told_to_build_one():
    hint = _no_standby_hint(context(None), "source", [target(name="source")])
    assert "If source has no standby yet, build one" in hint
    assert "build one" not in _no_standby_hint(context(None), "source", [])


def test_an_inventory_names_the_standbys_of_its_hsm_and_no_other():
    def marked(name: str, source: str) -> Any:
        tags = Standby(source, "2026-11-17T10:12:00Z", "ready").tags
        return target(name=name, id=f"/{name}", location="northeurope", tags=tags)

    hsms = [marked("second", "SOURCE"), marked("foreign", "other"), marked("first", "source")]
    assert standby_entries("source", [target(name="source"), *hsms]) == [
        {"id": "/first", "name": "first", "location": "northeurope"},
        {"id": "/second", "name": "second", "location": "northeurope"},
    ]


@pytest.mark.parametrize(("state", "may_take_over"), [("ready", True), ("taken-over", False)])
def test_the_unused_standby_of_a_recorded_predecessor_may_take_over(state, may_take_over):
    lost = {"name": "source", "tags": predecessor_tag("first", 1000)}
    assert all_hold(judged(standby(state, source="first"), hsm=lost)) is may_take_over
