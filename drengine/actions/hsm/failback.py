"""Return to the HSM in the old region: find it, compare its keys with the present ones, claim it.

The present HSM is the run's source, the one in the old region its target. A restore replaces every
key of the target, so the keys that only the target has are found before it, and those that only
the source has after it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import DiscoverySpec, FactSpec, Kept, ReadAction, StepContext, Verified
from drengine.actions.hsm.adopt import ADOPT, AdoptHsm
from drengine.actions.key_use.key_users import find_users, with_roles_of
from drengine.actions.key_use.losing import users_of_lost
from drengine.actions.key_use.stopped_instances import stopped_task
from drengine.actions.lookup.find_hsm import find_hsm
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.target import RUN_TAG, is_same_time
from drengine.actions.lookup.target_keys import why_unusable
from drengine.azure.ports import HsmData
from drengine.errors import AzureError
from drengine.model.addresses import NamedHsm
from drengine.model.catalogue import ActionSpec, Needs, Parameter, Repeat
from drengine.model.cloud import HsmResource, KeyVersion, find_named
from drengine.model.findings import named, ok, warn
from drengine.model.follow_up import protect_command
from drengine.model.gather import each, gather
from drengine.model.ids import region_key
from drengine.model.run import WORK_LEFT
from drengine.model.standby import standby_of
from drengine.model.times import instant_ms
from drengine.shell import command

_AT_ONCE: Final = 8
"""Keys whose versions are listed at once: the present HSM is at work."""


async def discover_original(ctx: StepContext) -> dict[str, Any]:
    """Find the HSM to return to, or where a new one will be, and the groups that return with it.

    Returns:
        `alive`, `id`, `uri`, `created_at` and the tag `run` of the HSM; `failovers`: the failover
        groups with an instance in that region, which becomes the primary without loss of data.
    """
    hsm = NamedHsm(str(ctx.values["hsm"]), ctx.where.hsm_suffix)
    live = (await find_hsm(ctx, hsm.name)).live
    group = str(ctx.values["resource_group"])
    if not group.startswith("/"):
        group = f"/subscriptions/{ctx.where.subscription}/resourceGroups/{group}"
    new_id = f"{group}/providers/Microsoft.KeyVault/managedHSMs/{hsm.name}"
    return {
        "alive": live is not None,
        "id": live.id if live else new_id,
        "uri": hsm.uri,
        "created_at": live.created_at if live else "",
        "run": live.tags.get(RUN_TAG) if live else None,
        "failovers": [
            {**group, "to": ctx.values["location"], "data_loss": False}
            for group in ctx.values["groups"]
            if group.get("failover_group") and _has_member_in(str(ctx.values["location"]), group)
        ],
    }


def _has_member_in(region: str, group: Mapping[str, Any]) -> bool:
    places = {region_key(str(member["location"])) for member in group["members"]}
    return region_key(region) in places


async def observe_original(ctx: StepContext) -> dict[str, Any]:
    """The HSM to return to, and why it can't be the target; nothing is read of its keys."""
    planned: Mapping[str, Any] = ctx.plan["original"]
    trace = await find_hsm(ctx, ctx.target.name)
    live, deleted = trace.live, trace.deleted
    present = find_named(await ctx.cloud.hsms.all(), ctx.source.name)
    used = [hsm for hsm in (present, live if planned["alive"] else None) if hsm]
    facts = {"name": ctx.target.name, "source": ctx.source.name, "planned": planned["alive"]}
    return {
        **facts,
        "alive": live is not None,
        "location": live.location if live else "",
        "id": live.id if live else "",
        "soft_deleted": deleted.to_json() if deleted else None,
        "problems": _against(ctx, planned, live) if live and planned["alive"] else [],
        "is_newer": bool(present and live and _created(live) > _created(present) > 0),
        "without_identity": [hsm.name for hsm in used if not _reaches_storage(ctx, hsm)],
        "identities": {hsm.name: list(hsm.identities) for hsm in used},
        **({"unknown": trace.why_unknown} if trace.why_unknown else {}),
    }


def _created(hsm: HsmResource) -> int:
    """Return when an HSM was created; 0 where Azure does not tell."""
    return instant_ms(hsm.created_at) or 0


def _reaches_storage(ctx: StepContext, hsm: HsmResource) -> bool:
    """Whether an HSM has the identity by which it is to be backed up; a SAS needs none."""
    identity = str(ctx.inputs.get("storage_identity") or "").lower()
    return not identity or identity in map(str.lower, hsm.identities)


