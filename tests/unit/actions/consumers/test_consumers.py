"""The consumers of an HSM's keys: found, put in order, and told where a run cannot switch them."""

import asyncio
import json
import shlex
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from support.fake_reads import context, target

from drengine.actions.consumers.find import (
    discover_consumers,
    observe_consumer_keys,
    observe_planned_consumers,
)
from drengine.actions.declared_loss import discover_declared_loss
from drengine.actions.rules.catalogue import RULES
from drengine.common.errors import AzureError, InputError
from drengine.estate.azure_resources import Consumer, KeyVersion
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.consumers.kinds import (
    DISK_SET,
    SCOPE,
    SQL_SERVER,
    STORAGE_ACCOUNT,
    change_command,
)
from drengine.runbook.types.findings import Severity

KID = "https://source.managedhsm.azure.net/keys/k/" + "1" * 32
COSMOS = "microsoft.documentdb/databaseaccounts"


def consumer(name: str, kind: str, location: str = "northeurope", group: str = "rg") -> Consumer:
    place = f"/subscriptions/s/resourceGroups/{group}/providers/{kind}/{name}"
    return Consumer(place, kind, name, group, location, "s", KID, ("p",))


ALL = (
    consumer("a-files", STORAGE_ACCOUNT),
    consumer("disks", DISK_SET),
    consumer("disks", DISK_SET, group="other"),
    consumer("far", DISK_SET, "westeurope"),
    consumer("orders", COSMOS),
    consumer("srv", SQL_SERVER),
)


def look(
    found: KeyUsers | AzureError, *, recorded: Any = (), now: Any = None, **values: Any
) -> Any:
    async def using(host: str, *_: Any) -> KeyUsers:
        assert host == "source.managedhsm.azure.net"
        if isinstance(found, AzureError):
            return KeyUsers((), (), (found.message,))
        return found

    async def no_instances(_: str) -> list[Any]:
        return []

    async def read(_: Consumer) -> Consumer | None:
        return now

    async def every() -> list[Any]:
        return [target(activation_status="Active")]

    cloud = SimpleNamespace(
        consumers=SimpleNamespace(using=using, read=read),
        sql=SimpleNamespace(instances=no_instances),
        hsms=SimpleNamespace(all=every),
    )
    ctx = context(cloud, inventory={"consumers": [one.to_json() for one in recorded]})
    given = {"hsm": "source", "target": "target", "inventory": ctx.inputs["inventory"], **values}
    ctx = replace(ctx, values=given)
    plan = {"consumers": asyncio.run(discover_consumers(ctx))}
    return plan["consumers"], replace(ctx, plan=plan)


def test_disks_come_first_then_servers_then_accounts_each_with_a_name_of_its_own():
    plan, _ = look(KeyUsers(ALL, ("s",)))
    assert [one["name"] for one in plan["switched"]] == [
        "disks-other",
        "disks-rg",
        "srv",
        "a-files",
    ]
    assert plan["switched"][0]["keys"] == [f"source_k_{'1' * 32}"]


def test_what_people_name_comes_before_all_others():
    plan, _ = look(KeyUsers(ALL, ("s",)), first=["SRV"])
    assert [(one["name"], one["first"]) for one in plan["switched"]][:2] == [
        ("srv", True),
        ("disks-other", False),
    ]
    with pytest.raises(InputError, match="first names dc"):
        look(KeyUsers(ALL, ("s",)), first=["dc"])


def test_a_tag_says_what_others_need():
    plan, _ = look(KeyUsers((*ALL[:2], replace(ALL[5], first=True)), ("s",)), first=["a-files"])
    assert [one["name"] for one in plan["switched"] if one["first"]] == ["a-files", "srv"]


def test_people_get_what_takes_no_key_of_the_target_with_why_and_how():
    plan, _ = look(KeyUsers(ALL, ("s",)))
    far, orders = plan["people"]
    assert far["why"].startswith("it needs an HSM in westeurope")
    assert far["command"] == "drengine explain mhsm-failback"  # no HSM can be extended to there
    assert orders["why"].startswith("after a loss: no (")
    assert orders["command"] == (
        "az cosmosdb update -g rg -n orders --key-uri https://target.managedhsm.azure.net/keys/k"
    )


@pytest.mark.parametrize("kind", ["cognitiveservices/accounts", "datafactory/factories"])
def test_ai_services_and_data_factories_take_only_an_hsm_of_their_region(kind):
    plan, _ = look(KeyUsers((consumer("far", f"microsoft.{kind}", "westeurope"),), ("s",)))
    assert plan["people"][0]["why"].startswith("it needs an HSM in westeurope")


def test_the_command_for_an_ai_service_has_its_key_as_json():
    told = shlex.split(
        change_command(consumer("ai", "microsoft.cognitiveservices/accounts"), KID, "s")
    )
    key = {"keyVaultUri": KID.partition("/keys/")[0], "keyName": "k", "keyVersion": "1" * 32}
    assert json.loads(told[-1]) == {"keySource": "Microsoft.KeyVault", "keyVaultProperties": key}


def test_a_search_that_fails_leaves_what_the_inventory_knows():
    error = AzureError("403 AuthorizationFailed", status=403)
    plan, _ = look(error, recorded=ALL[:1], now=ALL[0])
    assert [one["name"] for one in plan["switched"]] == ["a-files"]
    assert plan["unread"] == ["403 AuthorizationFailed"]
    plan, _ = look(error, recorded=ALL[:1], now=None)
    assert plan["switched"] == []


