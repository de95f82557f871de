"""A subscription for the inventory of an HSM that has no identity and no backups."""

from drengine.common.gather import Listing
from drengine.estate.azure_resources import ResourceGroup


class UnknownLocations:
    """It shows no resource group."""

    async def resource_groups(self, _: object) -> Listing[ResourceGroup]:
        return Listing()
