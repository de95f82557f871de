"""Where many HSMs share a subscription, a recovery's plan doesn't ask the instances of all."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_consumers import FakeConsumers
from support.fake_reads import context

from drengine.actions.key_use.key_users import MANY_INSTANCES, find_users
from drengine.actions.registry import REGISTRY
from drengine.engine.state.run import WORK_LEFT
from drengine.estate.azure_resources import Instance, InstanceKey, Protector

MI = "/subscriptions/s/resourceGroups/rg/providers/Microsoft.Sql/managedInstances"
LOST, OTHER = (f"https://{name}.managedhsm.azure.net/keys/tde/1" for name in ("source", "other"))


class Crowd:
    """`user` and `silent` use the lost HSM, `former` did, and the others never have."""

    def __init__(self, others: int = MANY_INSTANCES, hsms: tuple[str, ...] = ()) -> None:
        self.hints = {"user": LOST, "silent": "", "former": OTHER}
        self.hints |= {f"other-{number}": OTHER for number in range(others)}
        self.hsms = hsms
        self.asked: set[str] = set()
        cloud = SimpleNamespace(sql=self, hsms=self, consumers=FakeConsumers(), hsm=lambda _: self)
        self.ctx = context(cloud, values={"hsm": "source", "groups": []})

    async def all(self) -> list[Any]:
        return [SimpleNamespace(name=name) for name in self.hsms]

    async def instances(self, _: str) -> list[Instance]:
        return [
            Instance(f"{MI}/{name}", name, "rg", "west", "Ready", "GP", "", (), key_id=hint)
            for name, hint in self.hints.items()
        ]

    async def keys(self, instance: str) -> list[InstanceKey]:
        self.asked.add(name := instance.rpartition("/")[2])
        uris = {self.hints[name] or LOST, *([LOST] if name == "former" else [])}
        return [InstanceKey(uri, "AzureKeyVault", uri, "AA") for uri in uris]

    async def protector(self, instance: str) -> Protector:
        uri = self.hints[instance.rpartition("/")[2]] or LOST
        return Protector(uri, "AzureKeyVault", uri, "AA", auto_rotation=False)

    async def failover_groups(self, *_: object) -> list[Any]:
        return []

    key_names = role_assignments = databases = failover_groups

    def found(self, **how: Any) -> set[str]:
        users = asyncio.run(find_users(self.ctx.cloud, self.ctx.where, "source", **how))
        return {one.instance.name for one in users.instances}


def test_the_plan_asks_only_instances_whose_protector_may_be_in_the_lost_hsm():
    crowd = Crowd()
    assert crowd.found(quick=True) == crowd.asked == {"user", "silent"}


@pytest.mark.parametrize(
    ("crowd", "how"),
    [
        (Crowd(), {}),
        (Crowd(others=3), {"quick": True}),
        (Crowd(hsms=("source",)), {"quick": True}),
        (Crowd(), {"quick": True, "inventory": {"instances": [{"id": f"{MI}/former"}]}}),
    ],
    ids=["complete search", "few instances", "the HSM exists", "in the inventory"],
)
def test_otherwise_an_instance_with_only_older_keys_of_the_hsm_is_found(crowd, how):
    assert crowd.found(**how) == {"user", "silent", "former"}


def test_the_run_names_an_instance_whose_older_keys_the_plan_missed_and_does_not_count_it_as_down():
    crowd = Crowd(others=0)
    crowd.hints = {"former": OTHER}
    ctx = replace(crowd.ctx, outputs={"step": {"since": crowd.ctx.now_ms}})
    verified = asyncio.run(REGISTRY.actions["proof.users"].verify(ctx))
    assert verified.evidence["without_key"] == []
    assert [f"only_instances={MI}/former" in task for task in verified.outputs[WORK_LEFT]] == [True]


@pytest.mark.parametrize(
    ("action", "asked"), [("users.search", 2), ("proof.users", MANY_INSTANCES + 3)]
)
def test_only_the_search_for_the_verdict_asks_every_instance(action, asked):
    crowd = Crowd()
    ctx = replace(crowd.ctx, outputs={"step": {"since": crowd.ctx.now_ms}})
    asyncio.run(REGISTRY.actions[action].verify(ctx))
    assert len(crowd.asked) == asked
