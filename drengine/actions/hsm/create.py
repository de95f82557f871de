"""Create the target HSM."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import (
    Absent,
    Action,
    Busy,
    Kept,
    Present,
    ProbeResult,
    StepContext,
    Undecidable,
    Verified,
    known_operation,
)
from drengine.actions.key_use.key_users import instances_path, users_of
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.storage_facts import try_read
from drengine.actions.lookup.target import (
    CREATE_ACTION,
    HOLDER_TAG,
    RUN_TAG,
    SAME_MS,
    has_old_name,
    our_target,
    refuse_if_superseded,
    target_hsm,
)
from drengine.errors import GuardError
from drengine.model.addresses import PUBLIC_ADDRESSES, firewall_range
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import ActionSpec, Irreversible, Needs, Parameter, Permissions, Repeat
from drengine.model.cloud import HsmResource, NewHsm, Operation, find_named
from drengine.model.findings import Findings, block, ok
from drengine.model.gather import each
from drengine.model.ids import is_same_id, region_key
from drengine.model.inventory import Inventory
from drengine.model.lineage import predecessor_tag
from drengine.model.tags import ChosenTags, choose_tags
from drengine.model.times import instant_ms
from drengine.shell import command

FAILED_STATES: Final = ("failed", "deleting", "canceled", "cancelled")
"""An HSM in one of these states will not be ready, however the service spells them."""

READY_STATES: Final = ("succeeded", "activated", "securitydomainrestore", "restoring")
"""What an HSM may be once it is created. Recordings show the first one only.

Source: ProvisioningState of Microsoft.KeyVault/managedHSMs.
"""

_RETENTION_DAYS: Final = range(7, 91)


def new_hsm(ctx: StepContext) -> NewHsm:
    """Return what the step is to create, as its `with` has it."""
    values = ctx.values
    admins = [str(admin) for admin in values.get("admins") or ()]
    if not any(is_same_id(admin, ctx.where.principal) for admin in admins):
        admins.append(ctx.where.principal)
    identities = [values.get("identity"), *(values.get("further_identities") or ())]
    days = values.get("soft_delete_days") or retention_in(inventory_if_any(ctx)) or 90
    public_access = values.get("public_access") is not False
    network = firewall(
        values.get("only_from"),
        public_access=public_access,
        trusted_services=bool(values.get("trusted_services")),
    )
    if rules := values.get("firewall"):
        network = dict(rules["networkAcls"])
        public_access = str(rules["publicNetworkAccess"]).lower() != "disabled"
    own_tags = {RUN_TAG: ctx.root, HOLDER_TAG: ctx.holder, "drengine-class": str(ctx.run_class)}
    return NewHsm(
        resource_group=str(values["resource_group"]),
        name=str(values["name"]),
        location=str(values["location"]),
        tenant=ctx.where.tenant,
        admins=tuple(admins),
        purge_protection=bool(values.get("purge_protection")),
        soft_delete_days=int(days),
        sku=str(values.get("sku") or sku_of_source(ctx) or "Standard_B1"),
        identities=tuple(str(one) for one in identities if one),
        tags={**tags_of(ctx).tags, **own_tags},
        network=network,
        public_access=public_access,
    )


def retention_in(inventory: Inventory) -> int | None:
    """Return the soft-delete retention that an inventory records, if Azure would accept it."""
    days = (inventory.get("hsm") or {}).get("soft_delete_days")
    return days if isinstance(days, int) and days in _RETENTION_DAYS else None


async def _without_lost_identities(ctx: StepContext, new: NewHsm) -> NewHsm:
    """Leave out further identities that were lost since the plan: Azure would refuse the HSM."""
    further = [str(one) for one in ctx.values.get("further_identities") or ()]
    found = await each(lambda one: try_read(ctx.cloud.subscription.principal_of(one)), further)
    lost = {one for one, (principal, _) in zip(further, found, strict=True) if principal is None}
    return replace(new, identities=tuple(one for one in new.identities if one not in lost))


def tags_of(ctx: StepContext) -> ChosenTags:
    """Return the tags of the new HSM beside drengine's own: the step's, then the source's."""
    source = inventory_if_any(ctx).get("hsm") or {}
    return choose_tags(ctx.values.get("tags"), source.get("tags"))


