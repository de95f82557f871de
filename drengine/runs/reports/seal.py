"""Seal the evidence of a run into a signed bundle."""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from drengine.common.canonical_json import JsonObject
from drengine.common.errors import DrError, InputError
from drengine.common.ids import RunId
from drengine.engine.journal.store import JournalStore
from drengine.engine.state.notes import SEALED
from drengine.engine.trust.dsse import parse_json
from drengine.engine.trust.signatures import Signer
from drengine.evidence.bundle.previous import open_actions, read_earlier
from drengine.evidence.bundle.seal import LostDocuments, SealRequest
from drengine.evidence.bundle.seal import seal as write_bundle
from drengine.evidence.bundle.timestamps import stored_checkpoints
from drengine.host.home import Home
from drengine.host.reporter import SILENT, Reporter
from drengine.runs.append_notes import record_pending_notes
from drengine.runs.reports.report import actions_document


@dataclass(frozen=True, slots=True)
class SealOptions:
    """The optional parts of a bundle.

    Attributes:
        previous: the previous bundle, which this one is linked to.
        without, reason: the digests of lost documents to seal without, and why they are lost.
        test_every_ms: how often the scenario is tested.
        pdf: also write both reports as PDF.
    """

    previous: Path | None = None
    without: tuple[str, ...] = ()
    reason: str = ""
    test_every_ms: int | None = None
    pdf: bool = False


def seal(
    home: Home,
    run: RunId,
    signer: Signer,
    out: Path,
    options: SealOptions,
    reporter: Reporter = SILENT,
) -> Path:
    """Write the signed bundle of a run to a new folder, and return the folder.

    The notes in the run's inbox are recorded first. Afterwards the run is marked as sealed, if the
    store can be written, and accepts no more notes or incident times.

    Raises:
        InputError: `options.previous` is not a sealed bundle, `out` can't be used, a document of
            the run is lost, or the bundle would not verify.
        JournalDamaged: a journal of the run doesn't verify.
    """
    operator = f"operator:{home.user}"
    with home.open(only_reads=True) as store:
        _record_notes_before_seal(home, store, run, reporter)
        folder = seal_from(home, store, run, signer, out, options)
    # A failure is ignored: in a read-only state directory, the incident's times can't change.
    with suppress(DrError), home.open() as store:
        if SEALED not in store.documents(run):
            store.put_document(run, SEALED, {"by": operator})
    return folder


def seal_from(
    home: Home, store: JournalStore, run: RunId, signer: Signer, out: Path, options: SealOptions
) -> Path:
    """Like `seal`, but only read the run, so that `store` can have another machine's copy."""
    link, open_ids = _read_previous(options.previous) if options.previous else (None, [])
    request = SealRequest(
        run=run,
        out=out,
        signer=signer,
        with_pdf=options.pdf,
        previous=link,
        actions=actions_document(home, store, run, options.test_every_ms, open_ids),
        checkpoints=stored_checkpoints(store, run),
        without=LostDocuments(options.without, f"operator:{home.user}", options.reason),
    )
    return write_bundle(store, request)


def _record_notes_before_seal(
    home: Home, store: JournalStore, run: RunId, reporter: Reporter
) -> None:
    """Record the notes that no process has read yet, because a sealed run accepts no more.

    A failure is only a warning.
    """
    if SEALED in store.documents(run) or not store.peek_signals(run):
        return
    try:
        with home.open() as writable:
            record_pending_notes(home, writable, run, reporter)
    except DrError as error:
        reporter.warning(f"⚠ submitted notes may be missing in the bundle: {error.message}")


def _read_previous(previous: Path) -> tuple[JsonObject, list[str]]:
    """Return the previous bundle's run and manifest digest, and the ids of its open actions.

    Raises:
        InputError: the folder is not a sealed bundle.
    """
    try:
        bundle = read_earlier(previous, None)
        link = {"run": str(bundle.manifest["run"]), "manifest_sha256": bundle.manifest_sha256}
        return link, [str(row["id"]) for row in open_actions(parse_json(bundle.actions))]
    except (OSError, ValueError, KeyError) as error:
        raise InputError(
            f"--previous {previous}: it is not a sealed bundle ({error}); nothing was sealed"
        ) from None
