"""Read the runs that belong to recoveries, from this home and from the kit."""

from __future__ import annotations

import io
import re
import shlex
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final
from zipfile import BadZipFile, ZipFile

from drengine.app.home import Home
from drengine.app.kit.journals import CopyHead, kit_runs, part_name
from drengine.app.kit.kit import MAX_OBJECT_BYTES, Kit
from drengine.app.kit.open_work import OpenWork
from drengine.app.recover.next_action import Kind, KnownRun
from drengine.app.recover.ways import REPOINT
from drengine.app.status.result import read_facts
from drengine.app.status.unsigned_journal import unsigned_starter
from drengine.app.status.view import read_run
from drengine.errors import DrError
from drengine.evidence.facts import purpose
from drengine.journal.codec import records_of
from drengine.journal.store import JournalStore
from drengine.model.canonical import sha256_hex
from drengine.model.follow_up import still_unwanted
from drengine.model.ids import RunId, run_file_name
from drengine.model.records import Record
from drengine.model.run import RunStatus

_LATE_COMMAND: Final = re.compile(rf" plan {REPOINT} (.*?) --out late\.json")
_UNREADABLE: Final = (DrError, LookupError, ValueError, BadZipFile)
"""An unreadable earlier run must not block an incident."""


def known_runs(home: Home, kit: Kit | None, run_class: str) -> list[KnownRun]:
    """Return the runs of a class, except those that an operator has accepted as abandoned."""
    listed = kit_runs(kit) if kit else []
    heads = {one.run: one for one in listed if one.run_class == run_class and not one.is_retired}
    accepted = OpenWork.read(kit).accepted if kit else {}
    found = []
    with home.open() as store:
        for run in store.runs_beginning_with(*purpose.RECOVERY_MARKS, with_routine=False):
            with suppress(*_UNREADABLE):
                if known := _known(next(store.read(run)), home, run_class):
                    found.append(_with_state(store, known, heads.get(run)))
        for head in (one for one in heads.values() if not store.exists(one.run)):
            with suppress(*_UNREADABLE):
                if kit and (known := _known(_first_record(kit, head.run), home, run_class)):
                    found.append(replace(known, is_here=False, is_over=head.is_over))
    return [one for one in found if one.is_over or one.run not in accepted]


def _known(record: Record, home: Home, run_class: str) -> KnownRun | None:
    first: Any = record.body
    inputs, kind = first["inputs"], _kind(first)
    if not kind or (first["class"], first["cloud"]["lab"]) != (run_class, home.lab is not None):
        return None
    target = str(inputs["target_hsm"]).lower()
    source, follows = str(inputs.get("source_hsm") or target).lower(), inputs.get("recovery", "")
    name, origin = first["runbook"]["name"], purpose.origin_of(first)
    return KnownRun(record.run, kind, name, source, target, record.at_ms, follows, origin=origin)


def _kind(first: Any) -> Kind | None:
    if purpose.steps_that(first, purpose.PROVES_PROTECTION):
        return Kind.PROTECTION
    if "incident_at" not in first["inputs"]:
        return None
    if purpose.purpose_of(first) is purpose.Purpose.CATCH_UP:
        return Kind.CATCH_UP
    # A tabletop is continued like any other run, although nothing follows it.
    if purpose.needs_protection(purpose.actions_of(first), first["inputs"], ""):
        return Kind.RECOVERY
    return Kind.LATE_SWITCH if first["inputs"].get("only_instances") else None


def _with_state(store: JournalStore, known: KnownRun, head: CopyHead | None) -> KnownRun:
    view = read_run(store, RunId(known.run))
    status, state = view.root.status, view.protection
    return replace(
        known,
        accepted=frozenset(still_unwanted(view.root)),
        is_over=status.is_over,
        is_abandoned=status.is_over and status is not RunStatus.FINISHED,
        has_moved=not status.is_over and bool(view.root.handed_to or (head and head.is_over)),
        is_protected=bool(state and (state.is_protected or state.lacks_only_signature)),
        is_unsigned=unsigned_starter(store, view.root_run) is not None,
        late={one["source_hsm"].lower(): one for one in late_inputs(view.work_left)},
    )


def read_lost_copies(home: Home, runs: Iterable[KnownRun]) -> tuple[set[str], int]:
    """Return the secondary databases that a recovery left inaccessible, and when it ended.

    The names are `instance/database`, in lower case. Runs for late instances count as its part.
    """
    names, ended_ms = set[str](), 0
    with home.open(only_reads=True) as store:
        for known in runs:
            if known.kind is Kind.PROTECTION or not (known.is_here and known.is_over):
                continue
            view = read_run(store, RunId(known.run))
            facts = read_facts(store, view.root_run, view.states)
            names |= {name.lower() for name in facts.lost_copies}
            ended_ms = max(ended_ms, facts.last.at_ms)
    return names, ended_ms


def read_left_without_key(home: Home, recovery: KnownRun) -> set[str] | None:
    """Return the lower-case ids of the consumers that a recovery didn't find with their key.

    None means that it didn't check them.
    """
    with home.open(only_reads=True) as store:
        view = read_run(store, RunId(recovery.run))
        users = read_facts(store, view.root_run, view.states).users
    return None if users is None else {consumer.id.lower() for consumer in users.without_key}


def late_inputs(tasks: Iterable[str]) -> Iterator[dict[str, str]]:
    """Yield the inputs of each plan that a run's tasks ask for, to switch instances found late."""
    for found in filter(None, map(_LATE_COMMAND.search, tasks)):
        yield dict(word.split("=", 1) for word in shlex.split(found[1]) if "=" in word)


def _first_record(kit: Kit, run: RunId) -> Record:
    """Read record 0 from the oldest signed part, without downloading the whole copy."""
    sha256 = [one for one in kit.records(f"runs/{run}") if not one.is_retired][-1].body["part"]
    while True:
        data = None if kit.problem else kit.storage.read(part_name(run, sha256), MAX_OBJECT_BYTES)
        if data is None or sha256_hex(data) != sha256:
            kit.skip(f"the copy of {run}", "it can't be read, or was changed")
            raise LookupError(run)
        part = ZipFile(io.BytesIO(data))
        if not (sha256 := part.comment.decode()):
            lines = part.read(f"journals/{run_file_name(run)}").splitlines(keepends=True)
            return next(records_of(lines, run))
