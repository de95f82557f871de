"""A value in `with` is converted to the type of its parameter, or refused."""

from dataclasses import dataclass, field, replace

import pytest
from support.two_step_run import RUN, SPEC, WHERE, Change, TwoStepRun

from drengine.common.errors import InputError, StoreFailed
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import StepStatus as S
from drengine.runbook.loading.loader import check, load_runbook
from drengine.runbook.planning.planner import make_plan
from drengine.runbook.step_values import typed_values
from drengine.runbook.types.catalogue import Catalogue, Parameter
from drengine.runbook.types.plan import PlanPart
from drengine.runbook.types.runbook import RunClass

FORCE = Parameter("force", "whether to", required=False, type="bool")
TYPED = replace(SPEC, parameters=(FORCE,))
CATALOGUE = Catalogue(
    actions={SPEC.name: TYPED}, rules=frozenset({"G2"}), discoveries={"things": (FORCE,)}
)


def runbook(in_step="false", in_discovery="false"):
    return f"""apiVersion: drengine/v1
kind: Runbook
name: small
title: Small
inputs: {{word: {{type: string, default: perhaps}}}}
discovery:
  things: {{source: things, with: {{force: {in_discovery}}}}}
steps:
  - id: change
    action: thing.change
    with: {{force: {in_step}}}
    guards: {{after: [G2]}}
"""


def converted(kind, value):
    return typed_values([Parameter("x", "", required=False, type=kind)], {"x": value}, "s")["x"]


@pytest.mark.parametrize(
    ("kind", "written", "value"),
    [
        *(("bool", word, False) for word in ("no", "No", "False", "FALSE", False, 0)),
        *(("bool", word, True) for word in ("yes", "True", True, 1)),
        ("bool", None, None),
        ("int", "7", 7),
        ("duration", "10m", 600_000),
        ("duration", "1500", 1500),
        ("string", 2024, "2024"),
        ("string_list", "a, b", ["a", "b"]),
        ("string_list", ["a", 1], ["a", "1"]),
        ("object", "", ""),
        (None, "no", "no"),
    ],
)
def test_a_value_is_converted_to_its_type(kind, written, value):
    found = converted(kind, written)
    assert (found, type(found)) == (value, type(value))


@pytest.mark.parametrize(
    ("kind", "written"),
    [
        *(("bool", value) for value in ("off", "", 2, [], {})),
        ("int", True),
        ("int", "seven"),
        ("duration", "soon"),
        ("string", False),
        ("string_list", [["a"]]),
        ("list", "a"),
        ("object", "a"),
        ("object_list", ["a"]),
    ],
)
def test_a_value_that_does_not_fit_is_refused_by_name(kind, written):
    with pytest.raises(InputError, match=r"with\.x"):
        converted(kind, written)


def test_a_plugin_cannot_declare_an_unknown_type():
    with pytest.raises(ValueError, match="'x'"):
        Parameter("x", "", type="boolean")


def test_validate_names_the_line_of_each_literal_that_does_not_fit():
    assert check(runbook("no", "False"), "r.yaml", CATALOGUE) == []
    assert [one.line for one in check(runbook("maybe", "off"), "r.yaml", CATALOGUE)] == [7, 11]


async def plan_of(text):
    async def discover(_source, values):
        return values

    return await make_plan(
        runbook=load_runbook(text, "r.yaml", CATALOGUE),
        given={},
        run_class=RunClass.DRILL,
        cloud=WHERE,
        created_at="2026-11-22T03:00:00.000Z",
        tool_version="0",
        load=None,
        discover=discover,
        read_file=None,
        allow_lab_names=True,
        catalogue=CATALOGUE,
    )


async def test_a_discovery_gets_no_as_false():
    assert (await plan_of(runbook(in_discovery="no"))).root.discovery["things"] == {"force": False}


@pytest.mark.parametrize("place", ["in_step", "in_discovery"])
@pytest.mark.parametrize("value", ["maybe", '"${inputs.word}"'])
async def test_a_plan_is_refused_for_a_value_that_is_known_not_to_fit(place, value):
    with pytest.raises(InputError, match=r"with\.force"):
        await plan_of(runbook(**{place: value}))


@dataclass(frozen=True)
class Noting(Change):
    given: list = field(default_factory=list)

    async def start(self, ctx):
        self.given.append(ctx.values["force"])
        return await super().start(ctx)


def frozen(value, spec=TYPED):
    """Return a run whose plan has the value, as an earlier version would have accepted it."""
    part = PlanPart("small", runbook(value).replace(", with: {force: false}}", "}"), "0", {})
    return TwoStepRun(change=Noting(spec), part=part, specs={SPEC.name: TYPED})


def test_an_action_gets_no_as_false():
    small = frozen("no")
    assert small.drive().state.steps["change"].status is S.SUCCEEDED
    assert small.change.given == [False]


@pytest.mark.parametrize("value", ["maybe", '"${run.id}"'])
def test_nothing_is_sent_with_a_value_that_does_not_fit(value):
    small = frozen(value)
    step = small.drive().state.steps["change"]
    assert (step.status, small.change.given) == (S.FAILED, [])
    assert "with.force" in step.error["message"]


def test_a_request_that_an_earlier_version_sent_with_such_a_value_is_followed_to_its_end():
    small = frozen("maybe", replace(TYPED, parameters=(replace(FORCE, type=None),)))
    small.dies_at = (R.ANSWER_DONE, 1)
    with pytest.raises(StoreFailed):
        small.drive()
    small.dies_at, small.change = None, Noting(TYPED)
    state = small.drive().state
    assert (state.run, state.steps["change"].status, small.change.given) == (RUN, S.SUCCEEDED, [])
