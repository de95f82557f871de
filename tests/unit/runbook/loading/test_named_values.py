"""Named values and rule names are written out by the loader, and mean nothing after it."""

import re
from collections import Counter
from itertools import product

import pytest

from drengine.evidence.facts.planned import outline_of_part
from drengine.host.runbooks.library import (
    Document,
    Library,
    catalogue,
    find_shipped,
    shipped_runbook_names,
)
from drengine.runbook.expressions.evaluate import evaluate
from drengine.runbook.loading.loader import check, load_runbook
from drengine.runbook.types.plan import PlanPart
from drengine.runbook.types.rule_names import RULE_NAMES

HEAD = "apiVersion: drengine/v1\nkind: Runbook\nname: ours\ntitle: Ours\n"
INPUTS = "inputs: {a: {type: bool}, b: {type: bool}, token: {type: secret}}\n"
ECHO = "action: command, with: {run: [echo]}"


def text_of(values: str, step: str = ECHO) -> str:
    return f"{HEAD}values: {{{values}}}\n{INPUTS}steps: [{{id: first, {step}}}]\n"


def step_of(values: str, step: str):
    return load_runbook(text_of(values, step), "ours.yaml", catalogue()).steps[0]


def when(expression: str) -> str:
    return f'{ECHO}, when: "${{{expression}}}"'


@pytest.mark.parametrize(
    "definition",
    ["inputs.a or inputs.b", "inputs.a and inputs.b", "not inputs.a", "inputs.a == inputs.b"],
)
@pytest.mark.parametrize(
    "use",
    [
        "values.x",
        "not values.x",
        "values.x and inputs.b",
        "not inputs.b and values.x or not values.x",
        "values.x != inputs.b",
        "coalesce(null, values.x) and len('values.x') == 8",
    ],
)
def test_a_named_condition_means_the_same_inside_any_expression(definition, use):
    step = step_of(f'x: "${{values.y}}", y: "${{{definition}}}"', when(use))
    for a, b in product((True, False), repeat=2):
        scope = {"inputs": {"a": a, "b": b}}
        values = {"x": evaluate(f"${{{definition}}}", scope)}
        assert evaluate(step.when, scope) == evaluate(f"${{{use}}}", {**scope, "values": values})


def test_a_plain_value_in_a_text_is_never_read_as_an_expression():
    values = """team: "Ada's $${inputs.a}", count: 3, empty: ''"""
    step = step_of(
        values, 'gate: {ask: "${values.team} ${values.count}${values.empty} $${values.x}"}'
    )
    assert evaluate(step.gate.ask, {}) == "Ada's ${inputs.a} 3 ${values.x}"


def test_mappings_are_included_and_lists_are_joined():
    values = "az: [az, group], quiet: {read_only: true}, show: {$include: quiet, outputs: [id]}"
    step = step_of(values, 'action: command, with: {$include: [show], run: ["${values.az}", show]}')
    assert step.with_ == {"read_only": True, "outputs": ["id"], "run": ["az", "group", "show"]}


@pytest.mark.parametrize(
    ("values", "step", "mistake"),
    [
        ("same: true", when("values.sane"), '"${values.sane}"'),
        ('x: "${values.y}", y: "${not values.x}"', ECHO, '"${values.y}"'),
        ('x: "${inputs.c}"', when("not values.x"), '"${inputs.c}"'),
        ('x: "${inputs.a and}"', when("values.x"), '"${inputs.a and}"'),
        ("x: [1]", when("not values.x"), '"${not values.x}"'),
        ("x: {y: true}", when("values.x.y"), '"${values.x.y}"'),
        ("x: true", when("values"), '"${values}"'),
        ("Same-Name: true", ECHO, "true"),
        ("x: {run: [echo], colour: red}", "action: command, with: {$include: x}", "colour"),
        ("x: {run: [echo]}", "action: command, with: {$include: x, run: [ls]}", "[ls]"),
        ("x: [echo]", "action: command, with: {$include: [x]}", "[x]"),
        ("x: {}", "action: command, with: {$include: {x: 1}}", "{x: 1}"),
        ("x: [H02, H99]", 'gate: {rules: [H03, "${values.x}"]}', "H99"),
        ("x: boss", 'gate: {roles: ["${values.x}"]}', '"${values.x}"'),
        ("x: 1", "runbook: child, foreach: {in: x, as: values}", "values}"),
        ('x: "${inputs.token}"', 'action: command, with: {run: ["${values.x}"]}', '"${values.x}"'),
        (f'unused: "https://a/b?sv=1&sig={"A" * 44}"', ECHO, '"https'),
    ],
)
def test_a_mistake_is_reported_at_its_line_and_column(values, step, mistake):
    text = text_of(values, step)
    error = check(text, "ours.yaml", catalogue())[0]
    assert text.splitlines()[error.line - 1][error.column - 1 :].startswith(mistake)


