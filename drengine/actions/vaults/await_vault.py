"""Wait until people have repaired what a vault's run can't, and revalidate SQL Database servers."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from drengine.actions.access.read_access import with_validations
from drengine.actions.action import (
    Absent,
    Action,
    Present,
    ProbeResult,
    ReadAction,
    StepContext,
    Verified,
    probe_recorded_operation,
)
from drengine.actions.key_use.stopped_instances import instance_as_consumer
from drengine.actions.sql.key_access import advise_people
from drengine.actions.sql.protectors import GROUP_INPUT, REVALIDATION_MS
from drengine.actions.sql.restore_access import WaitingInProcess
from drengine.actions.vaults.diagnose_vault import (
    NEEDS_VAULT,
    list_planned_consumers,
    read_chains,
    recover_command,
    vault_in,
)
from drengine.actions.vaults.vault_operator import advise_on_access
from drengine.common.canonical_json import JsonObject
from drengine.common.errors import AzureError, DrError
from drengine.common.gather import AT_ONCE
from drengine.common.shell import command
from drengine.common.traits import Trait
from drengine.engine.state.operations import Operation, OperationStatus
from drengine.estate.access.chain import AccessCause, AccessChain, CauseKind, Diagnosis, Link
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.reading import AccessReading, Barrier, key_name
from drengine.estate.api_versions import SQL
from drengine.estate.azure_error_codes import revalidation_retry_ms
from drengine.estate.azure_resources import Consumer
from drengine.estate.consumers.kinds import SQL_SERVER
from drengine.runbook.types.catalogue import ActionSpec, Needs, Parameter, Permissions, Repeat
from drengine.runbook.types.findings import block, ok

_RULE: Final = "vault-repair"
_KEY_FIRST: Final = "First let the run check the key, because Azure tests it with a new identity."
_NOT_APPROVED: Final = (
    "No approval covers this, so ask the security officer first whether it is intended."
)


def wait_for_people(obstacles: Sequence[tuple[AccessCause, str]]) -> DrError:
    """Return the wait for some causes, each with who must do what. The run then continues."""
    problems = "; ".join(dict.fromkeys(cause.text for cause, _ in obstacles[:3]))
    # Azure tests the key when an identity is attached, so that comes last.
    ordered = sorted(obstacles, key=lambda pair: pair[0].link is Link.IDENTITY)
    advice = list(dict.fromkeys(line for _, line in ordered))[:AT_ONCE]
    wait = WaitingInProcess(f"the run waits for people: {problems}", hint="\n".join(advice))
    return wait.with_traits(Trait.PLANNED_WAIT)


async def require_access(ctx: StepContext, consumers: Iterable[Consumer] | None = None) -> None:
    """Diagnose some consumers, by default all, with key validations; see `require_no_cause`."""
    reading = await with_validations(ctx.cloud, await read_chains(ctx, consumers))
    await require_no_cause(ctx, reading)


async def require_no_cause(ctx: StepContext, reading: AccessReading) -> None:
    """Check that no link is broken now.

    Raises:
        Waiting: people must remove a cause.
    """
    obstacles = []
    for cause in diagnose(reading).causes:
        if not cause.is_past:
            obstacles += [
                (cause, line) for line in await _advise_on_unread_keys(ctx, reading, cause)
            ]
            warning = f"{_NOT_APPROVED}\n" if cause.repair or cause.link is Link.HSM else ""
            obstacles.append((cause, warning + advise_people(cause)))
    if obstacles:
        raise wait_for_people(obstacles)


async def _advise_on_unread_keys(
    ctx: StepContext, reading: AccessReading, cause: AccessCause
) -> list[str]:
    """Return the grants that show whether Azure would refuse a new identity for its key's sake."""
    vault = vault_in(reading).live
    if vault is None or cause.kind is not CauseKind.IDENTITY_DELETED:
        return []
    lines = []
    for access in (access for access in reading.consumers if access.resource in cause.consumers):
        unread = reading.find_key(access.key_in_use).unread
        if unread and unread.barrier is Barrier.ROLE:
            grant = await advise_on_access(ctx, reading, vault, key_name(access.key_in_use), "list")
            lines.append(f"{_KEY_FIRST} {grant}")
    return lines


class AwaitInstances(ReadAction):
    """Wait until no link from a group's instances to their keys in the vault is broken."""

    async def start(self, ctx: StepContext) -> JsonObject:
        members = ctx.values["group"]["members"]
        instances = [instance_as_consumer(member["id"], "") for member in members]
        await require_access(ctx, instances)
        return {}

    async def verify(self, ctx: StepContext) -> Verified:
        del ctx
        return Verified((ok(_RULE, "no link to the key is known to be broken"),))

    def manual(self, ctx: StepContext) -> str:
        return f"{recover_command(ctx)} --new --out plan.json"


