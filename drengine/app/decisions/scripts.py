"""Write the scripts that people run for a step."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from drengine.app.status.view import RunView
from drengine.errors import InputFileError
from drengine.files import replace_file
from drengine.journal.store import JournalStore
from drengine.model.ids import RunId


@dataclass(frozen=True, slots=True)
class Scripts:
    """The scripts of one step: file name -> SHA-256."""

    run: RunId
    step: str
    files: dict[str, str]


def waiting_scripts(view: RunView, run: RunId, step: str) -> list[Scripts]:
    """Return the scripts that a step, or the child runs that it started, are waiting for."""
    scripts = []
    for step_run, state in view.states.items():
        is_child = step_run.startswith(f"{run}/{step}/")
        for step_id, step_state in state.steps.items():
            if not (is_child or (step_run, step_id) == (run, step)):
                continue
            files = step_state.outputs.get("scripts")
            if isinstance(files, dict) and not step_state.status.is_done:
                scripts.append(Scripts(step_run, step_id, dict(files)))
    return scripts


def write_scripts(store: JournalStore, scripts: Sequence[Scripts], out: Path) -> list[str]:
    """Write scripts into a folder, and return their paths.

    Raises:
        InputFileError: the folder cannot be written.
    """
    try:
        out.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise InputFileError(f"making the folder {out}: {error.strerror}") from None
    files: list[str] = []
    for step_scripts in scripts:
        for name, sha256 in step_scripts.files.items():
            replace_file(out / name, store.get_object(sha256), "the script")
            files.append(str(out / name))
    return files
