"""A gate calls a security domain confirmed only if the inventory has its digest."""

import pytest

from drengine.actions.lookup.origins import find_domain_origin


@pytest.mark.parametrize(
    ("inventory", "is_recorded"),
    [
        ({}, False),
        ({"security_domain": None}, False),
        ({"security_domain": {"sha256": "other"}}, False),
        ({"security_domain": {"sha256": "same"}}, True),
    ],
)
def test_only_the_digest_confirms_a_domain_and_never_its_name(inventory, is_recorded):
    inputs = {"source_hsm": "prod", "sd_file": {"path": "/safe/prod-SD.json", "sha256": "same"}}
    assert find_domain_origin(inputs, {}, inventory, 5)["is_recorded"] is is_recorded


@pytest.mark.parametrize(("described", "is_recorded"), [("recorded", True), ("another", False)])
def test_a_kits_description_is_judged_by_the_domain_that_it_describes(described, is_recorded):
    inputs = {"source_hsm": "prod", "sd_file": {"path": "/kit.json", "sha256": "description"}}
    inventory = {"security_domain": {"sha256": "recorded"}}
    origin = find_domain_origin(inputs, {"domain": {"sha256": described}}, inventory, 5)
    assert origin["is_recorded"] is is_recorded