def requested_hsm(ctx: StepContext) -> NewHsm:
    """Return the HSM as it is requested. This tag has a time, so facts must not contain it."""
    new, source = new_hsm(ctx), str(ctx.inputs.get("source_hsm") or "")
    return replace(new, tags={**new.tags, **predecessor_tag(source, ctx.now_ms)}) if source else new


def firewall(only_from: Any, *, public_access: bool, trusted_services: bool) -> dict[str, Any]:
    """Return the firewall rules of a new HSM.

    Without public access they change nothing. But it is by `defaultAction` that the built-in policy
    "Azure Key Vault Managed HSM should disable public network access" judges.

    Raises:
        GuardError: the firewall takes no such address.
    """
    if only_from is None:
        action = "Allow" if public_access else "Deny"
        return {"bypass": "AzureServices", "defaultAction": action}
    try:
        rules = [{"value": firewall_range(str(address))} for address in only_from]
    except ValueError as error:
        raise GuardError(f"{error}; nothing was sent", hint=PUBLIC_ADDRESSES) from None
    bypass = "AzureServices" if trusted_services else "None"
    return {"bypass": bypass, "defaultAction": "Deny", "ipRules": rules}


def sku_of_source(ctx: StepContext) -> str:
    """Return what the inventory says, empty where the run has none or it does not say."""
    return str((inventory_if_any(ctx).get("hsm") or {}).get("sku") or "")


