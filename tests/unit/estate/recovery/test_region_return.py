"""A lost region returns in parts."""

import pytest

from drengine.estate.recovery.region_stages import RegionReturn


@pytest.mark.parametrize(
    ("responding", "silent", "on_old_hsm", "is_urgent", "warnings"),
    [
        (["mi-a"], ["old"], ["mi-a"], True, 2),
        (["mi-a"], ["old"], [], False, 1),  # a colleague has switched it
        (["mi-a", "old"], [], ["mi-a"], False, 1),
        (["old"], ["mi-a"], [], False, 0),
    ],
)
def test_a_switch_is_urgent_if_an_instance_is_back_without_its_hsm(
    responding, silent, on_old_hsm, is_urgent, warnings
):
    returned = RegionReturn("westeurope", responding, silent, "old", on_old_hsm, was_forced=True)
    stage, *lines = returned.describe()
    assert returned.needs_urgent_switch is is_urgent
    assert all(name in stage for name in silent)
    assert sum(line.startswith("⚠") for line in lines) == warnings
