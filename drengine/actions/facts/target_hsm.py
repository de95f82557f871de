"""Read the name, place, keys and security domain of the target HSM."""

from typing import Any, Final, cast

from drengine.actions.action import FactSpec, StepContext
from drengine.actions.facts.source_hsm import hsm_facts
from drengine.actions.hsm.create import READY_STATES
from drengine.actions.hsm.security_domain import unstable_key
from drengine.actions.lookup.find_hsm import resource_group_exists
from drengine.actions.lookup.inventory import source_region
from drengine.actions.lookup.storage import try_read
from drengine.actions.lookup.target import RUN_TAG, has_old_name, refuse_unless_ours, target_hsm
from drengine.actions.shapes.hsm_facts import DeliveredBlob, ExchangeKey, TargetHsm
from drengine.actions.shapes.restore_facts import TargetKeyNames
from drengine.ceremony.documents.domain import inspect_restore_blob
from drengine.common.azure_ids import region_key
from drengine.common.errors import AzureError
from drengine.estate.azure_resources import DeletedHsm, find_named
from drengine.runbook.types.catalogue import Needs

_PROVISIONED: Final = (*READY_STATES, "updating")


async def observe_target(ctx: StepContext) -> TargetHsm:
    """Return the target as Resource Manager shows it.

    People approve these facts, so an update of tags or network rules that is in progress counts as
    provisioned. Otherwise, drengine's own update of the tag that names the run's host would void
    the approval twice.
    """
    facts = cast("TargetHsm", hsm_facts(ctx.target.name, await target_hsm(ctx)))
    state = facts.pop("provisioning", None)
    if state is not None:
        facts["provisioned"] = state.lower() in _PROVISIONED
    return facts


async def observe_target_name(ctx: StepContext) -> dict[str, Any]:
    """Return whether the target's name is used by an HSM, a soft-deleted one, or elsewhere.

    `free` is the result of Azure's name check. If that fails, it is None and `message` says why.
    """
    name = ctx.target.name
    # The run may be creating this HSM right now. Reading it last finds the HSM that took the name.
    name_check, read_error = await try_read(ctx.cloud.hsms.check_name(name))
    live = await ctx.cloud.hsms.find(name)
    is_free = name_check is not None and name_check.available
    # The list of soft-deleted HSMs fails for as long as a region is down, so a rebuild under a new
    # name can't wait for it. If that name is in use after all, Azure refuses to create the HSM.
    leaves_lost_region = bool(ctx.inputs.get("written_off")) and not has_old_name(ctx)
    is_needed = not (live or is_free or leaves_lost_region)
    deleted = await _find_deleted_namesake(ctx, name, is_needed=is_needed)
    facts: dict[str, Any] = {
        "name": name,
        "live": "",
        "run_tag": "",
        "soft_deleted": None,
        "free": None,
        "reason": "",
        "message": read_error,
    }
    if live:
        facts["live"] = live.id
        facts["run_tag"] = live.tags.get(RUN_TAG, "")
    if deleted:
        facts["soft_deleted"] = deleted.to_json()
    if name_check is not None:
        facts["free"] = name_check.available
        facts["reason"] = name_check.reason
        facts["message"] = name_check.message
    return facts


async def _find_deleted_namesake(
    ctx: StepContext, name: str, *, is_needed: bool
) -> DeletedHsm | None:
    """Return the soft-deleted HSM that has a name, if a list shows one. Its id isn't known.

    Raises:
        AzureError: transient; the list failed, and `is_needed` says that nothing else shows
            whether the name is in use.
    """
    try:
        return find_named(await ctx.cloud.hsms.deleted(), name)
    except AzureError as error:
        if is_needed and error.transient:
            raise
        return None


async def observe_target_place(ctx: StepContext) -> dict[str, Any]:
    """Return whether the target's resource group exists, and which regions offer an HSM.

    The group is read through the resource provider of HSMs. If that isn't registered, it can't be
    read, and `exists` is None.
    """
    group = str(ctx.inputs["resource_group"])
    offer, read_error = await try_read(ctx.cloud.subscription.hsm_offer())
    usable = offer is None or offer.is_usable
    exists = await resource_group_exists(ctx, group) if usable else None
    return {
        "group": group,
        "exists": exists,
        "location": region_key(str(ctx.inputs.get("location") or "")),
        "registration": offer.registration if offer else "",
        "usable": usable,
        "regions": list(offer.regions) if offer else [],
        "unread": read_error,
    }


