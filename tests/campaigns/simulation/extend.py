"""A living HSM gets a second region: asked for once, whatever dies or gets lost meanwhile."""

from collections.abc import Iterator
from dataclasses import replace

from campaigns.simulation.fate import Fate
from campaigns.simulation.hsms import SimHsm
from campaigns.simulation.repeats import doubled, unlooked
from campaigns.simulation.scene import plan, source_keys, source_roles
from campaigns.simulation.world import Simulation, Story
from drengine.engine.state.run import RunStatus
from drengine.estate.azure_resources import NewHsm

POINTS = 120


def extend(seed: int) -> Story:
    """Simulate one extension, with crashes and troubles by its seed."""
    fate = replace(Fate.of(seed, POINTS).calm(), sql=False, only_lasting=False)
    fate = replace(fate, alien_at=frozenset())  # whose tag it has says nothing here
    simulation = Simulation(plan(keys=fate.keys, runbook="mhsm-region-extend"), fate)
    new = NewHsm("rg", "source", "swedencentral", "t", (), True, 90)
    keys = list(source_keys(fate.keys))
    living = SimHsm(new, 0, 0, active_ms=0, keys=keys, roles=source_roles())
    simulation.cloud.hsms_by_name["source"] = living
    return simulation.until_over(seed, "")


def wrong_in(story: Story) -> list[str]:
    """Return what is wrong at the end; empty is good."""
    return [f"seed {story.seed}: {problem}" for problem in _problems(story)]


def _problems(story: Story) -> Iterator[str]:
    cloud = story.cloud
    yield from story.watch.problems
    yield from unlooked(story.trace)
    yield from doubled(story.trace, "extend")
    if story.state.status is not RunStatus.FINISHED:
        yield f"the run is {story.state.status}"
    if list(cloud.hsms_by_name["source"].regions) != ["northeurope"]:
        yield "the HSM has no second region"
    if cloud.ledger != ["extend"]:
        yield f"what took effect is {cloud.ledger}"
