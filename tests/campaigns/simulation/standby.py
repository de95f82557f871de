"""Standbys: one is built whole, refreshed whole or not at all, and then takes every instance over."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any

from campaigns.simulation.fate import Fate
from campaigns.simulation.hsms import SimHsm
from campaigns.simulation.repeats import doubled, unlooked
from campaigns.simulation.scene import plan, source_keys, source_roles
from campaigns.simulation.sql import SimSql
from campaigns.simulation.world import Simulation, Story
from drengine.actions.lookup.target import RUN_TAG
from drengine.common.ids import RunId, child_id
from drengine.engine.state.run import WORK_LEFT, RunStatus
from drengine.estate.azure_resources import NewHsm
from drengine.estate.hsm.standby import REFRESHED_TAG, STATE_TAG, Standby

POINTS = 250
BUILD_POINTS = 420
REFRESHED = "2026-11-17T10:12:00Z"


class Switched(SimSql):
    """Instances that the run itself switches, without a run of `sqlmi-repoint` between."""

    def _child(self, instance: str) -> RunId:
        group = self._group_of[instance.rsplit("/", 1)[-1]]
        return child_id(child_id(self.cloud.root, "groups"), group)


def take_over(seed: int) -> Story:
    """Simulate one takeover, with crashes and troubles by its seed."""
    fate = replace(Fate.of(seed, POINTS).calm(), sql=True, groups=1 + seed % 4, only_lasting=False)
    given = {"keys": fate.keys, "groups": fate.groups, "runbook": "mhsm-standby-takeover"}
    simulation = Simulation(plan(sql=True, **given), fate)
    simulation.cloud.sql = Switched(simulation.cloud)
    tags = {RUN_TAG: "r-cccccccccccc", **Standby("source", "2026-11-18T10:12:00Z", "ready").tags}
    new = NewHsm("rg", "target", "northeurope", "t", (), True, 90, tags=tags)
    living = SimHsm(new, 0, 0, active_ms=0, keys=list(source_keys(fate.keys)), roles=source_roles())
    simulation.cloud.hsms_by_name["target"] = living
    return simulation.until_over(seed, "")


def wrong_in(story: Story) -> list[str]:
    """Return what is wrong at the end; empty is good."""
    return [f"seed {story.seed}: {problem}" for problem in _problems(story)]


def _problems(story: Story) -> Iterator[str]:
    cloud = story.cloud
    yield from story.watch.problems
    yield from cloud.sql.wrongs
    yield from unlooked(story.trace)
    if story.state.status is not RunStatus.FINISHED:
        yield f"the run is {story.state.status}"
    if left := cloud.sql.left_behind():
        yield f"{', '.join(left)} are not on the standby"
    is_marked = cloud.hsms_by_name["target"].new.tags[STATE_TAG] == "taken-over"
    if not is_marked and not story.state.steps["mark-again"].outputs.get(WORK_LEFT):
        yield "the standby is not marked, and no one is told to mark it"
    if {"create", "restore", "delete", "upload"} & {*cloud.ledger}:
        yield f"what took effect is {cloud.ledger}"


def build(seed: int) -> Story:
    """Simulate how one standby is built; clocks are right, as in a rehearsal."""
    fate = replace(Fate.of(seed, BUILD_POINTS).calm(), sql=False, only_lasting=False)
    fate = replace(fate, skews_ms=(0,), jump_at=frozenset(), jump_after_send=0.0)
    return _beside_living(seed, replace(fate, alien_at=frozenset()), "mhsm-standby-build")


def refresh(seed: int) -> Story:
    """Simulate one refresh of a standby that lacks the newest key."""
    fate = replace(Fate.of(seed, POINTS).calm(), sql=False, only_lasting=False)
    fate = replace(fate, alien_at=frozenset())  # whose tag it has says nothing here
    tags = {RUN_TAG: "r-cccccccccccc", **Standby("source", REFRESHED, "ready").tags}
    new = NewHsm("rg", "target", "northeurope", "t", (), True, 90, tags=tags)
    standby = SimHsm(new, 0, 0, active_ms=0, keys=_old_keys(fate.keys), roles=source_roles())
    return _beside_living(seed, fate, "mhsm-standby-refresh", standby)


def catch_up(seed: int) -> Story:
    """Simulate how the standby of a lost HSM gets the key that it lacks from the last backup."""
    fate = replace(Fate.of(seed, POINTS).calm(), sql=False, only_lasting=False)
    fate = replace(fate, alien_at=frozenset())
    tags = {RUN_TAG: "r-cccccccccccc", **Standby("source", REFRESHED, "ready").tags}
    new = NewHsm("rg", "target", "northeurope", "t", (), True, 90, tags=tags)
    simulation = Simulation(plan(keys=fate.keys, runbook="mhsm-standby-catch-up"), fate)
    simulation.cloud.hsms_by_name["target"] = SimHsm(
        new, 0, 0, active_ms=0, keys=_old_keys(fate.keys), roles=source_roles()
    )
    return simulation.until_over(seed, "")


def wrong_catch_up(story: Story) -> list[str]:
    """Return what is wrong after a catch-up; empty is good."""
    return [f"seed {story.seed}: {problem}" for problem in _wrong_catch_up(story)]


def _wrong_catch_up(story: Story) -> Iterator[str]:
    yield from story.watch.problems
    yield from unlooked(story.trace)
    hsm, status = story.cloud.hsms_by_name["target"], story.state.status
    hsm.settle(story.cloud.now())
    is_new = _names(hsm.keys) == _names(story.cloud.source_keys)
    is_old = _names(hsm.keys) == _names(_old_keys(story.fate.keys))
    if not status.is_over or not (is_new or (is_old and status is not RunStatus.FINISHED)):
        yield f"the run is {status}, and the standby has {_names(hsm.keys)}"
    if hsm.new.tags[REFRESHED_TAG] > REFRESHED and not is_new:
        yield "the tag claims keys that the standby doesn't have"
    yield from _restored_twice(story)


def _old_keys(count: int) -> list[Any]:
    keys = source_keys(count)[:-1]
    return [replace(key, kid=key.kid.replace("source", "target")) for key in keys]


def _beside_living(seed: int, fate: Fate, runbook: str, standby: SimHsm | None = None) -> Story:
    simulation = Simulation(plan(keys=fate.keys, runbook=runbook), fate)
    cloud = simulation.cloud
    cloud.is_rehearsal = True  # two HSMs are backed up
    new = NewHsm("production", "source", "northeurope", "t", (), True, 90)
    living = SimHsm(new, 0, 0, active_ms=0, keys=list(source_keys(fate.keys)), roles=source_roles())
    cloud.hsms_by_name["source"] = living
    if standby is not None:
        cloud.hsms_by_name["target"] = standby
    return simulation.until_over(seed, "")


def wrong_build(story: Story) -> list[str]:
    """Return what is wrong with a new standby; empty is good."""
    return [f"seed {story.seed}: {problem}" for problem in _wrong_build(story)]


def _wrong_build(story: Story) -> Iterator[str]:
    yield from story.watch.problems
    yield from unlooked(story.trace)
    yield from doubled(story.trace)
    if story.state.status is not RunStatus.FINISHED:
        yield f"the run is {story.state.status}"
        return
    hsm = story.cloud.hsms_by_name["target"]
    if _names(hsm.keys) != _names(story.cloud.source_keys):
        yield "the standby has not the keys of the living HSM"
    if not hsm.new.purge_protection or hsm.new.tags.get(STATE_TAG) != "ready":
        yield f"the standby could not take over: {hsm.new}"


def wrong_refresh(story: Story) -> list[str]:
    """Return what is wrong after a refresh; empty is good."""
    return [f"seed {story.seed}: {problem}" for problem in _wrong_refresh(story)]


def _wrong_refresh(story: Story) -> Iterator[str]:
    cloud = story.cloud
    yield from story.watch.problems
    yield from unlooked(story.trace)
    if not story.state.status.is_over:
        yield f"the run is {story.state.status}"
    hsm = cloud.hsms_by_name["target"]
    hsm.settle(cloud.now())
    is_done = story.state.status is RunStatus.FINISHED
    wanted = cloud.source_keys if is_done else _old_keys(story.fate.keys)
    if _names(hsm.keys) != _names(wanted):
        yield f"the run is {story.state.status}, and the standby has {_names(hsm.keys)}"
    if is_done is not (hsm.new.tags[REFRESHED_TAG] > REFRESHED):
        yield f"the run is {story.state.status}, and the tag says {hsm.new.tags[REFRESHED_TAG]}"
    yield from _restored_twice(story)


def _restored_twice(story: Story) -> Iterator[str]:
    for step in ("restore", "go-back"):
        sent = [one for one in story.trace.requests("restore") if one.step == step]
        if sum(one.took_effect for one in sent) > 1:
            yield f"{step} restored twice"


def _names(keys: Iterable[Any]) -> list[tuple[str, str]]:
    return sorted((key.name, key.version) for key in keys)
