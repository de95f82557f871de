"""A plan freezes the order of steps, their points of no return, and whether the run recovers."""

from dataclasses import replace

import pytest

from drengine.common.canonical_json import canonical, digest
from drengine.common.errors import InputFileError
from drengine.evidence.facts.planned import outline_of_part
from drengine.runbook.loading.lint import lint
from drengine.runbook.loading.loader import check, load_planned, load_runbook
from drengine.runbook.planning.plan_file import read_plan
from drengine.runbook.planning.planner import make_plan
from drengine.runbook.types.catalogue import ActionSpec, Catalogue, Irreversible, Parameter, Repeat
from drengine.runbook.types.plan import CloudIdentity, DerivedStep, Plan, PlanPart
from drengine.runbook.types.runbook import Runbook, RunClass

LOCKED = Parameter("locked", "", required=False, type="bool")
SPECS = (
    ActionSpec("read", "", outputs=("value",), repeat=Repeat.READ, expected_ms=7_000),
    ActionSpec("erase", "", repeat=Repeat.NEVER, irreversible=Irreversible("it is gone")),
    ActionSpec(
        "create",
        "",
        (LOCKED,),
        repeat=Repeat.BY_NAME,
        creates=("target_hsm",),
        irreversible=Irreversible("it stays locked", when="locked"),
    ),
    ActionSpec(
        "fill",
        "",
        repeat=Repeat.NEVER,
        recovers=True,
        irreversible=Irreversible("it is full", unless_disposable=True),
    ),
)
CATALOGUE = Catalogue(
    actions={spec.name: spec for spec in SPECS}, others=frozenset(spec.name for spec in SPECS)
)
INPUTS = "inputs: {flag: {type: bool, default: false}, items: {type: object_list, default: []}}\n"
GATE = "{id: ask, gate: {ask: 'Erase?'}}"
LATE = "${steps.a.outputs.value == 'x'}"


def book(*steps: str, name: str = "own", keys: str = "") -> str:
    head = f"apiVersion: drengine/v1\nkind: Runbook\nname: {name}\ntitle: T\n{keys}{INPUTS}steps:\n"
    return head + "".join(f"  - {step}\n" for step in steps)


def read(name: str, more: str = "") -> str:
    return f"{{id: {name}, action: read, {more}}}"


def loaded(text: str) -> Runbook:
    return load_runbook(text, "own.yaml", CATALOGUE)


def needs(runbook: Runbook) -> dict[str, str]:
    return {step.id: " ".join(step.needs) for step in runbook.steps}


async def planned(text: str, child: str = "", **given) -> Plan:
    def load(name: str) -> Runbook:
        if not child:
            raise InputFileError(f"there is no runbook '{name}'")
        return loaded(child)

    plan = await make_plan(
        runbook=loaded(text),
        given=given,
        run_class=RunClass.INCIDENT,
        cloud=CloudIdentity("AzureCloud", "t", "s", "p"),
        created_at="2026-11-22T03:00:00.000Z",
        tool_version="0",
        load=load,
        discover=None,
        read_file=None,
        allow_lab_names=True,
        catalogue=CATALOGUE,
    )
    return read_plan(canonical(plan.to_json()))


def as_run(part: PlanPart) -> Runbook:
    """Return the runbook that the engine gets, which must be the one that evidence gets."""
    runbook = load_planned(part.runbook_text, part.derived, CATALOGUE)
    ours, theirs = (
        [replace(step, position=None) for step in each.steps]
        for each in (runbook, outline_of_part(part).runbook)
    )
    assert ours == theirs
    return runbook


def points(plan: Plan) -> list[tuple[str, str | None, str | None]]:
    return [(one["step"], one["gate"], one["when"]) for one in plan.summary["points_of_no_return"]]


def gate_warnings(plan: Plan) -> list[str]:
    return [text for text in plan.summary["warnings"] if "no gate" in text]


BRANCHES = (read("a"), read("b"), read("c", "needs: [a]"), read("d"), read("e"))


def test_a_step_without_needs_waits_for_the_end_of_every_branch_above_it():
    assert needs(loaded(book(*BRANCHES))) == {"a": "", "b": "a", "c": "a", "d": "c b", "e": "d"}


def test_it_may_use_the_outputs_of_all_branches():
    uses = read("d", "when: \"${steps.b.outputs.value == 'x'}\"")
    assert check(book(*BRANCHES[:3], uses), "own.yaml", CATALOGUE) == []


def test_it_does_not_wait_for_a_step_above_that_waits_for_it():
    text = book(read("a", "needs: [c]"), read("b", "needs: []"), read("c"))
    assert needs(loaded(text)) == {"a": "c", "b": "", "c": "b"}


