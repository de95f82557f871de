"""Which databases of a SQL Database server count against it: pools do, own keys don't."""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
from support.key_states import state_of

from drengine.actions.consumers.has_key import KeyStateReader
from drengine.actions.consumers.remedy import find_remedy
from drengine.actions.consumers.revalidate import REVALIDATE
from drengine.actions.consumers.server_databases import list_not_online, read_dropped
from drengine.actions.sql.lost_settings import find_server_losses
from drengine.azure.sql import parse_database, parse_protector
from drengine.common.addresses import NamedKeyStore
from drengine.common.times import instant_ms
from drengine.estate.access.key_state import HsmRoster
from drengine.estate.access.verdict import VerdictReason
from drengine.estate.azure_resources import Consumer
from drengine.estate.consumers.kinds import SQL_DATABASE, SQL_SERVER, change_command
from drengine.estate.recovery.outcome import Loss
from drengine.runbook.types.findings import Severity

HSM = NamedKeyStore("old", "managedhsm.azure.net")
KID = f"https://{HSM.host}/keys/tde/v1"
ID = "/subscriptions/s/resourceGroups/g/providers/Microsoft.Sql/servers/shop"
SERVER = Consumer(ID, SQL_SERVER, "shop", "g", "westeurope", "s", KID)
OWN = replace(SERVER, id=f"{ID}/databases/own", type=SQL_DATABASE, state="Inaccessible")
OWN_KEY = {"status": "Inaccessible", "encryptionProtector": "https://kv.vault.azure.net/keys/k/1"}
REVALIDATE_OWN = "az sql db tde key revalidate -g g --subscription s -s shop -d own"


def pool(status):
    return {"name": "pool", "kind": "v12.0,user,datawarehouse", "properties": {"status": status}}


def cloud_with(*documents):
    databases = AsyncMock(return_value=[parse_database(document) for document in documents])
    return Mock(consumers=Mock(databases=databases, read=AsyncMock(return_value=SERVER)))


@pytest.fixture(autouse=True)
def recorded(monkeypatch):
    """The server's databases in an inventory from before the loss."""
    server = {"id": ID, "databases": []}
    inventory = {"taken_at": "2026-05-01T00:00:00Z", "consumers": [server]}
    for module in ("consumers.server_databases", "sql.out_of_service", "sql.lost_settings"):
        monkeypatch.setattr(f"drengine.actions.{module}.inventory_if_any", lambda _: inventory)
    return server["databases"]


def after_loss(**members):
    inputs = {"incident_at": "2026-05-02T00:00:00Z"}
    return Mock(
        inputs=inputs,
        outage_ms=instant_ms(inputs["incident_at"]),
        plan={},
        sends=0,
        by_action={},
        **{"values": {}, **members},
    )


def verify(cloud):
    ctx = after_loss(cloud=cloud, values={"consumer": SERVER.to_json()})
    return asyncio.run(REVALIDATE.verify(ctx))


@pytest.mark.parametrize(
    ("before", "now", "counts"),
    [
        ("Online", "Online", False),
        ("Online", "RecoveryPending", True),
        ("Online", "Restoring", True),
        ("Online", None, True),
        ("Online", "Paused", False),
        ("Paused", "Suspect", True),
        ("Offline", "Offline", False),
        ("Copying", None, False),
        (None, "Offline", True),
    ],
)
def test_a_database_that_was_in_service_must_be_online_again(recorded, before, now, counts):
    if before:
        recorded.append({"name": "pool", "status": before})
    databases = [parse_database(pool(now))] if now else []
    assert bool(list_not_online(after_loss(), ID, databases)) is counts


def test_lost_history_and_tags_are_found_but_a_new_database_has_lost_nothing(recorded):
    recorded.append({"name": "old", "created": "2026-01-01T00:00:00Z", "tags": {"team": "a"}})
    times = dict.fromkeys(("creationDate", "earliestRestoreDate"), "2026-05-02T03:00:00Z")
    databases = [parse_database({"name": name, "properties": times}) for name in ("old", "new")]
    losses = {loss.kind: loss.names for loss in find_server_losses(after_loss(), SERVER, databases)}
    assert losses == {Loss.HISTORY: ["shop/old"], Loss.TAGS: ["shop/old"]}


