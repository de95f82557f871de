"""Verify the evidence of one event in the package of a period, and compute its row again.

Evidence that contradicts itself is a problem of the package, because its writer leaves that out.
Evidence that the trust folder doesn't vouch for is a doubt about its event. That fails the
verification as well, but the other events are still shown, since over years keys get revoked.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from drengine.engine.journal.codec import MAX_LINE_BYTES, records_of
from drengine.engine.journal.verify import Problem
from drengine.engine.state.first_record import as_first_record
from drengine.engine.state.run import RunStatus
from drengine.engine.trust.trust_folder import Trust
from drengine.evidence.bundle.folder import JOURNALS
from drengine.evidence.bundle.incident import RunEvidence, run_problems
from drengine.evidence.bundle.period_package import PackagedEvent
from drengine.evidence.bundle.verify_bundle import BundleReport, verify_bundle, verify_without_trust
from drengine.evidence.bundle.verify_folder import VerifyReport, verify_folder
from drengine.evidence.corrective_actions_store import JOINED_EVENT
from drengine.evidence.event.identity import EventRole
from drengine.evidence.facts.types import EvidenceFacts
from drengine.evidence.period.events import order_runs


@dataclass(frozen=True, slots=True)
class CheckedEvent:
    """The result of verifying an event's evidence. If it has problems, it has no runs.

    Attributes:
        runs: the main run first.
        doubts: why only the package's signer vouches for some of those that have ended.
    """

    problems: Sequence[Problem]
    runs: Sequence[EvidenceFacts] = ()
    doubts: Sequence[str] = ()


def verify_event(top: Path, packaged: PackagedEvent, trust: Trust | None) -> CheckedEvent:
    """Verify each run of an event below a package's folder. Without `trust`, no seal is checked."""
    reports: dict[RunEvidence, VerifyReport | BundleReport] = {}
    doubts = []
    for evidence in packaged.evidence:
        folder = top / evidence.folder
        if evidence.is_sealed:
            reports[evidence], doubt = _verify_sealed(folder, trust)
        else:
            reports[evidence], doubt = _verify_unsealed(folder)
        if doubt:
            is_first = evidence.run == packaged.event.id
            doubts.append(doubt if is_first else f"run {evidence.run}: {doubt}")
    if problems := list(run_problems(reports, "")):
        return CheckedEvent(problems)
    runs = {evidence.run: report.facts for evidence, report in reports.items() if report.facts}
    event = packaged.event
    if sorted(runs) != sorted(event.run_ids()):
        return CheckedEvent([Problem(event.id, "its runs differ from its evidence")])
    if problems := list(_compare_first_records(top, packaged)):
        return CheckedEvent(problems)
    return CheckedEvent((), order_runs(event, list(runs.values())), doubts)


def _verify_unsealed(folder: Path) -> tuple[VerifyReport, str]:
    """Return a folder's result, and a doubt unless its run is open, and so can't be sealed yet."""
    report = verify_folder(folder)
    is_open = report.facts is not None and not RunStatus(report.facts.status).is_over
    return report, "" if is_open else "it has ended, but isn't sealed"


def _verify_sealed(bundle: Path, trust: Trust | None) -> tuple[BundleReport, str]:
    """Return a bundle's result, and why the trust folder doesn't vouch for it."""
    if trust is None:
        return verify_without_trust(bundle), ""
    report = verify_bundle(bundle, trust, takes_unsigned=True)  # the screen names those events
    if not report.problems:
        return report, ""
    first = report.problems[0]
    return verify_without_trust(bundle), first.reason if first.place == bundle.name else str(first)


def _compare_first_records(top: Path, packaged: PackagedEvent) -> Iterator[Problem]:
    """Yield each run whose journal gives it another time, event or role than the package."""
    event = packaged.event
    folders = {evidence.run: top / evidence.folder for evidence in packaged.evidence}
    is_joined = any(row["name"] == JOINED_EVENT for row in packaged.additions)
    if list(event.runs) != sorted(event.runs, key=lambda member: member.created_ms):
        yield Problem(event.id, "its runs aren't in the order in which they were created")
    for member in event.runs:
        with (folders[member.run] / JOURNALS / f"{member.run}.jsonl").open("rb") as lines:
            record = next(records_of([lines.readline(MAX_LINE_BYTES + 1)]))
        if record.at_ms != member.created_ms:
            yield Problem(member.run, "was created at another time than the package says")
        stored = as_first_record(record).get("event")
        if not stored:  # for a run of an earlier release, the writer has inferred the event
            continue
        names_member = stored["id"] != member.run and stored["id"] in folders
        if not (stored["id"] == event.id or names_member or is_joined):
            yield Problem(member.run, f"belongs to the event {stored['id']}, not to {event.id}")
        if stored["role"] in EventRole and stored["role"] != member.role:
            yield Problem(member.run, f"has the role {stored['role']}, not {member.role}")
