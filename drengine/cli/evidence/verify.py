"""Verify a package or a folder of evidence: `drengine verify`."""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import click

from drengine.cli import output
from drengine.cli.kit.options import kit_options
from drengine.cli.options import auth_option
from drengine.cli.terminal import Terminal
from drengine.common.errors import VerificationError
from drengine.common.text import format_count, one_line
from drengine.evidence.protection_text import protection_sentence
from drengine.host.home import Home
from drengine.host.sign_in import SignIn
from drengine.kit.options import KitOptions
lazy from drengine.azure.ports import AuthKind
lazy from drengine.cli.evidence.package_screen import (
    choose_symbol,
    describe_result,
    describe_sign_offs,
    describe_signature,
    list_unchecked,
)
lazy from drengine.cli.evidence.verify_period_screen import (
    describe_period_result,
    list_period_unchecked,
)
lazy from drengine.evidence.bundle.incident import is_incident_folder
lazy from drengine.evidence.bundle.package_archive import is_package
lazy from drengine.evidence.bundle.verify_bundle import BundleReport
lazy from drengine.evidence.bundle.verify_folder import VerifyReport
lazy from drengine.evidence.event.counts_and_losses import format_verdict, loss_lines, losses_of
lazy from drengine.evidence.event.result import Judgement
lazy from drengine.evidence.facts.corrective_actions import describe_shortfalls
lazy from drengine.evidence.facts.types import EvidenceFacts
lazy from drengine.evidence.operations.package import PackageCheck, verify_package
lazy from drengine.evidence.operations.period_package import PeriodCheck
lazy from drengine.evidence.operations.verified_page import write_verified_page
lazy from drengine.evidence.operations.verify import (
    IncidentCheck,
    break_glass_uses,
    kit_trust,
    verify,
    verify_incident,
)
lazy from drengine.evidence.report.incident_timeline import IncidentAccount


@click.command("verify")
@click.argument("folder", type=click.Path(path_type=Path))
@click.option(
    "--trust",
    type=click.Path(path_type=Path, file_okay=False),
    help="Your trust folder, such as from 'drengine people --export'; by default that of the kit.",
)
@click.option(
    "--history",
    type=click.Path(path_type=Path, file_okay=False),
    multiple=True,
    help="An earlier bundle, to check the chain of bundles; can be repeated.",
)
@click.option(
    "--unsigned-decisions",
    is_flag=True,
    help="Accept a run that was started without --approvers, although the trust folder lists"
    " approvers.",
)
@kit_options
@auth_option
@output.output_option
def verify_command(
    *,
    folder: Path,
    trust: Path | None,
    history: tuple[Path, ...],
    unsigned_decisions: bool,
    kit: KitOptions,
    auth: AuthKind,
    output_format: str,
) -> int:
    """Verify a package or a FOLDER of evidence: journals, checksums and verdict.

    For the package of an event or a period (FILE.zip), it also verifies the record and the
    sign-offs. If there is a sign-off, it writes a page that shows it beside the package.

    For a sealed bundle it also verifies the seal, the approvers' signatures and the time
    stamps, using only the keys in --trust or, without it, in the kit. For the folder of an
    incident, it verifies every run that its report lists, and prints the result, times, counts and
    losses that follow from them. With --trust, every run must be sealed. Exits with 0 if
    everything is correct, otherwise with 9.
    """
    # Choose the trusted keys: the folder of --trust, or else the kit's.
    is_trust_given = trust is not None
    names_from = f"the trust folder {trust}" if trust else "the kit's signed list of people"

    def find_trust(evidence: Path) -> Path | None:
        if is_trust_given:
            return trust
        home = Home.from_environment()
        return kit_trust(home, evidence, kit, SignIn(auth), Terminal(home))

    if is_package(folder):
        check = verify_package(folder, find_trust, history, accept_unsigned=unsigned_decisions)
        return _print_package(folder, check, names_from, output_format)
    trust = find_trust(folder)

    # Verify each run of an incident, or the folder's only run.
    incident = None
    if is_incident_folder(folder):
        incident = verify_incident(
            folder,
            trust,
            history,
            accept_unsigned=unsigned_decisions,
            accept_unsealed=not is_trust_given,
        )
        reports = incident.runs
        run_results = [_run_json(path, report, names_from) for path, report in reports.items()]
        overall = _incident_json(folder, incident, run_results, [_PAGE_NOT_SEALED])
    else:
        reports = {folder: verify(folder, trust, history, accept_unsigned=unsigned_decisions)}
        overall = _run_json(folder, reports[folder], names_from)
        run_results = [overall]
    problems = overall["problems"]
    exit_code = VerificationError.exit_code if problems else 0

    # Print the result. No run is shown as valid if any part of the folder has a problem.
    if output_format == "json":
        output.emit("drengine/verification/v1", {**overall, "exit_code": exit_code})
        return exit_code
    for problem in problems:
        output.say(f"✗ {problem}")
    for report, run_result in zip(reports.values(), run_results, strict=True):
        if report.facts and not problems:
            _print_valid_run(report.facts, run_result, is_brief=incident is not None)
        _print_digests(run_result, is_brief=incident is not None)
    if any(run_result.get("unanchored") for run_result in run_results):
        output.say(f"· {_SEAL_ONLY}")
    for note in overall["notes"]:
        output.say(f"· {note}")
    if incident:
        _print_incident(folder, incident)
    if problems and folder.is_file():
        output.say(
            "Nothing was verified. Give the folder that contains this file, or unpack an archive."
        )
    elif problems:
        problem_count = format_count(len(problems), "problem")
        output.say(f"{folder}: the verification found {problem_count}. Do not rely on it.")
    return exit_code


