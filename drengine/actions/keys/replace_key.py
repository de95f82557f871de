"""Replace a key that is compromised: make a new version, and let it protect every instance."""

from __future__ import annotations

from typing import Final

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
from drengine.actions.backups.living import living_hsm
from drengine.actions.key_use.instances import PRIMARY, SECONDARY, roles_for_writes, short_name
from drengine.actions.key_use.losing import Retiring
from drengine.actions.keys.retiring import observe_use
from drengine.actions.lookup.target import instance_key_name
from drengine.actions.lookup.target_keys import why_unusable
from drengine.actions.sql.protectors import GROUP_INPUT, no_longer_rotating
from drengine.errors import GuardError
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import ActionSpec, Needs, Parameter, Permissions, Repeat
from drengine.model.cloud import REPLICATED_MS, KeyVersion, Operation, expiry_after, expiry_text
from drengine.model.findings import block, ok
from drengine.model.gather import each
from drengine.model.times import utc_seconds
from drengine.shell import command, new_version_command

_STAYS: Final = "databases may be encrypted with the new version already"


async def _new_version(ctx: StepContext, going: Retiring) -> KeyVersion | None:
    """Return the newest version that stays and can be used; None where there is none."""
    there = await ctx.cloud.hsm(going.hsm.uri).versions(going.key)
    usable = [v for v in there if not why_unusable(v, ctx.now_ms)]
    newest = max(reversed(usable), key=lambda one: one.created or 0, default=None)
    return None if newest is None or newest.version in going.versions else newest


async def _until_replicated_ms(ctx: StepContext, key: KeyVersion) -> int:
    """Return how long a second region may still lack a version; 0 where there is no such region."""
    hsm = await living_hsm(ctx)
    left_ms = 1000 * (key.created or 0) + REPLICATED_MS - ctx.now_ms
    return max(left_ms, 0) if hsm.regions else 0


