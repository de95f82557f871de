"""Read the calls of unverified people from the kit.

Anyone who can write to the kit can add such calls. So only a limited number is read, and a bad one
is ignored without counting as a damaged file of the kit.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import groupby, islice
from typing import Final

from drengine.app.kit.journals import kit_runs, newest_head
from drengine.app.kit.kit import Kit
from drengine.app.kit.open_work import ACCEPT, OpenWork
from drengine.evidence.report.readiness import Acceptable
from drengine.kit.call import UNVERIFIED_CALLS, Call, Stage, caller_folder, read_unverified_call
from drengine.model.runbook import RunClass
from drengine.model.times import DAY_MS
from drengine.model.unverified import how_to_sign
from drengine.shell import command

_MAX_NAMES: Final = 5_000
_MAX_CALLERS: Final = 50
_MAX_FILES_OF_CALLER: Final = 10
_UNSIGNED_MS: Final = 30 * DAY_MS
"""A run that is never signed, such as one on a lost machine, isn't reported for longer."""


def unverified_calls(kit: Kit, run: str = "") -> list[Call]:
    """Return each key's current call for a root run, or for all runs; the newest first."""
    folder = f"{UNVERIFIED_CALLS}/{run}" if run else UNVERIFIED_CALLS
    listed = _by_caller(islice(kit.names(folder), _MAX_NAMES))
    # A file's name counts down, so this order has the callers with the newest calls first.
    newest = sorted(listed, key=lambda caller: listed[caller][0].rpartition("/")[2])
    # This machine keeps only confirmed and carried calls, and no flood may hide those.
    kept = _by_caller(kit.local.files.names(folder))
    callers = dict.fromkeys((*kept, *newest[:_MAX_CALLERS]))
    calls = (_first_valid(kit, listed.get(caller) or kept[caller]) for caller in callers)
    return sorted(filter(None, calls), key=lambda call: -call.at_ms)


def _by_caller(names: Iterable[str]) -> dict[str, list[str]]:
    groups = groupby(names, lambda name: name.rpartition("/")[0])
    return {caller: list(files) for caller, files in groups}


def newest_call_by(kit: Kit, run: str, keyid: str) -> Call | None:
    """Return the current call that one unverified key has signed for a root run."""
    return _first_valid(kit, kit.names(caller_folder(run, keyid)))


def confirmed_calls(kit: Kit, run: str = "") -> list[Call]:
    """Return those of `unverified_calls` whose key two admitted people have approved a gate for."""
    return [call for call in unverified_calls(kit, run) if not call.needs_code]


def keep_carried_call(kit: Kit, data: bytes) -> Call:
    """Read a carried call, and keep it in this machine's copy of the kit.

    Raises:
        ValueError: says why it doesn't count.
    """
    name, call = read_unverified_call(data, kit.id, kit.content.people, kit.home.clock().now_ms())
    kit.local.keep(name, data)
    return call


def unsigned_calls(kit: Kit) -> list[Call]:
    """Return the newest confirmed call of each incident whose journal no operator has signed."""
    newest: dict[str, Call] = {}
    for call in confirmed_calls(kit):
        if call.run_class == RunClass.INCIDENT:
            newest.setdefault(call.run, call)
    return [call for call in newest.values() if not _is_signed(kit, call)]


def _is_signed(kit: Kit, call: Call) -> bool:
    # After a take-over, the kit still has the earlier copy that the first operator signed.
    heads = (newest_head(kit, listed) for listed in kit_runs(kit, call.run))
    return any(head.is_over or head.at_ms >= call.at_ms for head in heads)


def _recent_unsigned_calls(kit: Kit) -> list[Call]:
    since_ms = kit.home.clock().now_ms() - _UNSIGNED_MS
    return [call for call in unsigned_calls(kit) if call.at_ms >= since_ms]


def reported_calls(kit: Kit) -> list[Call]:
    """Return those of `unsigned_calls` that are recent, and that no operator has accepted."""
    recent = _recent_unsigned_calls(kit)
    accepted = OpenWork.read(kit).accepted if recent else {}
    return [call for call in recent if acceptance_key(call) not in accepted]


def acceptance_key(call: Call) -> str:
    """Return what an acceptance is bound to. That of an open run doesn't cover its success."""
    return f"{Stage.RECOVERED} {call.run}" if call.stage == Stage.RECOVERED else call.run


def describe_unsigned(call: Call) -> str:
    """Return who has driven the run of a confirmed call, and what has become of it."""
    caller = call.unverified
    name, approvers = (caller.name, caller.confirmed_by) if caller else (call.operator, ())
    text = (
        f"{name} has driven the incident {call.run} without an operator's key,"
        f" approved by {' and '.join(approvers)}"
    )
    if call.stage == Stage.RECOVERED and caller and caller.target:
        return f"{text}. It has put {caller.target} into service"
    return f"{text}. It has ended without a recovery" if call.stage == Stage.ENDED else text


def unsigned_findings(kit: Kit) -> list[Acceptable]:
    """Return a finding for each recent incident that no operator has signed, accepted or not."""
    return [_finding(call) for call in _recent_unsigned_calls(kit)]


def _finding(call: Call) -> Acceptable:
    text = f"{describe_unsigned(call)}. No operator has signed its journal"
    if call.stage != Stage.ENDED:
        text += ", so the daily check can't follow it to a new HSM"
    return Acceptable(
        "unsigned-journal",
        text,
        how_to_sign(call.run, call.unverified.name if call.unverified else call.operator),
        stops=True,
        since_ms=call.at_ms,
        id=call.run,
        key=acceptance_key(call),
        until="its journal is signed" if call.stage == Stage.RECOVERED else "it recovers the HSM",
        offer="If it is abandoned, or its machine is lost:",
    )


def unsigned_incidents(kit: Kit) -> Iterator[tuple[str, str, str]]:
    """Yield the id, a description and the remedy of each incident that no operator has signed."""
    for finding in map(_finding, reported_calls(kit)):
        yield finding.id, finding.message, finding.remedy(command(ACCEPT, finding.id))


def open_recovery_times(kit: Kit, hsm: str) -> list[int]:
    """Return when each open recovery of an HSM began, with or without an operator's key.

    For an unverified person that is when two people confirmed them, which they can't move.
    """
    work, name = OpenWork.read(kit), hsm.lower()
    times_ms = [incident.open_ms for incident in work.incidents(hsm)]
    for call in unsigned_calls(kit):
        caller = call.unverified
        if caller is None or call.stage != Stage.RECOVERING:
            continue
        hsms = (caller.source, caller.target)
        if name in hsms and work.is_pending(call.run, hsms, caller.confirmed_ms):
            times_ms.append(caller.confirmed_ms)
    return times_ms


def _first_valid(kit: Kit, names: Iterable[str]) -> Call | None:
    people, now_ms = kit.content.people, kit.home.clock().now_ms()
    for name in islice(names, _MAX_FILES_OF_CALLER):
        with suppress(ValueError):
            data = kit.unverified(name) or b""
            signed_name, call = read_unverified_call(data, kit.id, people, now_ms)
            if signed_name != name:
                continue
            if not call.needs_code:
                kit.local.keep(name, data)
            return call
    return None