@pytest.mark.parametrize(
    ("first", "next_value", "levels"),
    [
        ("[]", "[" + '"${values.LAST}", ' * 30 + "]", 9),
        ("{}", "{$include: [" + "LAST, " * 30 + "]}", 9),
        ("true", '"${values.LAST' + " or values.LAST" * 30 + '}"', 9),
        ("true", "[" * 15 + '"${values.LAST}"' + "]" * 15, 9),
        ("true", '"${values.LAST}"', 2000),
    ],
    ids=["lists", "mappings", "expressions", "depth", "chain"],
)
def test_values_that_multiply_are_refused(first, next_value, levels):
    values = [f"v{level + 1}: {next_value.replace('LAST', f'v{level}')}" for level in range(levels)]
    text = text_of(", ".join([*reversed(values), f"v0: {first}"]))
    assert [error.line for error in check(text, "ours.yaml", catalogue())] == [5]


def test_a_file_without_named_values_can_still_call_its_loop_variable_values():
    step = 'runbook: child, foreach: {in: "${inputs.a}", as: values}, with: {x: "${values.name}"}'
    text = text_of("", step).replace("values: {}\n", "")
    assert load_runbook(text, "ours.yaml", catalogue()).steps[0].with_ == {"x": "${values.name}"}


def test_an_extension_can_neither_read_nor_change_the_values_of_its_runbook():
    library = Library(catalogue())
    step = f"{{id: ours, after: verify, {when('values.same_name')}}}"
    text = f"{HEAD}extends: mhsm-full-recovery\nsteps: [{step}]\n"
    assert [error.line for error in check(text, "f", catalogue(), library.load_shipped)] == [6]
    extended = library.load(Document("f", (text + 'values: {same_name: "${true}"}').encode()))
    shipped = library.load_shipped("mhsm-full-recovery")
    assert extended.step("ours").when == "${true}"
    assert all(extended.step(step.id).when == step.when for step in shipped.steps)


def test_the_engine_and_the_evidence_see_the_code_of_a_named_rule():
    text = text_of("x: [target-backed-up, H03]", f'{ECHO}, guards: {{after: "${{values.x}}"}}')
    part = PlanPart("ours", text, "", {})
    for runbook in (Library(catalogue()).from_part(part), outline_of_part(part).runbook):
        assert runbook.steps[0].guards_after == ("H02", "H03")
        assert runbook.text == text


@pytest.mark.parametrize("name", sorted({*shipped_runbook_names()} - {"mhsm-standby-refresh"}))
def test_a_shipped_runbook_has_no_code_and_no_long_or_repeated_expression(name):
    text = find_shipped(name).text.decode()
    assert re.findall(r"\b[A-Z]\d\d\b", text) == []
    assert re.findall(r'(?:when|irreversible): "[^"]{81,}"', text) == []
    uses = Counter(re.findall(r"\$\{(?!not [\w.]+\})[^}]* [^}]*\}", text))
    assert [expression for expression, count in uses.items() if count > 2] == []


def test_each_coded_rule_has_a_name_of_its_own():
    rules = catalogue().rules
    assert RULE_NAMES.keys() == {rule for rule in rules if re.fullmatch("[A-Z0-9]+", rule)}
    assert len({*RULE_NAMES.values()} - rules) == len(RULE_NAMES)
