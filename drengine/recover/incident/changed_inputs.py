"""Notice that `recover` was given another domain or backup than its open run would restore."""

from __future__ import annotations

import hashlib
from pathlib import Path

from drengine.ceremony.domain_file import read_domain_file
from drengine.common.addresses import backup_folder
from drengine.common.canonical_json import JsonObject
from drengine.common.errors import DrError
from drengine.common.files import typed_path
from drengine.common.text import one_line
from drengine.runs.history.recoveries import KnownRun


def describe_changed_input(run: KnownRun, given: JsonObject) -> str:
    """Return the difference, which completes the sentence "Run ID …"; empty if there is none."""
    domain = run.inputs.get("sd_file")
    if domain and given.get("sd_file"):
        path = typed_path(str(given["sd_file"]))
        if not _is_planned_domain(path, domain, run.source):
            return one_line(f"uses the security domain {domain.get('path')}, not {path}")
    planned = backup_folder(str(run.inputs.get("backup") or "latest"))
    requested = backup_folder(str(given.get("backup") or "latest"))
    if "latest" not in (planned, requested) and planned != requested:
        return one_line(f"uses the backup {planned}, not {requested}")
    return ""


def _is_planned_domain(path: Path, planned: JsonObject, hsm: str) -> bool:
    """Whether a file has the planned path, or the same content."""
    if path.absolute() == Path(str(planned.get("path"))).absolute():
        return True
    try:
        content = read_domain_file(path, hsm=hsm)
    except DrError:
        return False
    return hashlib.sha256(content).hexdigest() == str(planned.get("sha256"))