_SEAL_ONLY: Final = (
    "Some records aren't covered by an approver's signature or a time stamp, so you rely on the"
    " sealer for them. This is normal without a time stamp service (--tsa); -o json lists them."
)
_MOST_RUNS: Final = 10
_NOT_SHOWN_PROTECTED: Final = "These runs don't show that the estate is protected again."


_PAGE_NOT_SEALED: Final = (
    "The incident's pages and its list of runs (incident.json) aren't signed, and the numbers"
    " on the pages weren't checked. Only the results of the runs come from their evidence. Nothing"
    " in the folder shows whether a later run was left out."
)


def _print_package(
    path: Path, check: PackageCheck | PeriodCheck, names_from: str, output_format: str
) -> int:
    """Print the result of verifying a package, write its page, and return the exit code."""
    exit_code = VerificationError.exit_code if check.problems else 0
    if isinstance(check, PeriodCheck):
        lines, document = [*describe_period_result(check)], _period_json(path, check)
    else:
        runs = [_run_json(folder, report, names_from) for folder, report in check.runs.items()]
        lines = [*describe_result(path, check)]
        document = _incident_json(path, check, runs, list_unchecked(check))
    page = None
    if signed := check.signed:
        signature = [*describe_signature(path, signed, names_from)]
        result, lines = lines, [*signature, *describe_sign_offs(signed.sign_offs), *lines]
        if signed.sign_offs:
            page = write_verified_page(Home.from_environment(), path, signed, signature, result)
            lines.append(f"Page with the sign-off: {page or 'none, because no folder is writable'}")
    if output_format != "json":
        output.say_wrapped(lines)
        return exit_code
    document |= {"package": check.to_json(), "page": str(page) if page else None}
    output.emit("drengine/verification/v1", {**document, "exit_code": exit_code})
    return exit_code


def _period_json(path: Path, check: PeriodCheck) -> dict[str, Any]:
    """Return the keys that each verification has. A period has no verdict or checksum file."""
    return {
        "folder": str(path),
        "problems": [str(problem) for problem in check.problems],
        "notes": list_period_unchecked(check),
        "verdict": None,
        "losses": check.notes.losses,
        "break_glass": check.notes.break_glass,
        "sums_sha256": "",
        "unsealed": check.notes.unsealed,
    }


