"""A step reads each resource once, but reads again before what cannot be undone."""

import asyncio
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from support.two_step_run import CHILD_RUNBOOK, FAN_OUT_RUNBOOK, RUN, SPEC, TEXT, Change, TwoStepRun

from drengine.actions.action import Absent, ProbeResult, StepContext, Verified
from drengine.engine.core.commands import StopReason
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.records import Signal
from drengine.runbook.types.catalogue import Repeat
from drengine.runbook.types.findings import block
from drengine.runbook.types.plan import PlanPart

AGAIN = TEXT.replace("    irreversible: true\n", "")


@dataclass(frozen=True)
class Reading(Change):
    """Reads the same list in its look, before it sends, and after it.

    Attributes:
        unread: steps that do not read it after it.
    """

    unread: tuple[str, ...] = ()
    at_verify: list[Callable[[], None]] = field(default_factory=list)

    async def probe(self, ctx: StepContext) -> ProbeResult:
        await ctx.cloud.sql.instances()
        return Absent("nothing there")

    async def before(self, ctx: StepContext) -> dict[str, Any]:
        await ctx.cloud.sql.instances()
        return {}

    async def start(self, ctx: StepContext) -> dict[str, Any]:
        await ctx.cloud.sql.instances()
        return await super().start(ctx)

    async def verify(self, ctx: StepContext) -> Verified:
        while self.at_verify:
            self.at_verify.pop()()
        if ctx.step not in self.unread:
            await ctx.cloud.sql.instances()
        return await super().verify(ctx)


@pytest.mark.parametrize(
    ("alters", "text", "reads"),
    [
        ((), TEXT.replace("    irreversible: true\n", ""), 1),
        ((), TEXT, 3),
        (None, TEXT.replace("    irreversible: true\n", ""), 3),
        (("instances",), TEXT.replace("    irreversible: true\n", ""), 2),
    ],
    ids=["does no harm", "cannot be undone", "may do harm", "alters what is read"],
)
def test_only_a_step_that_does_no_harm_is_checked_by_the_look_at_it(alters, text, reads):
    assert reads_of(text, alters) == reads


@pytest.mark.parametrize(("alters", "reads"), [((), 1), (("instances",), 3), (None, 5)])
def test_a_step_goes_on_from_what_was_read_back_of_the_one_before_it(alters, reads):
    once = TEXT.replace("    irreversible: true\n", "")
    again = once[once.index("  - id: change") :]
    again = again.replace("id: change", "id: again").replace("[ask]", "[change]")
    assert reads_of(once + again, alters) == reads


def test_a_step_reads_anew_what_one_that_it_needs_may_have_changed():
    change = TEXT[TEXT.index("  - id: change") :]
    harmless = TEXT.replace("    irreversible: true\n", "")
    harmful = change.replace("id: change", "id: harm").replace("[ask]", "[ask, change]")
    last = change.replace("id: change", "id: last").replace("[ask]", "[change, harm]")
    last = last.replace("    irreversible: true\n", "")
    assert reads_of(harmless + harmful + last, ()) == 1 + 3 + 1


def test_a_step_goes_on_from_what_was_read_back_before_one_that_is_left_out():
    again = AGAIN[AGAIN.index("  - id: change") :]
    left_out = again.replace("id: change", "id: none\n    when: ${1 > 2}")
    left_out = left_out.replace("[ask]", "[change]")
    last = again.replace("id: change", "id: last").replace("[ask]", "[none]")
    assert reads_of(AGAIN + left_out + last, ()) == 1


def test_a_skipped_step_whose_needs_are_long_done_does_not_make_the_next_one_read_again():
    again = AGAIN[AGAIN.index("  - id: change") :]
    skipped = again.replace("id: change", "id: none\n    when: ${1 > 2}")
    last = again.replace("id: change", "id: last").replace("[ask]", "[change, none]")
    assert reads_of(AGAIN + skipped + last, ()) == 1


def test_steps_that_begin_side_by_side_share_one_look():
    once = TEXT.replace("    irreversible: true\n", "")
    again = once[once.index("  - id: change") :]
    beside = [
        again.replace("id: change", f"id: {name}").replace("[ask]", "[change]") for name in "ab"
    ]
    assert reads_of(once + "".join(beside), ("instances",), unread=("change",)) == 1 + 1 + 2