def _against(ctx: StepContext, planned: Mapping[str, Any], hsm: HsmResource) -> list[str]:
    """Return why a living HSM is not the one that was planned, or can't be restored into."""
    found, group, location = [], str(ctx.inputs["resource_group"]), str(ctx.inputs["location"])
    times = planned["created_at"], hsm.created_at  # Azure does not tell that of an old HSM
    is_same = times[0] == times[1] or is_same_time(*times)
    if hsm.id.lower() != planned["id"].lower() or not is_same:
        found.append("it is another HSM than when the plan was made")
    if hsm.tags.get(RUN_TAG) not in (planned["run"], str(ctx.root)):
        found.append(f"run {hsm.tags.get(RUN_TAG)} has claimed it since the plan was made")
    if hsm.tenant.lower() != ctx.where.tenant.lower():
        found.append(f"it belongs to another tenant, {hsm.tenant}")
    if hsm.activation_status != "Active":
        found.append(f"it is {hsm.activation_status}, and so never held a key")
    if hsm.resource_group.lower() != group.lower():
        found.append(f"it is in the resource group {hsm.resource_group}, and the plan says {group}")
    if region_key(hsm.location) != region_key(location):
        found.append(f"it is in {hsm.location}, and the plan says {location}")
    return found


async def observe_key_difference(ctx: StepContext) -> dict[str, Any]:
    """Which key versions has only one of the two HSMs, and which have other attributes?

    Roles that only the target has are lost with its keys. Those on single keys are not compared.
    """
    source, target = ctx.cloud.hsm(ctx.source.uri), ctx.cloud.hsm(ctx.target.uri)
    try:
        there, here = await gather(key_versions(source), key_versions(target))
        kept, roles = await gather(_roles(source), _roles(target))
    except AzureError as error:
        if error.transient:
            raise
        return {"source": ctx.source.name, "target": ctx.target.name, "unread": error.message}
    common = there.keys() & here.keys()
    lost = here.keys() - there.keys()
    return {
        "source": ctx.source.name,
        "target": ctx.target.name,
        "unread": "",
        "common": len(common),
        "only_source": sorted(map(list, there.keys() - here.keys())),
        "only_target": sorted(map(list, lost)),
        "names": sorted({name for name, _ in there}),
        "changed": sorted(list(one) for one in common if _state(there[one]) != _state(here[one])),
        "roles_only_source": sorted(map(list, kept - roles)),
        "roles_only_target": sorted(map(list, roles - kept)),
    }


async def observe_target_users(ctx: StepContext) -> dict[str, Any]:
    """What uses key versions of the target that the restore would remove or make unusable."""
    source, target = ctx.cloud.hsm(ctx.source.uri), ctx.cloud.hsm(ctx.target.uri)
    try:
        there, here = await gather(key_versions(source), key_versions(target))
    except AzureError as error:
        if error.transient:
            raise
        return {"users": [], "gaps": []}  # `key-difference` reports it, and that blocks
    lost = [
        place
        for place, key in here.items()
        if place not in there
        or (why_unusable(there[place], ctx.now_ms) and not why_unusable(key, ctx.now_ms))
    ]
    return await users_of_lost(ctx, ctx.target, here, lost)


async def key_versions(hsm: HsmData, at_once: int = _AT_ONCE) -> dict[tuple[str, str], KeyVersion]:
    """Return every key version of an HSM by its name and version."""
    listed = await each(hsm.versions, await hsm.key_names(), at_once=at_once)
    return {(key.name, key.version): key for keys in listed for key in keys}


async def _roles(hsm: HsmData) -> set[tuple[str, str, str]]:
    """Return who has which role in what scope."""
    found = await hsm.role_assignments()
    return {(one.principal.lower(), one.role.lower(), one.scope.lower()) for one in found}


def _state(key: KeyVersion) -> tuple[object, ...]:
    return key.enabled, key.nbf, key.exp


class ClaimOriginal(AdoptHsm):
    """Give the living HSM of the old region this run's tag, so that only this run restores into it.

    Source: PATCH Microsoft.KeyVault/managedHSMs, `tags`.
    """

    found_as = "original"
    instead = "Find out which run uses it. Once that one is over, plan again."

    async def may_undo(self, ctx: StepContext) -> Kept | None:
        """Keep the tag, and above all the HSM: it lived before this run."""
        return Kept(f"{ctx.target.name} existed before this run; the tag does no harm")


