"""Store the corrective actions that follow from drills and recoveries, and additions to records.

What people do on this machine is in one file of the state directory, because it outlives the run
that revealed it. An action is never removed: closing it is a change that stays in its history.

The readers also return what operators have signed in a kit, as `share_records` has last verified
it. No guard may use those. `read_acceptances`, which guards do use, reads only this machine's file.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

from drengine.common.canonical_json import canonical, parse_strict
from drengine.common.errors import InputError, InputFileError, JournalDamaged
from drengine.common.files import is_present, replace_file, write_whole
from drengine.common.ids import RunId
from drengine.common.text import decode_text, one_line
from drengine.common.times import instant_ms
from drengine.engine.journal.locks import waiting_lock
from drengine.evidence.entries import (
    ACCEPTS,
    AFTER,
    CLOSED,
    KIT,
    OPEN,
    STATES,
    Entry,
    EntryKind,
    build_actions,
    list_rows,
    long_name,
    merge_entries,
    number_of,
    read_entry,
    split_action,
    split_rows,
)
from drengine.host.home import kit_copy_folder
from drengine.runbook.types.findings import Acceptance

SCHEMA: Final = "drengine/actions/v1"
FILE: Final = "corrective.json"
_SIGNED_FILE: Final = "entries.json"
"""In the copy of a kit: its verified entries, so that a reader needn't check each signature."""
LIST_ALL: Final = "drengine actions list --all"
TEST_EVERY: Final = "test_every_ms"
RECORD_FOLDER: Final = "folder"
"""Details of a run's record: the interval between tests, and the folder of a drill."""
DRILL_SHORTFALLS: Final = "shortfalls"
"""The detail that lists why a drill has failed, whatever the verdict of its run is."""
LATE_NOTE: Final = "note"
STATED_START: Final = "incident_at"
JOINED_EVENT: Final = "event"
_ADDITIONS: Final = (LATE_NOTE, STATED_START, JOINED_EVENT)
"""The details of which every row is shown and packaged, and not only the newest."""


type _Sections = dict[str, list[dict[str, Any]]]


def read_actions(home: Path, kit_id: str = "") -> list[dict[str, Any]]:
    """Return the corrective actions of the state directory `home`, and those of its kits.

    Parameters:
        kit_id: the only kit whose actions are added to this machine's; empty for all kits.

    Raises:
        JournalDamaged: the file cannot be read; nothing was changed.
    """
    return list(build_actions(_merge(home, _read(home), kit_id)).values())


def read_own_entries(home: Path) -> list[Entry]:
    """Return what people have done on this machine, whether or not a kit has it."""
    return list(_split(_read(home)))


def _split(sections: _Sections) -> Iterator[Entry]:
    for action in sections["actions"]:
        yield from split_action(action)
    yield from split_rows(EntryKind.REVIEW, sections["reviews"])
    yield from split_rows(EntryKind.DETAIL, sections.get("details", []))


def _merge(home: Path, sections: _Sections, kit_id: str = "") -> list[Entry]:
    """Return this machine's entries with those of a kit, or of all kits.

    An action of this machine that belongs to another kit has the changes that were made there.
    """
    own, signed = list(_split(sections)), read_signed_entries(home)
    in_kit = [entry for entry in signed if kit_id in ("", entry.kit)]
    elsewhere = {entry.id for entry in own} - {entry.id for entry in in_kit}
    changed_elsewhere = (entry for entry in signed if entry.action in elsewhere)
    return merge_entries([*own, *in_kit, *changed_elsewhere])


def read_signed_entries(home: Path, kit_id: str = "") -> list[Entry]:
    """Return the entries that `keep_signed_entries` has stored for a kit, or for all kits."""
    entries: list[Entry] = []
    for file in sorted(home.glob(f"kits/*/{_SIGNED_FILE}")):
        if kit_id and file.parent != kit_copy_folder(home, kit_id):
            continue
        # A damaged file is written again from the signed records.
        with suppress(OSError, ValueError, KeyError, TypeError):
            entries += _parse_signed(file.read_bytes())
    return entries


@lru_cache(maxsize=4)  # a period's report reads them once for each event
def _parse_signed(data: bytes) -> tuple[Entry, ...]:
    return tuple(read_entry(row, **row["origin"]) for row in parse_strict(decode_text(data)))


def keep_signed_entries(home: Path, kit_id: str, entries: Sequence[Entry]) -> None:
    """Replace the stored entries of a kit with these, which the caller has verified."""
    file = kit_copy_folder(home, kit_id) / _SIGNED_FILE
    if entries != read_signed_entries(home, kit_id):
        rows = [{**entry.content, "origin": {KIT: kit_id, **entry.signature}} for entry in entries]
        replace_file(file, canonical(rows))