class NewVersion(Action):
    """Make a new version of the key, if an instance or another consumer needs one.

    Source: POST /keys/{name}/create.
    """

    stays = _STAYS

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Look for a newer version; who made it does not matter."""
        if new := await _new_version(ctx, Retiring.of(ctx, ctx.plan["retiring"])):
            return Present({}, f"there is the version {new.version}")
        use = await observe_use(ctx)
        if not (use["protects"] or use["consumers"]):
            return Present({}, "nothing needs one")
        return Absent("no version stays")

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        """POST the new version, with the same validity period as the newest one.

        Raises:
            GuardError: the key is gone.
        """
        going = Retiring.of(ctx, ctx.plan["retiring"])
        data = ctx.cloud.hsm(going.hsm.uri)
        newest = await data.newest(going.key)
        if newest is None:
            raise GuardError(
                f"{going.hsm.name} has no key {going.key} now; nothing was sent",
                hint=command(
                    "If it was deleted: az keyvault key recover --hsm-name {} -n {}   then:"
                    " drengine resume {}",
                    going.hsm.name,
                    going.key,
                    ctx.root,
                ),
            )
        await data.add_version(newest, expiry_after(newest.validity_seconds, ctx.now_ms))
        return {}

    async def verify(self, ctx: StepContext) -> Verified:
        """Read the new version, and wait until each region of the HSM has it."""
        if new := await _new_version(ctx, Retiring.of(ctx, ctx.plan["retiring"])):
            text = f"the new version is {new.version}"
            if new.exp is not None:
                text += f", which expires at {utc_seconds(1000 * new.exp)}"
            if left_ms := await _until_replicated_ms(ctx, new):
                found = block("new-version", f"{text}; the second region has it within six minutes")
                return Verified((found,), again_ms=left_ms, watches=True)
            return Verified((ok("new-version", text),))
        if ctx.sends:
            return Verified((block("new-version", "the new version is not listed yet"),))
        return Verified((ok("new-version", "nothing needs one"),))

    def manual(self, ctx: StepContext) -> str:
        plan = ctx.plan["retiring"]
        expires = expiry_text(plan.get("validity_seconds"), ctx.now_ms)
        return new_version_command(ctx.target.name, plan["key"], expires)


class ReplaceProtector(Action):
    """Let the new version protect a group: link it on each member, then switch the secondary first.

    One request a send. Source: PUT {mi}/keys/{name}, PUT {mi}/encryptionProtector/current.
    """

    stays = _STAYS

    async def _next(self, ctx: StepContext) -> JsonObject:
        """Return what is left to do first; nothing where no member needs what goes."""
        going = Retiring.of(ctx, ctx.values["retiring"])
        roles = await roles_for_writes(ctx, ctx.values["group"])
        members = [roles[role] for role in (SECONDARY, PRIMARY) if roles.get(role)]
        protectors = await each(ctx.cloud.sql.protector, members)
        using = {
            member: protector
            for member, protector in zip(members, protectors, strict=True)
            if going.protects(protector.uri)
        }
        if not using:
            return {}
        first, protector = next(iter(using.items()))
        new = await _new_version(ctx, going)
        if new is None:
            raise GuardError(
                f"{short_name(first)}: the key {going.key} has no new version; nothing was sent",
                hint=command("drengine resume {}   # once there is one", ctx.root),
            )
        kid = f"{going.hsm.uri}keys/{going.key}/{new.version}"
        name = instance_key_name(kid)
        for member, rows in zip(members, await each(ctx.cloud.sql.keys, members), strict=True):
            if name.lower() not in {row.name.lower() for row in rows}:
                return {"instance": member, "name": name, "link": kid}
        rotates = {"rotates": True} if protector.auto_rotation else {}
        return {"instance": first, "name": name, **rotates}

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Read protectors and rows, and whether the instance is busy."""
        if known := await known_operation(ctx, self):
            return known
        if not (left := await self._next(ctx)):
            return Present({}, "no member needs what goes")
        if busy := await ctx.cloud.sql.busy(left["instance"]):
            return Busy(f"{short_name(left['instance'])} is busy: {', '.join(busy)}", 15_000)
        return Absent(f"{short_name(left['instance'])} still needs what goes")

    async def before(self, ctx: StepContext) -> JsonObject:
        """Name the row that is linked, or that becomes the protector."""
        return await self._next(ctx)

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        if not (todo := ctx.before):
            return {}
        if kid := todo.get("link"):
            return await ctx.cloud.sql.put_key(todo["instance"], todo["name"], kid)
        return await ctx.cloud.sql.put_protector(todo["instance"], todo["name"])

    async def verify(self, ctx: StepContext) -> Verified:
        left, name = await self._next(ctx), ctx.values["group"]["name"]
        if left and left == ctx.before:
            text = f"{short_name(left['instance'])} does not have {left['name']} yet"
            return Verified((block("new-protector", text),))
        text = f"{name}: {'more is to be done' if left else 'no member needs what goes'}"
        stopped = [no_longer_rotating(ctx.before["instance"])] if ctx.before.get("rotates") else []
        return Verified((ok("new-protector", text), *stopped), more=bool(left))

    def manual(self, ctx: StepContext) -> str:
        return "\n".join(
            command(
                "az sql mi key create -g {} --mi {} -k KEY_ID && az sql mi tde-key set -g {} --mi"
                " {} -t AzureKeyVault -k KEY_ID",
                *(member["resource_group"], member["name"]) * 2,
            )
            for member in reversed(ctx.values["group"]["members"])
        )


NEW_VERSION: Final = NewVersion(
    ActionSpec(
        name="key.new_version",
        title="Make a new version of the key",
        in_production="creates a key version",
        repeat=Repeat.HARMLESS,
        rest="POST /keys/{name}/create",
        quiet_ms=30_000,
        settle_ms=600_000,
        expected_ms=5_000,
        needs=Needs(("target_hsm", "key.retiring")),
        reads=("inventory",),
        permissions=Permissions(inside_hsm=("keys/create", "keys/read/action")),
    )
)
REPLACE_PROTECTOR: Final = ReplaceProtector(
    ActionSpec(
        name="key.replace_protector",
        title="Let the new version of the key protect the group",
        in_production="switches TDE protectors",
        parameters=(
            GROUP_INPUT,
            Parameter("retiring", "what goes, as the plan found it", type="object"),
        ),
        repeat=Repeat.BY_NAME,
        rest="PUT {mi}/keys/{name} and {mi}/encryptionProtector/current",
        quiet_ms=120_000,
        look_gap_ms=30_000,
        poll_ms=10_000,
        settle_ms=600_000,
        expected_ms=220_000,
        expected_source="recorded: 107 s for each instance",
        needs=Needs(("target_hsm",)),
        permissions=Permissions(
            instances=(
                "Microsoft.Sql/managedInstances/keys/write",
                "Microsoft.Sql/managedInstances/encryptionProtector/write",
            )
        ),
    )
)

ACTIONS: Final = (NEW_VERSION, REPLACE_PROTECTOR)
