"""A standing approval covers no more than the restore into the standby."""

from dataclasses import replace

import pytest

from drengine.common.errors import InputError
from drengine.host.runbooks.library import Library, catalogue
from drengine.runs.decisions.standing_approval import gate_of_refresh


def test_a_refresh_with_another_irreversible_step_is_refused():
    refresh = Library(catalogue()).by_name("mhsm-standby-refresh")
    protect = replace(refresh.step("restore"), id="protect", action="hsm.protect")
    assert gate_of_refresh(refresh).id == "approve-refresh"
    with pytest.raises(InputError, match="restore, protect"):
        gate_of_refresh(replace(refresh, steps=(*refresh.steps, protect)))
