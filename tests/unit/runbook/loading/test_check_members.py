"""`validate` refuses a member that doesn't exist, and a plan warns of it."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, TypedDict

import pytest
from support.two_step_run import WHERE

from drengine.actions.gate_wording.describe_request import describe_request
from drengine.api import DiscoverySpec
from drengine.host.runbooks.library import Library, catalogue, find_shipped, shipped_runbook_names
from drengine.host.runbooks.validate import find_shipped_callers, validate
from drengine.runbook.expressions.evaluate import format_path
from drengine.runbook.expressions.syntax import Reference, parse_template, walk
from drengine.runbook.loading.check_expressions import runbook_texts
from drengine.runbook.loading.check_members import find_bad_references
from drengine.runbook.loading.loader import load_planned, load_runbook
from drengine.runbook.planning.gate_context import gate_context
from drengine.runbook.planning.planner import make_plan
from drengine.runbook.types.runbook import RunClass

HEAD = "apiVersion: drengine/v1\nkind: Runbook\ntitle: T\n"
PARENT = (
    HEAD
    + """\
name: parent
inputs:
  anything: {type: object, optional: true}
  list: {type: file, optional: true}
discovery:
  net: {source: hsm.network, with: {hsm: new}}
  groups: {source: sqlmi.groups, with: {hsm: old}}
