"""A consumer that is still on a lost predecessor keeps its key, and stays in the inventory."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from support.fake_locations import UnknownLocations
from support.fake_reads import context, target
from support.key_estate import NEW, OLD, Estate, Keys, consumer, kid, version

from drengine.actions.inventory.take_inventory import take_inventory
from drengine.actions.key_use.users_of_lost_keys import users_of_lost
from drengine.actions.keys.plan_retirement import discover_retiring, observe_use
from drengine.actions.registry import REGISTRY
from drengine.actions.rules.key_users import users_of_lost_keys
from drengine.common.errors import AzureError
from drengine.estate.azure_resources import Consumer, Instance
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.consumers.kinds import (
    COSMOS_ACCOUNT,
    SQL_SERVER,
    STORAGE_ACCOUNT,
    consumer_entry,
)
from drengine.estate.hsm.lineage import Lineage, predecessor_tag, succession
from drengine.runbook.types.findings import Severity

HERE, LOST = kid(f"tde/{OLD}"), kid(f"tde/{OLD}", "lost")
YESTERDAY = "2026-11-19T04:17:00Z"
DEV = "/subscriptions/apps/resourceGroups/rg/mi/dev"
REFUSED = AzureError("forbidden", status=403)
TWO_LOSSES = succession("target", "between", 2000) | succession("between", "lost", 1000)


class Rebuilt(Estate):
    """The HSM `target`, which has replaced `predecessor`, and the instance `dev` with some keys."""

    def __init__(self, *links: str, state: str = "Ready", predecessor: str = "lost") -> None:
        super().__init__(target=Keys(version(f"tde/{OLD}"), version(f"tde/{NEW}", "2026-10-01")))
        tags = predecessor_tag(predecessor, 2000) if predecessor else {}
        self.resources = [replace(self.resources[0], tags=tags)]
        self.links, self.state = ({"dev": list(links)} if links else {}), state
        self.consumers.read = AsyncMock(return_value=None)
        if state != "Ready":
            self.unreadable["dev"] = AzureError("stopped", status=400)

    async def instances(self, subscription: str = "s") -> list[Instance]:
        listed = await super().instances(subscription)
        return [replace(dev, state=self.state, key_id=self.links["dev"][0]) for dev in listed]


def retire(estate: Estate, journals: Lineage | None = None, **inputs: Any) -> list[Any]:
    """Return what the guard of a retirement of the key `tde` objects to."""
    values = {"hsm": "target", "key": "tde", "versions": ["all"]}
    ctx = context(estate, values=values, inputs=inputs)
    planning = replace(ctx, past_lineage=lambda _: journals or Lineage())
    ctx = replace(ctx, plan={"retiring": asyncio.run(discover_retiring(planning))})
    findings = REGISTRY.rules["key-unused"].check({"key-use": asyncio.run(observe_use(ctx))}, ctx)
    return [finding for finding in findings if "lost HSM" in finding.message]


@pytest.mark.parametrize("state", ["Ready", "Stopped"])
def test_an_instance_on_a_lost_predecessor_blocks_its_key_with_the_command_that_switches_it(state):
    (finding,) = retire(Rebuilt(LOST, state=state))
    assert finding.severity is Severity.BLOCK
    assert finding.message.startswith("the SQL managed instance dev")
    assert finding.advice.endswith(f"-t AzureKeyVault --kid {HERE}")
    assert ("az sql mi start" in finding.advice) is (state == "Stopped")


def test_an_instance_whose_keys_are_refused_blocks_by_its_own_key_id():
    estate = Rebuilt(LOST)
    estate.unreadable["dev"] = REFUSED
    assert len(retire(estate)) == 1


@pytest.mark.parametrize(
    "links", [(HERE, LOST), (kid("other/1"), LOST), (kid("other/1", "lost"),)], ids=str
)
def test_an_old_key_row_or_another_key_of_the_predecessor_does_not_block(links):
    assert retire(Rebuilt(*links)) == []


@pytest.mark.parametrize(("protector", "blocks"), [(LOST, True), (kid("other/1"), False)])
def test_a_sql_server_blocks_only_while_its_protector_is_on_the_predecessor(protector, blocks):
    estate, server = Rebuilt(), consumer(SQL_SERVER, "shop", LOST)
    estate.others = [server]
    estate.consumers.read.return_value = replace(server, key_uri=protector)
    assert bool(retire(estate)) is blocks


def test_a_predecessor_that_still_exists_has_its_own_copy_of_the_key():
    estate = Rebuilt(LOST)
    estate.resources.append(target(name="lost"))
    assert retire(estate) == []


def test_the_journals_name_the_predecessor_of_the_predecessor():
    estate = Rebuilt(predecessor="between")
    estate.others = [consumer(COSMOS_ACCOUNT, "orders", kid("tde", "lost"))]
    assert (len(retire(estate)), len(retire(estate, TWO_LOSSES))) == (0, 1)


def test_without_tag_or_journal_the_version_id_shows_the_lost_hsm():
    assert len(retire(Rebuilt(LOST, predecessor=""))) == 1


def test_a_stranded_consumer_does_not_keep_a_compromised_key_enabled():
    (finding,) = retire(Rebuilt(LOST), compromised=True)
    assert finding.severity is Severity.WARN


@pytest.mark.parametrize(("lost", "severities"), [(OLD, [Severity.BLOCK]), (NEW, [])])
def test_a_restore_is_refused_if_it_takes_away_the_version_of_a_stranded_instance(lost, severities):
    ctx = context(Rebuilt(LOST))
    there = {("tde", number): version(f"tde/{number}") for number in (OLD, NEW)}
    seen = asyncio.run(users_of_lost(ctx, ctx.target, there, [("tde", lost)]))
    assert [finding.severity for finding in users_of_lost_keys("rule", seen)] == severities


def take(estate: Any, **previous: Any) -> dict[str, Any]:
    """Take the inventory of `target`, which has no keys, after one from yesterday."""
    nothing = AsyncMock(return_value=[])
    data = SimpleNamespace(keys=nothing, role_assignments=nothing)
    data.settings = AsyncMock(return_value={})
    cloud: Any = SimpleNamespace(
        consumers=estate.consumers,
        hsm=lambda _: data,
        hsms=estate,
        resources=SimpleNamespace(children=nothing),
        sql=estate,
        subscription=UnknownLocations(),
    )
    taking = take_inventory(
        cloud,
        context(cloud).where,
        hsm_name="target",
        security_domain=None,
        taken_at="2026-11-20T04:17:00Z",
        entropy=bytes,
        notes={},
        previous={"taken_at": YESTERDAY, "hsm": {"name": "target"}, **previous},
    )
    return asyncio.run(taking)


RECORDED_DEV = {
    **Instance(DEV, "dev", "rg", "r", "Ready", "", "", ()).to_json(),
    "protector": {"uri": LOST, "auto_rotation": True},
    "keys": [{"uri": LOST}],
    "databases": [{"name": "test", "retention": {}}],
}


@pytest.mark.parametrize("state", ["Ready", "Stopped"])
def test_an_instance_on_a_predecessor_stays_in_each_inventory_with_its_date(state):
    estate = Rebuilt(LOST, state=state)
    closing = take(estate, hsm={"name": "lost"}, instances=[RECORDED_DEV])
    for inventory in (closing, take(estate, **closing)):
        assert inventory["instances"] == [RECORDED_DEV]
        assert inventory["kept"] == {DEV.lower(): YESTERDAY}


def test_it_stays_after_a_second_loss_although_the_tag_names_only_the_last_predecessor():
    estate = Rebuilt(LOST, predecessor="between")
    next_day = take(estate, lineage=TWO_LOSSES.to_json(), instances=[RECORDED_DEV])
    assert take(estate, **next_day)["instances"] == [RECORDED_DEV]


def test_an_instance_that_has_left_the_lineage_is_no_longer_recorded():
    estate = Rebuilt("https://own.vault.azure.net/keys/tde/1", LOST)
    assert take(estate, instances=[RECORDED_DEV])["instances"] == []


def test_a_consumer_of_another_kind_stays_while_the_search_finds_it_on_the_predecessor():
    estate, orders = Rebuilt(), consumer(COSMOS_ACCOUNT, "orders", kid("tde", "lost"))
    assert take(estate, consumers=[consumer_entry(orders)])["consumers"] == []
    estate.others = [orders]
    assert take(estate, consumers=[consumer_entry(orders)])["consumers"] == [consumer_entry(orders)]


SHOP = consumer(SQL_SERVER, "shop", HERE, linked=(HERE, kid("other/1")), auto_rotation=True)
FILES = consumer(STORAGE_ACCOUNT, "files", kid("tde"), used_uri=HERE, linked=(kid("tde"), HERE))
ROTATED = kid(f"tde/{NEW}")


@pytest.mark.parametrize(
    ("before", "partial", "after"),
    [
        (SHOP, replace(SHOP, linked=(HERE,), auto_rotation=None), SHOP),
        (SHOP, consumer(SQL_SERVER, "shop", ROTATED), replace(SHOP, key_uri=ROTATED)),
        (FILES, replace(FILES, used_uri=""), FILES),
        (FILES, replace(FILES, key_uri=HERE, used_uri=""), FILES),
    ],
)
def test_a_consumer_that_was_read_in_part_keeps_all_but_a_changed_key(
    before: Consumer, partial: Consumer, after: Consumer
):
    estate = Rebuilt(predecessor="")
    search = KeyUsers((partial,), ("s", "apps"), errors={partial.id: REFUSED})
    estate.consumers.using = AsyncMock(return_value=search)
    inventory = take(estate, consumers=[consumer_entry(before)])
    assert inventory["consumers"] == [consumer_entry(after)]
    assert inventory["kept"] == {before.id: YESTERDAY}
