"""Switch the protectors of SQL Managed Instances to the target HSM.

In a failover group the secondary is switched first, because the primary can only use a key that
the secondary has as well. Roles are read before each change, since they can swap at any time.
Old keys are never deleted: logs and older backups still need them.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any, Final

from drengine.actions.action import (
    Absent,
    Action,
    Busy,
    Present,
    ProbeResult,
    StepContext,
    Verified,
    known_operation,
)
from drengine.actions.key_use.instances import (
    PRIMARY,
    SECONDARY,
    instance_of,
    roles_now,
    short_name,
)
from drengine.actions.lookup.step_instance import az_instance, key_on_target, member_of
from drengine.actions.lookup.storage_facts import try_read
from drengine.actions.lookup.target import instance_key_name, is_elsewhere, kid_on
from drengine.actions.lookup.target_keys import read_target_keys
from drengine.errors import AzureError, GuardError
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import READ_ROLES, ActionSpec, Needs, Parameter, Permissions, Repeat
from drengine.model.cloud import (
    REPLICATED_MS,
    Operation,
    OperationState,
    OperationStatus,
    Protector,
    find_named,
)
from drengine.model.findings import Finding, block, ok, warn
from drengine.model.times import MINUTE_MS
from drengine.shell import command, subscription_option

_NOT_ALLOWED_WHILE_INACCESSIBLE: Final = "CMKOperationNotAllowed"
_KEY_STATE_CODES: Final = (
    "AkvKeyDeleted",
    "AkvKeyDisabled",
    "AzureKeyVaultInvalidExpirationDate",
    "AzureKeyVaultKeyDisabled",
)
_LOOKED_ONCE: Final = 2
"""Sends of a switch that was refused, and of the look at the databases after it."""

_MOST_SENDS: Final = 9
"""Sends after which a switch that is refused each time is not asked for again by itself."""


TRIES_NOTHING: Final = "this cloud offers an older API version of SQL, which cannot ask for it"
REVALIDATE: Final = (
    "In the Azure portal, open the instance, then Transparent data encryption, and choose"
    " 'Revalidate key'"
)


async def look_again(
    ctx: StepContext, instance: str, *, copies: bool
) -> Operation | dict[str, Any]:
    """Ask an instance to look at its inaccessible databases again.

    Parameters:
        copies: whether it holds those of a secondary; that they do not come back is no failure.
    """
    if not ctx.cloud.sql.tries_keys():
        return {}
    try:
        return await ctx.cloud.sql.start_reevaluate(instance) or {}
    except AzureError as error:
        if error.transient or not copies:
            raise
        return {}


class ReadRoles(Action):
    """Read the group's roles and state."""

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        roles = await roles_now(ctx, ctx.values["group"])
        return {"primary": roles[PRIMARY], "secondary": roles.get(SECONDARY, "")}

    async def verify(self, ctx: StepContext) -> Verified:
        primary = ctx.outputs[ctx.step].get("primary")
        if primary is None:  # a person marked the step as done
            return Verified((block("G01", "this run has not read the roles"),))
        return Verified((ok("G01", f"primary is {short_name(primary)}"),))

    def manual(self, ctx: StepContext) -> str:
        member, group = member_of(ctx), ctx.values["group"].get("failover_group")
        if not group:
            return command(
                "az sql mi show -g {} -n {}",
                member.get("resource_group") or "RG",
                member.get("name") or "INSTANCE",
            )
        return command(
            "az sql instance-failover-group show -g {} -l {} -n {}",
            group.get("resource_group") or "RG",
            member.get("location") or "REGION",
            group["name"],
        )


async def _moving(ctx: StepContext) -> tuple[str, Protector, str] | None:
    """Return instance, protector and next protector, None where there is none to be moved."""
    instance = await instance_of(ctx)
    if instance is None:
        return None
    protector = await ctx.cloud.sql.protector(instance)
    if is_elsewhere(ctx, protector.uri):
        return None
    keys = await read_target_keys(ctx, [protector.uri])
    return instance, protector, keys.newest(protector.uri)


