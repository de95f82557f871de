"""What surrounds the target in memory: its provider, its region, the identity it uses."""

from typing import TYPE_CHECKING

from campaigns.simulation.scene import WHERE
from drengine.common.gather import Listing
from drengine.estate.azure_resources import HsmOffer, ManagedIdentity, Permission, ResourceGroup

if TYPE_CHECKING:
    from campaigns.simulation.cloud import SimCloud


class SimSubscription:
    """A subscription in which everything is as it must be."""

    def __init__(self, cloud: SimCloud) -> None:
        self._cloud = cloud

    async def hsm_offer(self) -> HsmOffer:
        await self._cloud.read("subscription.hsm_offer")
        return HsmOffer("Registered", ("northeurope", "westeurope"))

    async def tenant_of(self, _: str) -> str:
        await self._cloud.read("subscription.tenant_of")
        return WHERE.tenant

    async def geographies(self) -> dict[str, str]:
        await self._cloud.read("subscription.geographies")
        return {"northeurope": "Europe", "westeurope": "Europe"}

    async def permissions(self, scope: str) -> list[Permission]:
        await self._cloud.read("subscription.permissions")
        return [Permission(("*",))] if scope else []

    async def locks(self, _: str) -> list[object]:
        await self._cloud.read("subscription.locks")
        return []

    async def deny_assignments(self, _: str) -> list[object]:
        await self._cloud.read("subscription.deny_assignments")
        return []

    async def may_write_blobs(self, principal: str, container_url: str) -> bool:
        await self._cloud.read("subscription.may_write_blobs")
        return bool(principal and container_url)

    async def storage_account(self, name: str) -> None:
        del name
        await self._cloud.read("subscription.storage_account")

    async def policies_against(self, new: object) -> list[str]:
        del new
        await self._cloud.read("subscription.policies_against")
        return []

    async def outages(self, *_: str) -> list[str]:
        await self._cloud.read("subscription.outages")
        return []

    async def has_extension(self, resource: str, kind: str) -> bool:
        await self._cloud.read("subscription.has_extension")
        return bool(resource and kind)

    async def identity(self, identity: str) -> ManagedIdentity:
        await self._cloud.read("subscription.identity")
        return ManagedIdentity(identity, f"principal of {identity}", "northeurope", "None")

    async def resource_groups(self, _: object) -> Listing[ResourceGroup]:
        await self._cloud.read("subscription.resource_groups")
        return Listing()

    async def principal_of(self, identity: str) -> str:
        await self._cloud.read("subscription.principal_of")
        return f"principal of {identity}"