@pytest.mark.parametrize(("text", "reads"), [(TEXT, 4), (AGAIN, 3)], ids=["harm", "repeatable"])
def test_a_request_whose_intent_was_copied_late_is_checked_anew_where_it_may_do_harm(text, reads):
    small = TwoStepRun()

    async def late(*_: object) -> None:
        if small.kinds()[-1] is R.INTENT:
            small.clock.at_ms += 2_000

    assert reads_of(text, None, small=small, copied=late) == reads


def test_after_a_word_of_a_person_the_next_step_reads_anew():
    once, again = AGAIN, AGAIN[AGAIN.index("  - id: change") :]
    again = again.replace("id: change", "id: again").replace("[ask]", "[change]")
    small, change = TwoStepRun(), Reading(replace(SPEC, repeat=Repeat.BY_NAME))

    def said() -> None:
        for kind in ("pause", "continue"):
            small.store.put_signal(Signal(kind, RUN, kind, "operator:x", {"reason": "look"}, 0))

    change.at_verify.append(said)
    assert reads_of(once + again, None, small=small, change=change) == 3 + 3


def test_what_is_not_there_yet_is_looked_for_among_new_answers():
    change = Reading(replace(SPEC, repeat=Repeat.BY_NAME, alters=(), settle_ms=60_000))
    change.seen.append(block("G2", "not yet"))
    change.at_verify.append(lambda: asyncio.get_running_loop().call_soon(change.seen.clear))
    assert reads_of(AGAIN, (), change=change) == 2


def test_people_are_asked_by_what_was_read_back_just_before():
    gate = "  - id: next\n    needs: [change]\n    gate: {ask: on?, facts: [backup]}\n"
    assert reads_of(TEXT + gate, None, small=Shown(), ends=StopReason.WAITING) == 1 + 3


class Shown(TwoStepRun):
    """Its gates show what a list of instances says."""

    async def _read(self, ctx: StepContext) -> str:
        await ctx.cloud.sql.instances()
        return self.backup


def reads_of(
    text: str,
    alters: tuple[str, ...] | None,
    *,
    unread: tuple[str, ...] = (),
    small: TwoStepRun | None = None,
    change: Reading | None = None,
    ends: StopReason = StopReason.DONE,
    **more: Any,
) -> int:
    """Drive a run to its end; return how often its steps read the list of instances."""
    asked = []

    async def instances(_: str = "") -> list[Any]:
        await asyncio.sleep(0)
        asked.append("instances")
        return []

    small = small or TwoStepRun()
    small.change = change or Reading(
        replace(SPEC, repeat=Repeat.BY_NAME, alters=alters), unread=unread
    )
    small.part = replace(small.part, runbook_text=text)
    made = small.world()
    cloud = SimpleNamespace(**{**vars(made.cloud), "sql": SimpleNamespace(instances=instances)})
    small.world = lambda: replace(made, cloud=cloud, **more)  # type: ignore[method-assign]
    small.approve()
    assert small.drive().stop_reason is ends
    return len(asked)


@dataclass(frozen=True)
class Proof(Change):
    """Changes nothing, and reads the databases of an instance."""

    async def verify(self, ctx: StepContext) -> Verified:
        await ctx.cloud.sql.databases("/instance")
        return await super().verify(ctx)


PROOF = "  - id: proof\n    action: thing.proof\n"
CHANGE = CHILD_RUNBOOK[CHILD_RUNBOOK.index("  - id: change") :]
INPUTS = CHILD_RUNBOOK.removesuffix(CHANGE)


