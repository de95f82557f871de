"""Losses of a region: each failover group leaves it once, and the HSM that lives on stays as it is."""

from collections.abc import Iterator
from dataclasses import replace

from campaigns.simulation.fate import Fate
from campaigns.simulation.hsms import SimHsm
from campaigns.simulation.repeats import unlooked
from campaigns.simulation.scene import plan, source_keys, source_roles
from campaigns.simulation.world import Simulation, Story
from drengine.engine.state.run import RunStatus
from drengine.estate.azure_resources import NewHsm

POINTS = 150


def leave(seed: int) -> Story:
    """Simulate one loss, with crashes and troubles by its seed."""
    fate = replace(Fate.of(seed, POINTS).calm(), sql=True, groups=1 + seed % 4, only_lasting=False)
    given = {"keys": fate.keys, "groups": fate.groups, "runbook": "mhsm-region-failover"}
    simulation = Simulation(plan(sql=True, **given), fate)
    new = NewHsm("rg", "source", "northeurope", "t", (), True, 90)
    living = SimHsm(new, 0, 0, active_ms=0, keys=list(source_keys(fate.keys)), roles=source_roles())
    simulation.cloud.hsms_by_name["source"] = living
    simulation.cloud.sql.heal()
    simulation.cloud.sql.is_region_lost = True
    return simulation.until_over(seed, "")


def wrong_in(story: Story) -> list[str]:
    """Return what is wrong at the end; empty is good."""
    return [f"seed {story.seed}: {problem}" for problem in _problems(story)]


def _problems(story: Story) -> Iterator[str]:
    cloud = story.cloud
    yield from story.watch.problems
    yield from unlooked(story.trace)
    if story.state.status is not RunStatus.FINISHED:
        yield f"the run is {story.state.status}"
    moved = [group["name"] for group in story.plan.root.discovery["lost"]["failovers"]]
    if sorted(cloud.sql.moved_ms) != sorted(moved):
        yield f"{sorted(cloud.sql.moved_ms)} have failed over, not {sorted(moved)}"
    if cloud.ledger != ["fail-over"] * len(moved):
        yield f"what took effect is {cloud.ledger}"
