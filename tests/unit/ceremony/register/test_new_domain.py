"""Only a new security domain makes a replacement the recorded HSM."""

import json
from pathlib import Path

import pytest
from support import domain_writer

from drengine.common.errors import UsageError
from drengine.estate.differences.replacement import ReplacementHsm
from drengine.protect.readiness.take_inventory import InventoryRequest, require_new_domain

REPLACEMENT = ReplacementHsm("prod", True, 0, "", "it has no recorded key")


def require(data, **known):
    require_new_domain(data, InventoryRequest("prod", Path("out"), **known), REPLACEMENT)


def test_the_old_domain_is_refused_in_another_format_even_if_it_is_confirmed(domain):
    text = json.dumps(json.loads(domain.data), indent=3, sort_keys=True).replace("\n", "\r\n")
    with pytest.raises(UsageError, match="is a copy of the earlier"):
        require(text.encode(), recorded_domain=domain.data, is_new_domain=True)


def test_another_domain_of_the_same_custodians_needs_no_confirmation(domain, people):
    require(domain_writer.write_domain(people[:3], 2).data, recorded_domain=domain.data)


def test_a_domain_that_cannot_be_compared_must_be_confirmed(domain):
    with pytest.raises(UsageError, match="can't be compared") as refusal:
        require(domain.data)
    assert "--new-domain" in refusal.value.hint
    require(domain.data, is_new_domain=True)
