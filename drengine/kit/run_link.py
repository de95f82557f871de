"""Store with a run which kit it belongs to, so that it is found again from any folder."""

from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from drengine.common.ids import RunId
from drengine.engine.journal.store import JournalStore

CALL_FILE: Final = "request.json"
_PREFIX: Final = "kit-"


class KitLink(NamedTuple):
    """A run's kit. Both values are empty if the kit couldn't be opened when the run started."""

    address: str = ""
    kit_id: str = ""


def kit_link(store: JournalStore, run: RunId) -> KitLink | None:
    """Return the kit of a run; None if it was started without one."""
    names = [name for name in store.documents(run) if name.startswith(_PREFIX)]
    doc = store.get_document(run, max(names)) if names else None
    return KitLink(str(doc["address"]), str(doc["kit_id"])) if doc else None


def link_to_kit(store: JournalStore, run: RunId, link: KitLink) -> None:
    """Record which kit a run belongs to, unless the same link is already its newest.

    A run can get several links, because another machine may have the same share at another path.
    """
    if kit_link(store, run) != link:
        number = sum(name.startswith(_PREFIX) for name in store.documents(run)) + 1
        store.put_document(run, f"{_PREFIX}{number:03}", link._asdict())


def domain_input(plan: Any) -> str:
    """Return the digest of the security domain file in a plan's JSON; empty if it has none."""
    sd_file = plan["root"]["inputs"].get("sd_file")
    return str(sd_file.get("sha256")) if isinstance(sd_file, dict) else ""


def note_has_signing_key(home_folder: Path, run: RunId, *, has_key: bool) -> None:
    """Record whether the process that drives a run has a key to sign its requests.

    Without a key, screens must not promise that people get a request. A write error is ignored.
    """
    marker_file = _no_key_marker_file(home_folder, run)
    with suppress(OSError):
        if has_key:
            marker_file.unlink(missing_ok=True)
        else:
            marker_file.parent.mkdir(mode=0o700, exist_ok=True)
            marker_file.touch()


def sends_calls(home_folder: Path, run: RunId) -> bool:
    """Return False if the last process that drove a run had no key to sign its requests."""
    return not _no_key_marker_file(home_folder, run).exists()


def _no_key_marker_file(home_folder: Path, run: RunId) -> Path:
    return exchange_folder(home_folder, run).with_suffix(".no-key")


def exchange_folder(home_folder: Path, run: RunId) -> Path:
    """Return a run's folder for offline transfer, with its `CALL_FILE` and people's responses."""
    return home_folder / "exchange" / run
