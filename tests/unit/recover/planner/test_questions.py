"""The suggested command keeps what the user typed."""

import pytest

from drengine.recover.planner.questions import retry_command


@pytest.mark.parametrize(
    "typed", ["recover --hsm typo --files /vault", "recover --files /vault --hsm=typo"]
)
def test_a_command_to_try_next_keeps_what_was_typed(typed):
    assert retry_command(typed.split(), "prod", "--input", "a=b") == (
        "drengine recover --hsm prod --files /vault --input a=b"
    )


@pytest.mark.parametrize("way", ["--way a", "--way=a"])
def test_the_command_for_another_way_replaces_the_way_and_keeps_a_resource_id(way):
    hsm = "/subscriptions/s/resourceGroups/g/providers/Microsoft.KeyVault/managedHSMs/prod"
    typed = f"recover {way} --hsm {hsm}".split()
    assert retry_command(typed, "prod", "--way", "b") == f"drengine recover --hsm {hsm} --way b"
    assert retry_command(typed, "other") == f"drengine recover --hsm other {way}"