def test_no_cycle_arises_from_two_steps_that_each_wait_for_more():
    steps = (read("a", "needs: [e]"), read("b", "needs: []"), read("c"))
    found = needs(loaded(book(*steps, read("d", "needs: []"), read("e"))))
    assert found == {"a": "e", "b": "", "c": "b a", "d": "", "e": "d b"}


async def test_a_branch_beside_a_group_is_waited_for_and_is_no_error():
    first, beside = read("a", "group: g"), read("b", "needs: [a]")
    text = book(first, beside, read("c", "group: g, needs: [a]"), read("d", "group: g"))
    assert needs(as_run((await planned(text)).root))["d"] == "c b"


def test_a_group_may_still_not_use_the_result_of_a_step_that_it_encloses():
    uses = read("d", "group: g, when: \"${steps.b.outputs.value == 'x'}\"")
    text = book(read("a", "group: g"), read("b"), read("c", "group: g, needs: [a]"), uses)
    (error,) = check(text, "own.yaml", CATALOGUE)
    assert "step 'b' runs between 'a' and 'd'" in error.message


def test_a_step_that_cleans_up_waits_for_all_branches_unless_its_needs_say_otherwise():
    assert check(book(*BRANCHES[:3], read("d", "clean_up: true")), "own.yaml", CATALOGUE) == []
    text = book(*BRANCHES[:3], read("d", "clean_up: true, needs: [c]"))
    (error,) = check(text, "own.yaml", CATALOGUE)
    assert error.hint == "Add 'b' to its `needs`, or put it last without `needs`."


async def test_a_run_has_the_order_of_its_plan_also_in_a_child():
    plan = await planned(book("{id: sub, runbook: child}"), book(*BRANCHES, name="child"))
    assert needs(as_run(plan.part(["sub"])))["d"] == "c b"


def test_a_plan_without_derived_steps_runs_as_it_was_approved():
    text = book(*BRANCHES, "{id: f, action: erase}")
    runbook = as_run(PlanPart("own", text, "0", {}))
    assert (needs(runbook)["d"], runbook.step("f").irreversible) == ("c", None)


async def test_the_duration_of_an_action_is_frozen_for_the_report():
    plan = await planned(book(read("a"), read("b", "expected: {duration: 1s}")))
    assert [step.expected_ms for step in as_run(plan.root).steps] == [7_000, 1_000]


@pytest.mark.parametrize("mark", ["", "irreversible: false", "irreversible: '${false}'"])
async def test_an_irreversible_action_is_a_point_of_no_return_whatever_the_runbook_says(mark):
    text = book(f"{{id: a, action: erase, {mark}}}")
    plan = await planned(text)
    warning = "step 'a' is a point of no return, but has no gate right before it: it is gone"
    assert (points(plan), gate_warnings(plan)) == ([("a", None, None)], [warning])
    assert as_run(plan.root).step("a").irreversible == "${true}"
    assert check(text, "own.yaml", CATALOGUE) == []
    assert [one.message for one in lint(loaded(text), CATALOGUE) if one.code == "no-gate"] == [
        warning
    ]


async def test_a_gate_right_before_it_ends_the_warning_unless_the_gate_is_skipped():
    text = book(GATE, "{id: a, action: erase}")
    plan = await planned(text)
    assert (points(plan), gate_warnings(plan)) == ([("a", "ask", None)], [])
    assert "no-gate" not in [one.code for one in lint(loaded(text), CATALOGUE)]
    skipped = text.replace("id: ask,", "id: ask, when: '${inputs.flag}',")
    assert len(gate_warnings(await planned(skipped))) == 1
    assert "no-gate" in [one.code for one in lint(loaded(skipped), CATALOGUE)]


@pytest.mark.parametrize(
    ("locked", "expected"),
    [
        ("true", [("b", None, None)]),
        ("no", []),
        ("'${inputs.flag}'", []),
        ("'${not inputs.flag}'", [("b", None, None)]),
        (f'"{LATE}"', [("b", None, LATE)]),
    ],
)
async def test_a_parameter_decides_where_the_action_says_so(locked, expected):
    plan = await planned(book(read("a"), f"{{id: b, action: create, with: {{locked: {locked}}}}}"))
    assert points(plan) == expected


@pytest.mark.parametrize(
    ("create", "expected"),
    [
        ("", []),
        ("with: {locked: true}", ["a", "b"]),
        ("when: '${inputs.flag}'", ["b"]),
        ("optional: true", ["b"]),
    ],
)
async def test_a_step_on_a_new_hsm_can_be_undone_while_that_hsm_can_be_deleted(create, expected):
    plan = await planned(book(f"{{id: a, action: create, {create}}}", "{id: b, action: fill}"))
    assert [step for step, _, _ in points(plan)] == expected


