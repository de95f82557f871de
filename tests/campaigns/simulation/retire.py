"""Retirements of a whole key: it is unlinked, disabled and deleted, and deleted only once."""

from collections.abc import Iterator
from dataclasses import replace

from campaigns.simulation.fate import Fate
from campaigns.simulation.hsms import SimHsm
from campaigns.simulation.repeats import doubled, unlooked
from campaigns.simulation.retiring import RetiringSql
from campaigns.simulation.scene import plan, source_keys, source_roles
from campaigns.simulation.world import Simulation, Story
from drengine.engine.state.run import RunStatus
from drengine.estate.azure_resources import NewHsm

POINTS = 150


def retire(seed: int) -> Story:
    """Simulate one retirement, with crashes and troubles by its seed; half are of a bad key."""
    compromised = seed % 20 >= 10
    fate = replace(Fate.of(seed, POINTS).calm(), sql=True, groups=1, only_lasting=False)
    how = {"sql": True, "groups": 1, "compromised": compromised}
    simulation = Simulation(plan(runbook="key-retirement", **how), fate)
    cloud = simulation.cloud
    cloud.sql = RetiringSql(cloud, protects=compromised)
    new = NewHsm("rg", "source", "northeurope", "t", (), True, 90)
    cloud.hsms_by_name["source"] = SimHsm(
        new, 0, 0, active_ms=0, keys=list(source_keys()), roles=source_roles()
    )
    return simulation.until_over(seed, "")


def wrong_in(story: Story) -> list[str]:
    """Return what is wrong after a retirement; empty is good."""
    return [f"seed {story.seed}: {problem}" for problem in _problems(story)]


def _problems(story: Story) -> Iterator[str]:
    cloud = story.cloud
    yield from story.watch.problems
    yield from cloud.sql.wrongs
    yield from unlooked(story.trace)
    yield from doubled(story.trace, "delete-key")
    if story.state.status is not RunStatus.FINISHED:
        yield f"the run is {story.state.status}"
    if story.plan.root.inputs["compromised"]:
        expected = ["new-version", *["link-new"] * 2, *["switch-to-new"] * 2, *["unlink"] * 2]
        expected.append("disable")
    else:
        expected = ["unlink", "unlink", "disable", "delete-key"]
    expected.insert(expected.index("unlink"), "record-use")
    if cloud.ledger != expected:
        yield f"what took effect is {cloud.ledger}"
    enabled = [k.kid for k in cloud.hsms_by_name["source"].keys if k.name == "beta" and k.enabled]
    if len(enabled) != ("new-version" in expected):
        yield f"{enabled} are enabled"
