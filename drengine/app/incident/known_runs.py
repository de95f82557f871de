"""Read from the index of incidents what `recover` needs to decide on its next step."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace

from drengine.app.home import Home
from drengine.app.incident.index import Index, open_index, read_copies
from drengine.app.kit.kit import Kit
from drengine.app.status.planned import UNREADABLE
from drengine.app.status.recoveries import Kind, KnownRun
from drengine.app.status.result import read_facts
from drengine.app.status.run_marks import is_not_followed, unsigned_starter
from drengine.app.status.view import read_run
from drengine.model.follow_up import still_unwanted
from drengine.model.recorded_text import late_inputs


def known_runs(home: Home, kit: Kit | None, run_class: str) -> list[KnownRun]:
    """Return the incidents' runs of one class, with their state, from this machine and the kit.

    Open runs that an operator has accepted as abandoned are left out.
    """
    runs = []
    with open_index(home, read_copies(kit, run_class) if kit else None) as index:
        for line in index.copies.describe_unreadable():
            if kit:
                kit.reporter.notice_once(line, f"⚠ {line}")
        for known in index.runs:
            if (known.run_class, known.is_lab) != (run_class, home.lab is not None):
                continue
            if known.is_given_up:
                continue
            if not known.target:
                continue
            # In an outage, a run that can't be imported must not keep a new one from starting.
            can_import = kit and not kit.problem
            if known.is_here or can_import:
                with suppress(*UNREADABLE):  # nor must an unreadable one
                    runs.append(_with_current_state(index, known))
    return [known for known in runs if known.is_over or known.run not in index.copies.accepted]


def _with_current_state(index: Index, known: KnownRun) -> KnownRun:
    view = read_run(index.store, known.run)
    if known.is_here and index.is_elsewhere(known.run):  # the journal here stays open
        return replace(known, is_over=False, is_abandoned=False, has_moved=known.is_over)
    protection = view.protection
    return replace(
        known,
        accepted=frozenset(still_unwanted(view.root)),
        has_moved=known.is_here and not known.is_over and bool(view.root.handed_to),
        is_protected=bool(
            protection and (protection.is_protected or protection.lacks_only_signature)
        ),
        unreadable_run=index.newer_unreadable_run(known.run),
        is_unsigned=unsigned_starter(index.store, known.run) is not None
        or is_not_followed(index.store, known.run),
        late={inputs["source_hsm"].lower(): inputs for inputs in late_inputs(view.work_left)},
    )


def read_lost_copies(home: Home, runs: Iterable[KnownRun]) -> tuple[set[str], int]:
    """Return the secondary databases that a recovery left inaccessible, and when it ended.

    The names are `instance/database`, in lower case. The runs that switch late instances count as
    part of the recovery.
    """
    names: set[str] = set()
    ended_ms = 0
    with home.open(only_reads=True) as store:
        for known in runs:
            if known.kind is Kind.PROTECTION or not (known.is_here and known.is_over):
                continue
            view = read_run(store, known.run)
            facts = read_facts(store, view.root_run, view.states)
            names |= {name.lower() for name in facts.lost_copies}
            ended_ms = max(ended_ms, facts.last.at_ms)
    return names, ended_ms


def read_left_without_key(home: Home, recovery: KnownRun) -> set[str] | None:
    """Return the lower-case ids of the consumers that a recovery left without their key.

    Returns None if the recovery didn't check its consumers.
    """
    with home.open(only_reads=True) as store:
        view = read_run(store, recovery.run)
        users = read_facts(store, view.root_run, view.states).users
    return None if users is None else {consumer.id.lower() for consumer in users.without_key}
