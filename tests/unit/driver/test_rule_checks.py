"""The guards that a plan can already check: those of steps that no changing request precedes."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from support.two_step_run import Change

from drengine.actions.action import Registry, StepContext
from drengine.actions.registry import REGISTRY
from drengine.actions.rules.contract import Rule
from drengine.common.errors import AzureError
from drengine.common.ids import RunId
from drengine.driver.rule_checks import evaluate_planned_guards, planned_failovers
from drengine.host.runbooks.library import Library, catalogue
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.types.catalogue import ActionSpec, Catalogue, Repeat
from drengine.runbook.types.findings import block, ok, warn
from drengine.runbook.types.plan import CloudIdentity, PlanPart
from drengine.runbook.types.runbook import RunClass

TEXT = """
apiVersion: drengine/v1
kind: Runbook
name: ahead
title: A look, a question, two changes
steps:
  - id: look
    action: thing.look
    guards: {before: [fits]}
  - id: ask
    needs: [look]
    gate: {approvals: 1, ask: really?, rules: [seen, asked]}
  - id: first
    needs: [ask]
    action: thing.change
    guards: {before: [fits, seen], after: [fits]}
  - id: second
    needs: [first]
    action: thing.change
    guards: {before: [fits], after: [fits]}
"""
LEFT_OUT = """\
  - id: never
    when: "${run.class == 'incident'}"
    needs: []
    action: thing.change
    guards: {before: [fits], after: [fits]}
"""
SPECS = {
    "thing.look": ActionSpec("thing.look", "Look", repeat=Repeat.READ),
    "thing.change": ActionSpec("thing.change", "Change", repeat=Repeat.NEVER),
}
CATALOGUE = Catalogue(
    actions=SPECS,
    rules=frozenset({"fits", "seen", "asked"}),
    observations=frozenset({"thing"}),
    discoveries={},
)
WHERE = CloudIdentity("AzureCloud", "t", "s", "p", "managedhsm.azure.net", "core.windows.net", True)
ABOVE = """
apiVersion: drengine/v1
kind: Runbook
name: above
title: A child before which nothing is sent, and one behind it
steps:
  - {id: below, runbook: ahead}
  - {id: later, runbook: ahead}
"""
PORTS = ("identity", "rows", "operations", "hsms", "subscription", "sql", "storage")


async def ahead(
    *, fits: bool, seen: Any, found: Any = block, more: str = "", above: str = ""
) -> dict[str, list[str]]:
    async def thing(ctx: StepContext) -> str:
        if isinstance(seen, Exception):
            raise seen
        return f"{ctx.inputs['name']} is {seen}"

    rules = {
        "fits": Rule(
            "fits", "", (), "", "", lambda _, ctx: ((ok if fits else block)("fits", ctx.step),)
        ),
        "seen": Rule(
            "seen", "", ("thing",), "", "", lambda facts, _: (found("seen", facts["thing"]),)
        ),
    }
    rules["asked"] = Rule(
        "asked", "", (), "", "", lambda *_: ((ok if fits else warn)("asked", "not meant"),)
    )
    registry = Registry(
        {name: Change(spec) for name, spec in SPECS.items()}, rules, {"thing": thing}, {}, {}
    )
    looking = StepContext(
        run=RunId("r-0123456789ab"),
        root=RunId("r-0123456789ab"),
        step="",
        run_class=RunClass.DRILL,
        cloud=SimpleNamespace(**dict.fromkeys(PORTS)),
        where=WHERE,
        objects=None,
        secret=None,
        now_ms=0,
    )
    part = PlanPart("ahead", TEXT, "0", {"name": "contoso--new"})
    runbook = load_runbook(TEXT + more, "ahead.yaml", CATALOGUE)
    top = load_runbook(above, "above.yaml", CATALOGUE) if above else runbook
    if above:
        part = PlanPart("above", above, "0", {}, children={"below": part, "later": part})
    against = await evaluate_planned_guards(registry, top, part, looking, lambda _: runbook)
    return {step: [finding.message for finding in each] for step, each in against.items()}


async def test_what_the_first_changes_would_be_refused_for_is_told_with_their_inputs():
    assert await ahead(fits=True, seen="in use") == {"first": ["contoso--new is in use"]}


async def test_what_they_would_be_warned_of_is_told_too_and_what_holds_is_not():
    assert await ahead(fits=True, seen="old", found=warn) == {"first": ["contoso--new is old"]}
    assert await ahead(fits=True, seen="free", found=ok) == {}


async def test_a_step_behind_a_change_is_left_to_the_run():
    found = await ahead(fits=False, seen="in use")
    told = {"look": ["look"], "first": ["first", "contoso--new is in use"]}
    assert found == {**told, "ask": ["not meant"]}  # what a guard says, its gate does not repeat


async def test_a_guard_that_cannot_look_now_is_left_to_the_run_and_hides_no_other():
    assert await ahead(fits=True, seen=AzureError("no answer")) == {}
    found = await ahead(fits=False, seen=AzureError("no answer"))
    assert found == {"look": ["look"], "first": ["first"], "ask": ["not meant"]}


async def test_a_step_that_the_run_has_no_use_for_is_not_warned_of():
    assert "never" not in await ahead(fits=False, seen="in use", more=LEFT_OUT)
    always = LEFT_OUT.replace("==", "!=")
    assert "never" in await ahead(fits=False, seen="in use", more=always)


async def test_what_a_first_child_run_would_be_refused_for_is_told_with_its_place():
    found = await ahead(fits=True, seen="in use", above=ABOVE)
    assert found == {"below/first": ["contoso--new is in use"]}


def test_failovers_are_planned_only_by_a_runbook_that_has_the_step():
    library = Library(catalogue())
    lost = {"lost": {"failovers": [{"failover_group": {"name": "fog"}}]}}
    child = PlanPart("sqlmi-fail-over-group", "", "", {})
    part = PlanPart("mhsm-region-failover", "", "", {}, lost, children={"fail-over": child})

    def load(planned):
        return library.load_shipped(planned.runbook_name)

    assert planned_failovers(REGISTRY, load(part), part, load) == {"fog"}
    assert planned_failovers(REGISTRY, load(part), replace(part, children={}), load) == set()
