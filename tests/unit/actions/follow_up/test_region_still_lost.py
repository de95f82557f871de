"""A follow-up run leaves the consumers of a lost region alone until that region responds."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from support.fake_reads import context

from drengine.actions import declared_loss
from drengine.actions.consumers import compare_consumers
from drengine.actions.consumers.compare_consumers import find_region_still_lost
from drengine.actions.follow_up import compare_estate
from drengine.actions.follow_up.compare_estate import declared_region
from drengine.actions.follow_up.restore_resources import Survey
from drengine.actions.regions.add_region import list_lost_regions
from drengine.common.errors import AzureError
from drengine.estate.azure_resources import Consumer
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.consumers.kinds import DISK_SET
from drengine.estate.recovery.follow_up import CONSUMERS, item_id_of
from drengine.estate.recovery.lost_regions import read_lost_regions
from drengine.estate.recovery.missing_resources import Change, Next

WEST, NORTH, HOST = "westeurope", "northeurope", "prod.managedhsm.azure.net"


@pytest.mark.parametrize(
    ("declared", "regions", "responding", "expected"),
    [
        pytest.param(WEST, (WEST,), (), WEST, id="its only region is silent"),
        pytest.param(WEST, (WEST,), (HOST,), None, id="its only region is back"),
        pytest.param("", (WEST,), (), None, id="only the HSM was written off"),
        pytest.param(WEST, (WEST, NORTH), (f"{NORTH}.{HOST}",), WEST, id="one of two is silent"),
        pytest.param(WEST, (WEST, NORTH), (f"{WEST}.{HOST}",), None, id="one of two is back"),
        pytest.param(WEST, (WEST, NORTH), (HOST,), WEST, id="a private HSM shows nothing"),
    ],
)
def test_a_region_is_still_lost_if_it_was_declared_so_and_is_silent(
    declared, regions, responding, expected
):
    def data_plane(uri: str) -> SimpleNamespace:
        async def ask() -> None:
            if uri not in [f"https://{host}/" for host in responding]:
                raise AzureError("no response", transient=True)

        return SimpleNamespace(ask=ask)

    ctx = context(SimpleNamespace(hsm=data_plane))
    inputs = {**ctx.inputs, "source_hsm": "prod"}
    ctx = replace(ctx, plan={"recovery": {"lost_region": declared}}, inputs=inputs)
    source: Any = SimpleNamespace(all_regions=regions)
    assert asyncio.run(find_region_still_lost(ctx, source)) == expected


@pytest.mark.parametrize(
    ("plan", "written_off", "expected"),
    [
        ({"lost": {"region": NORTH}}, {}, NORTH),
        ({}, {"written_off_instances": ["mi"]}, WEST),
        ({}, {"written_off": "prod"}, WEST),
        ({"consumers": {"lost_region": WEST}}, {"written_off": "prod"}, WEST),
        ({"consumers": {"lost_region": None}}, {"written_off": "prod"}, ""),
        ({}, {}, ""),
        ({"declared": {"region": WEST, "regions": [NORTH, WEST]}}, {"written_off": "prod"}, WEST),
        ({"declared": {"region": None, "regions": []}}, {"written_off": "prod"}, ""),
    ],
)
def test_a_failover_names_its_lost_region_and_other_ways_imply_it(plan, written_off, expected):
    inputs = {"source_hsm": "prod", **written_off}
    recovery: Any = SimpleNamespace(
        lost=read_lost_regions(inputs, plan), state=SimpleNamespace(first_record={"inputs": inputs})
    )
    source: Any = SimpleNamespace(name="prod", all_regions=(WEST,))
    assert declared_region(recovery, [source]) == expected


@pytest.mark.parametrize(
    ("plan", "written_off", "expected"),
    [
        pytest.param({}, "", [], id="purged"),
        pytest.param({"lost": {"region": WEST}}, "", [WEST], id="failover"),
        pytest.param({"declared": {"region": None, "regions": []}}, "prod", [], id="replaced"),
        pytest.param(
            {"declared": {"region": WEST, "regions": [WEST]}}, "prod", [NORTH, WEST], id="silent"
        ),
        pytest.param({}, "prod", [NORTH, WEST], id="earlier release"),
    ],
)
def test_the_regions_of_an_hsm_are_lost_only_if_it_was_lost_with_them(plan, written_off, expected):
    recovery: Any = SimpleNamespace(lost=read_lost_regions({"written_off": written_off}, plan))
    assert list_lost_regions(recovery, [WEST, NORTH]) == expected


DISKS = Consumer("/disks", DISK_SET, "disks", "rg", WEST, "s", f"https://{HOST}/keys/disks/1")


@pytest.mark.parametrize(
    ("found", "response", "is_counted"),
    [
        pytest.param((), None, False, id="it was deleted"),
        pytest.param((), AzureError("down", status=503), True, id="it can't be read"),
        pytest.param((DISKS,), None, True, id="the search still shows it"),
    ],
)
def test_a_recorded_consumer_in_a_lost_region_counts_unless_it_was_deleted(
    monkeypatch, found, response, is_counted
):
    for name, result in {
        "find_users": KeyUsers(found, (), host=HOST),
        "find_region_still_lost": WEST,
    }.items():
        monkeypatch.setattr(compare_consumers, name, AsyncMock(return_value=result))
    ctx = replace(
        context(None, inventory={"consumers": [DISKS.to_json()]}, inputs={"source_hsm": "prod"}),
        cloud=SimpleNamespace(
            hsms=SimpleNamespace(find=AsyncMock(return_value=None)),
            consumers=SimpleNamespace(read=AsyncMock(side_effect=[response])),
        ),
    )
    (change,) = asyncio.run(compare_consumers.consumer_changes(ctx))
    assert (change.next, change.state.is_counted) == (Next.PEOPLE, is_counted)


CREATED, CREATED_AGAIN = "2026-01-01T00:00:00Z", "2026-06-01T00:00:00Z"


@pytest.mark.parametrize(
    ("recorded", "regions", "responds", "is_replaced"),
    [
        pytest.param(CREATED, (WEST,), True, True, id="a cancelled run had adopted it"),
        pytest.param(None, (WEST,), True, True, id="there is no inventory"),
        pytest.param(CREATED, (WEST,), False, False, id="a rebuilt HSM has lost its region"),
        pytest.param(CREATED, (WEST, NORTH), True, False, id="its other region may respond"),
        pytest.param(CREATED_AGAIN, (WEST,), True, False, id="it is the recorded HSM"),
    ],
)
def test_writing_off_a_replaced_hsm_does_not_declare_its_region_lost(
    monkeypatch, recorded, regions, responds, is_replaced
):
    monkeypatch.setattr(declared_loss, "read_source_replacement", AsyncMock(return_value=None))
    monkeypatch.setattr(declared_loss, "responds", AsyncMock(return_value=responds))
    hsm = SimpleNamespace(created_at=CREATED_AGAIN, all_regions=regions, uri=f"https://{HOST}/")
    hsms = SimpleNamespace(find=AsyncMock(return_value=hsm))
    ctx = replace(context(None), cloud=SimpleNamespace(hsms=hsms))
    inventory: Any = {"hsm": {"created_at": recorded}}
    assert asyncio.run(declared_loss.is_replaced(ctx, "prod", inventory)) is is_replaced


def test_a_refused_read_is_not_blamed_on_the_lost_region():
    errors = {str(status): AzureError(str(status), status=status) for status in (403, 502, 503)}
    search = KeyUsers((), ()).with_errors(errors)
    scopes = [Change(compare_consumers._SCOPE + gap, gap, "", Next.PEOPLE) for gap in search.unread]
    whole, part, refused = compare_consumers._join_outages(scopes, search, WEST)
    assert (whole.title, part.part_of, refused) == ("502", whole.id, scopes[0])
    assert WEST in whole.task.text


@pytest.mark.parametrize(
    ("accept", "listed", "accepted"),
    [([], ["mi"], []), (["mi"], [], ["mi", "db"]), (["db"], ["mi"], ["db"])],
)
def test_an_item_stands_for_its_parts_but_the_approval_lists_each(
    monkeypatch, accept, listed, accepted
):
    whole = Change("mi", "the instance", "", Next.PEOPLE, why="it is lost")

    async def survey(_, kind):
        return Survey([whole, replace(whole, id="db", part_of="mi")] if kind == CONSUMERS else [])

    monkeypatch.setattr(compare_estate, "survey_despite_outage", survey)
    ids = [item_id_of(CONSUMERS, name) for name in accept]
    values = {"inputs": {}, "plan": {"recovery": {}}, "accept": ids}
    planned = asyncio.run(compare_estate.discover_changes(context(None, values=values)))
    assert [change["id"] for change in planned["by_people"]] == listed
    assert [waiver["resource"] for waiver in planned["accepted"]] == accepted