class RevalidateServers(Action):
    """Revalidate the key of each SQL Database server that has inaccessible databases.

    Source: POST {server}/encryptionProtector/current/revalidate.
    """

    stays = "databases need their key"

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Return `Absent` if a server can be revalidated; a broken one delays no other."""
        if ctx.before.get("server") not in _list_asked_servers(ctx):
            probed = await probe_recorded_operation(ctx, self)
            if probed:
                return probed
        reading = await _read_servers(ctx)
        if reading and _list_due(diagnose(reading)):
            return Absent("a server has inaccessible databases")
        if reading:
            await require_no_cause(ctx, reading)
        return Present({}, "no server has an inaccessible database")

    async def before(self, ctx: StepContext) -> JsonObject:
        due = _list_due(await _diagnose_servers(ctx))
        return {"server": due[0].consumer.id} if due else {}

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        server = ctx.before.get("server")
        try:
            return (await ctx.cloud.consumers.start_revalidate(server) if server else None) or {}
        except AzureError as error:
            retry_ms = revalidation_retry_ms(error.service_code, error.status)
            if retry_ms:
                error.transient, error.patience_seconds = True, retry_ms / 1000
            raise

    async def poll(self, ctx: StepContext, operation: Operation) -> OperationStatus:
        status = await super().poll(ctx, operation)
        return replace(status, patience_ms=revalidation_retry_ms(status.error_code))

    async def verify(self, ctx: StepContext) -> Verified:
        """Block until the last server's databases are accessible; continue if others aren't."""
        server = ctx.before.get("server")
        down = [
            chain for chain in (await _diagnose_servers(ctx)).chains if chain.access.inaccessible
        ]
        for chain in down:
            if chain.consumer.id == server and not chain.is_broken:
                return Verified(
                    (block(_RULE, f"{chain.consumer.name} has inaccessible databases"),)
                )
        text = "further servers need it" if down else "no server has an inaccessible database"
        asked = [*_list_asked_servers(ctx), *filter(None, [server])]
        return Verified((ok(_RULE, text),), {"asked": asked}, more=bool(down))

    def manual(self, ctx: StepContext) -> str:
        path = f"{ctx.before.get('server', 'SERVER_ID')}/encryptionProtector/current/revalidate"
        return command("az rest --method post --url {}", SQL.printed_url(path))


def _list_asked_servers(ctx: StepContext) -> Sequence[str]:
    servers: Sequence[str] = ctx.outputs.get(ctx.step, {}).get("asked", ())
    return servers


async def _read_servers(ctx: StepContext) -> AccessReading | None:
    servers = [user for user in list_planned_consumers(ctx) if user.type == SQL_SERVER]
    return await read_chains(ctx, servers) if servers else None


async def _diagnose_servers(ctx: StepContext) -> Diagnosis:
    reading = await _read_servers(ctx)
    return diagnose(reading) if reading else Diagnosis()


def _list_due(diagnosis: Diagnosis) -> list[AccessChain]:
    """Return the servers with inaccessible databases whose links aren't broken now."""
    present = [cause for cause in diagnosis.causes if not cause.is_past]
    broken = {consumer.id for cause in present for consumer in cause.consumers}
    down = (chain for chain in diagnosis.chains if chain.access.inaccessible)
    return [chain for chain in down if chain.consumer.id not in broken]


ACTIONS: Final = (
    AwaitInstances(
        ActionSpec(
            name="keyvault.await_access",
            title="Wait until a group's instances can use their keys in a vault",
            parameters=(GROUP_INPUT, Parameter("vault_id", "the vault's id", type="string")),
            repeat=Repeat.READ,
            rest="POST {mi}/validateAzureKeyVaultEncryptionKey",
            expected_ms=10_000,
            brings_key_back=True,
            recovers=True,
            needs=Needs(("target_vault",)),
            reads=("keyvault.consumers",),
        )
    ),
    RevalidateServers(
        ActionSpec(
            name="keyvault.revalidate_servers",
            title="Revalidate the key of the SQL Database servers that use a vault",
            repeat=Repeat.HARMLESS,
            rest="POST {server}/encryptionProtector/current/revalidate",
            quiet_ms=60_000,
            changes_roles=True,
            settle_ms=REVALIDATION_MS,
            timeout_ms=REVALIDATION_MS,
            expected_ms=10_000,
            recovers=True,
            needs=NEEDS_VAULT,
            permissions=Permissions(
                other=("Microsoft.Sql/servers/encryptionProtector/revalidate/action",)
            ),
        )
    ),
)
