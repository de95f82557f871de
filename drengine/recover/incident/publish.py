"""Publish what this machine has and its kit lacks: ended runs, sealed bundles and other records.

Nothing is remembered as pending. Each call compares the state directory with the kit, so it also
finds what an outage, a crash or an earlier release has left.
"""

import json
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace

from drengine.common.canonical_json import digest, sha256_hex
from drengine.common.errors import DrError
from drengine.common.ids import RunId
from drengine.common.text import format_count
from drengine.engine.journal.chain import RunRow
from drengine.engine.journal.store import JournalStore
from drengine.engine.run_state import read_state
from drengine.evidence.bundle.layout import ACTIONS
from drengine.host.reporter import SILENT, Reporter
from drengine.kit.format.version import OPERATOR
from drengine.kit.identity import read_identity
from drengine.kit.journals import CopyHead, holder_rank, kit_runs, newest_head
from drengine.kit.kit import Kit, silent_view
from drengine.kit.options import FoundBy
from drengine.kit.run_link import kit_link
from drengine.kit.seals import read_seals
from drengine.kit.storage import Folder
from drengine.recover.incident.bundles import (
    LocalBundle,
    find_problem,
    find_secret,
    is_published,
    list_bundles,
    queue_bundle,
)
from drengine.runs.drive.options import KitAccess
from drengine.runs.history.run_marks import lacks_operator, unsigned_starter
from drengine.runs.history.task_closures import kit_of_run
from drengine.runs.reports.shared_records import share_records
lazy from drengine.runs.drive.kit_transfer import copy_to_kit
lazy from drengine.runs.drive.with_kit import operator_signer


def publish_pending(kit: Kit, access: KitAccess, reporter: Reporter) -> None:
    """Exchange the team's records with the kit, and publish what else belongs there.

    The operator's key is opened only if there is something to sign. A failure is only a warning,
    and the next call tries again.
    """
    share_records(kit, access, reporter)
    with _warning_on_failure(reporter, "This machine's runs"):
        if kit.problem is None and _is_operator(kit):
            _publish_runs(kit, access, reporter)
    if kit.problem is None and any(kit.local.outbox.names("")):
        silent_view(kit).flush()  # a kit that can't be written can still be read


def _is_operator(kit: Kit) -> bool:
    me = read_identity(kit.home)
    return bool(me and kit.content.people.signer_in_role(me.key.keyid, OPERATOR))


def _publish_runs(kit: Kit, access: KitAccess, reporter: Reporter) -> None:
    heads = {head.run: head for head in kit_runs(kit)}
    runs: list[RunId] = []
    if kit.home.has_runs():
        with kit.home.open(only_reads=True) as store:
            for row in reversed(store.roots(routine=False)):
                with suppress(DrError):  # `status` reports a damaged run
                    if _lacks_ended_run(kit, store, row, heads.get(row.run)):
                        runs.append(row.run)
    bundles = list(_list_unpublished(kit, {*heads, *runs}, reporter))
    if kit.problem or not (runs or bundles):
        return
    count = format_count(len({*runs, *(bundle.run for bundle in bundles)}), "run")
    reporter.notice_once("publishing", f"Publishing the evidence of {count} to the kit.")
    signer = operator_signer(kit, access)
    # A run remembers the address that its kit had then.
    access = replace(access, options=access.options.for_address(kit.address, FoundBy.RUN))
    for run in runs:
        with _warning_on_failure(reporter, f"Run {run}"), kit.home.open() as store:
            copy_to_kit(kit.home, store, run, access, SILENT)
    for bundle in bundles:
        with _warning_on_failure(reporter, f"The bundle {bundle.folder}"):
            queue_bundle(kit, bundle, signer)


def _lacks_ended_run(kit: Kit, store: JournalStore, row: RunRow, head: CopyHead | None) -> bool:
    """Return whether a run of this kit has ended here, and the kit lacks some of its records.

    A run that was imported, or that an unverified person drove, waits for `journal copy`: an
    operator must decide to vouch for it.
    """
    if head and _is_complete(head, row):
        return False
    if _find_kit_id(store, row.run) != kit.id:
        return False
    state = read_state(store, row.run)
    if not state.status.is_over or lacks_operator(store, state):
        return False
    if unsigned_starter(store, row.run):
        return False
    if head is None:
        return True
    if holder_rank(head.holder) > holder_rank(state.holder):
        return False
    return not (head.is_over and _is_complete(newest_head(kit, head), row))


def _is_complete(head: CopyHead, row: RunRow) -> bool:
    """Return whether a current key has signed a copy with an ended run's last record."""
    has_last_record = row.run in head.chains and head.chains[row.run][0] >= row.head.seq
    return has_last_record and head.is_over and not head.is_retired


def _find_kit_id(store: JournalStore, run: RunId) -> str:
    link = kit_link(store, run)
    return (link and link.kit_id) or kit_of_run(store, run).id


def _list_unpublished(kit: Kit, runs: Collection[str], reporter: Reporter) -> Iterator[LocalBundle]:
    """Yield the bundles of these runs that the kit lacks, or that have additions which it lacks.

    A bundle that can't be published is reported once for each version of the kit.
    """
    bundles = [bundle for bundle in list_bundles(kit.home) if bundle.run in runs]
    published = read_seals(kit) if bundles else []
    yielded = set()
    for bundle in bundles:
        with _warning_on_failure(reporter, f"The bundle {bundle.folder}"):
            if is_published(bundle, published):
                continue
            additions = {name: sha256_hex(data) for name, data in bundle.read_additions().items()}
            content = digest([bundle.manifest, additions])
            refusal = f"withheld/{digest([content, str(bundle.folder), kit.version.digest])}"
            if content in yielded or (kit.local.folder / refusal).exists():
                continue
            if why := find_problem(kit, bundle.folder) or why_private(kit, bundle):
                reporter.warning(f"⚠ The bundle {bundle.folder} stays out of the kit: {why}.")
                Folder(kit.local.folder).create(refusal, why.encode())
            else:
                yielded.add(content)
                yield bundle


def why_private(kit: Kit, bundle: LocalBundle) -> str:
    """Return why the people who read the kit mustn't get an intact bundle; empty if they may."""
    if name := find_secret(bundle):
        return f"{name} looks like a private key or a security domain"
    actions = json.loads((bundle.folder / ACTIONS).read_bytes()).get("actions", ())
    runs = {RunId(action["run"]) for action in actions if action.get("run")}
    if runs and kit.home.has_runs():
        with kit.home.open(only_reads=True) as store:
            kit_ids = {_find_kit_id(store, run) for run in runs if store.exists(run)}
        if kit_ids - {"", kit.id}:
            return "it lists corrective actions of another kit"
    return ""


@contextmanager
def _warning_on_failure(reporter: Reporter, subject: str) -> Iterator[None]:
    try:
        yield
    except DrError as error:
        reporter.warning(f"⚠ {subject} couldn't be published: {error.message}. {error.hint}")
    except OSError as error:
        reporter.warning(f"⚠ {subject} couldn't be published: {error}.")
