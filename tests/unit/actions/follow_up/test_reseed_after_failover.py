"""After a failover, copies are dropped only if they took no writes, or their owner gives them up."""

import asyncio
import shlex
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import pytest
from unit.actions.fake_reseed import (
    COPIED,
    FIRST,
    FOG,
    INVENTORY,
    NAMES,
    NOW,
    REGIONS,
    VIEW,
    A,
    Azure,
    B,
    both,
    missing,
    planned,
    roles,
    step,
)

from drengine.actions.action import Busy, Undecidable
from drengine.actions.follow_up import plan_reseed
from drengine.actions.follow_up.plan_reseed import observe_reseed
from drengine.actions.follow_up.reseed import DROP_COPIES
from drengine.actions.rules.failover import warn_of_dropped_copies
from drengine.actions.sql.lost_copies import DISCARD_TAG, Pair
from drengine.common.times import MINUTE_MS, utc_seconds
from drengine.engine.state.run import StepState
from drengine.estate.azure_resources import KeyLoss


def ago(minutes: int) -> str:
    return utc_seconds(NOW - minutes * MINUTE_MS)


TO_B = FOG.replace("/sa/", "/sb/").replace("/west/", "/north/")
THERE_AND_BACK = [(TO_B, ago(50)), (FOG, ago(20))]
LOST_FIRST = [KeyLoss("b", name, ago(55), ended=False) for name in NAMES]


@dataclass
class TaggedAzure(Azure):
    tags: dict[str, str] = field(default_factory=dict)

    async def document(self, instance: str) -> Any:
        return {**await super().document(instance), "tags": self.tags if instance == B else {}}


def plan_follow_up(azure: Azure, read_primary: str = B) -> Any:
    """Plan after a recovery that ended ten minutes ago."""
    last_step = StepState("prove", began_ms=NOW - 10 * MINUTE_MS)
    return planned(azure, steps=roles(read_primary), child_steps={"prove": last_step})


@pytest.mark.parametrize("read_primary", [A, B], ids=["before the recovery", "during it"])
@pytest.mark.parametrize("primary", ["", A], ids=["group gone", "group kept"])
@pytest.mark.parametrize("log", [THERE_AND_BACK, THERE_AND_BACK[:1]], ids=["logged", "log late"])
def test_copies_that_were_lost_before_the_failover_are_reseeded_after_the_failback(
    read_primary, primary, log
):
    azure = Azure(primary=primary, log=log, key_losses=LOST_FIRST)
    ctx = plan_follow_up(azure, read_primary)
    (pair,) = ctx.plan["reseed"]["groups"]
    assert (pair["primary"], pair["secondary"], pair["copies"]) == (A, B, list(NAMES))
    warning = warn_of_dropped_copies({"reseed": asyncio.run(observe_reseed(ctx))}, ctx)[0]
    assert warning.message.startswith("the failover group fog has failed over and back")


@pytest.mark.parametrize(
    "second_loss",
    [
        [],
        [KeyLoss("b", "orders", ago(45), ended=False)],
        [KeyLoss("b", "orders", ago(55), ended=False, healed_at=ago(40))],
        [KeyLoss("a", "orders", ago(55), ended=False)],
    ],
    ids=["not logged", "lost later", "healed since", "another instance"],
)
def test_a_copy_that_may_have_taken_writes_is_kept_until_its_owner_sets_the_printed_tag(
    second_loss,
):
    azure = TaggedAzure(log=THERE_AND_BACK, key_losses=[LOST_FIRST[0], *second_loss])
    refused = plan_follow_up(azure)
    assert refused.plan["reseed"]["groups"] == []
    (line,) = missing(refused)[0].commands
    words = shlex.split(line, comments=True)
    assert words[:5] == ["az", "tag", "update", "--resource-id", B]

    name, _, value = words[-1].partition("=")
    azure.tags[name] = value
    ctx = plan_follow_up(azure)
    (pair,) = ctx.plan["reseed"]["groups"]
    still_healing = asyncio.run(DROP_COPIES.probe(step(azure, Pair.from_json(pair))))
    assert isinstance(still_healing, Busy)
    warning = warn_of_dropped_copies({"reseed": asyncio.run(observe_reseed(ctx))}, ctx)[0]
    assert "b/hr, b/orders may have writes that the primary lacks" in warning.message


def with_printed_tag() -> TaggedAzure:
    azure = TaggedAzure(log=THERE_AND_BACK)
    (line,) = missing(plan_follow_up(azure))[0].commands
    azure.tags[DISCARD_TAG] = shlex.split(line, comments=True)[-1].partition("=")[2]
    return azure


def test_a_tag_does_not_cover_the_failover_of_a_later_recovery_of_the_same_incident():
    azure = with_printed_tag()
    azure.log = [*THERE_AND_BACK, (TO_B, ago(8)), (FOG, ago(4))]
    last_step = StepState("prove", began_ms=NOW - MINUTE_MS)
    ctx = planned(azure, steps=roles(B), child_steps={"prove": last_step})
    assert ctx.plan["reseed"]["groups"] == []


def test_removing_the_tag_stops_an_approved_drop_and_the_run_says_how_to_go_on():
    azure = with_printed_tag()
    (pair,) = plan_follow_up(azure).plan["reseed"]["groups"]
    azure.tags.clear()
    refusal = asyncio.run(DROP_COPIES.probe(step(azure, Pair.from_json(pair))))
    assert isinstance(refusal, Undecidable)
    assert "drengine cancel" in refusal.advice