def test_what_no_search_reached_stays_on_the_list_for_people():
    cosmos, scope = ALL[4], consumer("a-files/scope", SCOPE)
    error = AzureError("Resource Graph answered 503", status=503)
    for unsure in (error, KeyUsers((), ("another",))):
        plan, _ = look(unsure, recorded=[cosmos])
        assert [one["name"] for one in plan["people"]] == ["orders"]
    plan, _ = look(KeyUsers((), ("S",), ("could not list scopes",)), recorded=[cosmos, scope])
    assert [one["name"] for one in plan["people"]] == ["a-files/scope"]
    plan, _ = look(KeyUsers((), ("S",)), recorded=[cosmos, scope])
    assert [one["name"] for one in plan["people"]] == ["a-files/scope"]  # a plan lists no scopes


def test_the_gate_is_shown_what_is_not_confirmed_and_by_whom():
    _, ctx = look(KeyUsers(ALL, ("s",), ("could not list servers",)))
    facts = {"planned-consumers": asyncio.run(observe_planned_consumers(ctx))}
    found = RULES["consumers"].check(facts, ctx)
    assert {one.severity for one in found} == {Severity.WARN}
    said = " ".join(one.message for one in found)
    assert "it is not confirmed that storage accounts can be switched after a loss. This" in said
    assert "https://github.com/Azure/azure-cli/issues/27644" in said
    assert "could not list servers" in said
    assert "none of 2 disk encryption sets is switched before the others" in said
    assert "servers of SQL Database" not in said


@pytest.mark.parametrize(
    ("seen", "why"),
    [
        ({"is_source": True}, "nothing to switch"),
        ({"activation": ""}, "target is not there"),
        ({"purge_protection": False}, "no purge protection"),
        ({"missing": {"k is not on the target": ["a", "b"]}}, "no key that one of the 2"),
    ],
)
def test_a_target_that_cannot_serve_is_refused_before_anything_is_changed(seen, why):
    fine = {"target": "target", "is_source": False, "activation": "Active", "consumers": 2}
    facts = {"consumer-keys": {**fine, "purge_protection": True, "missing": {}, **seen}}
    first, *_ = RULES["consumer-keys"].check(facts, context(SimpleNamespace()))
    assert (first.severity, why in first.message) == (Severity.BLOCK, True)


def test_keys_that_may_not_be_listed_are_not_said_to_be_on_the_target():
    fine = {"target": "target", "is_source": False, "activation": "Active", "consumers": 2}
    facts = {"consumer-keys": {**fine, "purge_protection": True, "missing": {}, "unlisted": True}}
    (finding,) = RULES["consumer-keys"].check(facts, context(SimpleNamespace()))
    assert finding.severity is Severity.WARN


def test_an_empty_search_does_not_prove_that_there_is_no_consumer():
    fine = {"target": "target", "is_source": False, "activation": "Active", "consumers": 0}
    facts = {"consumer-keys": {**fine, "purge_protection": True, "missing": {}}}
    (finding,) = RULES["consumer-keys"].check(facts, context(SimpleNamespace()))
    assert finding.message == "no known consumer needs a key"


def test_the_gate_names_who_uses_a_version_that_the_target_lacks():
    young = KID.replace("1" * 32, "2" * 32)
    follows = replace(ALL[0], key_uri=KID.rpartition("/")[0], used_uri=young)
    _, ctx = look(KeyUsers((*ALL[1:3], follows, replace(ALL[5], key_uri=young)), ("s",)))

    async def versions(key: str) -> list[KeyVersion]:
        return [KeyVersion(key, "1" * 32, KID, "RSA-HSM", (), enabled=True)]

    hsms = ctx.cloud.hsms
    cloud = SimpleNamespace(hsms=hsms, hsm=lambda _: SimpleNamespace(versions=versions))
    ctx = replace(ctx, cloud=cloud)  # type: ignore[arg-type]
    facts = {"consumer-keys": asyncio.run(observe_consumer_keys(ctx))}
    (found,) = RULES["consumer-keys"].check(facts, ctx)
    assert found.message == f"srv, a-files: k/{'2' * 32} is not on the target"


def test_a_command_names_a_subscription_that_az_does_not_use_by_itself():
    told = change_command(ALL[1], KID, "another")
    assert told == f"az disk-encryption-set update -g rg --subscription s -n disks --key-url {KID}"


@pytest.mark.parametrize(
    ("instance_region", "switched"), [("westeurope", ["files", "srv"]), ("northeurope", ["srv"])]
)
def test_a_region_is_lost_with_its_hsm_unless_an_instance_there_still_works(
    instance_region, switched, monkeypatch
):
    instance = SimpleNamespace(
        instance=SimpleNamespace(location=instance_region), protector=SimpleNamespace(uri=KID)
    )
    consumers = (consumer("files", STORAGE_ACCOUNT, "westeurope"), consumer("srv", SQL_SERVER))
    users = KeyUsers(consumers, ("s",), instances=(instance,), host="source.managedhsm.azure.net")
    for module in ("consumers.find", "declared_loss"):
        monkeypatch.setattr(f"drengine.actions.{module}.find_users", AsyncMock(return_value=users))
    cloud = SimpleNamespace(hsms=SimpleNamespace(all=AsyncMock(return_value=[])))
    ctx = context(cloud, inventory={"hsm": {"location": "westeurope"}})
    lost = replace(ctx, values={"hsm": "source", "written_off": "source"} | ctx.inputs)
    declared = asyncio.run(discover_declared_loss(lost))
    values = {"hsm": "source", "target": "target", "declared": declared}
    plan = asyncio.run(discover_consumers(replace(ctx, values=values | ctx.inputs)))
    assert sorted(row["name"] for row in plan["switched"]) == switched
