"""Ids and key URIs mean the same in each of Azure's spellings."""

import pytest

from drengine.common.azure_ids import is_same_uri, subscription_of

KEY = "https://hsm.managedhsm.azure.net/keys/tde/1"


@pytest.mark.parametrize(
    ("other", "is_same"),
    [
        ("https://HSM.managedhsm.azure.net:443/keys/TDE/1/", True),
        ("https://hsm.managedhsm.azure.net:4430/keys/tde/1", False),
        ("https://hsm.managedhsm.azure.net:443/keys/tde", False),
    ],
)
def test_a_key_is_the_same_with_the_default_port_and_in_any_letter_case(other, is_same):
    assert is_same_uri(KEY, other) is is_same


def test_the_subscription_is_found_in_any_spelling_of_a_group():
    assert subscription_of("/subscriptions/s/resourcegroups/RG") == "/subscriptions/s"