def test_the_inventorys_primary_is_kept_if_the_log_lacks_the_failover_away_from_it():
    azure = Azure(
        on_a=both("Inaccessible", FIRST),
        on_b=both("Online", COPIED),
        log=[(FOG, ago(40)), (TO_B, ago(20))],
        key_losses=[KeyLoss("a", name, ago(55), ended=False) for name in NAMES],
    )
    assert plan_follow_up(azure).plan["reseed"]["groups"] == []


def test_a_failover_after_the_recovery_forbids_the_drop_and_offers_no_tag():
    ctx = plan_follow_up(Azure(log=[*THERE_AND_BACK, (TO_B, ago(5))], key_losses=LOST_FIRST))
    assert ctx.plan["reseed"]["groups"] == []
    assert "az tag" not in " ".join(missing(ctx)[0].commands)


@pytest.mark.parametrize("is_recorded_since", [True, False])
@pytest.mark.parametrize("first_primary", [A, B])
def test_a_former_primary_that_was_written_off_is_reseeded_only_with_the_tag_after_a_second_outage(
    monkeypatch, first_primary, is_recorded_since
):
    c = f"{A}-alone"
    view = {**VIEW, "primary": first_primary, "secondary": A if first_primary == B else B}
    instances = [*INVENTORY["instances"], {"id": c}]
    before = {"taken_at": ago(3000), "failover_groups": [view], "instances": instances}
    monkeypatch.setattr(plan_reseed, "_read_inventory_before", lambda *_: before)
    since = INVENTORY if is_recorded_since else {**INVENTORY, "instances": instances[:1]}
    azure = TaggedAzure(primary=A)
    monkeypatch.setitem(REGIONS, c, "west")

    def plan() -> Any:
        last_step = StepState("prove", began_ms=NOW - 10 * MINUTE_MS)
        write_off = {"written_off_instances": ["b", "a-alone"], "source_hsm": "source"}
        more = {"values": {"earlier": ["first"]}, "child_steps": {"prove": last_step}}
        return planned(azure, since, **more, **write_off)

    ctx = plan()
    assert ctx.plan["reseed"]["written_off"] == []
    if first_primary == B:
        assert ctx.plan["reseed"]["groups"] == []
        (line,) = missing(ctx)[0].commands
        name, _, value = shlex.split(line, comments=True)[-1].partition("=")
        azure.tags[name] = value
    (pair,) = plan().plan["reseed"]["groups"]
    assert (pair["copies"], pair["discards_writes"]) == (list(NAMES), first_primary == B)


def past_run(created_ms: int, plan: Any, **inputs: Any) -> Any:
    state = SimpleNamespace(created_ms=created_ms, first_record={"inputs": inputs})
    return SimpleNamespace(state=state, plan=plan)


@pytest.mark.parametrize(
    ("seen_on", "seen_ms", "still_lost"),
    [("new", 3, []), ("target", 3, ["b"]), ("new", 1, ["b"]), ("", 3, ["b"])],
)
def test_a_written_off_instance_is_back_once_a_failback_has_moved_it(seen_on, seen_ms, still_lost):
    uri = f"https://{seen_on}.managedhsm.azure.net/keys/tde/1" if seen_on else ""
    member = {"id": B, "protector": {"uri": uri}}
    runs = [
        past_run(
            seen_ms, {"groups": [{"members": [member]}]}, source_hsm="new", target_hsm="target"
        ),
        past_run(2, {}, source_hsm="target", target_hsm="new", written_off_instances=["b"]),
    ]
    assert asyncio.run(plan_reseed._find_still_lost(planned(Azure()), runs, [A, B])) == still_lost


@pytest.mark.parametrize(
    ("declared", "still_lost"),
    [
        ({"region": "west", "regions": ["west"]}, []),
        ({"region": None, "regions": ["west"]}, ["b"]),
        ({"region": "west", "regions": ["north", "west"]}, ["b"]),
    ],
)
def test_an_instance_that_never_moved_is_back_when_the_hsm_of_its_region_serves_again(
    declared, still_lost
):
    failback = past_run(2, {}, source_hsm="new", target_hsm="target")
    inputs = {"source_hsm": "target", "target_hsm": "new", "written_off_instances": ["b"]}
    runs = [failback, past_run(1, {"declared": declared}, **inputs)]
    assert asyncio.run(plan_reseed._find_still_lost(planned(Azure()), runs, [A, B])) == still_lost


@pytest.mark.parametrize(
    ("unread", "region", "still_lost"),
    [("503", "west", []), ("503", "north", ["b"]), ("", "west", ["b"])],
)
@pytest.mark.parametrize("recorded", [[A, B], [A]], ids=["in the inventory", "created since"])
def test_a_silent_instance_is_back_when_the_surviving_hsm_responds_in_its_region(
    monkeypatch, recorded, unread, region, still_lost
):
    async def responds(_cloud, uri):
        return uri == f"https://{region}.target.managedhsm.azure.net/"

    monkeypatch.setattr(plan_reseed, "responds", responds)
    uri = "https://target.managedhsm.azure.net/"
    lost = {"hit": True, "uri": uri, "region": "west", "instances": ["b"], "alone": ["b"]}
    groups = [{"members": [{"id": B, "name": "b", "unread": unread}]}]
    runs = [past_run(1, {"lost": lost, "groups": groups}, source_hsm="target", target_hsm="target")]
    found = asyncio.run(plan_reseed._find_still_lost(planned(Azure()), runs, recorded))
    assert found == still_lost
