"""Rotations of the key that two vaults hold: one new key, one copy, the secondary first."""

from collections.abc import Iterator
from dataclasses import replace

from campaigns.simulation.fate import Fate
from campaigns.simulation.pair import NEW, VAULTS, PairedSql, SimVaults
from campaigns.simulation.repeats import doubled, unlooked
from campaigns.simulation.scene import plan
from campaigns.simulation.world import Simulation, Story
from drengine.actions.lookup.target import instance_key_name
from drengine.engine.state.run import RunStatus

POINTS = 250


def rotate(seed: int) -> Story:
    """Simulate one rotation, with crashes and troubles by its seed."""
    fate = replace(Fate.of(seed, POINTS).calm(), sql=True, groups=1, only_lasting=False)
    simulation = Simulation(plan(runbook="keyvault-pair-rotate"), fate)
    cloud = simulation.cloud
    cloud.sql, cloud.vaults = PairedSql(cloud), SimVaults(cloud)  # type: ignore[attr-defined]
    return simulation.until_over(seed, "")


def wrong_in(story: Story) -> list[str]:
    """Return what is wrong after a rotation; empty is good."""
    return [f"seed {story.seed}: {problem}" for problem in _problems(story)]


def _problems(story: Story) -> Iterator[str]:
    cloud = story.cloud
    yield from story.watch.problems
    yield from cloud.sql.wrongs
    yield from unlooked(story.trace)
    yield from doubled(story.trace, "make-key", "copy-key")
    if story.state.status is not RunStatus.FINISHED:
        yield f"the run is {story.state.status}"
        return
    wanted = [instance_key_name(f"{one.uri}/keys/{NEW}/{1:032x}") for one in VAULTS]
    if (found := cloud.sql.protectors()) != wanted:
        yield f"the protectors are {found}"
    for name in ("make-key", "copy-key"):
        if (count := cloud.ledger.count(name)) != 1:
            yield f"{name} took effect {count} times"