class CreateHsm(Action):
    """Create the target HSM, tagged with the run.

    Source: PUT Microsoft.KeyVault/managedHSMs.
    """

    async def probe(self, ctx: StepContext) -> ProbeResult:
        hsm = await target_hsm(ctx)
        if hsm is None:
            return Absent("no HSM of that name in the resource group")
        if hsm.tags.get(RUN_TAG) != ctx.root:
            return Undecidable(
                f"HSM {hsm.name} has the run tag {hsm.tags.get(RUN_TAG)!r}, not {ctx.root!r}",
                "It is not this run's. Plan again with another target name.",
            )
        refuse_if_superseded(hsm, ctx.holder)
        state = hsm.provisioning_state.lower()
        if state in FAILED_STATES:
            return Undecidable(
                f"HSM {hsm.name} is ours but {hsm.provisioning_state}: {hsm.status_message}",
                "Its name stays taken while it is soft-deleted: roll back, and plan with another"
                " target name.",
            )
        if state not in READY_STATES:
            return await known_operation(ctx, self) or Busy(f"it is {hsm.provisioning_state}")
        return Present(hsm_outputs(hsm), "it exists with this run's tag")

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        """PUT the resource.

        Raises:
            GuardError: it is not the HSM that every other step looks at.
        """
        new, inputs = requested_hsm(ctx), ctx.inputs
        asked, target = (
            (new.resource_group, new.name),
            (inputs["resource_group"], inputs["target_hsm"]),
        )
        if [part.lower() for part in asked] != [str(part).lower() for part in target]:
            raise GuardError(
                f"creating {'/'.join(asked)}: the run's target is {'/'.join(map(str, target))};"
                " nothing was sent",
                hint="Plan again, with the same name and resource group in both places.",
            )
        return await ctx.cloud.hsms.create_hsm(await _without_lost_identities(ctx, new))

    async def verify(self, ctx: StepContext) -> Verified:
        """Read the resource: provisioned, as asked, ours."""
        new, hsm = new_hsm(ctx), await target_hsm(ctx)
        if hsm is None:
            return Verified((block("hsm-created", f"{new.name} cannot be read"),))
        # One that an earlier step created gets it by a step of its own.
        asked_here = ("purge protection", hsm.purge_protection, new.purge_protection)
        protection = [asked_here] if ctx.sends else []
        wrong = [
            f"{what} is {found!r}, asked for {asked!r}"
            for what, found, asked in (
                ("location", region_key(hsm.location), new.location.lower()),
                *protection,
                ("run tag", hsm.tags.get(RUN_TAG), str(ctx.root)),
                ("tenant", hsm.tenant.lower(), new.tenant.lower()),
            )
            if found != asked
        ]
        if not any(is_same_id(admin, ctx.where.principal) for admin in hsm.admins):
            wrong.append("this principal is not among its initial administrators")
        if hsm.provisioning_state.lower() not in READY_STATES:
            wrong.append(f"provisioning state is {hsm.provisioning_state}")
        finding = (
            block("hsm-created", "; ".join(wrong))
            if wrong
            else ok("hsm-created", f"{hsm.name} is provisioned in {hsm.location} as asked")
        )
        return Verified((finding,), hsm_outputs(hsm), {"resource": hsm.to_json()})

    async def may_undo(self, ctx: StepContext) -> Kept | None:
        """Allow the delete of our own HSM that nothing uses.

        Raises:
            GuardError: a resource in any readable subscription uses one of its keys.
        """
        hsm = await target_hsm(ctx)
        if hsm is None:
            return Kept("it does not exist")
        if hsm.tags.get(RUN_TAG) != ctx.root:
            return Kept(f"{hsm.name} is not this run's")
        if is_newer(hsm, (ctx.outputs.get(ctx.step) or {}).get("created_at")):
            return Kept(f"{hsm.name} was created at {hsm.created_at}: this run's is gone")
        if has_old_name(ctx):
            text = f"{hsm.name} has the address at which instances and others look for their keys"
            return Kept(f"{text}; if it has to go: {_delete_command(hsm)}")
        if users := await _users_of_target(ctx):
            raise GuardError(
                f"deleting {hsm.name}: {users[0]} has a key of it linked; its data would become"
                " inaccessible. Nothing was deleted",
                hint="Point it elsewhere first, then roll back again.",
            )
        return None

    async def verify_undone(self, ctx: StepContext) -> Findings:
        """Read that it is gone, or only soft-deleted."""
        hsm = await target_hsm(ctx)
        if hsm is not None:
            state = hsm.provisioning_state
            return (block("hsm-deleted", f"{hsm.name} is still there: {state}"),)
        name = ctx.target.name
        deleted = find_named(await ctx.cloud.hsms.deleted(), name)
        until = f", soft-deleted until {deleted.scheduled_purge_date}" if deleted else ""
        return (ok("hsm-deleted", f"{name} is deleted{until}; drengine never purges by itself"),)

    async def undo(self, ctx: StepContext) -> Operation | JsonObject:
        """Soft-delete the HSM that this run created."""
        hsm = await our_target(ctx)
        return await ctx.cloud.hsms.start_delete(hsm.resource_group, hsm.name)

    def manual(self, ctx: StepContext) -> str:
        new = requested_hsm(ctx)
        options = ["--enable-purge-protection", "true"] if new.purge_protection else []
        if not new.public_access:
            options += ["--public-network-access", "Disabled"]
        if new.network["defaultAction"] == "Deny":
            options += ["--default-action", "Deny", "--bypass", new.network["bypass"]]
        if rules := new.network.get("ipRules"):
            options += ["--network-acls-ips", *(rule["value"] for rule in rules)]
        if new.identities:
            options += ["--mi-user-assigned", *new.identities]
        return command(
            "az keyvault create --hsm-name {} -g {} -l {} --administrators {} --retention-days {}"
            " {} --tags {}",
            new.name,
            new.resource_group,
            new.location,
            new.admins,
            new.soft_delete_days,
            [*options, "--sku", new.sku],
            # without its tags the run would take the HSM for another one's
            [f"{name}={value}" for name, value in new.tags.items()],
        )


async def _users_of_target(ctx: StepContext) -> list[str]:
    """Return what uses a key of the target. Other gaps than these must not block a rollback.

    Raises:
        AzureError: a managed instance can't be read, and the run may have switched it.
    """
    found = await users_of(ctx, ctx.target, roles=False)
    instances = {one.id.lower() for one in found.listed}
    if ctx.where.subscription.lower() in found.unlisted:
        instances.add(instances_path(ctx.where.subscription))
    if not found.names and (unread := sorted(instances & found.errors.keys())):
        raise found.errors[unread[0]]
    # The run may have linked keys to a planned instance that has been stopped since.
    planned = {
        member["id"] for group in ctx.plan.get("groups") or () for member in group["members"]
    }
    stopped = [one.name for one in found.listed if one.is_stopped and one.id in planned]
    return found.names or [f"SQL managed instance {name} (stopped)" for name in stopped]


