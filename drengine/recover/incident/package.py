"""Write the auditor's package: the record, the report and each run's bundle, signed as a whole."""

from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path

from drengine.common.errors import GuardError, InputError
from drengine.common.ids import RunId
from drengine.common.installation import build_name
from drengine.common.shell import command
from drengine.common.times import utc_text
from drengine.engine.trust.signatures import Signer
from drengine.evidence.bundle.incident import PAGE, RunEvidence
from drengine.evidence.bundle.package import compute_result, write_signed_archive
from drengine.evidence.corrective_actions_store import RECORD_FOLDER
from drengine.evidence.facts.types import EvidenceFacts
from drengine.evidence.report.pdf import pdf_of
from drengine.evidence.report.render import render_incident, render_record
from drengine.host.home import Home, bundle_folder
from drengine.host.reporter import Reporter
from drengine.kit.open_work import command_to_import
from drengine.recover.incident.bundles import find_free_name, list_files, read_bundle
from drengine.recover.incident.index import Index
from drengine.recover.incident.page import IncidentPage
from drengine.recover.incident.record import RECORD, AuditRecord
from drengine.recover.incident.report import WrittenReport
from drengine.recover.incident.task_list import TaskList
from drengine.runs.history.run_marks import require_and_note_review
from drengine.runs.reports.seal import SealOptions, seal, seal_from


def list_runs_to_seal(index: Index, record: AuditRecord) -> list[RunId]:
    """Return the runs that have no bundle from which the record's figures follow.

    Raises:
        InputError: a bundle is damaged, or such a run is still open.
    """
    place = record.place
    for evidence in place.evidence:
        if evidence.is_sealed and place.folder / evidence.folder not in place.bundles:
            raise InputError(
                f"the bundle {place.folder / evidence.folder} is damaged; no package was written",
                hint="Move it out of that folder, and repeat this command.",
            )
    unsealed = [facts for facts in record.runs if not _find_current_bundle(record, facts)]
    for facts in unsealed:
        if not facts.finished and index.is_elsewhere(RunId(facts.run)):
            raise InputError(
                f"run {facts.run} hasn't ended, according to the kit; no package was written",
                hint="Finish or cancel it. If it has ended, run this on its machine: "
                + command(t"drengine journal copy {facts.run}"),
            )
        if not facts.finished:
            bundle = find_free_name(place.folder / facts.run)
            raise InputError(
                f"run {facts.run} hasn't ended; no package was written",
                hint="Finish or cancel it. Or seal it as it is, after which it accepts no notes: "
                + command(t"drengine evidence seal {facts.run} --out {bundle}"),
            )
    return [RunId(facts.run) for facts in unsealed]


def _find_current_bundle(record: AuditRecord, facts: EvidenceFacts) -> Path | None:
    """Return a run's bundle that has all its records, and measures times by today's rules."""
    heads = {run.head_sha256 for run in facts.runs}
    bundles = filter(None, map(read_bundle, record.place.bundles))
    return next((bundle.folder for bundle in bundles if bundle.is_current(heads)), None)


def seal_run(task_list: TaskList, run: RunId, signer: Signer) -> Path:
    """Seal a run of this machine or the kit into the state directory, where reports find it.

    An operator's signature on the kit's copy shows that the run was reviewed, if it had to be.

    Raises:
        GuardError: the run needs a review, or the key that signed its copy is retired.
    """
    home, index = task_list.home, task_list.index
    if why := index.copies.retired.get(run):  # a new seal would vouch for a possible forgery
        import_run, copy_run = command_to_import(run), command(t"drengine journal copy {run}")
        raise GuardError(
            f"run {run} has no current bundle, and {why}",
            hint=f"Confirm the run with someone who took part. Then run '{import_run}' and"
            f" '{copy_run}'.",
        )
    if index.is_elsewhere(run):
        folder = find_free_name(bundle_folder(home.folder, run))
        return seal_from(home, index.store, run, signer, folder, SealOptions())
    return seal_runs(home, [run], signer, task_list.reporter)[0]


def seal_runs(home: Home, runs: list[RunId], signer: Signer, reporter: Reporter) -> list[Path]:
    """Seal runs of this machine into the state directory, and return their bundles."""
    bundles = []
    for run in runs:
        with home.open() as store:
            require_and_note_review(store, run, signer.keyid)
        folder = find_free_name(bundle_folder(home.folder, run))
        bundles.append(seal(home, run, signer, folder, SealOptions(), reporter))
    return bundles


def build_verify_command(record: AuditRecord, out: Path | str) -> str:
    """Return the command with which an auditor verifies the package of a record."""
    is_unsigned = any(facts.gates and not facts.approvers for facts in record.runs)
    flags = ["--unsigned-decisions"] if is_unsigned else []
    return command(t"drengine verify {out} --trust TRUST {flags}").strip()


def write_package(report: WrittenReport, signer: Signer, out: Path, *, with_pdf: bool) -> None:
    """Package a report whose runs are all sealed. People's own files in its folder are left out."""
    record, page, place = report.record, report.incident, report.record.place
    result = compute_result(record.runs, is_incident=page is not None)

    # A verifier takes the figures from the last bundle of each run.
    current = [_find_current_bundle(record, facts) for facts in record.runs]
    if None in current:
        raise InputError("a run has changed since it was sealed", hint="Repeat this command.")
    run_ids = [facts.run for facts in record.runs]
    ordered = sorted(
        place.evidence,
        key=lambda row: (run_ids.index(row.run), place.folder / row.folder in current),
    )
    evidence = [replace(row, folder=f"runs/{row.folder}") for row in ordered]
    files = {
        f"runs/{row.folder}/{name}": file
        for row in ordered
        for name, file in list_files(place.folder / row.folder).files.items()
    }
    files |= {f"tasks/{name}": place.folder / name for name in (page.files if page else ())}
    pages = render_pages(record, page, evidence)
    if with_pdf:
        pages["record.pdf"] = pdf_of(pages[RECORD].decode(), record.written_ms)

    actions = [asdict(action) for action in record.follow_up.actions if action.run in run_ids]
    details = [row for name, row in record.details.items() if name != RECORD_FOLDER]
    claims = {
        "build": build_name(),
        "issued": utc_text(record.written_ms),
        "class": result.main_run.run_class,
        "lab": result.main_run.is_lab,
        "is_incident": page is not None,
        "runs": [asdict(row) for row in evidence],
        "figures": result.figures,
        "details": [*details, *record.additions],
        "actions": actions,
    }
    write_signed_archive(out, files, pages, claims, signer)


def render_pages(
    record: AuditRecord, page: IncidentPage | None, evidence: Sequence[RunEvidence]
) -> dict[str, bytes]:
    """Return an event's record, and an incident's report, as a package has them."""
    result = compute_result(record.runs, is_incident=page is not None)
    # The auditor's pages have other links, and none of the operator's commands.
    # They never advise --unsigned-decisions: a forged package would advise that, too.
    commands = {**record.commands, "verify": ["drengine verify FILE.zip --trust TRUST"]}
    place = replace(record.place, evidence=evidence, is_package=True)
    record = replace(record, place=place, commands=commands)
    pages = {}
    if page:
        counted = result.judgement
        judgement = replace(
            page.judgement, key_count=counted.key_count, databases=counted.databases
        )
        page = replace(page, evidence=evidence, judgement=judgement)
        pages[PAGE] = render_incident(result.main_run, record, page).encode()
    return {**pages, RECORD: render_record(result.main_run, record, page).encode()}
