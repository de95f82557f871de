"""Describe the repairs that a triage is about to send, with the dates of what they change."""

from collections.abc import Collection, Iterable
from typing import Final

from drengine.actions.access.approved import stored_outputs
from drengine.actions.access.found_causes import FoundCause, name_cause
from drengine.actions.action import StepContext
from drengine.common.canonical_json import JsonObject, as_record
from drengine.common.times import DAY_MS, MINUTE_MS, instant_ms
from drengine.engine.state.records import expand_excerpts
from drengine.estate.access.chain import AccessCause, ChangeKey, Link, RecoverKey
from drengine.estate.access.occurrence import DueRepair
from drengine.estate.access.reading import AccessReading, key_name
from drengine.estate.recovery.outside_work import FOUND_CAUSES

CHANGE_DATES: Final = "change_dates"
"""The member of the output `access` that maps a cause's id to its date in the first reading."""

_OWN_CHANGE_MS: Final = 2 * MINUTE_MS
"""Azure dates a change no later than this after its request, by this machine's clock."""


def list_change_dates(reading: AccessReading, causes: Iterable[AccessCause]) -> dict[str, int]:
    """Return the id of each cause that has a date -> when its key or vault last changed."""
    dates = {cause.id: _find_changed_ms(reading, cause) for cause in causes}
    return {cause_id: at_ms for cause_id, at_ms in dates.items() if at_ms}


def _find_changed_ms(reading: AccessReading, cause: AccessCause) -> int | None:
    if reading.vault and reading.vault.deleted:
        return instant_ms(reading.vault.deleted.deletion_date)
    for key in reading.keys:
        match cause.repair:
            case ChangeKey(kid) if key.version and kid.endswith(f"/{key.version.version}"):
                return 1000 * (key.version.updated or 0)
            case RecoverKey(name) if key.purge_date and key_name(key.uri) == name:
                purge_ms = instant_ms(key.purge_date)
                retention_days = reading.store.soft_delete_days if reading.store else 0
                return purge_ms and purge_ms - retention_days * DAY_MS
            case _:
                pass
    return None


def describe_repairs(
    ctx: StepContext,
    reading: AccessReading,
    due: Collection[AccessCause],
    sent: Collection[str],
    first: JsonObject | None = None,
) -> list[DueRepair]:
    """Return the repairs of some causes. `sent` has the ids of those that the step has sent.

    `first` has the first reading's `CHANGE_DATES`; by default it is the parameter `approved`.
    """
    dates = list_change_dates(reading, due)
    first_dates = (first or ctx.values.get("approved") or {}).get(CHANGE_DATES, {})
    own_until_ms = (ctx.intent_at_ms or 0) + _OWN_CHANGE_MS
    repairs = []
    for cause in due:
        # A request for the cause itself would have removed it, so only another one can explain it.
        changed_keys = {_key_of(other) for other in sent if other != cause.id}
        is_own = _key_of(cause.id) in changed_keys and dates.get(cause.id, 0) <= own_until_ms
        consumers = tuple(consumer.id for consumer in cause.consumers)
        repairs.append(
            DueRepair(
                name_cause(cause),
                cause.link,
                consumers,
                dates.get(cause.id),
                first_dates.get(cause.id),
                is_own,
                cause.id,
            )
        )
    return repairs


def _key_of(cause_id: str) -> str:
    return cause_id.partition(":")[2].partition("/")[0]


def describe_endpoint_repairs(ctx: StepContext, due_ids: Iterable[str]) -> list[DueRepair]:
    """Return the repairs that create the endpoints, DNS records or zone groups with these ids."""
    rows = expand_excerpts(stored_outputs(ctx).get(FOUND_CAUSES, []), ctx.objects.get_object)
    causes = {
        cause.resource.lower(): cause for cause in (as_record(row, FoundCause) for row in rows)
    }
    repairs = []
    for resource in due_ids:
        if cause := causes.get(resource.lower()):
            repairs.append(DueRepair(cause.subject, Link.NETWORK, (cause.consumer.id,)))
        else:
            repairs.append(DueRepair(resource.rpartition("/")[2], Link.NETWORK))
    return repairs
