"""Run the daily check, accept its findings, and set up and test its scheduled jobs."""

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from drengine.cli import output
from drengine.cli.asking import can_ask
from drengine.cli.evidence.ready import TO_DO, print_findings
from drengine.cli.kit.person import TerminalPerson
from drengine.cli.runs.kit_access import kit_access
from drengine.cli.runs.lab_variables import home_with_lab_variables
from drengine.cli.terminal import Terminal
from drengine.common.errors import DrError, StepFailed, UsageError
from drengine.common.files import replace_file
from drengine.common.shell import command
from drengine.common.text import format_names
from drengine.engine.state.records import Record, RecordType
from drengine.estate.access.left_out import INCLUDE
from drengine.evidence.report.render import render_readiness
from drengine.host.estate_tenant import follow_hsm
from drengine.host.sign_in import SignIn
from drengine.kit.open import KitUse, open_kit
from drengine.kit.options import KitOptions
from drengine.kit.production import production_hsm_name
from drengine.kit.revocations import read_revocations
from drengine.protect.check.daily import check_estate
from drengine.protect.check.drive_runbook import CheckJob
from drengine.recover.incident.index import find_lost_runs
from drengine.runs.history.planned_steps import runbook_in
from drengine.runs.past_checks.history import accept
lazy from drengine.cli.runs import foreground
lazy from drengine.driver.environment import Listener
lazy from drengine.engine.state.run import RunState
lazy from drengine.evidence.report.readiness import HsmReadiness
lazy from drengine.host.home import Home
lazy from drengine.host.notifications.send import SendResult
lazy from drengine.kit.kit import Kit
lazy from drengine.protect.schedule.notify import send_test
lazy from drengine.protect.schedule.refresh_standby import refresh_standby
lazy from drengine.protect.schedule.write import Schedule, write_schedule
lazy from drengine.runbook.types.plan import Plan
lazy from drengine.runs.status.view import RunView


def run_task(
    kit: KitOptions,
    sign_in: SignIn,
    output_format: str,
    *,
    job_key: str,
    heartbeat: str,
    accepted: Sequence[str],
    note: str,
    passphrase: str | None,
    details: bool,
    **job: Any,
) -> int:
    """Run what the options of `drengine check` ask for, and return the exit code."""
    home = home_with_lab_variables()
    if heartbeat and (accepted or job["refresh_standby"]):
        raise UsageError(
            "--heartbeat applies only to a check, --probe, --schedule or --test-notify"
        )
    if accepted or note:
        if not (accepted and note.strip()):
            raise UsageError("--accept and --note go together; nothing was recorded")
        if any(job.values()):
            raise UsageError("--accept can't be combined with another task; nothing was recorded")
        return _accept_findings(
            TerminalPerson(home, passphrase), kit, sign_in, accepted, note, output_format
        )
    if any(job.values()):
        with open_kit(home, kit, sign_in, KitUse.UNATTENDED, Terminal(home)) as opened:
            sign_in = follow_hsm(sign_in, opened.config.hsm, Terminal(home))
            return _run_job_option(opened, sign_in, job_key, output_format, heartbeat, **job)
    reporter = _StepReporter(home, verbose=details)
    has_person = passphrase or can_ask(output_format)
    access = kit_access(home, kit, passphrase, output_format) if has_person else None
    check_result, incidents = check_estate(
        CheckJob(home, sign_in, reporter), kit, job_key, heartbeat, access
    )
    page = _write_page(home, check_result)
    if output_format == "json":
        extras = {
            "backup": {"folder": check_result.last.backup, "test": check_result.last.backup_test},
            "what_if": check_result.what_if and check_result.what_if.to_json(),
            "incidents": [incident.to_json() for incident in incidents],
        }
        output.emit(
            "drengine/check/v1",
            {"ready": not check_result.todo, **check_result.to_json(), **extras},
        )
    else:
        # A job's log may be all that is left of its machine, so it gets everything.
        is_summary = sys.stderr.isatty() and not details
        output.say_wrapped([check_result.describe_backups()], err=True)
        print_findings(check_result, is_summary=is_summary)
        if page:
            output.say_to_stderr(f"Page: {page}")
        for summary in (incident.without_protected() for incident in incidents):
            is_brief = is_summary and not summary.incident.open_run
            output.say_wrapped([summary.headline] if is_brief else summary.lines())
    return TO_DO if check_result.todo else 0


def _write_page(home: Home, readiness: HsmReadiness) -> Path | None:
    """Replace the HSM's page in the state directory. A failure doesn't fail the check."""
    path = home.folder / f"check-{readiness.hsm.lower()}.html"
    try:
        page = render_readiness([replace(readiness, has_just_run=True)], home.clock().now_ms())
        replace_file(path, page.encode(errors="replace"), "the page")
    except DrError as error:
        output.say_to_stderr(f"⚠ The page wasn't updated: {error.message}")
        return None
    return path


class _StepReporter(Terminal):
    """With `verbose`, prints each step's title to stderr, because stdout has only the result."""

    @contextmanager
    def following(self, plan: Plan, view: RunView | None) -> Iterator[Listener]:  # noqa: ARG002 - a check is never resumed
        def listen(state: RunState, record: Record) -> None:
            if record.type is RecordType.STEP_BEGUN and self.verbose:
                runbook = runbook_in(plan, tuple(state.first_record["path"]))
                step = runbook.step(str(record.body["step"]))
                output.say_to_stderr(f"  … {step.title or step.id}")

        yield listen


