"""A failover group of two managed instances, as the actions for SQL see it."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

from drengine.common.errors import AzureError
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.estate.azure_resources import (
    Database,
    FailoverGroup,
    HsmTrace,
    InstanceKey,
    KeyLoss,
    NameCheck,
    Protector,
)
from support.fake_reads import closed_hsm, context

MI = "/subscriptions/s/resourceGroups/rg/providers/Microsoft.Sql/managedInstances"
HOST = "https://target.managedhsm.azure.net/keys/k"
FIRST, COPY = f"{MI}/first", f"{MI}/copy"
JOB = Operation(OperationKind.ARM, "https://management.azure.com/job")


def group(**more: Any) -> dict[str, Any]:
    databases = [{"name": "pay", "status": "Inaccessible"}]
    members = [
        {"id": FIRST, "name": "first", "role": "Primary"},
        {"id": COPY, "name": "copy", "role": "Secondary"},
    ]
    place = {"resource_group": "rg", "location": "west", "databases": databases}
    return {
        "name": "fog",
        "failover_group": {"name": "fog", "resource_group": "rg"},
        "members": [{**member, **place} for member in members],
        **more,
    }


class FakeGroup:
    """A failover group, there or gone, and the status of the database on each member."""

    def __init__(self, *, primary: str, secondary: str, dropped: bool = False) -> None:
        self.status = {"first": primary, "copy": secondary}
        self.dropped = dropped
        self.refuses = False
        self.tries = True
        self.revalidated: list[str] = []
        self.code = "SecNoConditionsToMakeDBAccessible"
        self.hsm: Any = closed_hsm
        self.logged: list[KeyLoss] = []
        self.keys_there: list[InstanceKey] = []
        self.protector_now = Protector("k", "AzureKeyVault", f"{HOST}/1", "AA", False)
        self.hsms = Mock(trace=AsyncMock(return_value=HsmTrace()))
        self.hsms.check_name = AsyncMock(return_value=NameCheck(available=True))

    async def get(self, _: str) -> Any:
        raise AzureError("forbidden", status=403)

    async def failover_groups(self, _: Any) -> list[FailoverGroup]:
        one = FailoverGroup("f", "fog", "rg", "west", "Primary", "", FIRST, COPY)
        return [] if self.dropped else [one]

    async def databases(self, instance: str) -> list[Database]:
        status = self.status.get(instance.rsplit("/", 1)[-1])
        if status is None:
            raise AzureError("no such instance", status=404)
        return [Database("pay", status)] if status else []

    async def inaccessible(self, instance: str) -> list[Database]:
        return [one for one in await self.databases(instance) if one.status == "Inaccessible"]

    async def losses(self, *_: object) -> list[KeyLoss]:
        return self.logged

    async def protector(self, *_: object) -> Protector:
        return self.protector_now

    async def keys(self, _: str) -> list[InstanceKey]:
        return self.keys_there

    def tries_keys(self) -> bool:
        return self.tries

    async def start_reevaluate(self, _: str) -> Operation:
        if self.refuses:
            raise AzureError("no condition", status=400)
        return JOB

    async def start_revalidate(self, instance: str) -> Operation:
        self.revalidated.append(instance)
        return JOB

    async def poll(self, _: Operation) -> OperationStatus:
        return OperationStatus(OperationState.FAILED, error_code=self.code)

    async def subscriptions(self) -> list[str]:
        return []

    def given(self, **more: Any) -> Any:
        cloud = SimpleNamespace(sql=self, rows=self, operations=self, hsm=self.hsm, consumers=self)
        cloud.hsms = self.hsms
        values = {"group": group(), "groups": [group()]} | more.pop("values", {})
        return context(cloud, values=values, **more)
