"""Databases get their key back: each cause is removed once, however often a process dies."""

from collections.abc import Iterator
from dataclasses import replace

from campaigns.simulation.fate import Fate
from campaigns.simulation.hsms import SimHsm
from campaigns.simulation.repeats import doubled, unlooked
from campaigns.simulation.scene import plan, source_keys, source_roles
from campaigns.simulation.sql import REEVALUATE_MS, SimSql
from campaigns.simulation.trace import Request
from campaigns.simulation.world import Simulation, Story
from drengine.common.ids import RunId, child_id
from drengine.engine.state.operations import Operation, OperationKind
from drengine.engine.state.run import RunStatus
from drengine.estate.azure_resources import NewHsm
from drengine.estate.consumers.key_validation import KeyValidation

POINTS = 150


class LockedOut(SimSql):
    """Instances whose databases come back when they look again and may use an enabled key."""

    def granting(self, principal: str) -> tuple[RunId, str]:
        del principal
        return self.cloud.root, "restore-access"

    def _child(self, instance: str) -> RunId:
        group = self._group_of[instance.rsplit("/", 1)[-1]]
        return child_id(child_id(self.cloud.root, "databases"), group)

    def _place(self, instance: str, verb: str) -> tuple[RunId, str]:
        del verb
        return self._child(instance), "try-key"

    def may_use_its_key(self, name: str) -> bool:
        hsm = self.cloud.hsms_by_name["source"]
        has_role = any(role.principal == f"p-{name}" for role in hsm.roles)
        return has_role and all(key.enabled for key in hsm.keys)

    async def validate_key(self, instance: str, kid: str) -> KeyValidation:
        del kid
        if self.may_use_its_key(self._by_id[instance].name):
            return KeyValidation()
        return KeyValidation("AzureKeyVaultMissingPermissions")

    async def start_reevaluate(self, instance: str) -> Operation:
        found = self._by_id[instance]

        def effect(request: Request) -> Operation:
            found.sick = not self.may_use_its_key(found.name)
            return self.cloud.job(request, REEVALUATE_MS, OperationKind.ARM)

        place = (self._child(instance), "reevaluate")
        return await self.cloud.change("reevaluate", effect, place)  # type: ignore[return-value]

    def sick(self) -> list[str]:
        return [each.name for each in self._by_id.values() if each.sick]


def give_back(seed: int) -> Story:
    """Simulate one triage, with crashes and troubles by its seed."""
    fate = replace(Fate.of(seed, POINTS).calm(), sql=True, groups=2, only_lasting=False)
    fate = replace(fate, alien_at=frozenset())  # whose tag the HSM has says nothing here
    simulation = Simulation(plan(sql=True, groups=2, runbook="tde-inaccessible-triage"), fate)
    cloud = simulation.cloud
    cloud.sql = LockedOut(cloud)
    new = NewHsm("rg", "source", "northeurope", "t", (), True, 90)
    alpha, beta = source_keys()
    cloud.hsms_by_name["source"] = SimHsm(
        new, 0, 0, active_ms=0, keys=[replace(alpha, enabled=False), beta], roles=source_roles()
    )
    return simulation.until_over(seed, "")


def wrong_in(story: Story) -> list[str]:
    """Return what is wrong at the end; empty is good."""
    return [f"seed {story.seed}: {problem}" for problem in _problems(story)]


def _problems(story: Story) -> Iterator[str]:
    cloud = story.cloud
    yield from story.watch.problems
    yield from cloud.sql.wrongs
    yield from unlooked(story.trace)
    yield from doubled(story.trace, "change-key")
    if story.state.status is not RunStatus.FINISHED:
        yield f"the run is {story.state.status}"
    if sick := cloud.sql.sick():
        yield f"databases of {sick} are inaccessible"
