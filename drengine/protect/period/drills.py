"""Store the result of each drill in the state directory. Its lab and its runs are removed."""

import json
from typing import Final

from drengine.common.errors import InputFileError
from drengine.common.files import read_bounded, replace_file
from drengine.evidence.period.events import EventRow
from drengine.evidence.period.report import UnreadRecord
from drengine.host.home import Home

_FOLDER: Final = "drills"
_MAX_BYTES: Final = 100_000


def store_drill(home: Home, row: EventRow) -> None:
    """Write a drill's row; raise `InputFileError` if the state directory can't be written."""
    folder = home.folder / _FOLDER
    try:
        home.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        folder.mkdir(mode=0o700, exist_ok=True)
    except OSError as error:
        raise InputFileError(f"creating {folder}: {error.strerror}") from None
    replace_file(folder / f"{row.id}.json", json.dumps(row.to_json()).encode())


def read_drills(home: Home) -> tuple[list[EventRow], list[UnreadRecord]]:
    """Return this machine's drills, the oldest first, and the files that can't be read."""
    rows, unread = [], []
    for file in sorted((home.folder / _FOLDER).glob("*.json")):
        try:
            rows.append(EventRow.from_json(json.loads(read_bounded(file, _MAX_BYTES))))
        except OSError, LookupError, TypeError, ValueError, RecursionError:
            unread.append(UnreadRecord(f"{_FOLDER}/{file.name}", "this drill's result is damaged"))
    return sorted(rows, key=lambda row: row.began_ms), unread
