"""Find the former production HSMs that still serve consumers, as after a region has returned."""

from collections.abc import Iterator
from contextlib import suppress

from drengine.actions.key_use.ask_written_off import find_responding
from drengine.actions.lookup.replacement import read_replacement
from drengine.azure.blocking_calls import run_in_loop
from drengine.azure.ports import Cloud
from drengine.common.errors import DrError
from drengine.estate.hsm.lineage import lineage_of
from drengine.estate.inventory import Inventory
from drengine.host.connect import signed_in
from drengine.host.sign_in import SignIn
from drengine.kit.format.hsm_succession import ProductionHsm
from drengine.kit.inventories import newest_inventory
from drengine.kit.kit import Kit
from drengine.kit.production import read_production, storage_after
from drengine.recover.planner.stranded_consumers import find_stranded
from drengine.runbook.types.plan import CloudIdentity


def find_serving_former_hsms(kit: Kit, sign_in: SignIn) -> Iterator[ProductionHsm]:
    """Yield each former production HSM that has consumers, with the backup storage that it had.

    One that can't be read is left out. The check reports its consumers in any case.
    """
    production = read_production(kit)
    # An owner's signature clears the list of recoveries, so the inventory's lineage counts, too.
    predecessors = lineage_of(newest_inventory(kit, production.hsm)).names(production.hsm)
    storage: dict[str, dict[str, str]] = {name: {} for name in predecessors}
    for number, recovery in enumerate(production.recoveries):
        storage[recovery.source] = storage_after(kit, production.recoveries[:number])
    del storage[production.hsm.lower()]
    for hsm in sorted(storage):
        recorded = newest_inventory(kit, hsm)
        is_serving = False
        if recorded:
            with suppress(DrError):
                is_serving = run_in_loop(_sign_in_and_ask(kit, sign_in, hsm, recorded))
        if is_serving:
            yield ProductionHsm(hsm, storage[hsm])


async def _sign_in_and_ask(kit: Kit, sign_in: SignIn, hsm: str, recorded: Inventory) -> bool:
    async with signed_in(kit.home, sign_in, only_reads=True) as session:
        return await serves_consumers(session.cloud, session.identity, hsm, recorded)


async def serves_consumers(
    cloud: Cloud, where: CloudIdentity, hsm: str, recorded: Inventory
) -> bool:
    """Return whether an HSM responds, is the one in the inventory `recorded`, and has consumers."""
    if not await find_responding(cloud, [hsm], where.hsm_suffix):
        return False
    trace = await cloud.hsms.trace(hsm)
    if trace.live is None or await read_replacement(cloud, trace, recorded, with_rebuilds=True):
        return False
    users = await find_stranded(cloud, where, hsm, recorded, ())
    return bool(users.ids or users.stopped)
