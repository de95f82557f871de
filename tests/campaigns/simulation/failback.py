"""Returns to the original HSM: it is restored into once, and neither HSM is ever deleted."""

from collections.abc import Iterator
from dataclasses import replace

from campaigns.simulation.fate import Fate
from campaigns.simulation.hsms import SimHsm
from campaigns.simulation.repeats import doubled, unlooked
from campaigns.simulation.scene import IDENTITY, plan, source_keys, source_roles
from campaigns.simulation.world import Simulation, Story
from drengine.engine.state.run import RunStatus
from drengine.estate.azure_resources import NewHsm

POINTS = 300


def fail_back(seed: int) -> Story:
    """Simulate one return, with crashes and troubles by its seed."""
    fate = replace(Fate.of(seed, POINTS).calm(), sql=False, only_lasting=False)
    simulation = Simulation(plan(keys=fate.keys, runbook="mhsm-failback"), fate)
    simulation.cloud.is_rehearsal = True  # two HSMs are backed up
    for name, keys in (("source", fate.keys), ("target", 1)):
        new = NewHsm("rg", name, "northeurope", "t", (), True, 90, identities=(IDENTITY,))
        living = SimHsm(new, 0, 0, active_ms=0, roles=source_roles())
        living.keys = list(source_keys(fate.keys))[:keys]  # the later ones were made since
        simulation.cloud.hsms_by_name[name] = living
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
    for name in ("source", "target"):
        living = cloud.hsms_by_name.get(name)
        if living is None or len(living.keys) != len(cloud.source_keys):
            yield f"the {name} lacks keys"
    if story.count("restore") != 1 or {"create", "delete", "delete-copy"} & {*cloud.ledger}:
        yield f"what took effect is {cloud.ledger}"