async def observe_neighbours(ctx: StepContext) -> dict[str, Any]:
    """Return how many HSMs the subscription already has in the target's region.

    Deleted HSMs count, because they keep their hardware until they are purged.
    """
    location = region_key(str(ctx.inputs.get("location") or ""))
    live, _ = await try_read(ctx.cloud.hsms.all())
    deleted, _ = await try_read(ctx.cloud.hsms.deleted())
    regions = [region_key(hsm.location) for hsm in live or ()]
    regions += [region_key(hsm.location) for hsm in deleted or ()]
    return {"hsms": regions.count(location)}


async def observe_geography(ctx: StepContext) -> dict[str, Any]:
    """Return the regions and geographies of the lost HSM and of the target."""
    geographies, read_error = await try_read(ctx.cloud.subscription.geographies())
    regions = {
        "source": await source_region(ctx),
        "target": region_key(str(ctx.inputs.get("location") or "")),
    }
    facts: dict[str, Any] = {
        role: {"location": region, "geography": (geographies or {}).get(region, "")}
        for role, region in regions.items()
    }
    return {**facts, "unread": read_error}


async def observe_target_keys(ctx: StepContext) -> TargetKeyNames:
    """Return the names of the target's keys. It has none before it is active."""
    hsm = await target_hsm(ctx)
    if hsm is None or hsm.activation_status != "Active":
        return {"active": False, "names": []}
    return {"active": True, "names": sorted(await ctx.cloud.hsm(hsm.uri).key_names())}


async def observe_exchange_key(ctx: StepContext) -> ExchangeKey:
    """Return the thumbprint of the key to which the target's security domain is encrypted.

    It is empty if the target doesn't exist or is already active. Reading this exchange key puts an
    HSM into recovery mode, so it is only read from this run's own target. If another read would
    replace the key, the thumbprint that the run has recorded is returned.

    Raises:
        GuardError: the target is not proved to be this run's.
        HandedOver: another host has continued the run.
    """
    hsm = await target_hsm(ctx)
    if hsm is None or hsm.activation_status == "Active":
        return {"x5t_256": ""}
    refuse_unless_ours(ctx, hsm)
    recorded_thumbprint = unstable_key(ctx)
    if recorded_thumbprint is not None:
        return {"x5t_256": recorded_thumbprint}
    key = await ctx.cloud.hsm(hsm.uri).transfer_key()
    return {"x5t_256": key.x5t_256}


async def observe_restore_blob(ctx: StepContext) -> DeliveredBlob:
    """Describe the encrypted security domain that was delivered for upload; empty if none was.

    Nothing is decrypted. `exchange` is the thumbprint of the key to which it is encrypted.
    """
    blob_steps = {
        step.id for step in ctx.steps if step.delivery and step.delivery.kind == "restore_blob"
    }
    for step_id, outputs in ctx.outputs.items():
        # Without a step for a restore blob, the blob may be delivered as a plain file.
        if blob_steps and step_id not in blob_steps:
            continue
        if "sha256" in outputs and "size" in outputs:
            blob = inspect_restore_blob(ctx.objects.get_object(str(outputs["sha256"])))
            return {
                "step": step_id,
                "sha256": blob.sha256,
                "size": blob.size_bytes,
                "exchange": blob.exchange_x5t_256,
                "made": outputs.get("made") or {},
            }
    return {}


async def observe_target_access(ctx: StepContext) -> dict[str, Any]:
    """Return whether this principal can list the target's keys and roles: True, or the error."""
    data = ctx.cloud.hsm(ctx.target.uri)
    facts: dict[str, Any] = {"principal": ctx.where.principal, "keys": True, "roles": True}
    try:
        await data.ask()
    except AzureError as error:
        facts["keys"] = error.message
    try:
        await data.role_assignments()
    except AzureError as error:
        facts["roles"] = error.message
    return facts


FACTS: Final = (
    FactSpec("target-hsm", observe_target, needs=Needs(("target_hsm", "resource_group"))),
    FactSpec(
        "target-name",
        observe_target_name,
        needs=Needs(("target_hsm",)),
        reads=("written_off",),
    ),
    FactSpec(
        "target-place", observe_target_place, needs=Needs(("resource_group",)), reads=("location",)
    ),
    FactSpec("target-neighbours", observe_neighbours, reads=("location",)),
    FactSpec("geography", observe_geography, reads=("inventory", "location", "source_hsm")),
    FactSpec("target-keys", observe_target_keys, needs=Needs(("target_hsm", "resource_group"))),
    FactSpec("target-access", observe_target_access, needs=Needs(("target_hsm",))),
    FactSpec(
        "exchange-key",
        observe_exchange_key,
        needs=Needs(("target_hsm", "resource_group")),
        reads=("own_target",),
    ),
    FactSpec("restore-blob", observe_restore_blob),
)
