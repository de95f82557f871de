"""What the judge of the walks accepts, and what it doesn't."""

from __future__ import annotations

import tomllib
from dataclasses import replace

import pytest

from campaigns.walks.judge import Answer, Look, Team, judge_look
from campaigns.walks.route import Event, estate_of, read_stored_routes, route_of
from campaigns.walks.state import ConsumerState, GroupState, LabState

MI_A, MI_B = (ConsumerState(name, frozenset({"hsm"})) for name in ("mi-a", "mi-b"))
DISKS = ConsumerState("disks", frozenset({"kv"}), lacks_key=True)
STATE = LabState((MI_A, MI_B, DISKS), (GroupState("fog", "mi-a", "mi-b"),), hsms=frozenset({"hsm"}))
OUTAGE = {"kind": "no-key", "store": "kv", "group": "", "consumers": ["/disks"], "elsewhere": False}
SAID = "✗ disks can't use its key in the vault kv.\n"


def as_json(code: int, *outages: dict, unread: tuple[str, ...] = ()) -> Answer:
    return Answer("json", code, document={"present": {"outages": outages, "unread": unread}})


def on_screen(code: int, screen: str, **more: bool) -> Answer:
    return Answer("screen", code, screen, **more)


TRUE = Look(on_screen(10, SAID), as_json(10, OUTAGE), on_screen(10, SAID), as_json(8, OUTAGE))


def broken_rules(state: LabState = STATE, team: Team = Team(), **changed: object) -> set[int]:  # noqa: B008
    return {fault.rule for fault in judge_look(replace(TRUE, **changed), state, team)}


@pytest.mark.parametrize(
    ("changed", "rules"),
    [
        ({}, set()),
        ({"recover": on_screen(3, "no HSM seems to be lost")}, {1}),
        ({"scan": on_screen(10, "⚠ no lock protects kv from deletion.")}, {1}),
        ({"recover": on_screen(3, "? Not checked for outages: kv.")}, set()),
        ({"recover": on_screen(3, "? Not checked for outages: subscription 1.")}, {1}),
        ({"recover_json": as_json(3)}, {1, 3}),
        ({"recover": on_screen(10, f"{SAID} ✓ disks (web): online")}, {2}),
        ({"scan": on_screen(10, f"{SAID}kv/a, disks: Network unread, Role ok,\n  Key ok")}, {2}),
        ({"scan": on_screen(10, f"{SAID}hsm/a, mi-a: Role broken, Key ok")}, {2}),
        ({"recover": on_screen(10, "mi-a, disks can't use their key in kv")}, {2}),
        ({"recover": on_screen(0, SAID)}, {3}),
        ({"recover": on_screen(0, SAID, has_declined=True)}, set()),
        ({"scan": on_screen(0, SAID), "scan_json": as_json(0, OUTAGE)}, {3}),
        ({"recover_json": as_json(8, OUTAGE | {"elsewhere": True})}, {3}),
        ({"changes": ["vault.recover kv"]}, {4}),
    ],
)
def test_a_look_at_a_disk_without_its_key_breaks_these_rules(changed, rules):
    assert broken_rules(**changed) == rules


def test_another_teams_outage_changes_no_exit_code_with_a_kit():
    assert broken_rules(team=Team(has_kit=True), recover=on_screen(0, SAID)) == set()


def test_a_group_without_a_primary_must_be_named_and_not_only_called_unread():
    state = replace(STATE, consumers=(replace(MI_A, is_silent=True), MI_B, DISKS))
    unread = as_json(10, OUTAGE, unread=("mi-a", "subscription 1"))
    faults = judge_look(replace(TRUE, scan_json=unread), state, Team())
    assert (1, "json doesn't say that fog has no primary") in faults


def test_a_printed_route_is_stored_as_it_was_played():
    route = route_of(3)
    entry = tomllib.loads(route.to_toml())["3"]
    assert (entry["consumers"], tuple(map(Event.parse, entry["events"]))) == (
        route.consumers,
        route.events,
    )


def test_every_route_has_an_estate():
    for route in (*map(route_of, range(200)), *read_stored_routes().values()):
        assert estate_of(route).groups