async def test_locking_the_new_hsm_afterwards_does_not_count_for_earlier_steps():
    steps = ("{id: a, action: create}", "{id: b, action: fill}", "{id: c, action: erase}")
    assert points(await planned(book(*steps))) == [("c", None, None)]


CHILD = book("{id: a, action: create, with: {locked: '${inputs.flag}'}}", name="child")
FAN = "id: fan, runbook: child, foreach: {in: '${inputs.items}'}, with: {flag: '${item.locked}'}"


@pytest.mark.parametrize(
    ("locked", "expected"),
    [((False, False), []), ((False, True), [("fan/a", "ask", "${inputs.flag}")])],
)
async def test_the_items_of_a_fan_out_decide_for_its_children(locked, expected):
    items = [{"name": f"n{index}", "locked": each} for index, each in enumerate(locked)]
    plan = await planned(book(GATE, f"{{{FAN}}}"), CHILD, items=items)
    assert (points(plan), gate_warnings(plan)) == (expected, [])


@pytest.mark.parametrize(("mark", "point"), [("true", "fan"), ("'${false}'", "fan/a")])
async def test_a_marked_parent_step_stands_for_its_children_only_if_the_mark_is_true(mark, point):
    text = book(GATE, f"{{{FAN}, irreversible: {mark}}}")
    plan = await planned(text, CHILD, items=[{"name": "n", "locked": True}])
    assert points(plan) == [(point, "ask", None)]


@pytest.mark.parametrize(
    ("keys", "action", "child_keys", "expected"),
    [
        ("", "fill", "", True),
        ("", "erase", "", False),
        ("recovers: true\n", "read", "", False),
        ("recovers: false\n", "fill", "", False),
        ("", "fill", "recovers: false\n", False),
    ],
)
@pytest.mark.parametrize("when", ["${true}", "${false}"])
async def test_a_plan_recovers_if_an_action_does_and_no_runbook_above_it_says_no(
    keys, action, child_keys, expected, when
):
    child = book(f"{{id: a, action: {action}}}", name="child", keys=child_keys)
    plan = await planned(book(f"{{id: sub, runbook: child, when: '{when}'}}", keys=keys), child)
    assert plan.summary["recovers"] is expected


async def test_a_skipped_child_need_not_exist_and_is_then_taken_for_a_recovery():
    plan = await planned(book("{id: sub, runbook: child, when: '${false}'}"))
    assert plan.summary["recovers"] is True


@pytest.mark.parametrize(
    "derived", [7, [7], [{"id": "a", "needs": [1]}], [{"id": "a", "expected_ms": "1"}], [{"x": 1}]]
)
async def test_a_plan_with_malformed_derived_steps_is_refused(derived):
    doc = (await planned(book(read("a")))).to_json()
    doc["root"]["derived"] = derived
    del doc["digest"]
    with pytest.raises(InputFileError, match="not a plan"):
        read_plan(canonical({**doc, "digest": digest(doc)}))


def test_derived_steps_must_belong_to_the_runbook():
    with pytest.raises(InputFileError, match="'z'"):
        load_planned(book(read("a")), [DerivedStep("a", ("z",))], CATALOGUE)


@pytest.mark.parametrize(
    ("added", "needs_of_erase", "expected"),
    [("", "ask", 1), ("", "ask, added", 0), ("needs: [ask]", "ask", 0)],
)
def test_lint_warns_of_an_added_step_that_a_point_of_no_return_does_not_wait_for(
    added, needs_of_erase, expected
):
    erase = f"{{id: erase, action: erase, needs: [{needs_of_erase}]}}"
    advice = lint(loaded(book(GATE, read("added", added), erase)), CATALOGUE)
    assert [each.code for each in advice].count("not-awaited") == expected


async def test_a_runbook_for_an_incident_cannot_say_that_it_recovers_nothing():
    text = book("{id: a, action: fill}", keys="recovers: false\n")
    with_incident = text.replace("inputs: {", "inputs: {incident_at: {type: time, default: now}, ")
    assert (await planned(text)).summary["recovers"] is False
    assert (await planned(with_incident)).summary["recovers"] is True


@pytest.mark.parametrize(("action", "expected"), [("read", []), ("erase", ["b/x", "c"])])
async def test_a_new_hsm_is_no_longer_disposable_after_an_irreversible_step_of_a_child(
    action, expected
):
    text = book("{id: a, action: create}", "{id: b, runbook: kid}", "{id: c, action: fill}")
    plan = await planned(text, book(f"{{id: x, action: {action}}}", name="kid"))
    assert [each["step"] for each in plan.summary["points_of_no_return"]] == expected
