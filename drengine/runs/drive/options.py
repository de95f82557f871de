"""The options for starting and driving a run."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from drengine.common.ids import RunId
    from drengine.engine.journal.store import JournalStore
    from drengine.engine.state.run import UnverifiedOperator
    from drengine.engine.trust.signatures import Signer
    from drengine.kit.format.version import Version
    from drengine.kit.identity import Identity
    from drengine.kit.kit import Kit
    from drengine.kit.options import KitOptions


@dataclass(frozen=True, slots=True)
class Start:
    """Who starts a run, and whose decisions it accepts.

    Parameters:
        initiator: the name for the journal; by default the user of the operating system.
        approvers: a trust folder; the run then accepts only signed decisions of its people.
        standing: the file of a standing approval.
        begun_by: the other names that count as having started the run.
        unverified: who starts it, if it has a kit and no operator's key was opened.
        kit_version: the version of the kit that `approvers` is from, if the run follows that kit.
    """

    initiator: str | None = None
    approvers: Path | None = None
    standing: Path | None = None
    begun_by: tuple[str, ...] = ()
    unverified: UnverifiedOperator | None = None
    kit_version: Version | None = None


@dataclass(frozen=True, slots=True)
class Outputs:
    """Where a run sends its records besides the journal.

    Parameters:
        copy_to: the folder for a copy of the journals; by default the one that the run used last.
        no_copy: run without a copy. An incident needs this, `copy_to` or a kit.
        tsa: the URL of a time-stamp authority.
        notify: a file with addresses to notify; by default those that the run was given last.
    """

    copy_to: Path | None = None
    no_copy: bool = False
    tsa: str | None = None
    notify: Path | None = None


@dataclass(frozen=True, slots=True)
class KitAccess:
    """Where the kit is, and how to open the operator's key, which may ask for a passphrase.

    Parameters:
        record_result: queues a run's result in the kit, for the daily check. It is passed in
            because the daily check itself drives runs.
        create_key: takes the person who has joined on this machine, a name to suggest, and why a
            key is needed. Returns the person with a new key; None if they can't be asked, or
            decline.
    """

    options: KitOptions
    open_key: Callable[[Identity], Signer]
    record_result: Callable[[Kit, JournalStore, RunId, Signer], None]
    create_key: Callable[[Identity | None, str, str], Identity | None] = lambda *_: None