def read_acceptances(home: Path) -> dict[str, Acceptance]:
    """Return the readiness findings that people accepted, by the key of the acceptance.

    Without a recovery kit, an acceptance is stored as a closed corrective action. Reopening that
    action withdraws it.

    Raises:
        JournalDamaged: the file cannot be read.
    """
    accepted = {}
    for action in _read(home)["actions"]:
        if action["status"] == CLOSED and ACCEPTS in action:
            closing = action["history"][-1]
            at_ms = instant_ms(closing["at"]) or 0
            accepted[action[ACCEPTS]] = Acceptance(
                action["title"], closing["note"], action["owner"], at_ms
            )
    return accepted


def changed_tasks(home: Path) -> list[dict[str, Any]]:
    """Return the manual tasks whose status people have changed; the tasks are in the journals.

    Raises:
        JournalDamaged: the file cannot be read.
    """
    return _read(home).get("tasks", [])


def _read(home: Path) -> _Sections:
    """Return the lists `actions`, `reviews` and, if present, `tasks` and `details`.

    They are empty if the file doesn't exist yet.

    Raises:
        JournalDamaged: the file cannot be read, or is malformed.
    """
    file = home / FILE
    if not is_present(file):
        return {"actions": [], "reviews": []}
    try:
        document = parse_strict(decode_text(file.read_bytes()))
        sections = {"actions": document["actions"], "reviews": document.get("reviews", [])}
        sections |= {name: document[name] for name in ("tasks", "details") if name in document}
        return {name: [dict(row) for row in rows] for name, rows in sections.items()}
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise JournalDamaged(f"reading {file}: {error}") from None


def open_action(
    home: Path, fields: Mapping[str, str], at: str, *, by: str = "", kit_id: str = ""
) -> dict[str, Any]:
    """Store a new corrective action under an id that none known here has, and return it.

    Parameters:
        kit_id: the kit to which it belongs; empty if there is none, or if its run tells.

    Raises:
        InputFileError: the file cannot be written.
        JournalDamaged: the file cannot be read.
    """
    with _edit_file(home) as sections:
        known = build_actions(_merge(home, sections)).values()
        number = max(map(number_of, known), default=0) + 1
        opening = {"at": at, "status": OPEN, "note": "", "by": by}
        row = {"id": f"CA-{number}", **fields, "status": OPEN, "history": [opening]}
        sections["actions"].append({**row, KIT: kit_id} if kit_id else row)
    return {**row, "name": row["id"]}


def find_action(home: Path, name: str, kit_id: str = "") -> dict[str, Any]:
    """Return the corrective action that has this id or name, ignoring case.

    Raises:
        InputError: there is none, or there are several.
    """
    actions = build_actions(_merge(home, _read(home), kit_id))
    return actions[_find_opening(actions, name)]


def _find_opening(actions: Mapping[str, Mapping[str, Any]], name: str) -> str:
    """Return the id of the opening of the one action that `name` stands for."""
    long_names = {opening: long_name(row["id"], opening) for opening, row in actions.items()}
    matches = [
        opening
        for opening, row in actions.items()
        if name.lower() in (row["id"].lower(), long_names[opening].lower())
    ]
    if not matches:
        raise InputError(f"there is no corrective action '{name}'", hint=LIST_ALL)
    if len(matches) > 1:
        choices = (
            f"{long_names[match]} ({one_line(actions[match]['title'])})" for match in matches
        )
        raise InputError(
            f"{len(matches)} corrective actions have the id {name}; nothing was changed",
            hint=f"Name one of them: {' or '.join(choices)}.",
        )
    return matches[0]


def change_action(
    home: Path, name: str, status: str, note: str, at: str, *, by: str = "", kit_id: str = ""
) -> dict[str, Any]:
    """Change the status of the corrective action `name`, and return the action.

    The change is also added to its history.

    Raises:
        InputError: the status or the action is unknown, or the action has that status already.
    """
    if status not in STATES:
        raise InputError(f"'{status}' is none of: {', '.join(STATES)}")
    with _edit_file(home) as sections:
        entries = _merge(home, sections, kit_id)
        actions = build_actions(entries)
        opening_id = _find_opening(actions, name)
        if actions[opening_id]["status"] == status:
            raise InputError(f"{name} is {status} already; nothing was changed")
        change = {"at": at, "status": status, "note": note, "by": by}
        earlier = [entry for entry in entries if entry.action == opening_id]
        row = _own_row(sections, next(entry for entry in earlier if entry.id == opening_id))
        row.update(status=status, history=[*row["history"], _put_after(change, earlier)])
    return find_action(home, long_name(row["id"], opening_id), kit_id)


def _own_row(sections: _Sections, opening: Entry) -> dict[str, Any]:
    """Return this machine's row of an action. One is added for an action of another machine."""
    for row in sections["actions"]:
        if split_action(row)[0].id == opening.id:
            return row
    first = {"at": opening.at, "status": OPEN, "note": "", "by": opening.by}
    sections["actions"].append({**opening.fields, KIT: opening.kit, "history": [first]})
    return sections["actions"][-1]