def _delete_command(hsm: HsmResource) -> str:
    return command("az keyvault delete --hsm-name {} -g {}", hsm.name, hsm.resource_group)


def is_newer(hsm: HsmResource, created_at: object) -> bool:
    """Whether an HSM was created after the run's own one of its name, which is gone then.

    Names are unique. Where one of the times isn't known, it counts as the same HSM.
    """
    made_ms, found_ms = instant_ms(created_at), instant_ms(hsm.created_at)
    return made_ms is not None and found_ms is not None and found_ms > made_ms + SAME_MS


def hsm_outputs(hsm: HsmResource) -> dict[str, Any]:
    """Return what later steps may use of an HSM."""
    found = {"id": hsm.id, "uri": hsm.uri, "name": hsm.name, "location": hsm.location}
    return {**found, "created_at": hsm.created_at}


CREATE = CreateHsm(
    ActionSpec(
        name=CREATE_ACTION,
        title="Create the target HSM",
        parameters=(
            Parameter("name", "name of the new HSM", is_input="target_hsm", type="string"),
            Parameter(
                "resource_group", "where it is placed", is_input="resource_group", type="string"
            ),
            Parameter("location", "Azure region", type="string"),
            Parameter("purge_protection", "cannot be undone; SQL MI demands it", type="bool"),
            Parameter(
                "soft_delete_days",
                "retention after a delete; the source's where absent",
                required=False,
                type="int",
            ),
            Parameter("sku", "as the inventory has it where absent", required=False, type="string"),
            Parameter(
                "admins",
                "further initial administrators (object ids)",
                required=False,
                type="string_list",
            ),
            Parameter(
                "public_access",
                "false where it is to be closed to the public",
                required=False,
                type="bool",
            ),
            Parameter(
                "only_from",
                "IPv4 addresses or ranges for which alone the firewall is open",
                required=False,
                type="string_list",
            ),
            Parameter(
                "trusted_services",
                "with only_from: whether trusted Azure services pass the firewall, too",
                required=False,
                type="bool",
            ),
            Parameter(
                "firewall",
                "networkAcls and publicNetworkAccess, instead of the three parameters above",
                required=False,
                type="object",
            ),
            Parameter("tags", "in addition to the source's tags", required=False, type="object"),
            Parameter(
                "identity",
                "user-assigned identity that reaches the storage",
                required=False,
                type="string",
            ),
            Parameter(
                "further_identities",
                "other user-assigned identities; one that can't be read is left out",
                required=False,
                type="string_list",
            ),
        ),
        outputs=("id", "uri", "name", "location", "created_at"),
        repeat=Repeat.BY_NAME,
        rest="PUT Microsoft.KeyVault/managedHSMs/{name}",
        quiet_ms=120_000,
        look_gap_ms=30_000,
        poll_ms=20_000,
        settle_ms=300_000,
        timeout_ms=5_400_000,
        expected_ms=900_000,
        expected_source="recorded creates took 6 to 21 minutes",
        shortest_ms=360_000,
        longest_ms=1_260_000,
        recovers=True,
        creates=("target_hsm",),
        irreversible=Irreversible(
            "an HSM with purge protection can't be purged, and is billed until its retention ends",
            when="purge_protection",
        ),
        needs=Needs(("target_hsm", "resource_group")),
        reads=("inventory", "own_target", "source_hsm", "sqlmi.groups"),
        # It first looks for a soft-deleted HSM of the same name, which is in no resource group.
        permissions=Permissions(
            hsm_resource=("Microsoft.KeyVault/managedHSMs/write",),
            subscription=("Microsoft.KeyVault/deletedManagedHsms/read",),
            identity=("Microsoft.ManagedIdentity/userAssignedIdentities/assign/action",),
        ),
        tags_target=True,
    )
)


ACTIONS: Final = (CREATE,)
