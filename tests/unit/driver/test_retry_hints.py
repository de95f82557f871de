"""No error of the engine or of an action goes without a next step."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

import drengine
from drengine.common import errors
from drengine.common.errors import AzureError, GuardError
from drengine.common.ids import RunId
from drengine.driver.azure_failures import error_body, patience_field
from drengine.engine.core.retry import findings_hint
from drengine.estate.azure_error_codes import OTHER_OPERATION_MS
from drengine.runbook.types.findings import block, ok

ROOMS = [Path(drengine.__file__).parent / room for room in ("actions", "driver", "engine/core")]
FILES = [path for room in ROOMS for path in sorted(room.rglob("*.py"))]
FILES += sorted(Path(drengine.__file__).parent.glob("engine/*.py"))
ERRORS = {name for name, each in vars(errors).items() if isinstance(each, type)}
CHILD = RunId("r-0123456789ab/one")


def silent(tree: ast.AST) -> Iterator[int]:
    """The lines on which one of our errors is made without a hint."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and getattr(node.func, "id", "") in ERRORS:
            words = {word.arg for word in node.keywords}
            if "hint" not in words:
                yield node.lineno


@pytest.mark.parametrize("path", FILES, ids=lambda path: f"{path.parent.name}/{path.stem}")
def test_every_error_is_made_with_a_hint(path):
    assert list(silent(ast.parse(path.read_text()))) == []


def test_an_error_made_without_a_hint_is_seen():
    assert list(silent(ast.parse("raise GuardError('no')"))) == [1]


def test_what_nobody_advised_on_is_mended_and_the_root_run_resumed():
    expected = "Remove the cause, then: drengine resume r-0123456789ab"
    assert error_body(GuardError("no"), CHILD)["hint"] == expected
    assert findings_hint(CHILD, (block("G1", "no"), ok("G2", "yes"))) == expected


def test_advice_of_whoever_refused_stays_as_it_was_given():
    assert error_body(GuardError("no", hint="Wait."), CHILD)["hint"] == "Wait."
    assert findings_hint(CHILD, (block("G1", "no", "Wait."), block("G2", "no"))) == "Wait."


def test_each_advice_is_given_once_and_ends_with_its_line():
    findings = tuple(block("G1", "no", f"Run: az {name}") for name in ("a", "b", "a"))
    assert findings_hint(CHILD, findings) == "Run: az a\nRun: az b"


@pytest.mark.parametrize(
    "code",
    [
        "ConflictingServerOperation",
        "ConflictingSystemOperationInProgress",
        "InstanceFailoverGroupBusy",
        "ManagedInstanceUpdateSloOngoing",
        "UpdateSloInProgress",
    ],
)
def test_busy_sql_is_waited_for_as_a_response_and_as_a_failed_operation(code):
    response = error_body(AzureError("busy", status=409, service_code=code), CHILD)
    assert (response["transient"], response["patience_ms"]) == (True, OTHER_OPERATION_MS)
    assert patience_field(code) == {"patience_ms": OTHER_OPERATION_MS}


def test_after_a_passing_fault_the_advice_is_to_try_again():
    hint = error_body(AzureError("down", status=503, transient=True), CHILD)["hint"]
    assert hint.endswith("try again: drengine resume r-0123456789ab")
