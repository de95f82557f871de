"""Write and verify the evidence of a run: `drengine report`, `verify`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from drengine.app.home import Home
from drengine.app.kit.options import KitOptions
from drengine.app.sign_in import SignIn
from drengine.app.store import find_run
from drengine.cli import output
from drengine.cli.kit.options import kit_options
from drengine.cli.options import auth_option, option_ms, test_every_option
from drengine.cli.runs.arguments import run_or_latest
from drengine.cli.runs.kit_access import kit_access
from drengine.cli.terminal import Terminal
from drengine.errors import VerificationError
from drengine.evidence.text import protection_sentence
from drengine.model.findings import counted
from drengine.model.outcome import qualify_verdict
from drengine.shell import command

if TYPE_CHECKING:
    from drengine.app.evidence.verify import IncidentCheck, IncidentOutcome
    from drengine.azure.ports import AuthKind
    from drengine.evidence.bundle.verify_bundle import BundleReport
    from drengine.evidence.bundle.verify_folder import VerifyReport
    from drengine.model.facts import EvidenceFacts


@click.command("report")
@run_or_latest
@click.option(
    "--out",
    type=click.Path(path_type=Path),
    help="Write the evidence of this one run instead, to a folder that doesn't exist yet.",
)
@test_every_option
@kit_options
@output.output_option
def report_command(
    *,
    run: str,
    out: Path | None,
    test_every: str | None,
    kit: KitOptions,
    output_format: str,
) -> int:
    """Write the report of RUN's incident, or with --out the evidence of RUN alone.

    The incident's report has the present result, the timeline, the losses and the open tasks, also
    on a machine that only reads the kit. It is in a folder with the evidence of each run, which
    you can hand to an auditor. Run this again after a task was closed.

    With --out, the folder has the run's journals, plan, facts, report and checksums, and can be
    checked without drengine: see its README.txt. It isn't signed; `drengine evidence seal` writes
    a signed one. You can write both kinds of report before a run has ended.
    """
    from drengine.app.evidence.report import write_report  # noqa: PLC0415 - loads the templates
    from drengine.app.incident.report import report_incident  # noqa: PLC0415 - as above
    from drengine.evidence.bundle.folder import TERRAFORM  # noqa: PLC0415 - as above

    home = Home.from_environment()
    if out is not None:
        with home.open(only_reads=True) as store:
            found = find_run(store, run)
        folder = write_report(home, found, out, interval_ms(test_every))
    elif test_every:
        raise click.UsageError("--test-every needs --out.")
    else:
        access = kit_access(home, kit, None, output_format)
        found, folder = report_incident(home, run, access, Terminal(home))
    page, follow = folder / "report.html", command("drengine verify {}", folder)
    if output_format == "json":
        facts = {"run": found, "folder": str(folder), "report": str(page)}
        return output.emit("drengine/evidence-written/v1", {**facts, "next": follow})
    output.say(f"✓ {page}")
    if (folder / TERRAFORM).exists():
        output.say(f"✓ {folder / TERRAFORM}   # what to change in Terraform and Bicep")
    output.say(f"Next: {follow}")
    return 0


def interval_ms(given: str | None) -> int | None:
    """Return the value of `--test-every` in milliseconds."""
    return option_ms("--test-every", given) if given else None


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
    """Verify an evidence FOLDER: every journal, every checksum, and the verdict.

    For a sealed bundle it also verifies the seal, the approvers' signatures and the time
    stamps, using only the keys in --trust or, without it, in the kit. For the folder of an
    incident, it verifies every run that its report lists, and prints the result, counts and
    losses that follow from them. With --trust, every run must be sealed. Exits with 0 if
    everything is correct, otherwise with 9.
    """
    from drengine.app.evidence.verify import kit_trust, verify, verify_incident  # noqa: PLC0415 - loads the evidence rules
    from drengine.evidence.bundle.incident import is_incident_folder  # noqa: PLC0415 - as above

    names_from = f"the trust folder {trust}" if trust else "the kit's signed list of people"
    is_trust_given, check = trust is not None, None
    if trust is None:
        home = Home.from_environment()
        trust = kit_trust(home, folder, kit, SignIn(auth), Terminal(home))
    if is_incident_folder(folder):
        check = verify_incident(
            folder,
            trust,
            history,
            accept_unsigned=unsigned_decisions,
            accept_unsealed=not is_trust_given,
        )
        reports = check.runs
        runs = [_result_json(place, report, names_from) for place, report in reports.items()]
        result = _incident_json(folder, check, runs)
    else:
        reports = {folder: verify(folder, trust, history, accept_unsigned=unsigned_decisions)}
        result = _result_json(folder, reports[folder], names_from)
        runs = [result]
    code = VerificationError.exit_code if result["problems"] else 0
    if output_format == "json":
        output.emit("drengine/verification/v1", {**result, "exit_code": code})
        return code
    for problem in result["problems"]:
        output.say(f"✗ {problem}")
    for report, run in zip(reports.values(), runs, strict=True):
        if report.facts and not code:
            _print_valid(report.facts, run, is_brief=check is not None)
        _print_sums(run, is_brief=check is not None)
    if any(run.get("unanchored") for run in runs):
        output.say(f"· {_SEAL_ONLY}")
    for note in result["notes"]:
        output.say(f"· {note}")
    if check:
        _print_incident(folder, check)
    if code:
        problems = counted(len(result["problems"]), "problem")
        output.say(f"{folder}: the verification found {problems}. Do not rely on it.")
    return code


_PAGE_NOT_SEALED: Final = (
    "The incident's report.html and its list of runs (incident.json) aren't signed, and the numbers"
    " on the page weren't checked. Only the results of the runs come from their evidence. Nothing"
    " in the folder shows whether a later run was left out."
)


def _print_incident(folder: Path, check: IncidentCheck) -> None:
    """Print what the runs amount to, so that an auditor can compare the page with it."""
    from drengine.evidence.report.outcome import loss_lines  # noqa: PLC0415 - loads the evidence rules

    if outcome := check.outcome():
        runs = {report.facts.run for report in check.runs.values() if report.facts}
        output.say(f"✓ {folder}: the evidence of {counted(len(runs), 'run')}, as its report lists")
        output.say("Computed from these runs alone; compare the report with it:")
        output.say(f"  Recovery {outcome.recovery.run}: {outcome.recovery.verdict}")
        if outcome.comparison:
            output.say(f"  {protection_sentence(outcome.comparison)}")
        else:
            output.say("  These runs don't show that the estate is protected again.")
        if outcome.key_count:
            output.say(f"  {outcome.key_count}")
        if outcome.databases:
            output.say(f"  {outcome.databases}.")
        for line in [*loss_lines(outcome.losses, outcome.recovery)] or ["No loss was recorded."]:
            output.say(f"  {line}")
    if check.unsealed:
        output.say(
            f"⚠ NOT SEALED in this folder: {', '.join(check.unsealed)}. Anyone could have written"
            " this evidence, or put it in place of a sealed bundle. Ask for the sealed bundles,"
            " or seal each run that has ended and write the report again."
        )


def _incident_json(
    folder: Path, check: IncidentCheck, runs: Sequence[Mapping[str, Any]]
) -> dict[str, Any]:
    """Return the result for an incident: that of its recovery, with the findings of all runs."""
    outcome = check.outcome()
    return {
        **(runs[0] if runs else {"verdict": None, "sums_sha256": ""}),
        "folder": str(folder),
        "problems": [str(problem) for problem in check.problems],
        "notes": [*dict.fromkeys(note for run in runs for note in run["notes"]), _PAGE_NOT_SEALED],
        "losses": [loss for run in runs for loss in run["losses"]],
        "break_glass": [use for run in runs for use in run["break_glass"]],
        "runs": runs,
        "unsealed": check.unsealed,
        "incident": _outcome_json(outcome) if outcome else None,
    }


def _outcome_json(outcome: IncidentOutcome) -> dict[str, Any]:
    keys, databases = outcome.key_count, outcome.databases
    return {
        "is_protected": bool(outcome.comparison and outcome.comparison.is_protected),
        "consumers": {"with_key": keys.with_key, "total": keys.total} if keys else None,
        "databases": {"online": databases.online, "total": databases.total} if databases else None,
    }


def _result_json(
    folder: Path, report: VerifyReport | BundleReport, names_from: str
) -> dict[str, Any]:
    """Return the result for one run; `names_from` says where the sealer's name was read."""
    from drengine.app.evidence.verify import break_glass_uses  # noqa: PLC0415 - loads the evidence rules
    from drengine.evidence.bundle.verify_bundle import BundleReport  # noqa: PLC0415 - as above
    from drengine.evidence.report.outcome import losses_of  # noqa: PLC0415 - as above

    facts = report.facts
    result: dict[str, Any] = {
        "folder": str(folder),
        "problems": [str(problem) for problem in report.problems],
        "notes": list(report.notes),
        "verdict": str(facts.verdict) if facts else None,
        "losses": [loss.text for loss in losses_of(facts)] if facts else [],
        "break_glass": break_glass_uses(facts) if facts else [],
        "sums_sha256": report.sums_sha256,
    }
    if isinstance(report, BundleReport):
        sealer = {"name": report.sealer, "according_to": names_from} if report.sealer else None
        result |= {**_seal_json(report), "sealer": sealer}
    return result


