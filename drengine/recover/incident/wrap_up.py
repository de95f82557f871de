"""Seal the runs that have ended, copy their results to the kit, and write the incident's report.

All of this can be repeated after a crash, and a failure is only a warning. The bundles and
reports are imported on use, because they load Jinja, which `recover` needs only after a run.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from drengine.common.errors import DrError, UsageError
from drengine.common.ids import RunId
from drengine.common.shell import command
from drengine.common.unexpected import report_if_unexpected
from drengine.engine.state.notes import SEALED
from drengine.engine.trust.signatures import Signer
from drengine.estate.signed_estate import SignedEstate
from drengine.host.home import Home, bundle_folder
from drengine.host.reporter import SILENT, Reporter
from drengine.kit.format.version import OPERATOR
from drengine.kit.identity import read_identity
from drengine.kit.journals import kit_runs
from drengine.kit.kit import Kit, silent_view
from drengine.kit.open_work import OpenWork
from drengine.kit.run_approvers import extend_chain
from drengine.kit.run_versions import versions_of
from drengine.kit.unpack import trust_folder
from drengine.recover.incident.index import open_index, read_copies
from drengine.runs.drive.create import stored_plan
from drengine.runs.drive.kit_transfer import copy_to_kit
from drengine.runs.drive.options import KitAccess
from drengine.runs.drive.with_kit import operator_signer
from drengine.runs.history.protection import waits_for_signature
from drengine.runs.history.recoveries import KnownRun
from drengine.runs.history.run_marks import require_and_note_review, unsigned_starter
lazy from drengine.evidence.operations.verify import verify
lazy from drengine.kit.seals import SEALS
lazy from drengine.recover.incident.bundles import queue_bundle, read_bundle
lazy from drengine.recover.incident.publish import why_private
lazy from drengine.recover.incident.report import write_incident_report, write_test_record
lazy from drengine.runs.reports.seal import SealOptions, seal


def _waits_for_admission(kit: Kit, run: RunId) -> bool:
    """Return whether a run needs an operator's signature, and this person isn't an operator yet.

    The run's result already says so, so the callers don't warn again.
    """
    me = read_identity(kit.home)
    if me is None or kit.content.people.signer_in_role(me.key.keyid, OPERATOR):
        return False
    with kit.home.open(only_reads=True) as store:
        return waits_for_signature(store, run)


def _is_unsigned(home: Home, run: RunId) -> bool:
    """Return whether a run had neither a kit nor approvers.

    Its evidence is sound, but wouldn't verify against the people of a kit that was created later.
    """
    with home.open(only_reads=True) as store:
        if store.first_record(run).get("approvers"):
            return False
        return not SignedEstate.of_plan(stored_plan(store, run).summary).id


def seal_and_verify(kit: Kit, access: KitAccess, run: RunId) -> Path | None:
    """Seal a run unless it is sealed, and return the bundle's folder if it verifies.

    Returns None, with a warning, if sealing or verifying fails. Returns None without a warning if
    an owner has yet to admit this person as an operator, or if the run is from before the kit.
    """
    home = kit.home
    folder = bundle_folder(home.folder, run)
    try:
        if not folder.exists() and (_waits_for_admission(kit, run) or _is_unsigned(home, run)):
            return None
        with home.open() as store:  # the kit was opened before owners admitted keys in the run
            extend_chain(kit, versions_of(store, run))
        signer = None
        if not folder.exists():
            signer = operator_signer(kit, access)
            with home.open() as store:
                require_and_note_review(store, run, signer.keyid)
            seal(home, run, signer, folder, SealOptions(), kit.reporter)
        with home.open() as store:  # a crash may have come between the bundle and this mark
            if SEALED not in store.documents(run):
                store.put_document(run, SEALED, {"by": f"operator:{home.user}"})
        if not verify(folder, trust_folder(kit)).problems:
            if signer:
                _queue_for_kit(kit, folder, signer)
            return folder
        why = command(t"doesn't verify. For the reasons: drengine verify {folder}")
    except Exception as error:  # noqa: BLE001 - the recovery must continue
        report_if_unexpected(error)
        why = f"wasn't sealed: {error}"
    kit.reporter.warning(f"⚠ The evidence of {run} {why}")
    return None


def _queue_for_kit(kit: Kit, folder: Path, signer: Signer) -> None:
    """Sign a new bundle for the kit while the key is open, without waiting for its upload."""
    with suppress(DrError, OSError):  # `publish_pending` tries again, and reports a failure
        bundle = read_bundle(folder)
        if bundle and not why_private(kit, bundle):
            queue_bundle(kit, bundle, signer)


def upload_bundles(kit: Kit) -> None:
    """Upload the bundles that were signed for the kit, once no run waits for that.

    Each run uploads those of the earlier ones. In an outage, `publish_pending` does it later.
    """
    if kit.problem is None and any(kit.local.outbox.names(SEALS)):
        silent_view(kit).flush()


def write_final_report(
    home: Home, kit: Kit | None, recovery: KnownRun, reporter: Reporter
) -> Path | None:
    """Write the report of a recovery's incident, and return its page; None if none was written."""
    with _warning_on_failure(recovery.run, reporter):
        copies = read_copies(kit, recovery.run_class) if kit else None
        with open_index(home, copies) as index:
            if incident := index.incident_of(recovery.run):
                lacks_kit = bool(kit and kit.problem)
                return write_incident_report(home, index, incident, lacks_kit=lacks_kit).page
    return None


def write_vault_record(home: Home, run: RunId, reporter: Reporter) -> None:
    """Write the record and the report of a vault's repair, and say where they are."""
    with _warning_on_failure(run, reporter), open_index(home, None) as index:
        reporter.notice(f"Record and report: {write_test_record(home, index, run).page}")


@contextmanager
def _warning_on_failure(run: RunId, reporter: Reporter) -> Iterator[None]:
    try:
        yield
    except Exception as error:  # noqa: BLE001 - it must not hide the result of the recovery
        report_if_unexpected(error)
        again = command(t"To try again: drengine report {run}")
        reporter.warning(f"⚠ The incident's report wasn't written: {error}. {again}")


def update_kit(kit: Kit, access: KitAccess, run: RunId) -> None:
    """Record the end of a run in the kit, so that the daily check follows it to the new HSM.

    An operator's key signs the journal copy and the result, if the kit lacks them. In an outage,
    only the result is queued. A failure is only a warning.
    """
    try:
        if _waits_for_admission(kit, run):
            return
        with kit.home.open() as store:
            is_reachable = kit.is_reachable()
            is_copied = any(head.is_over for head in kit_runs(kit, run))
            if is_reachable and (not is_copied or unsigned_starter(store, run)):
                copy_to_kit(kit.home, store, run, access, SILENT)
                return
            outcomes = [outcome for outcome in OpenWork.read(kit).outcomes if outcome.run == run]
            # True if the kit has no outcome of the run, or only those from while it was open.
            lacks_result = all(outcome.open_ms for outcome in outcomes)
            if lacks_result:
                signer = operator_signer(kit, access)
                require_and_note_review(store, run, signer.keyid)
                access.record_result(kit, store, run, signer)
                kit.flush()
    except DrError as error:
        again = command(t"Run: drengine journal copy {run}")
        if error.hint and isinstance(error, UsageError):
            again = f"{error.hint} {again}"
        kit.reporter.warning(f"⚠ The kit lacks the result of {run}: {error.message}. {again}")
