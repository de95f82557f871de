"""Read what is true now of an instance that has refused a new HSM's key, for its ways out."""

from dataclasses import replace

from drengine.actions.action import StepContext
from drengine.actions.hsm.network import is_private_hsm
from drengine.actions.lookup.find_hsm import responds
from drengine.actions.lookup.replacement import read_replacement
from drengine.actions.lookup.storage import try_read
from drengine.azure.ports import Cloud
from drengine.common.addresses import NamedKeyStore
from drengine.common.json_values import mapping, text
from drengine.estate.azure_resources import HsmTrace, hsm_entry
from drengine.estate.inventory import Inventory
from drengine.estate.recovery.geo_restores import plan_command
from drengine.estate.recovery.ways_out import Obstacle, StuckInstance


async def read_stuck_instance(
    cloud: Cloud,
    instance_id: str,
    old: NamedKeyStore,
    new: NamedKeyStore,
    inventory: Inventory,
    *,
    open_run: str,
) -> StuckInstance:
    """Read the instance and both HSMs. A failed read leaves its values empty.

    Parameters:
        inventory: the old HSM's, to distinguish it from another with its name; may be empty.
    """
    trace = await cloud.hsms.trace(old.name)
    instance, _ = await try_read(cloud.sql.get(instance_id))
    obstacle = await _find_obstacle(cloud, old, trace, inventory)
    stuck = StuckInstance(
        id=instance_id, obstacle=obstacle, old_hsm=old.name, new_hsm=new.name, open_run=open_run
    )
    if trace.deleted:
        stuck = replace(stuck, place_of_deleted=(trace.deleted.hsm_id, trace.deleted.location))
    if instance:
        stuck = replace(
            stuck,
            backup_redundancy=instance.backup_redundancy,
            location=instance.location,
            subnet=instance.settings.subnet,
        )
    return stuck


async def _find_obstacle(
    cloud: Cloud, old: NamedKeyStore, trace: HsmTrace, inventory: Inventory
) -> Obstacle:
    if trace.is_silent:
        return Obstacle.HSM_SILENT
    namesake = await read_replacement(cloud, trace, inventory, with_rebuilds=True)
    if namesake:
        return Obstacle.HSM_NAME_TAKEN if namesake.is_certain else Obstacle.HSM_UNREAD
    if trace.live and await responds(cloud, trace.live.uri):
        return Obstacle.HSM_RESPONDS
    if trace.live:  # Resource Manager may show the last known state of a lost region
        is_private = is_private_hsm(hsm_entry(trace.live))  # it always looks silent from outside
        return Obstacle.HSM_UNREAD if is_private else Obstacle.HSM_SILENT
    if trace.deleted:
        return Obstacle.HSM_DELETED
    if trace.failure and not await responds(cloud, old.uri):  # its id isn't known, and lists fail
        return Obstacle.HSM_SILENT
    if not trace.is_gone:
        return Obstacle.HSM_UNREAD
    check, _ = await try_read(cloud.hsms.check_name(old.name))
    if check is None:
        return Obstacle.HSM_UNREAD
    return Obstacle.HSM_NAME_FREE if check.available else Obstacle.HSM_NAME_TAKEN


def plan_geo_restore(ctx: StepContext, source: str) -> str:
    """Return the command that plans the geo-restore of an instance in a lost region."""
    followed = mapping(ctx.plan.get("recovery"))  # a follow-up run has the time only there
    inputs = {
        "source_instance": source,
        "key_hsm": text(ctx.inputs.get("target_hsm")),
        "inventory": text(mapping(ctx.inputs.get("inventory")).get("path")),
        "incident_at": text(followed.get("incident_at") or ctx.inputs.get("incident_at")),
    }
    return plan_command(inputs, ctx.run_class)
