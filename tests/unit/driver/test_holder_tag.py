"""The holder tag: read before each request, and set after a take-over."""

import asyncio
import dataclasses
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace
from support.fake_reads import target

from drengine.actions.action import StepContext
from drengine.actions.lookup.target import HOLDER_TAG, RUN_TAG, require_own_target, run_holder_tag
from drengine.common.errors import AzureError, GuardError, HandedOver, NotAuthorized, UnknownOutcome
from drengine.common.ids import RunId
from drengine.common.secret import Secret
from drengine.driver.holder_tag import PendingSend, check_holder_tag
from drengine.engine.core.fold import apply, fold
from drengine.engine.state.records import FIRST_PREV, Record
from drengine.engine.state.records import RecordType as R
from drengine.estate.azure_resources import HsmResource
from drengine.runbook.types.plan import CloudIdentity
from drengine.runbook.types.runbook import RunClass

RUN = RunId("r-0123456789ab")
WHERE = CloudIdentity("AzureCloud", "t", "s", "p", "managedhsm.azure.net", "core.windows.net", True)
NOW, QUIET = 1_000_000, 60_000


def hsm(holder: str | None, **changes: Any) -> HsmResource:
    tags = {RUN_TAG: str(RUN), "theirs": "kept"} | ({HOLDER_TAG: holder} if holder else {})
    return target(**{"activation_status": "Active", "tags": tags} | changes)


@dataclass
class Arm:
    """The HSM as a resource: what is read, what was sent."""

    found: HsmResource | None
    answer: Exception | None = None
    patches: list[dict[str, Any]] = field(default_factory=list)

    async def get(self, group: str, name: str) -> HsmResource | None:
        assert (group, name) == ("rg", "target")
        return self.found

    async def find(self, _name: str) -> HsmResource | None:
        return self.found

    async def start_update(self, group: str, name: str, patch: dict[str, Any]) -> None:
        assert (group, name) == ("rg", "target")
        self.patches.append(patch)
        if self.answer:
            raise self.answer


class Notes:
    """A chain that only takes notes, and the state after them."""

    def __init__(self, marked_ms: int | None = None, **inputs: str) -> None:
        first_record = {"inputs": inputs}
        self.state = SimpleNamespace(
            marked_ms=marked_ms, opened_ms=NOW - 10, first_record=first_record
        )
        self.bodies: list[Any] = []
        self.tag_attempts_ms: list[int] = []
        self.settings_before_tag: dict[str, Any] = {}

    def append(self, kind: R, body: Any) -> None:
        assert kind is R.NOTE
        self.bodies.append(body)


def ask(arm: Arm, holder: str, notes: Notes | None = None, **inputs: str):
    ctx = context(arm, holder, **inputs)
    turn = PendingSend(notes or Notes(), ctx, QUIET)  # type: ignore[arg-type]
    return asyncio.run(check_holder_tag(turn))


def context(arm: Arm, holder: str, **inputs: str) -> StepContext:
    cloud: Any = SimpleNamespace(hsms=arm)
    return StepContext(
        run=RUN,
        root=RUN,
        step="restore",
        run_class=RunClass.DRILL,
        cloud=cloud,
        where=WHERE,
        objects=SimpleNamespace(),  # type: ignore[arg-type]
        secret=Secret,
        now_ms=NOW,
        inputs=inputs or {"resource_group": "rg", "target_hsm": "target"},
        holder=holder,
    )


def test_a_run_that_never_moved_sends_without_a_word():
    arm, notes = Arm(hsm("0.abcd")), Notes()
    assert ask(arm, "0.abcd", notes) is None
    assert (arm.patches, notes.bodies) == ([], [])


@pytest.mark.parametrize(
    ("mine", "theirs"),
    [
        ("0.a", "1.aaaa"),
        ("0.a", "0.b"),
        ("1.aaaa", "2.bbbb"),
        ("1.aaaa", "1.bbbb"),
        ("9.a", "10.b"),
        ("1.a", "?"),
    ],
)
def test_a_later_or_an_equal_but_other_holder_stops_this_host(mine, theirs):
    arm = Arm(hsm(theirs))
    with pytest.raises(HandedOver, match="nothing was sent") as refusal:
        ask(arm, mine)
    assert refusal.value.exit_code == 7
    assert arm.patches == []
    with pytest.raises(HandedOver):
        asyncio.run(require_own_target(context(arm, mine)))