@pytest.mark.parametrize(
    ("uri", "version", "used"), [(KID[:-3], "v1", KID), (KID[:-3], None, ""), (KID, "v1", "")]
)
def test_a_protector_without_a_version_is_read_with_its_key_version(uri, version, used):
    protector = parse_protector({"properties": {"uri": uri, "keyVersion": version}})
    assert protector.used_uri == used
    assert "used_uri" not in protector.to_json()


@pytest.mark.parametrize(
    ("database", "lacks_key"),
    [
        (pool("Online"), False),
        (pool("Inaccessible"), True),
        (pool("Paused"), False),
        ({"name": "own", "properties": OWN_KEY}, False),
    ],
)
def test_a_server_lacks_its_key_and_is_awaited_only_for_databases_that_use_that_key(
    database, lacks_key
):
    cloud = cloud_with(database)
    reader = KeyStateReader(cloud, HsmRoster(HSM), 0, is_hsm_ready=False)
    assert asyncio.run(reader.read_consumer(SERVER)).has_key is not lacks_key
    assert (verify(cloud).findings[0].severity is Severity.BLOCK) is lacks_key


def test_a_paused_pool_is_named_as_not_checked():
    _, paused = verify(cloud_with(pool("Paused"))).findings
    assert paused.severity is Severity.WARN
    assert paused.message.endswith("not checked: pool")


def test_a_database_with_its_own_key_is_switched_with_its_earlier_keys_and_revalidated():
    new = "https://new.managedhsm.azure.net/keys/tde/v1"
    assert change_command(OWN, new, "s") == (
        "old_keys=$(az sql db show -g g -s shop -n own --expand-keys --query 'keys | keys(@)'"
        f" -o tsv) && az sql db update -g g -s shop -n own --encryption-protector {new}"
        f' --keys {new} $(echo "$old_keys"'
        " | sed -n s,//old.managedhsm.azure.net,//new.managedhsm.azure.net,p)"
        " && az sql db tde key revalidate -g g -s shop -d own"
    )


def test_in_powershell_its_switch_needs_no_sed_and_stops_if_its_keys_cannot_be_read(monkeypatch):
    monkeypatch.setattr("drengine.common.shell.IS_POWERSHELL", True)
    assert change_command(OWN, "https://new/keys/k", "s") == (
        "$old_keys = az sql db show -g g -s shop -n own --expand-keys --query 'keys | keys(@)'"
        " -o tsv; if ($?) { az sql db update -g g -s shop -n own"
        " --encryption-protector https://new/keys/k --keys https://new/keys/k"
        f" @(@($old_keys) -match '//{HSM.host}' -replace '//{HSM.host}', '//new');"
        " if ($?) { az sql db tde key revalidate -g g -s shop -d own } }"
    )


@pytest.mark.parametrize("cause", [VerdictReason.INACCESSIBLE, VerdictReason.KEY_UNUSABLE])
def test_the_remedy_for_such_a_database_ends_with_its_own_revalidation(cause):
    remedy = find_remedy(OWN, state_of(cause, "", KID), HSM, "s")
    assert remedy.command.endswith(REVALIDATE_OWN)
    assert remedy.command.count("revalidate") == 1


def test_a_missing_database_counts_only_if_it_was_there_when_the_plan_was_made(recorded):
    recorded += [{"name": name, "status": "Online"} for name in ("Temp", "pool")]
    inventory = {"consumers": [{"id": ID, "databases": recorded}]}
    dropped = asyncio.run(read_dropped(Mock(cloud=cloud_with(pool("Online"))), inventory, SERVER))
    ctx = after_loss(values={"consumers": [{"id": ID, "dropped": dropped}]})
    assert [database.name for database in list_not_online(ctx, ID, [])] == ["pool"]