class CheckLeft(ReadAction):
    """Find what still uses the HSM that the run leaves; advise its deletion only if nothing does.

    Instances and SQL servers keep its keys linked for their backups. That is not a use here: the
    advice names the backups as its condition.
    """

    async def verify(self, ctx: StepContext) -> Verified:
        hsm, rule = ctx.source, "left-hsm"
        found = await find_users(ctx.cloud, ctx.where, hsm.name, inventory=inventory_if_any(ctx))
        users = replace(
            found.protected_by_hsm(),
            consumers=tuple(one for one in found.consumers if hsm.holds(one.key_uri)),
        ).names
        # What has returned still has its role on the HSM that it left, and is no unknown principal.
        returned = await find_users(ctx.cloud, ctx.where, ctx.target.name)
        found = replace(found, principals=found.principals | returned.principals)
        found = await with_roles_of(ctx, hsm, found.with_named(ctx.signed.consumers))
        found = found.with_stopped_as_gaps()
        gaps = (*found.gaps, *(f"{one} may still use it" for one in found.applications))
        backups = "no database backup is left from the time when it was used"
        if users:
            finding = warn(rule, f"{hsm.name} is still used by {named(users)}")
            work = f"do not delete {hsm.name}: it is still used by {named(users)}"
        elif (left := find_named(await ctx.cloud.hsms.all(), hsm.name)) and standby_of(left):
            finding = ok(rule, f"no user of {hsm.name} was found; it can be a standby again")
            again = protect_command(ctx.root, ctx.run_class)
            work = f"make {hsm.name} the standby of {ctx.target.name} again: {again}"
        elif gaps:
            finding = warn(rule, f"{hsm.name} may still be in use: {named(gaps)}")
            work = f"keep {hsm.name} until {backups}, and its audit log shows no use: {named(gaps)}"
        else:
            finding = ok(rule, f"nothing uses {hsm.name} any more")
            work = (
                f"keep {hsm.name} until {backups}; then delete it, which costs its price until it"
                f" is purged: {command('az keyvault delete --hsm-name {}', hsm.name)}"
            )
        evidence = {"users": users, "gaps": list(gaps)}
        tasks = [f"HSM administrator: {work}"]
        tasks += [
            stopped_task(ctx, stopped.instance.id, stopped.protector_uri)
            for stopped in found.protected_by_hsm().stopped
        ]
        return Verified((finding,), {WORK_LEFT: tasks}, evidence)

    def manual(self, ctx: StepContext) -> str:
        return command("drengine inventory --hsm {} --out inventory.json", ctx.source.name)


CHECK_LEFT: Final = CheckLeft(
    ActionSpec(
        name="hsm.check_left",
        title="Check what still uses the HSM that is left",
        repeat=Repeat.READ,
        expected_ms=60_000,
        recovers=True,
        needs=Needs(("source_hsm", "target_hsm")),
        reads=("inventory",),
    )
)

CLAIM: Final = ClaimOriginal(
    replace(
        ADOPT.spec,
        name="hsm.claim",
        title="Claim the existing HSM of the old region for this run",
        does_for="",
        outlasts="the HSM stays, because it existed before this run",
        needs=Needs(("target_hsm", "resource_group", "hsm.original")),
    )
)

ACTIONS: Final = (CHECK_LEFT, CLAIM)

FACTS: Final = (
    FactSpec(
        "original-hsm",
        observe_original,
        needs=Needs(("target_hsm", "resource_group", "source_hsm", "location", "hsm.original")),
        reads=("storage_identity",),
    ),
    FactSpec("key-difference", observe_key_difference, needs=Needs(("source_hsm", "target_hsm"))),
    FactSpec(
        "target-users",
        observe_target_users,
        needs=Needs(("source_hsm", "target_hsm")),
        reads=("inventory",),
    ),
)

DISCOVERIES: Final = (
    DiscoverySpec(
        "hsm.original",
        discover_original,
        (
            Parameter("hsm", "name of the HSM to return to", type="string"),
            Parameter("resource_group", "where a new one is placed", type="string"),
            Parameter("location", "the region to return to", type="string"),
            Parameter(
                "groups",
                "the instances of the present HSM, as `sqlmi.groups` found them",
                type="object_list",
            ),
        ),
    ),
)