class Validate(Action):
    """Ask the instance itself whether it can use the key on the target (rule I05).

    Source: POST {mi}/validateAzureKeyVaultEncryptionKey; changes nothing.
    """

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        if (moving := await _moving(ctx)) is None:
            return {}
        instance, _, kid = moving
        if not ctx.cloud.sql.tries_keys():
            return {}
        return await ctx.cloud.sql.start_validate(instance, kid) or {}

    async def poll(self, ctx: StepContext, operation: Operation) -> OperationStatus:
        """Retry a refusal of the key while a change of it may still be replicating."""
        status = await ctx.cloud.operations.poll(operation)
        if status.error_code not in _KEY_STATE_CODES:
            return status
        hsms, _ = await try_read(ctx.cloud.hsms.all())
        hsm = find_named(hsms or (), ctx.target.name)
        if hsm is None or len(hsm.all_regions) == 1:
            return status
        detail = f"{status.detail} A change of a key takes up to 6 minutes to reach both regions."
        return replace(status, detail=detail, patience_ms=REPLICATED_MS + MINUTE_MS)

    async def verify(self, ctx: StepContext) -> Verified:
        """The operation's success is the answer, where there was a key to ask for."""
        instance = await instance_of(ctx)
        if instance is None:
            return Verified((ok("I05", "the group has no such role"),))
        protector = await ctx.cloud.sql.protector(instance)
        if is_elsewhere(ctx, protector.uri):
            return Verified((ok("I05", f"{_left(instance, protector)}; nothing was asked"),))
        if not ctx.cloud.sql.tries_keys():
            text = f"whether {short_name(instance)} can use the key on the target is not known"
            return Verified((warn("I05", f"{text}: {TRIES_NOTHING}", "The switch will tell."),))
        return Verified((ok("I05", "the instance can use the key on the target"),))

    def manual(self, ctx: StepContext) -> str:
        instance = member_of(ctx).get("id") or "INSTANCE_ID"
        return (
            f'az rest --method post --url "{instance}/validateAzureKeyVaultEncryptionKey'
            f'?api-version=2025-01-01" --body \'{{"tdeKeyUri":"{key_on_target(ctx)}"}}\''
        )