steps:
"""
)
CHILD = HEAD + "name: child\ninputs: {given: {type: object}}\nsteps:\n"


def asks(expression, step="ask"):
    return f'  - {{id: {step}, gate: {{ask: "${{{expression}}}"}}}}\n'


def runs_child(value, step="each", items="plan.groups"):
    foreach = f'foreach: {{in: "${{{items}}}", as: group}}'
    return f"  - {{id: {step}, runbook: child, {foreach}, with: {{given: {value}}}}}\n"


@pytest.fixture
def errors_of(tmp_path):
    def check(text, child=""):
        (tmp_path / "child.yaml").write_text(CHILD + child)
        (tmp_path / "parent.yaml").write_text(text)
        return validate(None, str(tmp_path / "parent.yaml"))[1]

    return check


@pytest.mark.parametrize(
    ("expression", "problem"),
    [
        ("plan.net.firewal", "`plan.net` has no member 'firewal'; did you mean 'firewall'?"),
        ("coalesce(plan.net.firewal, 'x')", "did you mean 'firewall'?"),
        ("coalesce(plan.net.firewall.networkAcls.bypas, 'x')", "did you mean 'bypass'?"),
        ("plan.groups[0].members[1].protector.url", "did you mean 'uri'?"),
        ("plan.groups.name", "`plan.groups` is a list; its first item is `plan.groups[0]`"),
        ("plan.net[0]", "`plan.net` is not a list"),
        ("plan.net.id.name", "`plan.net.id` has no members"),
        ("coalesce(inputs.list.sha265, '')", "did you mean 'sha256'?"),
    ],
)
def test_an_unknown_member_is_refused_where_it_is_written(errors_of, expression, problem):
    (error,) = errors_of(PARENT + asks(expression))
    assert problem in error.message
    assert (error.line, error.column) == (12, 27)


@pytest.mark.parametrize(
    "expression",
    [
        "coalesce(plan.groups[0].written_off.partner, '')",
        "coalesce(plan.net.endpoints[0].tags.any-name, '')",
        "coalesce(inputs.anything.at.any[3].depth, '')",
    ],
)
def test_optional_members_and_free_names_are_accepted(errors_of, expression):
    assert errors_of(PARENT + asks(expression)) == []


def test_the_item_of_a_foreach_has_the_members_of_its_list(errors_of):
    (error,) = errors_of(PARENT + runs_child('"${group.failover_grup}"'), asks("'x'"))
    assert "`group` has no member 'failover_grup'; did you mean 'failover_group'?" in error.message


@pytest.mark.parametrize(
    ("value", "expression"),
    [
        ('"${group}"', "inputs.given.nmae"),
        ('"${coalesce(group.failover_group, group)}"', "inputs.given.nmae"),
        ('{all: ["${group}"]}', "inputs.given.all[0].nmae"),
    ],
)
def test_a_childs_input_has_the_members_of_what_its_parent_passes(errors_of, value, expression):
    (error,) = errors_of(PARENT + runs_child(value), asks(expression))
    assert error.file.endswith("child.yaml")
    assert "did you mean 'name'?" in error.message


@pytest.mark.parametrize("other", ['"${plan.net}"', '"${inputs.anything}"', "{own: 1}"])
def test_a_child_may_read_a_member_that_only_one_of_its_callers_can_pass(errors_of, other):
    steps = runs_child('"${group}"') + runs_child(other, "other")
    assert errors_of(PARENT + steps, asks("coalesce(inputs.given.endpoints_first, '')")) == []


def test_a_child_that_gets_null_may_read_any_member_with_coalesce(errors_of):
    assert errors_of(PARENT + runs_child('"${null}"'), asks("coalesce(inputs.given.own, '')")) == []


def test_runbooks_that_pass_an_input_in_a_circle_are_reported_only_as_a_circle(errors_of):
    again = '  - {id: again, runbook: child, with: {given: "${inputs.given}"}}\n'
    (error,) = errors_of(PARENT + runs_child('"${group}"'), asks("inputs.given.name") + again)
    assert "in a circle" in error.message


def test_the_typos_that_dropped_a_firewall_and_the_consumers_are_refused(errors_of):
    text = find_shipped("mhsm-full-recovery").text.decode()
    text = text.replace("plan.network.firewall", "plan.network.firewal")
    errors = errors_of(text.replace("plan.consumers.exist", "plan.consumers.exists"))
    suggestions = {error.message.partition("did you mean ")[2] for error in errors}
    assert suggestions == {"'firewall'?", "'exist'?"}


def test_a_copy_of_a_shipped_child_is_checked_as_its_shipped_parents_run_it(errors_of):
    text = find_shipped("sqlmi-reseed-group").text.decode()
    (error,) = errors_of(text.replace("inputs.pair.replaces", "inputs.pair.replace"))
    assert "did you mean 'replaces'?" in error.message


def test_a_step_of_an_extension_is_reported_in_the_extensions_file(errors_of):
    text = HEAD + "name: ours\nextends: mhsm-full-recovery\nsteps:\n"
    step = '  - {id: note, after: repoint, action: command, with: {run: [echo, "${plan.backup.foldr}"]}}\n'
    (error,) = errors_of(text + step)
    assert (error.file.endswith("parent.yaml"), error.line) == (True, 7)
    assert "did you mean 'folder'?" in error.message


# The shipped runbooks

LIBRARY = Library(catalogue())
NAME_LENGTHS = {"plan": 2, "inputs": 2, "steps": 4, "run": 2}
"""How many segments name the value; the others name its members. A loop variable has one."""


def members_read_by(runbook):
    """Yield each step or discovery, a reference in it, and the position of a member in that."""
    seen = set()
    for context, text in runbook_texts(runbook):
        expressions = [part for part in parse_template(text) if not isinstance(part, str)]
        for node in (node for expression in expressions for node in walk(expression)):
            if not isinstance(node, Reference) or node in seen:
                continue
            seen.add(node)
            for position in range(NAME_LENGTHS.get(node.segments[0], 1), len(node.segments)):
                if isinstance(node.segments[position], str):
                    yield context, node, position


def reading(runbook, context, reference):
    """Return the runbook in which that step or discovery reads `reference`, without parsing YAML."""
    value = f"${{{format_path(reference, len(reference.segments))}}}"
    section = "steps" if context.step else "discovery"
    parts = [
        replace(part, with_={**part.with_, "misspelled": value})
        if part is context.step or (not context.step and part.name == context.path[1])
        else part
        for part in getattr(runbook, section)
    ]
    return replace(runbook, **{section: tuple(parts)})


@pytest.mark.parametrize("name", shipped_runbook_names())
def test_each_member_that_a_shipped_runbook_reads_is_refused_if_misspelled(name):
    runbook, callers = LIBRARY.load_shipped(name), find_shipped_callers(name, LIBRARY)
    assert find_bad_references(runbook, catalogue(), LIBRARY.by_name, callers) == []
    for context, reference, position in members_read_by(runbook):
        segments = [*reference.segments]
        segments[position] += "x"
        misspelled = reading(runbook, context, Reference(tuple(segments)))
        bad_references = find_bad_references(misspelled, catalogue(), lambda _: None, callers)
        suggestions = [bad.to_json()["suggestion"] for bad in bad_references]
        assert suggestions == [reference.segments[position]], reference


def test_the_shipped_runbooks_read_many_members():
    runbooks = map(LIBRARY.load_shipped, shipped_runbook_names())
    assert sum(len([*members_read_by(runbook)]) for runbook in runbooks) > 80


# Plans


def plan_of(text):
    async def discover(source, _values):
        return [] if source == "sqlmi.groups" else {"firewall": None}

    return asyncio.run(
        make_plan(
            runbook=load_runbook(text, "parent.yaml", catalogue()),
            given={},
            run_class=RunClass.INCIDENT,
            cloud=WHERE,
            created_at="2026-11-22T03:00:00.000Z",
            tool_version="0",
            load=None,
            discover=discover,
            read_file=None,
            allow_lab_names=True,
            catalogue=catalogue(),
        )
    )


def two_gates(member):
    expression = f"coalesce(plan.net.{member}, 'Go on?')"
    return PARENT + asks(expression, "first") + asks(expression, "second")


def test_a_runbook_with_an_unknown_member_is_planned_and_resumed_with_one_warning():
    plan = plan_of(two_gates("firewal"))
    (warning,) = [line for line in plan.summary["warnings"] if "plan.net.firewal," in line]
    assert warning.endswith("Did you mean 'firewall'?")
    assert load_planned(plan.root.runbook_text, plan.root.derived, catalogue()).name == "parent"


def test_only_the_first_gate_warns_of_an_unknown_member():
    plan = plan_of(two_gates("firewal"))
    context = gate_context(plan, "first", {})
    prose = describe_request({"context": context}, SimpleNamespace(facts={}))
    assert list(prose.warnings) == [line for line in plan.summary["warnings"] if "firewal" in line]
    assert prose.lines == ()
    assert "unknown_members" not in gate_context(plan, "second", {})


def test_the_plan_and_the_gates_of_a_correct_runbook_get_no_new_member():
    plan = plan_of(two_gates("firewall"))
    assert "unknown_members" not in plan.summary
    assert gate_context(plan, "first", {}) == {}


# Discoveries of other packages


class Pool(TypedDict):
    name: str
    spares: list[Pool]


async def with_shape(ctx: OnlyForTypeCheckers) -> Pool: ...  # noqa: F821
async def with_open_shape(ctx) -> dict[str, Any]: ...
async def with_unresolvable_shape(ctx) -> OnlyForTypeCheckers: ...  # noqa: F821
async def without_shape(ctx): ...


@pytest.mark.parametrize(
    ("read", "suggestions"),
    [
        (with_shape, ["name"]),
        (with_open_shape, []),
        (with_unresolvable_shape, []),
        (without_shape, []),
    ],
)
def test_another_packages_discovery_is_checked_only_if_it_declares_a_shape(read, suggestions):
    shapes = {"our.pool": DiscoverySpec("our.pool", read).resolve_shape}
    ours = replace(catalogue(), discoveries={"our.pool": ()}, discovery_shapes=shapes)
    text = HEAD + "name: own\ndiscovery: {pool: {source: our.pool}}\nsteps:\n"
    runbook = load_runbook(text + asks("plan.pool.spares[0].nam"), "own.yaml", ours)
    bad_references = find_bad_references(runbook, ours, lambda _: None)
    assert [bad.to_json()["suggestion"] for bad in bad_references] == suggestions


def test_the_hint_names_the_source_of_the_discovery(errors_of):
    (direct,) = errors_of(PARENT + asks("plan.net.firewal"))
    assert direct.hint == "'drengine explain hsm.network' lists the members."
    (in_loop,) = errors_of(PARENT + runs_child('"${group.failover_grup}"'), asks("'x'"))
    assert in_loop.hint == "'drengine explain sqlmi.groups' lists the members."


@pytest.mark.parametrize(
    "mistake",
    ["coalesce(", "steps.ask.outputs.x", "steps.none.outputs.x", "plan.none.x", "inputs.none.x"],
)
def test_another_error_does_not_hide_an_unknown_member(errors_of, mistake):
    other, member = errors_of(PARENT + asks("plan.net.firewal") + asks(mistake, "second"))
    assert (other.line, member.line) == (13, 12)
    assert "has no member 'firewal'" in member.message