def _seal_json(sealed: BundleReport) -> dict[str, Any]:
    return {
        "sealed_by": sealed.sealed_by or None,
        "signers": [
            {"name": name, "run": run, "gate": gate, "decision": decision}
            for name, run, gate, decision in sealed.signers
        ],
        "stamps": [{"file": file, "time": time} for file, time in sealed.stamps],
        "unanchored": list(sealed.unanchored),
        "manifest_sha256": sealed.manifest_sha256,
        "sums_sha256": sealed.sums_sha256,
        "hsm_key": sealed.hsm_key or None,
        "reviews": [each.to_json() for each in sealed.reviews],
    }


def _print_valid(facts: EvidenceFacts, more: Mapping[str, Any], *, is_brief: bool) -> None:
    """Print one run's result. `is_brief` is for an incident, whose own result follows."""
    output.say(f"✓ {more['folder']}: chains, checksums, plan and facts agree")
    verdict = qualify_verdict(facts.verdict, facts.users.key_count if facts.users else None)
    output.say(f"{output.banner(facts.run_class, lab=facts.is_lab)}  {facts.run}  {verdict}")
    if more["losses"] and not is_brief:
        output.say(f"⚠ Lost: {'; '.join(more['losses'])}.")
    if facts.protection and not is_brief:
        output.say(f"  {protection_sentence(facts.protection)}")
    for line in _break_glass_lines(more["break_glass"]):
        output.say(line)
    heads = [f"{run.run}: record {run.head_seq}, {run.head_sha256}" for run in facts.runs]
    say_first([] if is_brief else heads, "the last records of", "facts.json has them")
    if sealer := more.get("sealer"):
        output.say(f"Sealed by {sealer['name']}, according to {sealer['according_to']}")
        output.say(f"  key: {more['sealed_by']}")
    elif more.get("sealed_by"):
        output.say(f"Sealed by {more['sealed_by']}")
        output.say("  This key is trusted for sealing, but isn't listed as the key of a person.")
    if more.get("hsm_key"):
        output.say(f"Signed by the recovered HSM with its old key {more['hsm_key']}")
    for row in more.get("signers", ()):
        gate = f"{row['gate']} of " if row["gate"] else ""
        output.say(f"  {row['name']} signed: {row['decision']}, at {gate}{row['run']}")
    for row in more.get("stamps", ()):
        output.say(f"  {row['file']}: stamped {row['time']}")
    for row in more.get("reviews", ()):
        output.say(_review_line(row))


