"""What actions, facts and rules read by name, in a runbook with other names."""

from collections.abc import Callable

import pytest
from campaigns.simulation.renamed import renamed, shipped
from campaigns.simulation.scene import plan

from drengine.actions.registry import CATALOGUE
from drengine.common.errors import InputError, RunbookError
from drengine.runbook.inputs import with_own_names
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.types.known_inputs import KnownValues
from drengine.runbook.types.runbook import Runbook

pytestmark = pytest.mark.expensive

Problems = Callable[[str], list[RunbookError]]
TARGET = "  target: {type: hsm_name, description: The new HSM}\n"


def test_a_plan_has_the_value_of_an_input_under_its_known_name_too() -> None:
    part = plan(with_new_names=True).root
    assert part.inputs["our_target_hsm"] == part.inputs["target_hsm"] == "target"


def test_a_plan_has_the_answer_of_a_discovery_under_its_known_name_too() -> None:
    part = plan(with_new_names=True).root
    assert part.discovery["our_backup"] == part.discovery["backup"]


def test_the_plan_of_a_shipped_runbook_has_each_value_once() -> None:
    part = plan().root
    runbook = load_runbook(shipped("mhsm-full-recovery"), "r.yaml", CATALOGUE)
    assert list(part.inputs) == list(runbook.inputs)
    assert list(part.discovery) == [item.name for item in runbook.discovery]


@pytest.mark.parametrize(
    ("inputs", "message"),
    [
        ("{type: hsm_name, means: target_hms}", "unknown input 'target_hms'; did you mean"),
        ("{type: string, means: target_hsm}", "'target_hsm' is of type hsm_name, not string"),
        (
            "{type: hsm_name, means: target_hsm}\n  target_hsm: {type: hsm_name}",
            "only one input can be 'target_hsm'; 'target' and 'target_hsm' are",
        ),
        (
            "{type: hsm_name}\n  source_hsm: {type: hsm_name, means: target_hsm}",
            "input 'source_hsm' has a known name; it cannot mean 'target_hsm'",
        ),
    ],
)
def test_a_wrong_meaning_is_refused(
    find_problems: Problems, valid_runbook: str, inputs: str, message: str
) -> None:
    (problem,) = find_problems(valid_runbook.replace(TARGET, f"  target: {inputs}\n"))
    assert message in problem.message


def renamed_recovery() -> Runbook:
    return load_runbook(renamed("mhsm-full-recovery"), "r.yaml", CATALOGUE)


def test_an_input_can_be_given_by_its_known_name() -> None:
    given = with_own_names(renamed_recovery(), {"target_hsm": "a", "our_sku": "b", "other": "c"})
    assert given == {"our_target_hsm": "a", "our_sku": "b", "other": "c"}


def test_an_input_that_is_given_under_both_names_is_refused() -> None:
    with pytest.raises(
        InputError, match="input 'our_sku' was given twice: it is also called 'sku'"
    ):
        with_own_names(renamed_recovery(), {"sku": "a", "our_sku": "b"})


def test_a_run_whose_plan_lacks_an_input_is_told_which() -> None:
    inputs = KnownValues({"target_hsm": "a"})
    assert inputs.get("source_hsm") is None
    with pytest.raises(InputError, match="the runbook has no 'source_hsm'"):
        inputs["source_hsm"]
