"""Describe the verification of a package in at most ten lines."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from drengine.cli import output
from drengine.common.text import format_count, format_duration, one_line, shorten
from drengine.estate.recovery.outcome import Verdict
from drengine.estate.recovery.rows import Health
from drengine.evidence.bundle.compare_facts import is_this_build
from drengine.evidence.bundle.package import SignedPackage
from drengine.evidence.bundle.reviews import UNKNOWN_KEY, CheckedReview
from drengine.evidence.bundle.seal import MISSING
from drengine.evidence.event.read_back import recovers
from drengine.evidence.event.result import Judgement
from drengine.evidence.facts.corrective_actions import describe_shortfalls
from drengine.evidence.facts.types import EvidenceFacts, ObjectiveFacts
from drengine.evidence.operations.package import PackageCheck
from drengine.evidence.text import join_names, utc
from drengine.runs.status.board import HEALTH_SYMBOLS

_MOST_PROBLEMS: Final = 4


def describe_signature(path: Path, signed: SignedPackage, names_from: str) -> Iterator[str]:
    """Yield that a package without problems is intact, and who signed it."""
    ignored = f" Ignored: {', '.join(signed.ignored)}" if signed.ignored else ""
    yield f"✓ {path} is intact, including the record.{ignored}"
    signer = signed.signer or f"key {signed.keyid[:16]}"
    yield f"✓ Signed by {signer} on {signed.statement['issued'][:10]}, trusted by {names_from}."


def describe_sign_offs(sign_offs: Sequence[CheckedReview]) -> Iterator[str]:
    """Yield the trusted sign-offs, or that there is none, and then the others."""
    trusted = [_describe_sign_off(checked) for checked in sign_offs if not checked.why]
    untrusted = [_describe_sign_off(checked) for checked in sign_offs if checked.why]
    yield (
        f"✓ Sign-off by {join_names(trusted)}"
        if trusted
        else "· The package has no trusted sign-off."
    )
    if untrusted:
        yield f"⚠ NOT TRUSTED: sign-off by {join_names(untrusted)}"
    if any(checked.why == UNKNOWN_KEY for checked in sign_offs):
        yield "  If the signer gives you their key: drengine key trust TRUST NAME --public FILE"


def describe_result(path: Path, check: PackageCheck) -> Iterator[str]:
    """Yield a package's problems, or else its event's result and what wasn't checked."""
    if check.result is None:
        count = format_count(len(check.problems), "problem")
        yield f"✗ {path} doesn't verify: {count} (-o json lists all). Do not rely on it."
        yield from (
            f"  {shorten(str(problem), 300)}" for problem in check.problems[:_MOST_PROBLEMS]
        )
        return
    facts, judgement, objectives = check.result
    banner = output.banner(facts.class_label, lab=facts.is_lab)
    symbol = choose_symbol(facts, judgement, check.shortfalls)
    yield f"{symbol} {banner} {facts.run}, recomputed: {judgement.headline}"
    times = " ".join(_describe_objective(objective, facts) for objective in objectives)
    yield from (f"  {line}" for line in (times, judgement.counts) if line)
    if check.shortfalls:
        yield f"✗ {describe_shortfalls(check.shortfalls)}"
    if check.stated_start:
        yield f"⚠ The sealed time above may be too short. {check.stated_start}"
    cautions = " ".join(_list_cautions(check, judgement))
    if cautions:
        yield f"⚠ {cautions}"
    yield from (f"· {line}" for line in list_unchecked(check))


def choose_symbol(facts: EvidenceFacts, judgement: Judgement, shortfalls: Sequence[str]) -> str:
    """Return the symbol of a result. A failed or stopped drill gets ✗, as on its screen."""
    has_drill_stopped = facts.drill is not None and facts.verdict is Verdict.NOT_FINISHED
    symbol, _ = HEALTH_SYMBOLS[Health.DOWN if shortfalls or has_drill_stopped else judgement.health]
    return symbol


def list_unchecked(check: PackageCheck) -> list[str]:
    """Return what a verification can't show."""
    reports = "" if is_this_build(check.statement.get("build")) else "another version's reports; "
    return [
        "Not recomputed: the record's tasks, its free text and its PDF.",
        f"Not checked: {reports}that the journals match Azure; that no run or sign-off is missing.",
    ]


def _describe_sign_off(checked: CheckedReview) -> str:
    review = checked.review
    person = f"{shorten(review.by, 64)} ({shorten(review.role, 40)}) on {utc(review.at_ms)[:10]}"
    if checked.why:
        return f"{person}, key {checked.keyid[:16]!r}: {checked.why}"
    # Never shortened: a finding's last words may be its reservation.
    return f'{person}: "{one_line(review.text)}"'


def _describe_objective(objective: ObjectiveFacts, facts: EvidenceFacts) -> str:
    time_label = "Recovery time" if recovers(facts) else "Time taken"
    name = "Key backup age" if objective.name == "RPO" else time_label
    if objective.actual_ms is None or objective.actual_ms < 0:
        return f"{name} not measured."
    if objective.name == "RTO" and facts.has_only_least_time:
        name += " at least"
    if objective.target_ms is None:
        return f"{name} {format_duration(objective.actual_ms)}."
    target = f"{objective.label} {format_duration(objective.target_ms)}"
    return f"{name} {format_duration(objective.actual_ms)} ({target}: {objective.reached})."


def _list_cautions(check: PackageCheck, judgement: Judgement) -> Iterator[str]:
    runs = [report.facts for report in check.runs.values() if report.facts]
    gates = [gate for facts in runs for gate in facts.gates]
    decisions = [decision for gate in gates for decision in gate.decisions]
    if any(decision.break_glass for decision in decisions):
        yield "BREAK-GLASS was used: one approval was enough."
    if unsigned := sum(not decision.signer for decision in decisions):
        count = format_count(unsigned, "approval isn't", "approvals aren't")
        yield f"{count} signed, so nothing proves who approved."
    if any(name.endswith(f"/{MISSING}") for name in check.statement["files"]):
        yield "A run was sealed without some of its documents."
    if runs[0].recovery_times.service_back_earliest_ms:
        yield "The time is until the recovery was confirmed; service may have been back earlier."
    if runs[0].incident and not runs[0].incident.is_known and not check.stated_start:
        yield "The incident's start is unknown, so the time may be too short."
    if runs[0].drill and runs[0].drill.not_tested:
        yield f"Not tested: {format_count(len(runs[0].drill.not_tested), 'consumer')}."
    yield from (f"Lost: {one_line(loss.summary)}." for loss in judgement.losses.lasting)
    yield from judgement.remark_lines
