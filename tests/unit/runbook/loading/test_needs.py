"""What a step needs and its runbook lacks is found before a run begins."""

import asyncio
from typing import Any

import pytest

from drengine.actions.registry import CATALOGUE
from drengine.common.errors import InputError, RunbookError
from drengine.runbook.loading.lint import lint
from drengine.runbook.loading.loader import check, load_runbook
from drengine.runbook.planning.planner import make_plan
from drengine.runbook.types.plan import CloudIdentity, Plan
from drengine.runbook.types.runbook import RunClass

BARE = """\
apiVersion: drengine/v1
kind: Runbook
name: bare
title: Bare
inputs:
  new_hsm: {type: hsm_name}
  sure: {type: bool, default: false}
steps:
  - id: begin
    gate: {rules: [name-available]}
"""
WITH_TARGET = BARE.replace("hsm_name}", "hsm_name, means: target_hsm}")
MESSAGES = (
    "bare.yaml:9:5: step 'begin' needs input 'source_hsm', for rule name-available",
    "bare.yaml:9:5: step 'begin' needs input 'target_hsm', for fact target-name",
)


def plan(text: str, run_class: RunClass = RunClass.DRILL) -> Plan:
    def never(*_arguments: Any) -> Any:
        raise AssertionError("nothing is read")

    return asyncio.run(
        make_plan(
            runbook=load_runbook(text, "bare.yaml", CATALOGUE),
            given={"new_hsm": "new"},
            run_class=run_class,
            cloud=CloudIdentity("AzureCloud", "t", "s", "p"),
            created_at="2026-11-22T03:00:00.000Z",
            tool_version="0",
            load=never,
            discover=never,
            read_file=never,
            allow_lab_names=False,
            catalogue=CATALOGUE,
        )
    )


def test_validate_finds_each_input_that_facts_and_rules_need() -> None:
    assert [error.message for error in check(BARE, "bare.yaml", CATALOGUE)] == [*MESSAGES]


def test_an_input_that_means_the_needed_one_will_do() -> None:
    assert [error.message for error in check(WITH_TARGET, "bare.yaml", CATALOGUE)] == [MESSAGES[0]]


def test_a_runbook_that_lacks_an_input_still_loads_from_a_plan() -> None:
    assert load_runbook(BARE, "bare.yaml", CATALOGUE).name == "bare"


def test_a_plan_is_refused_where_a_step_would_fail() -> None:
    with pytest.raises(RunbookError, match="needs input 'source_hsm'") as refused:
        plan(BARE)
    assert refused.value.hint == "Add it; or say `means: source_hsm` where it has another name."


def test_a_tabletop_sends_nothing_and_needs_nothing() -> None:
    assert plan(BARE, RunClass.TABLETOP).run_class is RunClass.TABLETOP


def test_a_step_that_may_never_run_is_left_to_lint() -> None:
    text = BARE + '    when: "${inputs.sure}"\n'
    assert check(text, "bare.yaml", CATALOGUE) == []
    assert plan(text).root.runbook_name == "bare"
    advice = [
        one
        for one in lint(load_runbook(text, "r", CATALOGUE), CATALOGUE)
        if one.code == "missing-input"
    ]
    assert len(advice) == len(MESSAGES)


def test_a_missing_discovery_is_named_by_its_source() -> None:
    text = BARE.replace("name-available", "H04")
    messages = [error.message for error in check(text, "r", CATALOGUE)]
    assert "needs a discovery of source 'backup.resolve', for rule H04" in messages[0]


CREATE = (
    BARE[: BARE.index("steps:")]
    + """\
  place: {type: string, default: rg, means: resource_group}
steps:
  - id: create
    action: hsm.create
    with: {name: "${inputs.new_hsm}-2", resource_group: RG, location: uksouth, purge_protection: false}
    guards: {after: [hsm-provisioned]}
"""
)


def test_a_plan_that_creates_another_hsm_than_it_checks_is_refused() -> None:
    text = CREATE.replace("hsm_name}", "hsm_name, means: target_hsm}")
    with pytest.raises(InputError, match="is new-2, but input 'new_hsm' is new, which"):
        plan(text)
    assert plan(text.replace("}-2", "}")).root.inputs["target_hsm"] == "new"
