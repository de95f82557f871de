"""A living HSM goes back to an earlier backup: it is backed up first, and restored into once."""

from collections.abc import Iterator
from dataclasses import replace

from campaigns.simulation.fate import Fate
from campaigns.simulation.hsms import SimHsm
from campaigns.simulation.repeats import doubled, unlooked
from campaigns.simulation.scene import plan, source_keys, source_roles
from campaigns.simulation.world import Simulation, Story
from drengine.engine.state.run import RunStatus
from drengine.estate.azure_resources import NewHsm

POINTS = 250


def go_back(seed: int) -> Story:
    """Simulate one way back, with crashes and troubles by its seed."""
    fate = replace(Fate.of(seed, POINTS).calm(), sql=False, only_lasting=False)
    fate = replace(fate, alien_at=frozenset())  # whose tag it has says nothing here
    simulation = Simulation(plan(keys=fate.keys, runbook="mhsm-rollback-restore"), fate)
    new = NewHsm("rg", "source", "northeurope", "t", (), True, 90)
    living = SimHsm(new, 0, 0, active_ms=0, roles=source_roles())
    living.keys = [replace(source_keys()[0], name="of-another-backup")]
    simulation.cloud.hsms_by_name["source"] = living
    return simulation.until_over(seed, "")


def wrong_in(story: Story) -> list[str]:
    """Return what is wrong at the end; empty is good."""
    return [f"seed {story.seed}: {problem}" for problem in _problems(story)]


def _problems(story: Story) -> Iterator[str]:
    cloud = story.cloud
    yield from story.watch.problems
    yield from unlooked(story.trace)
    yield from doubled(story.trace, "restore")
    if story.state.status is not RunStatus.FINISHED:
        yield f"the run is {story.state.status}"
    living = cloud.hsms_by_name["source"]
    if [key.name for key in living.keys] != [key.name for key in cloud.source_keys]:
        yield "the HSM has not the keys of its earlier backup"
    effects = [one for one in cloud.ledger if one in ("backup", "restore")]
    if effects[:1] != ["backup"] or effects.count("restore") != 1:
        yield f"what took effect is {cloud.ledger}"