def test_the_host_that_took_over_sets_the_tag_first_and_keeps_the_others():
    arm, notes = Arm(hsm("0")), Notes()
    held = ask(arm, "1.abcd", notes)
    assert held is not None
    assert held.not_before_ms == NOW + QUIET
    assert arm.patches == [{"tags": {RUN_TAG: str(RUN), "theirs": "kept", HOLDER_TAG: "1.abcd"}}]
    assert notes.bodies[0]["holder"] == "1.abcd"


def test_nothing_is_sent_until_the_quiet_period_after_the_tag_is_over():
    assert ask(Arm(hsm("1.abcd")), "1.abcd", Notes(NOW - QUIET)) is None
    held = ask(Arm(hsm("1.abcd")), "1.abcd", Notes(NOW - QUIET + 1))
    assert held is not None
    assert held.not_before_ms == NOW + 1


@pytest.mark.parametrize(
    "answer",
    [UnknownOutcome("the answer was lost"), AzureError("409", status=409, transient=True)],
)
def test_a_tag_that_may_not_have_been_set_is_looked_at_again(answer):
    held = ask(Arm(hsm("0"), answer), "1.abcd")
    assert held is not None
    assert held.not_before_ms > NOW


def test_a_host_that_may_not_set_the_tag_sends_nothing():
    with pytest.raises(NotAuthorized) as refused:
        ask(Arm(hsm("0"), NotAuthorized("403", status=403)), "1.abcd")
    assert f"--set tags.{HOLDER_TAG}=1.abcd" in refused.value.hint


@pytest.mark.parametrize(
    "arm",
    [
        Arm(hsm("0"), AzureError("no region answers", status=503, transient=True)),
        Arm(hsm("0", provisioning_state="Updating")),
    ],
)
def test_a_target_that_cannot_be_marked_ends_the_step_with_a_reason(arm):
    notes = Notes()
    turn = PendingSend(notes, context(arm, "1.abcd"), QUIET)  # type: ignore[arg-type]
    for minutes in (0, 10, 20):
        turn = dataclasses.replace(
            turn, ctx=dataclasses.replace(turn.ctx, now_ms=NOW + minutes * 60_000)
        )
        assert asyncio.run(check_holder_tag(turn)) is not None
    late = dataclasses.replace(turn.ctx, now_ms=NOW + 30 * 60_000)
    with pytest.raises(GuardError, match=r"no region answers|the target is Updating") as refused:
        asyncio.run(check_holder_tag(dataclasses.replace(turn, ctx=late)))
    assert refused.value.hint.endswith(f"drengine resume {RUN}")
    assert notes.tag_attempts_ms == []


def test_a_target_is_marked_in_whatever_letter_case_its_state_is_written():
    arm = Arm(hsm("0", provisioning_state="succeeded"))
    assert ask(arm, "1.abcd") is not None
    assert len(arm.patches) == 1


def test_an_hsm_that_is_being_changed_is_not_marked_yet():
    arm = Arm(hsm("0", provisioning_state="Updating"))
    assert ask(arm, "1.abcd") is not None
    assert arm.patches == []


@pytest.mark.parametrize(
    "found", [None, hsm("7.else", tags={RUN_TAG: "r-another"})], ids=["no HSM", "not ours"]
)
def test_what_is_not_ours_or_not_there_is_left_to_the_guards_of_the_step(found):
    arm = Arm(found)
    assert ask(arm, "1.abcd") is None
    assert arm.patches == []


def test_a_run_without_a_target_hsm_has_nothing_to_mark():
    assert ask(Arm(None), "1.abcd", group="x") is None


def test_a_child_run_that_is_not_told_the_target_heeds_that_of_its_root_run():
    root = Notes(resource_group="rg", target_hsm="target")
    with pytest.raises(HandedOver):
        ask(Arm(hsm("2.bbbb")), "1.aaaa", root, group="x")


