"""A changed copy is what `dataclasses.replace` would have made."""

from __future__ import annotations

from dataclasses import replace

import pytest

from drengine.common.fast_replace import copy_with, overwrite_fields
from drengine.engine.state.run import StepState, StepStatus


def test_a_changed_copy_equals_the_one_that_the_standard_library_makes():
    step = StepState("restore", looks=1)
    changes = {"status": StepStatus.RUNNING, "polls": 3, "outputs": {"uri": "https://x/"}}

    assert copy_with(step, changes) == replace(step, **changes)
    assert step == StepState("restore", looks=1)


def test_a_name_that_is_no_field_is_an_error():
    with pytest.raises(KeyError, match="pols"):
        copy_with(StepState("restore"), {"pols": 3})


def test_a_value_that_nobody_else_holds_is_changed_in_place():
    step = StepState("restore", looks=1)
    assert overwrite_fields(step, {"looks": 2}) is step
    assert step == StepState("restore", looks=2)