class SetProtector(Action):
    """Make the key on the target the instance's protector.

    Source: PUT {mi}/encryptionProtector/current. Where the service refuses while databases
    are inaccessible, the instance is asked to look again first. No recorded response shows that
    refusal.
    """

    async def probe(self, ctx: StepContext) -> ProbeResult:
        instance = await instance_of(ctx)
        if instance is None:
            return Present({}, "the group has no such role")
        if known := await known_operation(ctx, self):
            return known
        protector = await ctx.cloud.sql.protector(instance)
        if ctx.target.holds(protector.uri):
            return Present({"key_name": protector.key_name}, "it is the protector already")
        if is_elsewhere(ctx, protector.uri):
            return Present({"key_name": protector.key_name}, _left(instance, protector))
        if busy := await ctx.cloud.sql.busy(instance):
            return Busy(f"{short_name(instance)} is busy: {', '.join(busy)}", 15_000)
        if _is_held_by_copies(ctx):
            return Present({"key_name": protector.key_name}, "its lost copies refuse the switch")
        return Absent(f"the protector is {protector.key_name}")

    async def before(self, ctx: StepContext) -> JsonObject:
        """Refuse a switch while the old version is not linked: where its link was left out, say so.

        What the switch takes away beside the key is kept: whether the key rotated by itself.
        The newest version is linked here where that is missing: it may have been made since.

        Raises:
            GuardError: the service would refuse it, at each resume.
        """
        if (moving := await _moving(ctx)) is None:
            return {}
        instance, protector, newest = moving
        if ctx.last_code == _NOT_ALLOWED_WHILE_INACCESSIBLE and ctx.sends >= _MOST_SENDS:
            raise GuardError(
                f"{short_name(instance)} accepts no new protector while databases are"
                f" inaccessible, and these stayed inaccessible: {ctx.sends} requests were sent,"
                " and no more will be",
                hint=("" if ctx.cloud.sql.tries_keys() else f"{REVALIDATE}.   ")
                + command(
                    "See why: az sql midb list -g RG --mi {}   Restore or drop them, then:"
                    " drengine resume {}",
                    short_name(instance),
                    ctx.root,
                ),
            )
        kid = kid_on(protector.uri, ctx.target.host)
        linked = {row.name.lower() for row in await ctx.cloud.sql.keys(instance)}
        if (name := instance_key_name(kid)).lower() not in linked:
            where = short_name(instance)
            raise GuardError(
                f"{where} has no key {name}: its link was left out or undone, and the switch would"
                " be refused; nothing was sent",
                hint=f"Link it manually: az sql mi key create -g RG --mi {where} -k {kid}   then: "
                + command("drengine resume {}", ctx.root),
            )
        missing = instance_key_name(newest).lower() not in linked
        return {
            **({"auto_rotation": True} if protector.auto_rotation else {}),
            **({"link": newest} if missing else {}),
        }

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        """PUT the protector; first link its key, or ask to look again, if that is missing."""
        if (moving := await _moving(ctx)) is None:
            return {}
        instance, _, newest = moving
        if link := str(ctx.before.get("link") or ""):
            return await ctx.cloud.sql.put_key(instance, instance_key_name(link), link)
        is_refused = ctx.last_code == _NOT_ALLOWED_WHILE_INACCESSIBLE
        if not is_refused or not ctx.cloud.sql.tries_keys():
            return await ctx.cloud.sql.put_protector(instance, instance_key_name(newest))
        return await look_again(ctx, instance, copies=_holds_copies(ctx))

    async def poll(self, ctx: StepContext, operation: Operation) -> OperationStatus:
        """Ask the operation's own status URL; that copies do not come back is no failure."""
        status = await ctx.cloud.operations.poll(operation)
        looked = ctx.last_code == _NOT_ALLOWED_WHILE_INACCESSIBLE and _holds_copies(ctx)
        if status.state is OperationState.FAILED and looked:
            return replace(status, state=OperationState.SUCCEEDED)
        return status

    async def verify(self, ctx: StepContext) -> Verified:
        instance = await instance_of(ctx)
        if instance is None:
            return Verified((ok("protector-on-target", "nothing to switch"),))
        protector = await ctx.cloud.sql.protector(instance)
        found = f"{short_name(instance)}: protector is {protector.key_name}"
        if is_elsewhere(ctx, protector.uri):
            return Verified((ok("protector-on-target", _left(instance, protector)),))
        if ctx.target.holds(protector.uri):
            rows = await ctx.cloud.sql.keys(instance)
            rotated = bool(ctx.before.get("auto_rotation")) and not protector.auto_rotation
            return Verified(
                (ok("protector-on-target", found), *(no_longer_rotating(instance),) * rotated),
                {"key_name": protector.key_name},
                {"protector": protector.with_row(rows).to_json()},
            )
        if _is_held_by_copies(ctx):
            advice = f"Reseed it with mhsm-protect-again, then switch it: {self.manual(ctx)}"
            text = f"{found}: SQL refuses another one while its lost copies are there"
            return Verified((warn("protector-on-target", text, advice),))
        if link := ctx.before.get("link"):
            linked = {row.name.lower() for row in await ctx.cloud.sql.keys(instance)}
            if instance_key_name(str(link)).lower() in linked:
                return Verified((ok("protector-on-target", f"{found}; {link} linked"),), more=True)
        elif ctx.last_code == _NOT_ALLOWED_WHILE_INACCESSIBLE:
            return Verified((ok("protector-on-target", f"{found}; revalidated"),), more=True)
        return Verified((block("protector-on-target", found),))

    def manual(self, ctx: StepContext) -> str:
        text = f"az sql mi tde-key set {az_instance(ctx)} -t AzureKeyVault -k {key_on_target(ctx)}"
        return text + subscription_option(member_of(ctx).get("id"))


def _holds_copies(ctx: StepContext) -> bool:
    return str(ctx.values["role"]) == SECONDARY


