"""Revalidate the key of a consumer whose row of `KINDS` has `is_revalidated`.

After the auto-heal window, a SQL Database server, or a database with its own key, stays
inaccessible although its key is back. The runs for an HSM and for a vault share this request.

Source: POST {server or database}/encryptionProtector/current/revalidate.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from drengine.actions.access.read_access import read_access
from drengine.actions.action import (
    Absent,
    Action,
    Present,
    ProbeResult,
    StepContext,
    Verified,
    probe_recorded_operation,
)
from drengine.actions.consumers.remedy import revalidate_command
from drengine.actions.consumers.server_databases import late_heal_task, list_not_online
from drengine.actions.key_use.instances import short_name
from drengine.actions.sql.protectors import REVALIDATION_MS
from drengine.actions.task_outputs import task_outputs
from drengine.common.addresses import NamedKeyStore
from drengine.common.canonical_json import JsonObject
from drengine.common.errors import AzureError
from drengine.common.text import format_count, format_names
from drengine.common.traits import Trait
from drengine.engine.state.operations import Operation, OperationStatus
from drengine.estate.access.chain import Link, advise_people
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.reasons import link_of_code
from drengine.estate.azure_error_codes import NEW_ROLE_MS, revalidation_retry_ms
from drengine.estate.azure_resources import Consumer, Database
from drengine.estate.consumers.database_status import (
    is_coming_online,
    is_paused,
    list_without_server_key,
)
from drengine.estate.consumers.key_validation import KeyValidation
from drengine.estate.consumers.kinds import SQL_DATABASE, as_consumer
from drengine.estate.recovery.purpose import SETS_CONSUMER_KEY
from drengine.runbook.types.catalogue import ActionSpec, Parameter, Permissions, Repeat
from drengine.runbook.types.findings import Findings, block, ok, warn

_RULE: Final = "databases"
REVALIDATE_SERVER: Final = "Microsoft.Sql/servers/encryptionProtector/revalidate/action"
REVALIDATE_DATABASE: Final = "Microsoft.Sql/servers/databases/encryptionProtector/revalidate/action"


async def send_revalidation(ctx: StepContext, consumer_id: str) -> Operation | JsonObject:
    """Ask a consumer to check its key again. A refusal that may end by itself is retried."""
    try:
        return await ctx.cloud.consumers.start_revalidate(consumer_id) or {}
    except AzureError as error:
        if retry_ms := revalidation_retry_ms(error.service_code, error.status):
            error.transient, error.patience_seconds = True, retry_ms / 1000
        raise


async def read_databases(ctx: StepContext, consumer: Consumer) -> Sequence[Database]:
    """Return a server's databases. A database with its own key is returned alone, if it exists."""
    if consumer.type != SQL_DATABASE:
        return await ctx.cloud.consumers.databases(consumer.id)
    current = await ctx.cloud.consumers.read(consumer)
    return [Database(short_name(consumer.id), current.state)] if current else []


def warn_of_paused(consumer: Consumer, databases: Sequence[Database]) -> Findings:
    """Name the paused databases, if any: their status doesn't show whether they have a key."""
    paused = [database.name for database in databases if is_paused(database.status)]
    if not paused:
        return ()
    text = f"{consumer.name}: paused, and so not checked: {format_names(paused)}"
    return (warn(_RULE, text, "Resume each, and check that it comes online."),)


