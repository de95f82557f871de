"""Recoveries of a deleted HSM: it is asked for once, and again only where a look says it is needed."""

import random
from collections.abc import Iterator
from dataclasses import replace

from campaigns.simulation.fate import Fate
from campaigns.simulation.hsms import NEVER_MS, SimHsm
from campaigns.simulation.repeats import doubled, unlooked
from campaigns.simulation.scene import deleted_source, plan, source_keys, source_roles
from campaigns.simulation.world import Simulation, Story
from drengine.engine.state.run import RunStatus
from drengine.estate.azure_resources import NewHsm

POINTS = 150


def undelete(seed: int) -> Story:
    """Simulate one recovery, with crashes and troubles by its seed."""
    fate = replace(Fate.of(seed, POINTS).calm(), sql=False, only_lasting=False)
    fate = replace(fate, recover_ms=random.Random(seed).choice((60_000, 230_000, 500_000)))
    simulation = Simulation(plan(keys=fate.keys, runbook="mhsm-recover-deleted"), fate)
    cloud = simulation.cloud
    new = NewHsm("rg", "source", "northeurope", "t", (), True, 90)
    lost = SimHsm(new, 0, 0, active_ms=0, keys=list(source_keys(fate.keys)), roles=source_roles())
    cloud.lost["source"] = lost
    cloud.soft_deleted["source"] = (0, NEVER_MS, deleted_source())
    return simulation.until_over(seed, "")


def wrong_in(story: Story) -> list[str]:
    """Return what is wrong after a recovery; empty is good."""
    return [f"seed {story.seed}: {problem}" for problem in _problems(story)]


def _problems(story: Story) -> Iterator[str]:
    cloud = story.cloud
    yield from story.watch.problems
    yield from unlooked(story.trace)
    yield from doubled(story.trace, "recover")
    if story.state.status is not RunStatus.FINISHED:
        yield f"the run is {story.state.status}"
    living = cloud.hsms_by_name.get("source")
    if living is None or living.keys != cloud.source_keys or living.roles != cloud.source_roles:
        yield "the HSM is not back with its keys and roles"
    if cloud.ledger != ["recover"]:
        yield f"what took effect is {cloud.ledger}"
