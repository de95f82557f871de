"""A consumer that can't be read keeps a run's own HSM from being deleted, for that reason."""

import asyncio
from types import SimpleNamespace

from drengine.actions.rehearsal import delete_copy
from drengine.common.addresses import NamedKeyStore
from drengine.estate.azure_resources import Consumer
from drengine.estate.consumers.key_users import KeyUsers


def disks(name: str, hsm: str) -> Consumer:
    kind = "microsoft.compute/diskencryptionsets"
    key = f"https://{hsm}.managedhsm.azure.net/keys/app"
    return Consumer(f"/{name}", kind, name, "rg", "westeurope", "s", key)


def test_a_disk_in_a_lost_region_isnt_said_to_have_a_key_of_the_new_hsm(monkeypatch):
    users = KeyUsers((disks("lost", "old"), disks("own", "new")), ())
    monkeypatch.setattr(delete_copy, "is_practice_with_sql", lambda _: False)
    monkeypatch.setattr(delete_copy, "users_of", lambda *_, **__: asyncio.sleep(0, users))
    ctx = SimpleNamespace(target=NamedKeyStore("new", "managedhsm.azure.net"))
    reasons = asyncio.run(delete_copy._linked_consumers(ctx))
    assert [("lost" in reason, "linked" in reason) for reason in reasons] == [
        (False, True),
        (True, False),
    ]