def _accept_findings(
    person: TerminalPerson,
    kit_choice: KitOptions,
    sign_in: SignIn,
    names: Sequence[str],
    note: str,
    output_format: str,
) -> int:
    """Sign into the kit that an operator accepts the named findings, print them, and return 0.

    The loss of an incident run's journal can be accepted in the same way.

    Raises:
        UsageError: no one has joined on this machine.
        InputError: a name doesn't match exactly one finding, or the person is no operator.
    """
    home = person.home
    with open_kit(home, kit_choice, sign_in, KitUse.CHANGE, Terminal(home)) as kit:
        signer = person.signer(person.require_identity())
        earlier = [other.access for other in read_revocations(kit) if other.is_in_force]
        findings = accept(
            kit, production_hsm_name(kit), names, note.strip(), signer, find_lost_runs(kit)
        )
        revoked = [
            revocation.access
            for revocation in read_revocations(kit)
            if revocation.access not in earlier and revocation.is_in_force and revocation.keeps_out
        ]
    document: dict[str, Any] = {"accepted": [finding.to_json() for finding in findings]}
    lines = [f"✓ Accepted: {finding.message}" for finding in findings]
    if names := sorted({access.name for access in revoked}):
        document["revoked"] = sorted({access.consumer for access in revoked})
        lines.append(
            f"⚠ The access of {format_names(names)} now counts as revoked on purpose. Repairs and"
            " recoveries don't restore it, and the probe raises no alarm for it."
        )
        include = f"{INCLUDE}={','.join(names)}"
        lines.append(command(t"To restore it later: drengine recover --input {include}"))
    return output.print_result(output_format, "drengine/check-accepted/v1", document, *lines)


def _run_job_option(
    kit: Kit,
    sign_in: SignIn,
    job_key_ref: str,
    output_format: str,
    heartbeat: str,
    *,
    schedule: str | None,
    **flags: bool,
) -> int:
    """Run `--schedule`, `--refresh-standby` or `--test-notify`, and return the exit code.

    Raises:
        UsageError: several of them were given, or an option lacks the one that it modifies.
    """
    if bool(schedule) + flags["test_notify"] + flags["refresh_standby"] > 1:
        raise UsageError("give only one of --schedule, --test-notify and --refresh-standby")
    if flags["overwrite"] and not schedule:
        raise UsageError("--overwrite needs --schedule")
    if schedule:
        job_files = write_schedule(
            kit, schedule, sign_in, job_key_ref, heartbeat=heartbeat, overwrite=flags["overwrite"]
        )
        return show_schedule(job_files, output_format)
    if flags["refresh_standby"]:
        return _refresh_standby(kit, sign_in, output_format, if_due=flags["if_due"])
    return _test_notify(kit, heartbeat, output_format)


def show_schedule(schedule: Schedule, output_format: str) -> int:
    """Print which files were written, and the commands that install them."""
    return output.print_result(
        output_format,
        "drengine/schedule/v1",
        {
            "files": [*map(str, schedule.files)],
            "install": schedule.install,
            "notes": schedule.notes,
        },
        *(f"✓ Wrote {path.name}" for path in schedule.files),
        *(f"⚠ {warning}" for warning in schedule.notes),
        "",
        "Nothing is installed yet. Next, run these commands in bash:",
        *schedule.install.splitlines(),
    )


def _test_notify(kit: Kit, heartbeat: str, output_format: str) -> int:
    """Send test notifications, and return the exit code."""
    return show_test_messages(send_test(kit, heartbeat), output_format)


def show_test_messages(attempts: list[tuple[str, SendResult]], output_format: str) -> int:
    """Print each recipient with why it failed, and return an exit code: 0 if none did."""
    has_failed = any(result.why for _, result in attempts)
    addresses, lines = [], []
    for name, result in attempts:
        addresses.append({
            "to": name,
            "sent": not result.why,
            "why": result.why,
            "note": result.note,
        })
        lines.append(f"✗ {name}: {result.why}" if result.why else f"✓ {name}: accepted")
        if result.note:
            lines.append(f"⚠ {name}: {result.note}")
    if has_failed:
        lines.append(
            "Next: correct the address or its secret; see 'drengine explain notifications'."
        )
    else:
        lines.append("Next: confirm that the message has arrived. In a pager, close it by hand.")
    output.print_result(output_format, "drengine/test-notify/v1", {"addresses": addresses}, *lines)
    return StepFailed.exit_code if has_failed else 0


def _refresh_standby(kit: Kit, sign_in: SignIn, output_format: str, *, if_due: bool) -> int:
    """Restore a new backup of the production HSM into its standby; return the exit code.

    The run is driven in this process, and its result is printed. With `if_due`, nothing is run if
    the standby already has every key version that is in use.
    """
    home = home_with_lab_variables()
    stop = foreground.StopOnSignals()
    kit = replace(kit, home=home, reporter=Terminal(home, quiet=output_format == "json"))
    run_result = refresh_standby(kit, sign_in, stop, if_due=if_due)
    if run_result is None:
        line = "✓ No refresh is due: the standby has every key version that was found in use."
        return output.print_result(output_format, "drengine/refresh-due/v1", {"due": False}, line)
    exit_code = foreground.exit_code(run_result, stop.exit_code)
    with home.open(only_reads=True) as store:
        foreground.show_result(store, run_result, exit_code, output_format)
    return exit_code
