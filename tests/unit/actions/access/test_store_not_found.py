"""What the read of a missing key proves, if Resource Manager didn't show its store."""

from dataclasses import replace

import pytest
from support.access_readings import with_access
from support.vault_readings import VAULT_KID, healthy_vault, with_vault

from drengine.actions.access.read_vault import _without_resource
from drengine.estate.access.reading import KeyRead
from drengine.estate.access.vault import judge_vault
from drengine.estate.azure_resources import Database
from drengine.present.read import _unless_store_unknown

NOT_FOUND = with_vault(healthy_vault(), live=None)
PURGE_DATE = "2027-04-01T00:00:00Z"


@pytest.mark.parametrize(
    ("purge_date", "is_proved"), [(PURGE_DATE, True), ("", False), (None, False)]
)
def test_a_missing_key_is_proved_only_if_its_store_shows_it_as_soft_deleted(purge_date, is_proved):
    keys = (KeyRead(VAULT_KID, purge_date=purge_date),)
    assert (_without_resource(keys, NOT_FOUND.vault)[0] == keys) == is_proved
    assert (_unless_store_unknown(NOT_FOUND, keys) == keys) == is_proved


def test_a_vault_that_shows_a_soft_deleted_key_is_not_suspected_of_being_deleted():
    reading = replace(NOT_FOUND, keys=(KeyRead(VAULT_KID, purge_date=PURGE_DATE),))
    reading = with_access(reading, inaccessible=(Database("orders", "Inaccessible"),))
    (cause,) = judge_vault(reading, reading.vault).causes
    assert cause.problem == "the vault kv exists, but this account can't read its settings"