class Revalidate(Action):
    """Make a consumer check its key again, if a database that uses this key is inaccessible."""

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Report `Absent` if a database is inaccessible, unless the consumer uses another HSM."""
        if operation_result := await probe_recorded_operation(ctx, self):
            return operation_result
        if await _is_on_another_hsm(ctx):
            return Present({}, "it was not switched, so there is no key to revalidate")
        inaccessible = list_without_server_key(await read_databases(ctx, _consumer(ctx)))
        if inaccessible:
            return Absent(f"{len(inaccessible)} are inaccessible")
        return Present({}, "none is down")

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        return await send_revalidation(ctx, _consumer(ctx).id)

    async def poll(self, ctx: StepContext, operation: Operation) -> OperationStatus:
        status = await super().poll(ctx, operation)
        if advice := await _advise_from_outside(ctx, status.error_code):
            # People need time for the command, and then a new role does.
            traits = (Trait.PLANNED_WAIT,)
            return replace(status, hint=advice, traits=traits, patience_ms=2 * NEW_ROLE_MS)
        return replace(status, patience_ms=revalidation_retry_ms(status.error_code))

    async def verify(self, ctx: StepContext) -> Verified:
        """Wait until no database lacks the consumer's key. More data takes longer.

        A paused database isn't awaited, but is named.
        """
        consumer = _consumer(ctx)
        if await _is_on_another_hsm(ctx):
            return Verified((warn(_RULE, f"{consumer.name} was not switched, nor revalidated"),))
        databases = await read_databases(ctx, consumer)
        if inaccessible := list_without_server_key(databases):
            count = format_count(len(inaccessible), "database is", "databases are")
            text = f"{consumer.name}: {count} inaccessible"
            return Verified((block(_RULE, text),), again_ms=30_000)
        for database in list_not_online(ctx, consumer.id, databases):
            if is_coming_online(database.status):  # the proof reports the others
                text = f"{consumer.name}: {database.name} is {database.status}"
                return Verified((block(_RULE, text),), again_ms=30_000)
        text = f"{consumer.name}: no database that uses its key is inaccessible"
        findings = (ok(_RULE, text), *warn_of_paused(consumer, databases))
        switch = ctx.by_action.get(SETS_CONSUMER_KEY)
        if ctx.sends or (switch and switch.before.get("was_inaccessible")):
            return Verified(findings, task_outputs(ctx, [late_heal_task(ctx, consumer)]))
        return Verified(findings)

    def manual(self, ctx: StepContext) -> str:
        return revalidate_command(_consumer(ctx))


def _consumer(ctx: StepContext) -> Consumer:
    return as_consumer(ctx.values["consumer"])


async def _advise_from_outside(ctx: StepContext, code: str) -> str:
    """Return the repairs to which a failed revalidation points, if this machine can't read the HSM.

    A server has neither reason codes nor a key validation, so nothing else shows such a cause.
    """
    if link_of_code(code) not in (Link.KEY, Link.ROLE) or not ctx.values.get("hsm"):
        return ""
    hsm = NamedKeyStore(str(ctx.values["hsm"]), ctx.where.hsm_suffix)
    trace = await ctx.cloud.hsms.trace(hsm.name)
    reading = await read_access(ctx.cloud, hsm, trace, [_consumer(ctx)], {}, ctx.now_ms)
    if not reading.is_shut_out:
        return ""
    refused = [replace(access, validation=KeyValidation(code)) for access in reading.consumers]
    causes = diagnose(replace(reading, consumers=tuple(refused))).causes
    return "\n".join(map(advise_people, causes))


async def _is_on_another_hsm(ctx: StepContext) -> bool:
    """Whether the step's consumer is gone, or its protector isn't on the HSM `hsm`.

    A revalidation can't help then. The result is False if the step has no parameter `hsm`.
    """
    if not ctx.values.get("hsm"):
        return False
    current = await ctx.cloud.consumers.read(_consumer(ctx))
    expected_hsm = NamedKeyStore(str(ctx.values["hsm"]), ctx.where.hsm_suffix)
    return current is None or not expected_hsm.holds(current.key_uri)


REVALIDATE: Final = Revalidate(
    ActionSpec(
        name="consumer.revalidate",
        title="Revalidate the key of a SQL Database server, or of a database with its own key",
        parameters=(
            Parameter("consumer", "the consumer, as `consumers.of` found it", type="object"),
            Parameter(
                "hsm",
                "revalidate only if the consumer's protector is on this HSM",
                required=False,
                type="string",
            ),
        ),
        repeat=Repeat.HARMLESS,
        alters=(),
        rest="POST {server or database}/encryptionProtector/current/revalidate",
        quiet_ms=60_000,
        settle_ms=REVALIDATION_MS,
        timeout_ms=REVALIDATION_MS,
        reads=("inventory",),
        expected_ms=300_000,
        recovers=True,
        permissions=Permissions(consumers=(REVALIDATE_SERVER,), optional=(REVALIDATE_DATABASE,)),
    )
)

ACTIONS: Final = (REVALIDATE,)
