"""Recoveries into the HSM of an earlier run: it is tagged again, and nothing is created."""

from dataclasses import replace

from campaigns.simulation.fate import Fate
from campaigns.simulation.hsms import SimHsm
from campaigns.simulation.repeats import doubled
from campaigns.simulation.scene import ABANDONED, ADMIN, IDENTITY, ME, plan
from campaigns.simulation.verdict import unsafe
from campaigns.simulation.world import Simulation, Story
from drengine.actions.lookup.target import RUN_TAG
from drengine.engine.state.run import RunStatus
from drengine.estate.azure_resources import NewHsm, RoleAssignment

POINTS = 200


def adopt(seed: int) -> Story:
    """Simulate one recovery, with crashes and troubles by its seed."""
    fate = replace(Fate.of(seed, POINTS).calm(), sql=False, only_lasting=False)
    simulation = Simulation(plan(keys=fate.keys, adopts=True), fate)
    new = NewHsm("rg", "target", "northeurope", "t", (ME,), False, 90, identities=(IDENTITY,))
    new = replace(new, tags={RUN_TAG: str(ABANDONED["run"])})
    left = SimHsm(new, 0, 0, active_ms=0, roles=[RoleAssignment("r", "/", ADMIN, ME)])
    simulation.cloud.hsms_by_name["target"] = left
    return simulation.until_over(seed, "")


def wrong_in(story: Story) -> list[str]:
    """Return what is wrong after a recovery; empty is good."""
    problems = [*unsafe(story), *doubled(story.trace, "adopt")]
    if story.state.status is not RunStatus.FINISHED:
        problems.append(f"the run is {story.state.status}")
    if wrong := {"create", "upload"} & {*story.cloud.ledger}:
        problems.append(f"{', '.join(sorted(wrong))} took effect")
    if story.count("restore") != 1:
        problems.append(f"restore took effect {story.count('restore')} times")
    return [f"seed {story.seed}: {problem}" for problem in problems]
