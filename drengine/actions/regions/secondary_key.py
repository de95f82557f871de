"""Read whether a lost primary's secondary can use its TDE protector, also before its failover."""

from __future__ import annotations

from typing import Final
from urllib.parse import urlsplit

from drengine.actions.access.read_access import describe_instance, read_access
from drengine.actions.access.read_vault import read_vault, read_vault_consumers
from drengine.actions.action import StepContext
from drengine.actions.key_use.ask_written_off import find_responding
from drengine.actions.key_use.instances import as_instance
from drengine.actions.shapes.groups import PlannedGroup
from drengine.actions.sql.fail_over import FAIL_OVER, FailOver
from drengine.actions.sql.validate_keys import validate_protectors
from drengine.azure.ports import Cloud
from drengine.common.addresses import NamedKeyStore, is_on_host
from drengine.common.canonical_json import JsonObject
from drengine.common.errors import GuardError
from drengine.common.gather import gather
from drengine.estate.access.reading import AccessReading
from drengine.estate.azure_resources import Consumer, Instance
from drengine.estate.consumers.key_validation import KeyValidation
from drengine.estate.recovery.lost_primary import SecondaryKey, judge_secondary_key
from drengine.runbook.types.plan import CloudIdentity
from drengine.runbook.types.runbook import RunClass


async def read_secondary_key(
    cloud: Cloud, where: CloudIdentity, instance: Instance, run_class: RunClass, now_ms: int
) -> SecondaryKey:
    """Validate an instance's protector. Its HSM or vault is read only if that proves too little."""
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
    inaccessible = [database.name for database in databases]
    return judge_secondary_key(instance.name, validation, inaccessible, store)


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


async def primary_responds(ctx: StepContext, primary: str) -> bool:
    """Return whether the instance with this id responds to one request."""
    return bool(await find_responding(ctx.cloud, [primary], ctx.where.hsm_suffix))


async def _require_surviving_key(ctx: StepContext, group: PlannedGroup) -> None:
    """Raise `GuardError` unless a lost primary's secondary has its key, as in the plan."""
    secondary = group["members"][1]
    instance = await ctx.cloud.sql.get(secondary["id"]) or as_instance(secondary)
    key = await read_secondary_key(ctx.cloud, ctx.where, instance, ctx.run_class, ctx.now_ms)
    if key.obstacle:
        raise GuardError(f"{key.obstacle}; nothing was sent", hint=key.advice)
    if key.unproved and not group["survivor"]["unproved"]:  # the approvers were told otherwise
        raise GuardError(
            f"the key of {instance.name} is no longer proved: {key.unproved}; nothing was sent",
            hint="Resume to try again. To decide without that proof: drengine recover --new",
        )


async def _describe_return(ctx: StepContext, group: PlannedGroup) -> str:
    """Return that the primary which a plan declares lost responds; empty if it doesn't."""
    if "survivor" not in group or not await primary_responds(ctx, group["members"][0]["id"]):
        return ""
    return f"{group['members'][0]['name']} responds again, so this run sent no failover"


class FailOverIfStillLost(FailOver):
    """Make the instance in a region the primary of its failover group.

    For a group of `sqlmi.lost_primaries`, the secondary must have its key right before the request,
    and the primary must still be silent.
    """

    async def before(self, ctx: StepContext) -> JsonObject:
        """Record the replication state, after those checks.

        Raises:
            GuardError: a check has failed.
        """
        state, group = await super().before(ctx), ctx.values["group"]
        if "survivor" in group:
            await _require_surviving_key(ctx, group)
        if returned := await _describe_return(ctx, group):  # last, as a validation takes a while
            raise GuardError(returned, hint="A planned failover needs a new approval.")
        return state

    async def why_run_ends(self, ctx: StepContext) -> str:
        """Return that a lost primary is back, unless Azure has accepted a request of this step."""
        group = ctx.values.get("group")
        return await _describe_return(ctx, group) if group and ctx.sends == ctx.refused else ""


ACTIONS: Final = (FailOverIfStillLost(FAIL_OVER.spec),)
