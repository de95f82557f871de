"""Read the calls of unverified people from the kit.

Anyone who can write to the kit can add such calls. So only a limited number is read, and a bad one
is ignored without counting as a damaged file of the kit.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import groupby, islice
from typing import Final

from drengine.app.kit.journals import kit_runs
from drengine.app.kit.kit import Kit
from drengine.kit.call import Call
from drengine.kit.unverified_call import UNVERIFIED_CALLS, caller_folder, read_unverified_call
from drengine.model.runbook import RunClass
from drengine.model.times import DAY_MS
from drengine.model.unverified import how_to_sign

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


def unsigned_incidents(kit: Kit) -> Iterator[tuple[str, str, str]]:
    """Yield the id, a description and the remedy of each incident that no operator has signed."""
    since_ms = kit.home.clock().now_ms() - _UNSIGNED_MS
    for call in confirmed_calls(kit):
        caller = call.unverified
        if caller is None or call.run_class != RunClass.INCIDENT or call.at_ms < since_ms:
            continue
        if not kit_runs(kit, call.run):
            text = (
                f"{caller.name} has started the incident {call.run} without an operator's key,"
                f" approved by {' and '.join(caller.confirmed_by)}. No operator has signed its"
                " journal, so the daily check can't follow it to a new HSM"
            )
            yield call.run, text, how_to_sign(call.run, caller.name)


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