def _print_incident(folder: Path, check: IncidentCheck) -> None:
    """Print the result that an incident's runs prove, for an auditor to compare with the report.

    Also warns of the runs whose evidence in the folder isn't sealed.
    """
    if outcome := check.outcome():
        runs = {report.facts.run for report in check.runs.values() if report.facts}
        output.say(
            f"✓ {folder}: the evidence of {format_count(len(runs), 'run')}, as its report lists"
        )
        output.say("Computed from these runs alone; compare the report with it:")
        judgement, summary = outcome
        shortfalls = next(iter(check.runs.values())).shortfalls
        symbol = choose_symbol(summary.recovery, judgement, shortfalls)
        comparison = judgement.standing.comparison
        losses = list(loss_lines(judgement.losses, summary.recovery))
        lines = [
            f"{symbol} Recovery {summary.recovery.run}: {judgement.headline}",
            describe_shortfalls(shortfalls),
            *(f"{heading}: {one_line(text)}" for heading, text in summary.rows()),
            protection_sentence(comparison) if comparison else _NOT_SHOWN_PROTECTED,
            judgement.counts,
            *(losses or ["No loss of keys, data or settings was recorded."]),
            *judgement.remark_lines,
            "Manual tasks are closed outside the evidence, so this result leaves them out.",
        ]
        for line in filter(None, lines):
            output.say(f"  {line}")
    if check.unsealed:
        output.say(
            f"⚠ NOT SEALED in this folder: {', '.join(check.unsealed)}. Anyone could have written"
            " this evidence, or put it in place of a sealed bundle. Ask for the sealed bundles,"
            " or seal each run that has ended and write the report again."
        )


def _incident_json(
    folder: Path, check: IncidentCheck, runs: Sequence[Mapping[str, Any]], notes: Sequence[str]
) -> dict[str, Any]:
    """Return the verification result of an incident's folder as JSON.

    `runs` has the result of `_run_json` for each run, the recovery first. The verdict and seal are
    those of the recovery; the problems, notes, losses and break-glass approvals cover all runs.
    """
    outcome = check.outcome()
    recovery = runs[0] if runs else {"verdict": None, "sums_sha256": ""}
    distinct_notes = dict.fromkeys(note for run in runs for note in run["notes"])
    losses = [loss for run in runs for loss in run["losses"]]
    break_glass_uses = [use for run in runs for use in run["break_glass"]]
    return {
        **recovery,
        "folder": str(folder),
        "problems": [str(problem) for problem in check.problems],
        "notes": [*distinct_notes, *notes],
        "losses": losses,
        "break_glass": break_glass_uses,
        "runs": runs,
        "unsealed": check.unsealed,
        "incident": _outcome_json(*outcome) if outcome else None,
    }


def _outcome_json(judgement: Judgement, summary: IncidentAccount) -> dict[str, Any]:
    keys, databases = judgement.key_count, judgement.databases
    return {
        "is_protected": judgement.standing.is_protected,
        "judgement": judgement.to_json(),
        "consumers": {"with_key": keys.with_key, "total": keys.total} if keys else None,
        "databases": {"online": databases.online, "total": databases.total} if databases else None,
        "summary": summary.to_json(),
    }


def _run_json(folder: Path, report: VerifyReport | BundleReport, names_from: str) -> dict[str, Any]:
    """Return the verification result of one run's evidence folder as JSON.

    `names_from` says where the sealer's name was looked up: in a trust folder or in the kit.
    """
    document: dict[str, Any] = {
        "folder": str(folder),
        "problems": [str(problem) for problem in report.problems],
        "notes": list(report.notes),
        "verdict": None,
        "losses": [],
        "break_glass": [],
        "shortfalls": list(report.shortfalls),
        "sums_sha256": report.sums_sha256,
    }
    if facts := report.facts:
        document["verdict"] = str(facts.verdict)
        document["losses"] = [loss.text for loss in losses_of(facts)]
        document["break_glass"] = break_glass_uses(facts)
    if isinstance(report, BundleReport):
        sealer = {"name": report.sealer, "according_to": names_from} if report.sealer else None
        document |= {**_seal_json(report), "sealer": sealer}
    return document


def _seal_json(sealed: BundleReport) -> dict[str, Any]:
    signers = [
        {"name": name, "run": run, "gate": gate, "decision": decision}
        for name, run, gate, decision in sealed.signers
    ]
    return {
        "sealed_by": sealed.sealed_by or None,
        "signers": signers,
        "stamps": [{"file": file, "time": time} for file, time in sealed.stamps],
        # The records that no approver's signature and no time stamp covers.
        "unanchored": list(sealed.unanchored),
        "manifest_sha256": sealed.manifest_sha256,
        "sums_sha256": sealed.sums_sha256,
        "hsm_key": sealed.hsm_key or None,
        "reviews": [review.to_json() for review in sealed.reviews],
    }


