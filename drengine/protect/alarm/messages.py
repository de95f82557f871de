"""Put the alarm's news into words. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from drengine.common.shell import command
from drengine.common.text import format_count, format_names
from drengine.common.times import utc_seconds
from drengine.estate.access.left_out import EXCLUDE
from drengine.estate.consumers.kinds import MANAGED_INSTANCE, SQL_SERVER
from drengine.present.outages import OutageKind, TenantOutage, name_of
from drengine.protect.alarm.state import AlarmMessage
from drengine.protect.probe.state import KeyStatus
from drengine.protect.scan.result import ScanResult

_MOST_LINES: Final = 5


def name_subject(outage: TenantOutage) -> str:
    """Return what identifies an outage from its alarm to its all-clear."""
    if outage.group:
        return f"group/{outage.name}".lower()
    return f"{'vault' if outage.store.is_vault else 'hsm'}/{outage.name}".lower()


def describe_outage(result: ScanResult, outage: TenantOutage, key: str) -> AlarmMessage:
    """Return the alarm for an outage that is new, or has spread. Its command is the screen's."""
    tenant, ids = result.tenant, {consumer.id for consumer in outage.consumers}
    lines = [f"At {utc_seconds(tenant.read_ms)}, {outage.problem}."]
    if outage.kind is OutageKind.NO_KEY:
        stores = (store for store in tenant.stores if name_of(store) == outage.store)
        every = (cause for store in stores for cause in store.diagnosis.causes)
        causes = [cause.text for cause in every if ids & {row.id for row in cause.consumers}]
        lines += [f"Cause: {cause}." for cause in causes[:_MOST_LINES]]
    has_sql = any(row.type in (MANAGED_INSTANCE, SQL_SERVER) for row in outage.consumers)
    if outage.deadline_ms:
        deadline = utc_seconds(outage.deadline_ms)
        lines.append(f"The earliest possible auto-heal deadline of SQL databases is {deadline}.")
    elif has_sql and outage.kind is OutageKind.NO_KEY:
        lines.append("SQL databases auto-heal only within 30 minutes of becoming inaccessible.")
    if has_sql and not outage.group:
        lines.append(
            "Until the key is back, don't fail over, restart or scale an instance that uses it."
            " That discards its cached key."
        )
    recover = outage.recover_command(result.exclude_accepted(outage))
    lines.append(f"To see the recovery options: {recover}")
    headline = f"Outage: {outage.problem}"
    return AlarmMessage(name_subject(outage), KeyStatus.UNUSABLE, key, headline, tuple(lines))


def describe_end(
    subject: str, key: str, at_ms: int, former: Sequence[str], accepted: Sequence[str]
) -> AlarmMessage:
    """Return the all-clear of an outage.

    Parameters:
        former, accepted: the names of its consumers that didn't get their key back.
    """
    headline = "The outage was accepted" if accepted else "The outage has ended"
    lines = [f"At {utc_seconds(at_ms)}, the scan found nothing else that is down there."]
    if accepted:
        lines.append(
            f"--ignore accepts the outage of {format_names(accepted)}. That only silences this"
            f" alarm: a repair restores their access unless it has --input {EXCLUDE}=NAME."
        )
    if former:
        lines.append(f"Deleted, stopped or on another key by now: {format_names(former)}.")
    lines.append(f"To see whether anything is left to do: {command('drengine recover')}")
    return AlarmMessage(subject, KeyStatus.USABLE, key, headline, tuple(lines))


def describe_unknown(names: Sequence[str], reasons: Sequence[str], key: str) -> AlarmMessage:
    """Return the message that consumers can't be read any more; without names, that none can."""
    headline = "No consumer of a key can be read"
    lines = []
    if names:
        headline = f"Can't tell whether {format_count(len(names), 'consumer')} can use the key"
        lines.append(f"Readable earlier, but not now: {format_names(names)}.")
    lines += [f"Not read: {reason.rstrip('.')}." for reason in reasons[:_MOST_LINES]]
    lines += [
        "The cause may be a lost region, or the network, sign-in or roles of this job.",
        "Until it is corrected, an outage of these consumers may send no alarm.",
        f"To find out, run this with your own account: {command('drengine scan')}",
    ]
    return AlarmMessage("", KeyStatus.UNKNOWN, key, headline, tuple(lines))


def describe_readable(key: str, at_ms: int) -> AlarmMessage:
    """Return the message that ends `describe_unknown`."""
    line = f"At {utc_seconds(at_ms)}, the scan could read them, or saw that they are gone."
    return AlarmMessage("", KeyStatus.USABLE, key, "The consumers can be read again", (line,))


def add_to_queue(unsent: Sequence[AlarmMessage], new: AlarmMessage) -> tuple[AlarmMessage, ...]:
    """Return the queue with a new message in place of an older one on its subject.

    A retry of the older one could arrive later, and would then be taken for the present state.
    """
    older = [row for row in unsent if row.subject == new.subject]
    if new.status is KeyStatus.USABLE:
        missed = (f"This earlier message didn't reach everyone: {row.headline}" for row in older)
        new = replace(new, lines=(*new.lines, *missed))
    return (*(row for row in unsent if row not in older), new)