def _put_after(row: Mapping[str, Any], earlier: Sequence[Entry]) -> dict[str, Any]:
    """Return a new row so that it follows these entries, whatever the clocks have shown."""
    latest_ms = max((entry.order_ms for entry in earlier), default=0)
    is_in_order = (instant_ms(row["at"]) or 0) > latest_ms
    return dict(row) if is_in_order else {**row, AFTER: latest_ms}


def change_task(home: Path, task: Mapping[str, str], change: Mapping[str, str]) -> None:
    """Change the status of a manual task, which is given by its `id`, `title` and `run`.

    The task is added to the file with its first change. The status isn't validated.

    Parameters:
        change: the entry for its history, with `at`, `status` and `note`.
    """
    with _edit_file(home) as sections:
        tasks = sections.setdefault("tasks", [])
        if all(row["id"] != task["id"] for row in tasks):
            tasks.append({**task, "history": []})
        row = next(row for row in tasks if row["id"] == task["id"])
        row.update(task, status=change["status"], history=[*row["history"], dict(change)])


def review_run(home: Path, run: RunId, by: str, note: str, at: str) -> dict[str, Any]:
    """Record that a run needs no corrective action, and return that review.

    Raises:
        InputError: the run already has corrective actions.
    """
    with _edit_file(home) as sections:
        actions = build_actions(_merge(home, sections)).values()
        action_ids = [row["name"] for row in actions if row.get("run") == run]
        if action_ids:
            raise InputError(f"{run} showed {', '.join(action_ids)}; nothing was recorded")
        review = {"run": str(run), "by": by, "note": note, "at": at}
        sections["reviews"].append(review)
    return review


def add_details(home: Path, run: str, details: Mapping[str, object], by: str, at: str) -> None:
    """Store what a person adds to the record of a run whose plan is frozen, such as its purpose."""
    rows = [
        {"run": run, "name": name, "value": value, "by": by, "at": at}
        for name, value in details.items()
        if value
    ]
    if rows:
        with _edit_file(home) as sections:
            earlier = [entry for entry in _merge(home, sections) if entry.fields.get("run") == run]
            sections.setdefault("details", []).extend(_put_after(row, earlier) for row in rows)


def _read_all_details(home: Path) -> list[dict[str, Any]]:
    own = split_rows(EntryKind.DETAIL, _read(home).get("details", []))
    signed = (entry for entry in read_signed_entries(home) if entry.kind is EntryKind.DETAIL)
    return list_rows(merge_entries([*own, *signed]), EntryKind.DETAIL)


def read_details(home: Path, runs: Sequence[str]) -> dict[str, dict[str, Any]]:
    """Return the newest row of each detail of these runs, with its `value`, `by` and `at`."""
    rows = (row for row in _read_all_details(home) if row["run"] in runs)
    return {row["name"]: row for row in rows if row["name"] not in _ADDITIONS}


def read_additions(home: Path, runs: Sequence[str]) -> list[dict[str, Any]]:
    """Return the notes and statements that people have added to these runs, the oldest first."""
    rows = _read_all_details(home)
    return [row for row in rows if row["run"] in runs and row["name"] in _ADDITIONS]


def read_joins(home: Path) -> list[tuple[RunId, RunId]]:
    """Return a run of the later event and one of the earlier, for each join, the oldest first."""
    rows = _read_all_details(home)
    return [(row["run"], row["value"]) for row in rows if row["name"] == JOINED_EVENT]


def is_overdue(row: Mapping[str, Any], today: str) -> bool:
    """Whether an action should have been closed before `today` (YYYY-MM-DD)."""
    return bool(row.get("due")) and row["status"] != CLOSED and str(row["due"]) < today


def read_actions_document(
    home: Path, kit_id: str = "", kept_ids: Collection[str] = ()
) -> dict[str, Any]:
    """Return the actions and reviews for a run's evidence. Verifiers refuse any other list.

    Parameters:
        kit_id: the run's kit, if it has one. The actions of other kits are then left out.
        kept_ids: actions of this machine that are listed anyway.
    """
    entries = _merge(home, _read(home), kit_id)
    if kit_id:
        entries = [
            entry
            for entry in entries
            if entry.kind is not EntryKind.OPENING
            or entry.kit in ("", kit_id)
            or entry.fields.get("id") in kept_ids
        ]
    actions = list(build_actions(entries).values())
    return {"schema": SCHEMA, "actions": actions, "reviews": list_rows(entries, EntryKind.REVIEW)}


@contextmanager
def _edit_file(home: Path) -> Iterator[_Sections]:
    """Lock `corrective.json` and yield its lists; they are written back unless the block raises.

    Raises:
        InputFileError: the file cannot be locked or written.
        JournalDamaged: the file cannot be read.
    """
    try:
        home.mkdir(mode=0o700, parents=True, exist_ok=True)
        with waiting_lock(home / f".{FILE}.lock"):
            sections = _read(home)
            yield sections
            write_whole(home / FILE, canonical({"schema": SCHEMA, **sections}) + b"\n")
    except OSError as error:
        raise InputFileError(f"writing {home / FILE}: {error.strerror}") from None
