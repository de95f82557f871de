"""What a step would misread, or find empty, is refused before a run begins and never at resume."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from drengine.actions.registry import CATALOGUE
from drengine.actions.sql.switch_checks import switched_groups
from drengine.common.errors import RunbookError
from drengine.runbook.loading.lint import lint
from drengine.runbook.loading.loader import check, load_runbook
from drengine.runbook.planning.planner import make_plan
from drengine.runbook.types.plan import CloudIdentity, PlanPart
from drengine.runbook.types.runbook import RunClass

NEEDED = {
    "source_hsm": "{type: hsm_name, default: old}",
    "target_hsm": "{type: hsm_name, default: new}",
    "resource_group": "{type: string, default: rg}",
    "sd_file": "{type: file, optional: true}",
}


def book(gate: str, discovery: str = "", **inputs: str) -> str:
    specs = ", ".join(f"{name}: {spec}" for name, spec in (NEEDED | inputs).items())
    return (
        f"apiVersion: drengine/v1\nkind: Runbook\nname: own\ntitle: Own\ninputs: {{{specs}}}\n"
        f"discovery: {{{discovery}}}\nsteps:\n  - {{id: go, gate: {{{gate}}}}}\n"
    )


def domain(name: str, file: str, *, is_made: bool = True) -> str:
    when = "" if is_made else ', when: "${false}"'
    return f"{name}: {{source: securitydomain.inspect, with: {{file: {{path: {file}}}}}{when}}}"


def problems(text: str) -> list[str]:
    return [error.message.partition(": ")[2] for error in check(text, "r", CATALOGUE)]


def plan(text: str, **given: str) -> PlanPart:
    async def discover(_source: str, parameters: Any) -> Any:
        return parameters

    def never(*_arguments: Any) -> Any:
        raise AssertionError("nothing is read")

    made = make_plan(
        runbook=load_runbook(text, "r", CATALOGUE),
        given=given,
        run_class=RunClass.DRILL,
        cloud=CloudIdentity("AzureCloud", "t", "s", "p"),
        created_at="2026-11-22T03:00:00.000Z",
        tool_version="0",
        load=never,
        discover=discover,
        read_file=never,
        allow_lab_names=False,
        catalogue=CATALOGUE,
    )
    return asyncio.run(made).root


def test_a_known_name_of_another_type_is_refused_where_a_step_reads_it() -> None:
    text = book("rules: [K09]", protects_sql="{type: string}")
    said = "input 'protects_sql' is of type string, but step 'go' reads it as bool, for rule K09"
    assert problems(text) == [said]
    with pytest.raises(RunbookError, match=said):
        plan(text, protects_sql="false")


def test_a_runbook_with_such_an_input_still_loads_from_a_plan() -> None:
    assert load_runbook(book("rules: [K09]", protects_sql="{type: string}"), "r", CATALOGUE)


@pytest.mark.parametrize(
    ("gate", "inputs"),
    [
        ("facts: [target-hsm]", {"protects_sql": "{type: string, default: x}"}),
        ("facts: [target-hsm]", {"target_hsm": "{type: string, default: new}"}),
        ("rules: [K09]", {"protects_sql": "{type: string, optional: true}"}),
        ("rules: [target-not-protected]", {"protected_names": "{type: hsm_name, default: abc}"}),
        ("facts: [switch], rules: [rights]", {"group": "{type: string, default: logs}"}),
        ("rules: [name-available]", {"source_hsm": "{type: hsm_name, optional: true}"}),
    ],
)
def test_what_does_no_harm_stays_valid(gate: str, inputs: dict[str, str]) -> None:
    text = book(gate, **inputs)
    assert problems(text) == []
    assert plan(text)


def test_a_text_that_is_called_group_is_no_failover_group() -> None:
    ctx: Any = SimpleNamespace(inputs={"group": "logs"}, plan={})
    assert switched_groups(ctx) == ()


@pytest.mark.parametrize("spec", ["{type: string, optional: true}", '{type: string, default: ""}'])
def test_a_plan_is_refused_if_an_input_that_a_step_always_needs_is_empty(spec: str) -> None:
    text = book("facts: [target-hsm]", resource_group=spec)
    with pytest.raises(RunbookError, match="'resource_group', for fact target-hsm, and it has no"):
        plan(text)
    assert plan(text, resource_group="rg")


def test_an_input_that_only_an_action_reads_is_not_unused_and_can_be_renamed() -> None:
    text = book("ask: Go", expires="{type: string_list}", stolen="{type: bool, means: compromised}")
    advice = lint(load_runbook(text, "r", CATALOGUE), CATALOGUE)
    assert "unused-input" not in {one.code for one in advice}


def test_two_discoveries_that_differ_are_refused_where_a_step_needs_one() -> None:
    both = f"{domain('a', 'x')}, {domain('b', 'y')}"
    with pytest.raises(RunbookError, match="'a' and 'b' differ"):
        plan(book("rules: [H01]", both))
    assert "domain" not in plan(book("ask: Go", both)).discovery


@pytest.mark.parametrize(
    "both",
    [
        f"{domain('a', 'x')}, {domain('domain', 'y')}",
        f"{domain('a', 'x', is_made=False)}, {domain('b', 'y')}",
    ],
)
def test_of_two_discoveries_the_one_with_the_known_name_or_an_answer_counts(both: str) -> None:
    assert plan(book("rules: [H01]", both)).discovery["domain"] == {"file": {"path": "y"}}


def test_a_plan_is_refused_if_a_discovery_that_a_step_always_needs_is_not_made() -> None:
    with pytest.raises(RunbookError, match="for rule H01, and none was made"):
        plan(book("rules: [H01]", domain("domain", "x", is_made=False)))


def test_a_discovery_with_the_name_of_another_source_is_refused_where_a_step_reads_it() -> None:
    (problem,) = problems(book("facts: [planned]", domain("backup", "x")))
    assert "but step 'go' reads it as 'backup.resolve'" in problem
    assert problems(book("ask: Go", domain("backup", "x"))) == []


def test_a_step_that_adds_to_the_name_of_the_target_is_refused_by_validate():
    text = book("roles: [owner], ask: Go", location="{type: location}") + (
        "  - {id: create, needs: [go], action: hsm.create, guards: {after: [hsm-provisioned]},"
        ' with: {name: "${inputs.target_hsm}-dr", resource_group: rg, location: westeurope,'
        " purge_protection: false}}\n"
    )
    assert any("differs from input 'target_hsm'" in each for each in problems(text))
    assert not any("differs" in each for each in problems(text.replace("-dr", "")))


def test_lint_says_what_an_unused_input_could_mean():
    text = book("roles: [owner], ask: Go, facts: [inventory]", liste="{type: document}")
    advice = [each.message for each in lint(load_runbook(text, "r", CATALOGUE), CATALOGUE)]
    assert "nothing uses input 'liste'; steps would read it with `means: inventory`" in advice
