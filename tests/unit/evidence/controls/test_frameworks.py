"""`--framework` takes the names that people know."""

import pytest

from drengine.common.errors import InputError
from drengine.evidence.controls import all_controls
from drengine.evidence.controls.coverage import FRAMEWORKS, Coverage, choose_frameworks


@pytest.mark.parametrize(
    ("names", "ids"),
    [
        ([], ("iso-27001-2022", "soc-2")),
        (["SOC 2", "soc2", "DORA"], ("dora", "soc-2")),
        (["iso27001,PCI-DSS"], ("iso-27001-2022", "pci-dss-4.0.1")),
        (["nist-800-53-r5"], ("nist-800-53-r5",)),
        (["all"], tuple(FRAMEWORKS)),
    ],
)
def test_a_name_is_read_in_any_spelling(names, ids):
    assert choose_frameworks(names) == ids
    assert {row.framework_id for row in Coverage(ids).rows()} == set(ids)


@pytest.mark.parametrize("name", ["sox", "", "iso"])
def test_an_unknown_name_lists_the_valid_ones(name):
    with pytest.raises(InputError) as raised:
        choose_frameworks(["dora", name])
    assert all(short_name in raised.value.hint for short_name in FRAMEWORKS.values())


def test_every_framework_has_a_short_name():
    assert {control.framework for control in all_controls()} == FRAMEWORKS.keys()
