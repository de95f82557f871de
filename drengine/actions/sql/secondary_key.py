"""Read whether a lost primary's secondary can use its TDE protector."""

from dataclasses import replace
from urllib.parse import urlsplit

from drengine.actions.access.read_access import describe_instance, read_access
from drengine.actions.access.read_vault import read_vault, read_vault_consumers
from drengine.actions.action import StepContext
from drengine.actions.key_use.instances import as_instance
from drengine.actions.rules.planned_failovers import split_members
from drengine.actions.shapes.groups import PlannedFailover
from drengine.actions.sql.validate_keys import validate_protectors
from drengine.azure.ports import Cloud
from drengine.common.addresses import NamedKeyStore, is_on_host
from drengine.common.gather import gather
from drengine.estate.access.reading import AccessReading
from drengine.estate.azure_resources import Consumer, Instance
from drengine.estate.consumers.key_validation import KeyValidation
from drengine.estate.recovery.lost_primary import SecondaryKey, judge_secondary_key
from drengine.runbook.types.plan import CloudIdentity
from drengine.runbook.types.runbook import RunClass, class_options


async def read_secondary_key(
    cloud: Cloud,
    where: CloudIdentity,
    instance: Instance,
    run_class: RunClass,
    now_ms: int,
    *,
    is_partner_lost: bool = True,
) -> SecondaryKey:
    """Validate an instance's protector. Its HSM or vault is read only if that proves too little.

    Parameters:
        is_partner_lost: false if the instance is checked for a failback.
    """
    protector, databases = await gather(
        cloud.sql.protector(instance.id), cloud.sql.inaccessible(instance.id)
    )
    if not protector.uri:  # it is managed by the service
        return SecondaryKey()
    validations = await validate_protectors(cloud, {instance.id: protector.uri}, run_class)
    validation = validations[instance.id]
    if validation == KeyValidation() and not databases:
        return SecondaryKey()
    store = await _read_store(cloud, where, describe_instance(instance, protector.uri), now_ms)
    if validation.failure:  # its code may be all that shows which link is broken
        store = replace(
            store,
            consumers=tuple(replace(access, validation=validation) for access in store.consumers),
        )
    inaccessible = [database.name for database in databases]
    options = class_options(run_class)
    return judge_secondary_key(
        instance.name, validation, inaccessible, store, options, is_partner_lost=is_partner_lost
    )


async def _read_store(
    cloud: Cloud, where: CloudIdentity, instance: Consumer, now_ms: int
) -> AccessReading:
    is_vault = is_on_host(instance.key_uri, where.vault_suffix)
    suffix = where.vault_suffix if is_vault else where.hsm_suffix
    # An HSM's host may begin with a region.
    labels = (urlsplit(instance.key_uri).hostname or "").removesuffix(f".{suffix}")
    name = labels.rpartition(".")[2]
    if is_vault:
        consumers = await read_vault_consumers(cloud, where, [instance], is_current=True)
        return await read_vault(cloud, where, name, consumers=consumers, now_ms=now_ms)
    hsm, trace = NamedKeyStore(name, suffix), await cloud.hsms.trace(name)
    return await read_access(cloud, hsm, trace, [instance], {}, now_ms, is_current=True)


async def read_planned_secondary(ctx: StepContext, group: PlannedFailover) -> SecondaryKey:
    """Return whether the instance that a failover makes the primary has its key now."""
    _, secondary = split_members(group)
    instance = await ctx.cloud.sql.get(secondary["id"]) or as_instance(secondary)
    return await read_secondary_key(ctx.cloud, ctx.where, instance, ctx.run_class, ctx.now_ms)