@pytest.mark.parametrize(
    ("child", "reads"),
    [
        (CHANGE + PROOF + "    needs: [change]\n", 1),
        (PROOF + CHANGE + "    needs: [proof]\n", 2),
    ],
    ids=["proved last", "changed after its proof"],
)
def test_a_proof_goes_on_from_the_last_one_of_the_children_before_it(child, reads):
    asked = []

    async def databases(instance: str) -> list[Any]:
        asked.append(instance)
        return []

    part = PlanPart("one", INPUTS + child, "0", {}, deferred=("name",))
    things = {"things": [{"name": "a", "id": "/a"}]}
    text = FAN_OUT_RUNBOOK + PROOF + "    needs: [each]\n"
    small = TwoStepRun(part=PlanPart("fan", text, "0", {}, things, children={"each": part}))
    small.specs = {"thing.proof": replace(SPEC, name="thing.proof", repeat=Repeat.READ)}
    made = small.world()
    actions = {**made.registry.actions, "thing.proof": Proof(small.specs["thing.proof"])}
    cloud = SimpleNamespace(**{**vars(made.cloud), "sql": SimpleNamespace(databases=databases)})
    registry = replace(made.registry, actions=actions)
    small.world = lambda: replace(made, cloud=cloud, registry=registry)  # type: ignore[method-assign]
    assert small.drive().stop_reason is StopReason.DONE
    assert len(asked) == reads


@dataclass(frozen=True)
class Listing(Change):
    """Changes nothing, and reads the list of instances and the health of one.

    Attributes:
        meanwhile: called when it has read both.
    """

    meanwhile: Callable[[], None] = lambda: None

    async def start(self, ctx: StepContext) -> dict[str, Any]:
        del ctx
        return {}

    async def verify(self, ctx: StepContext) -> Verified:
        await ctx.cloud.sql.instances()
        await ctx.cloud.sql.inaccessible("/instance")
        self.meanwhile()
        return await super().verify(ctx)


def count_listings(
    steps: str, during_verdict: Callable[[TwoStepRun], None] = lambda _: None
) -> Any:
    """Drive a verdict and further steps; return how often the list and the health were read."""
    reads: Counter[str] = Counter()

    async def read(name: str, *_: object) -> list[Any]:
        reads[name] += 1
        return []

    small = TwoStepRun()
    verdict = "  - id: verdict\n    action: thing.verdict\n    needs: [change]\n"
    small.part = replace(small.part, runbook_text=TEXT + verdict + steps)
    reading = replace(SPEC, repeat=Repeat.READ)
    added = [
        Listing(
            replace(reading, name="thing.verdict", leaves_listing=True),
            meanwhile=lambda: during_verdict(small),
        ),
        Listing(replace(reading, name="thing.inventory", reuses_listing=True)),
        Listing(replace(reading, name="thing.proof")),
    ]
    small.specs = {action.spec.name: action.spec for action in added}
    made = small.world()
    actions = {**made.registry.actions, **{action.spec.name: action for action in added}}
    sql = SimpleNamespace(instances=partial(read, "list"), inaccessible=partial(read, "health"))
    cloud = SimpleNamespace(**{**vars(made.cloud), "sql": sql, "consumers": None})
    registry = replace(made.registry, actions=actions)
    small.world = lambda: replace(made, cloud=cloud, registry=registry)  # type: ignore[method-assign]
    small.approve()
    assert small.drive().stop_reason is StopReason.DONE
    return dict(reads)


INVENTORY = "  - id: inventory\n    action: thing.inventory\n    needs: [verdict]\n"


def test_the_inventory_uses_the_listing_of_the_verdict_but_reads_health_again():
    assert count_listings(INVENTORY) == {"list": 1, "health": 2}


def test_a_listing_that_took_minutes_is_used_too():
    def take_minutes(small: TwoStepRun) -> None:
        small.clock.at_ms += 300_000

    assert count_listings(INVENTORY, take_minutes)["list"] == 1


def test_no_other_step_gets_the_listing_of_the_verdict():
    assert count_listings(PROOF + "    needs: [verdict]\n")["list"] == 2


def test_the_inventory_lists_again_after_a_change():
    change = TEXT[TEXT.index("  - id: change") :]
    between = change.replace("id: change", "id: between").replace("[ask]", "[ask, verdict]")
    inventory = INVENTORY.replace("[verdict]", "[verdict, between]")
    assert count_listings(between + inventory)["list"] == 2


def test_the_inventory_lists_again_after_a_pause():
    def pause_and_continue(small: TwoStepRun) -> None:
        for kind in ("pause", "continue"):
            small.store.put_signal(Signal(kind, RUN, kind, "operator:x", {"reason": "look"}, 0))

    assert count_listings(INVENTORY, pause_and_continue)["list"] == 2