def _is_held_by_copies(ctx: StepContext) -> bool:
    """Whether a secondary refused again after its databases were looked at.

    Those are copies that people drop and seed again; the primary does not wait for that. It needs
    the key linked there, and no more (G02).
    """
    refused = ctx.last_code == _NOT_ALLOWED_WHILE_INACCESSIBLE
    return refused and _holds_copies(ctx) and ctx.sends > _LOOKED_ONCE


def _left(instance: str, protector: Protector) -> str:
    what = f"its protector is {protector.uri or protector.type}"
    return f"{short_name(instance)}: {what}, no key of the lost HSM, and is left as it is"


def no_longer_rotating(instance: str, kind: str = "mi") -> Finding:
    """Return that a switch has stopped a protector from rotating by itself.

    Parameters:
        kind: az's word for what has the protector: `mi` or `server`.
    """
    return warn(
        "G03",
        f"{short_name(instance)}: automatic rotation of the protector was on, and is now off",
        "If you need it, turn it on again once both members of a group use the new key: az sql"
        f" {kind} tde-key set … --auto-rotation-enabled true",
    )


GROUP_INPUT = Parameter("group", "the failover group or standalone instance", type="object")
ROLE_INPUT = Parameter("role", "Primary or Secondary", type="string")

link_spec: Final = partial(
    ActionSpec,
    repeat=Repeat.BY_NAME,
    rest="PUT {mi}/keys/{name}",
    permissions=Permissions(instances=("Microsoft.Sql/managedInstances/keys/write",)),
    quiet_ms=60_000,
    poll_ms=5_000,
    settle_ms=600_000,
    expected_ms=60_000,
    expected_source="recorded: about one second a key",
)
"""`ActionSpec` of an action that changes the key rows of an instance.

A row that was accepted is waited for that long: sent again, it would not be listed sooner.
"""

protector_spec: Final = partial(
    ActionSpec,
    parameters=(GROUP_INPUT, ROLE_INPUT),
    outputs=("key_name",),
    repeat=Repeat.BY_NAME,
    rest="PUT {mi}/encryptionProtector/current",
    permissions=Permissions(
        instances=("Microsoft.Sql/managedInstances/encryptionProtector/write",)
    ),
    quiet_ms=120_000,
    look_gap_ms=30_000,
    poll_ms=10_000,
    settle_ms=120_000,
    expected_ms=107_000,
    expected_source="recorded: 107 s",
)
"""`ActionSpec` of an action that switches the protector of an instance."""

ROLES = ReadRoles(
    ActionSpec(
        name=READ_ROLES,
        title="Read the group's roles",
        parameters=(GROUP_INPUT,),
        outputs=("primary", "secondary"),
        repeat=Repeat.READ,
        alters=(),
        rest="GET …/instanceFailoverGroups",
        expected_ms=5_000,
    )
)

VALIDATE = Validate(
    ActionSpec(
        name="sql.validate",
        title="Ask the instance whether it can use the key",
        parameters=(GROUP_INPUT, ROLE_INPUT),
        repeat=Repeat.HARMLESS,
        alters=(),
        rest="POST {mi}/validateAzureKeyVaultEncryptionKey",
        quiet_ms=30_000,
        poll_ms=5_000,
        expected_ms=30_000,
        recovers=True,
        needs=Needs(at_times=("source_hsm", "target_hsm")),
        permissions=Permissions(
            instances=("Microsoft.Sql/managedInstances/validateAzureKeyVaultEncryptionKey/action",)
        ),
        shortest_ms=0,
    )
)

SET_PROTECTOR = SetProtector(
    protector_spec(
        name="sql.set_protector",
        title="Switch the protector to the target's key",
        in_production="switches TDE protectors",
        brings_key_back=True,
        may_be_delegated=True,
        recovers=True,
        needs=Needs(at_times=("source_hsm", "target_hsm")),
        # After a refusal, it has the instance check its inaccessible databases again.
        permissions=Permissions(
            instances=(
                "Microsoft.Sql/managedInstances/encryptionProtector/write",
                "Microsoft.Sql/managedInstances/reevaluateInaccessibleDatabaseState/action",
                "Microsoft.Sql/managedInstances/keys/write",
            )
        ),
    )
)

ACTIONS: Final = (ROLES, VALIDATE, SET_PROTECTOR)