def _review_line(row: Mapping[str, Any]) -> str:
    """Return a signed statement about the bundle as text."""
    role = f" ({row['role']})" if row["role"] else ""
    text = (
        f"attached {row['attached']} ({row['kind']})"
        if row["attached"]
        else " ".join(row["text"].split())
    )
    message = f"{row['by']}{role}, {row['time']}, key {row['key'][:16]}: {text}"
    return f"  {message}" if row["trusted"] else f"⚠ NOT TRUSTED, {row['why']}: {message}"


def _break_glass_lines(rows: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """Yield a warning about break-glass approvals: they must be noticed in valid evidence, too."""
    if not rows:
        return
    times = "once" if len(rows) == 1 else f"{len(rows)} times"
    yield output.styled(f"⚠ BREAK-GLASS was used {times}: one approval was enough", bold=True)
    for row in rows:
        roles = f" of {' or '.join(row['roles'])}" if row["roles"] else ""
        began = ", who began the run," if row["by_initiator"] else ""
        yield (
            f"⚠   gate {row['gate']} of {row['run']}: {row['actor']}{began} for"
            f" {row['asked']} approval{'s' if row['asked'] != 1 else ''}{roles}: {row['reason']}"
        )


_SEAL_ONLY: Final = (
    "Some records aren't covered by an approver's signature or a time stamp, so you rely on the"
    " sealer for them. This is normal without a time stamp service (--tsa); -o json lists them."
)
_MOST_RUNS: Final = 10


def say_first(lines: Sequence[str], what: str, where: str) -> None:
    """Print a line for each of the first runs, and one for all others."""
    for line in lines[:_MOST_RUNS]:
        output.say(f"  {line}")
    if (more := len(lines) - _MOST_RUNS) > 0:
        output.say(f"  {what} {more} more runs: {where}")


def _print_sums(more: Mapping[str, Any], *, is_brief: bool) -> None:
    """Print the digests to compare with your own copy. An incident's report has only the first."""
    digests = (("sums_sha256", "SHA256SUMS"), ("manifest_sha256", "manifest.json"))
    for name, file in digests[:1] if is_brief else digests:
        if more.get(name):
            output.say(f"  {file}: {more[name]}")
