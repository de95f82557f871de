"""What a store's reading keeps when a second one, or the rest of the tenant, shows more."""

from dataclasses import replace

import pytest
from support.access_readings import KID, NOW, healthy, with_reason
from support.vault_readings import healthy_vault, with_unread_key, with_vault

from drengine.estate.access.reading import NOT_READ, Barrier
from drengine.estate.azure_resources import Database
from drengine.present.reading import (
    KeyStoreReading,
    KeyUser,
    has_read_as_much,
    without_refuted_errors,
)

WHOLE = healthy_vault()


@pytest.mark.parametrize(
    "partial",
    [
        with_unread_key(WHOLE, Barrier.NETWORK),
        with_vault(WHOLE, live=None, why_unknown="503"),
        with_vault(WHOLE, roles_unread="429"),
        replace(WHOLE, consumers=(replace(WHOLE.consumers[0], unread=NOT_READ),)),
    ],
)
def test_a_reading_with_a_further_failed_read_is_not_as_good(partial):
    assert not has_read_as_much(partial, WHOLE)
    assert has_read_as_much(WHOLE, partial)
    assert has_read_as_much(partial, partial)


@pytest.mark.parametrize(
    ("code", "minutes_ago", "other_status", "other_key", "kept"),
    [
        ("AkvKeyDeleted", 41, "Online", KID, ""),
        ("AkvKeyDisabled", 41, "Online", KID, ""),
        ("AkvKeyDeleted", 39, "Online", KID, "AkvKeyDeleted"),
        ("AkvKeyDeleted", 41, "Creating", KID, "AkvKeyDeleted"),
        ("AkvKeyDeleted", 41, "Online", KID.replace("aaaa", "bbbb"), "AkvKeyDeleted"),
        ("AkvMissingPermissions", 41, "Online", KID, "AkvMissingPermissions"),
    ],
)
def test_an_online_instance_refutes_only_an_old_error_about_its_own_key_version(
    code, minutes_ago, other_status, other_key, kept
):
    reading = with_reason(healthy(), code)
    (lost,) = reading.consumers
    other = replace(lost.resource, id=f"{lost.resource.id}2", key_uri=other_key)
    reading = replace(reading, consumers=(lost, replace(lost, resource=other, inaccessible=())))
    users = [KeyUser(other, (), (Database("orders", other_status),))]
    lost_ms = {lost.resource.id.lower(): 1000 * (NOW - 60 * minutes_ago)}

    store = without_refuted_errors(KeyStoreReading(reading, reading), users, lost_ms)

    (database,) = store.in_use.consumers[0].inaccessible
    assert (database.status, database.reason_code) == ("Inaccessible", kept)