def record(seq: int, kind: R, **body: Any) -> Record:
    digest = f"{seq:064x}"[::-1]
    return Record(seq, RUN, kind, "engine", body, NOW + seq, seq, None, FIRST_PREV, digest)


def test_each_move_makes_a_new_holder_and_forgets_the_old_mark():
    first_record = {"class": "drill", "steps": ["one"], "cloud": {"lab": True}, "inputs": {}}
    state = fold([record(0, R.RUN_CREATED, **first_record)])
    assert (state.holder, state.handed_to) == ("0.000000000000", "")
    state = apply(state, record(1, R.RUN_HANDED_OVER, to="beta"))
    assert state.handed_to == "beta"
    state = apply(state, record(2, R.RUN_IMPORTED, chains=[]))
    assert (state.holder, state.handed_to) == ("1.200000000000", "")
    state = apply(state, record(3, R.NOTE, step="one", holder=state.holder))
    assert state.marked_ms == NOW + 3
    state = apply(state, record(4, R.RUN_IMPORTED, chains=[], reason="it burned"))
    assert (state.holder, state.marked_ms) == ("2.400000000000", None)


@pytest.mark.parametrize("tag", [None, "0"])
def test_a_target_that_nobody_marked_is_marked_by_the_first_who_sends(tag):
    arm, notes = Arm(hsm(tag)), Notes()
    assert ask(arm, "0.abcd", notes) is not None
    assert arm.patches[0]["tags"][HOLDER_TAG] == "0.abcd"


def test_the_same_plan_begun_in_two_homes_has_two_holders():
    first_record = {"class": "drill", "steps": ["one"], "cloud": {"lab": True}, "inputs": {}}
    homes = [replace(record(0, R.RUN_CREATED, **first_record), sha256=digit * 64) for digit in "ab"]
    assert {fold([home]).holder for home in homes} == {"0." + "a" * 12, "0." + "b" * 12}


def test_a_mark_of_the_future_counts_from_the_opening():
    held = ask(Arm(hsm("1.abcd")), "1.abcd", Notes(NOW + 86_400_000))
    assert held is not None
    assert held.not_before_ms == NOW - 10 + QUIET


def test_nothing_is_marked_behind_a_pause():
    arm, notes = Arm(hsm("0")), Notes()
    turn = PendingSend(notes, context(arm, "1.abcd"), QUIET, lambda: "the run is paused")  # type: ignore[arg-type]
    held = asyncio.run(check_holder_tag(turn))
    assert held is not None
    assert held.why == "the run is paused"
    assert (arm.patches, notes.bodies) == ([], [])


def restore_into_living(holder: str, **tags: str) -> tuple[Any, Arm]:
    arm = Arm(target(tags={RUN_TAG: "r-another", HOLDER_TAG: "7.else", **tags}))
    ctx = context(arm, holder, target_hsm="target")
    turn = PendingSend(Notes(), ctx, QUIET, marks_living=True)  # type: ignore[arg-type]
    return asyncio.run(check_holder_tag(turn)), arm


def test_a_living_hsm_is_marked_beside_the_tags_of_others_once_the_run_has_moved():
    assert restore_into_living("0.abcd")[0] is None
    held, arm = restore_into_living("1.abcd")
    assert held is not None
    tags = {RUN_TAG: "r-another", HOLDER_TAG: "7.else", run_holder_tag(RUN): "1.abcd"}
    assert arm.patches == [{"tags": tags}]


def test_the_host_that_lost_its_run_sends_nothing_to_a_living_hsm():
    with pytest.raises(HandedOver):
        restore_into_living("0.abcd", **{run_holder_tag(RUN): "1.abcd"})


def test_a_setting_that_is_lost_while_the_holder_tag_is_set_is_recorded():
    arm, notes = Arm(hsm("0.aaaa", identities=("/backup",))), Notes()
    ask(arm, "1.bbbb", notes)
    arm.found = hsm("1.bbbb")
    ask(arm, "1.bbbb", notes)
    ask(arm, "1.bbbb", notes)
    assert ["/backup" in body["why"] for body in notes.bodies] == [False, True]