def _print_valid_run(
    facts: EvidenceFacts, run_result: Mapping[str, Any], *, is_brief: bool
) -> None:
    """Print a verified run's verdict, and who sealed, approved, stamped and reviewed it.

    Parameters:
        run_result: the run's result from `_run_json`.
        is_brief: leave out losses, protection and last records; the incident's result follows.
    """
    output.say(f"✓ {run_result['folder']}: chains, checksums, plan and facts agree")
    verdict = format_verdict(facts)
    output.say(f"{output.banner(facts.class_label, lab=facts.is_lab)}  {facts.run}  {verdict}")
    if run_result["shortfalls"] and not is_brief:
        output.say(f"✗ {describe_shortfalls(run_result['shortfalls'])}")
    if run_result["losses"] and not is_brief:
        output.say(f"⚠ Lost: {'; '.join(run_result['losses'])}.")
    if facts.protection and not is_brief:
        output.say(f"  {protection_sentence(facts.protection)}")
    for line in _format_break_glass(run_result["break_glass"]):
        output.say(line)
    if not is_brief:
        heads = [f"{run.run}: record {run.head_seq}, {run.head_sha256}" for run in facts.runs]
        print_first_runs(heads, "the last records of", "facts.json has them")
    if sealer := run_result.get("sealer"):
        output.say(f"Sealed by {sealer['name']}, according to {sealer['according_to']}")
        output.say(f"  key: {run_result['sealed_by']}")
    elif run_result.get("sealed_by"):
        output.say(f"Sealed by {run_result['sealed_by']}")
        output.say("  This key is trusted for sealing, but isn't listed as the key of a person.")
    if run_result.get("hsm_key"):
        output.say(f"Signed by the recovered HSM with its old key {run_result['hsm_key']}")
    for signer in run_result.get("signers", ()):
        gate = f"{signer['gate']} of " if signer["gate"] else ""
        output.say(f"  {signer['name']} signed: {signer['decision']}, at {gate}{signer['run']}")
    for stamp in run_result.get("stamps", ()):
        output.say(f"  {stamp['file']}: stamped {stamp['time']}")
    for review in run_result.get("reviews", ()):
        output.say(_format_review(review))


def _format_review(review: Mapping[str, Any]) -> str:
    """Return a line for a signed finding or attachment, with a warning if it isn't trusted."""
    role = f" ({review['role']})" if review["role"] else ""
    if review["attached"]:
        text = f"attached {review['attached']} ({review['kind']})"
    else:
        text = " ".join(review["text"].split())
    message = f"{review['by']}{role}, {review['time']}, key {review['key'][:16]}: {text}"
    return f"  {message}" if review["trusted"] else f"⚠ NOT TRUSTED, {review['why']}: {message}"


def _format_break_glass(uses: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """Yield a warning that lists the break-glass approvals; nothing if there are none.

    With break-glass, one person passes a gate in an emergency, whatever approvals it asks for. That
    must be noticed in valid evidence, too.
    """
    if not uses:
        return
    times = "once" if len(uses) == 1 else f"{len(uses)} times"
    yield output.apply_style(f"⚠ BREAK-GLASS was used {times}: one approval was enough", bold=True)
    for use in uses:
        roles = f" of {' or '.join(use['roles'])}" if use["roles"] else ""
        initiator = ", who began the run," if use["by_initiator"] else ""
        yield (
            f"⚠   gate {use['gate']} of {use['run']}: {use['actor']}{initiator} for"
            f" {use['asked']} approval{'s' if use['asked'] != 1 else ''}{roles}: {use['reason']}"
        )


def print_first_runs(lines: Sequence[str], subject: str, where: str) -> None:
    """Print the first ten lines, one for each run, and then how many runs are left out.

    That last line reads "`subject` N more runs: `where`".
    """
    for line in lines[:_MOST_RUNS]:
        output.say(f"  {line}")
    if len(lines) > _MOST_RUNS:
        output.say(f"  {subject} {len(lines) - _MOST_RUNS} more runs: {where}")


def _print_digests(run_result: Mapping[str, Any], *, is_brief: bool) -> None:
    """Print the digests by which a reader can compare the evidence with another copy.

    With `is_brief`, print only that of SHA256SUMS: an incident's report lists no other.
    """
    digests = (("sums_sha256", "SHA256SUMS"), ("manifest_sha256", "manifest.json"))
    for name, file in digests[:1] if is_brief else digests:
        if run_result.get(name):
            output.say(f"  {file}: {run_result[name]}")
