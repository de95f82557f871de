"""`drengine ready --standby` and the daily check read whether a standby has the keys in use."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_hsms import ListedHsms
from support.fake_reads import context, target

from drengine.actions.daily_check.standby_keys import standby_findings
from drengine.common.addresses import NamedKeyStore
from drengine.common.errors import AzureError, InputError
from drengine.estate.azure_resources import Consumer, Instance, InstanceKey, KeyVersion, Protector
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.hsm.standby import Standby
from drengine.protect.readiness.standby import read_standby

SOURCE = NamedKeyStore("source", "managedhsm.azure.net")
REFRESHED = "1970-01-01T01:00:00Z"
EVENTS = Consumer("/e", "microsoft.eventhub/namespaces", "events", "rg", "", "s", SOURCE.uri)


FORBIDDEN = AzureError("listing the versions answered 403 Forbidden", status=403)


def version(digit: str, created: int = 1, *, enabled: bool = True) -> KeyVersion:
    return KeyVersion("tde", digit * 32, "", "RSA-HSM", (), enabled=enabled, created=created)


def cloud(
    state: str = "ready",
    created: int = 3601,
    held: Any = None,
    *,
    is_lost: bool = False,
    key_on: str = SOURCE.uri,
) -> Any:
    """Version 1 protects an instance, and 2 is the newest; `held` is what the standby lists."""

    async def hsms() -> list[Any]:
        standby = target(tags=Standby("source", REFRESHED, state).tags)
        return [standby] if is_lost else [standby, replace(target(), name="source")]

    async def instances(_: str = "") -> list[Any]:
        return [
            Instance(f"/{name}", name, "rg", "westeurope", "Ready", "GP", "", ())
            for name in ("mi", "other")
        ]

    async def protector(instance: str) -> Any:
        host = key_on if instance == "/mi" else "https://another.managedhsm.azure.net/"
        key = "tde" if instance == "/mi" else "other"
        return Protector("row", "AzureKeyVault", f"{host}keys/{key}/{'1' * 32}", "", False)

    async def keys(instance: str) -> list[InstanceKey]:
        return [InstanceKey("row", "AzureKeyVault", (await protector(instance)).uri, "")]

    async def subscriptions() -> list[str]:
        return ["s"]

    async def using(*_: object) -> KeyUsers:
        return KeyUsers((EVENTS,), ("s",), ("a subscription",))

    async def of_source(key: str) -> list[KeyVersion]:
        assert key == "tde"
        return [version("1"), version("2", created)]

    async def of_standby(key: str) -> list[KeyVersion]:
        if isinstance(held, AzureError):
            raise held
        refreshed = [one for one in await of_source(key) if one.created <= 3600]
        return refreshed if held is None else held

    return SimpleNamespace(
        hsms=ListedHsms(SimpleNamespace(all=hsms)),
        sql=SimpleNamespace(instances=instances, protector=protector, keys=keys),
        consumers=SimpleNamespace(using=using, subscriptions=subscriptions),
        hsm=lambda uri: SimpleNamespace(versions=of_source if uri == SOURCE.uri else of_standby),
    )


@pytest.mark.parametrize(("created", "lacks"), [(3601, ["tde/22222222"]), (3599, [])])
async def test_a_version_that_is_younger_than_the_last_refresh_is_missing(created, lacks):
    found = await read_standby(cloud(created=created), context(None).where, "source")
    assert (found.lacks, found.refreshed_at) == (lacks, REFRESHED)


async def test_a_standby_that_has_taken_over_is_not_to_be_refreshed():
    with pytest.raises(InputError, match="its standby target is in use") as refused:
        await read_standby(cloud("taken-over"), context(None).where, "source")
    assert refused.value.hint.startswith("target is the HSM that counts now. Build a standby for")


@pytest.mark.parametrize(
    ("held", "lacks"),
    [
        ([], ["tde/11111111", "tde/22222222"]),
        ([version("2")], ["tde/11111111"]),
        ([version("1", enabled=False), version("2")], ["tde/11111111"]),
    ],
)
async def test_a_deleted_or_disabled_version_is_missing_whatever_the_tag_says(held, lacks):
    found = await read_standby(cloud(created=2, held=held), context(None).where, "source")
    assert found.lacks == lacks


async def test_an_unreadable_standby_is_an_error_and_starts_no_refresh():
    with pytest.raises(AzureError, match="not known whether target has the keys") as failed:
        await read_standby(cloud(created=2, held=FORBIDDEN), context(None).where, "source")
    assert failed.value.exit_code == 4


async def test_an_unreadable_standby_is_still_refreshed_after_a_rotation():
    found = await read_standby(cloud(held=FORBIDDEN), context(None).where, "source")
    assert (found.lacks, found.keys_unread) == (["tde/22222222"], FORBIDDEN.message)


@pytest.mark.parametrize(
    ("seen", "successor", "hint"),
    [
        (cloud(is_lost=True), "", "drengine recover --hsm source"),
        (cloud(is_lost=True), "second", "drengine ready --standby second"),
        (cloud(key_on="https://second.managedhsm.azure.net/"), "second", "--standby second"),
    ],
)
async def test_the_standby_of_an_hsm_that_no_longer_serves_is_not_in_order(seen, successor, hint):
    with pytest.raises(InputError, match="target is no longer refreshed") as refused:
        await read_standby(seen, context(None).where, "source", successor)
    assert refused.value.hint.endswith(hint)


@pytest.mark.parametrize(
    ("given", "days", "why"),
    [
        (
            {"created": 3660},
            0,
            "target lacks 1 key in use, made after its last refresh: tde/22222222",
        ),
        ({"created": 3540}, 0, ""),
        ({"created": 3540}, 3, "it is not refreshed every night"),
        ({"created": 2, "held": [version("1")]}, 0, "deleted or disabled there: tde/22222222"),
        ({"created": 2, "held": FORBIDDEN}, 0, "not known whether target has the keys in use"),
        ({"created": 2, "state": "taken-over"}, 0, "target is no longer refreshed"),
    ],
)
async def test_a_standby_without_a_key_in_use_is_a_finding_until_it_is_refreshed(given, days, why):
    used = version("2", given["created"])
    inventory = {
        "instances": [{"protector": {"uri": f"{SOURCE.uri}keys/tde/{used.version}"}}],
        "keys": [one.to_json() for one in (used, replace(used, name="unused"))],
    }
    seen = cloud(**given)
    ctx = context(seen, inventory=inventory, now_ms=3_690_000 + days * 86_400_000)
    found = [one.message for one in await standby_findings(ctx, (await seen.hsms.all())[:1])]
    assert len(found) == bool(why)
    assert all(why in message for message in found)
