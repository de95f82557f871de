"""The options of `drengine check` that set up, test and run the scheduled jobs."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import click

from drengine.cli import output
from drengine.cli.options import options
from drengine.errors import StepFailed, UsageError

if TYPE_CHECKING:
    from drengine.app.kit.kit import Kit
    from drengine.app.schedule.write import Schedule
    from drengine.app.sign_in import SignIn

job_options = options(
    click.option(
        "--schedule",
        type=click.Choice(["systemd", "cron", "github"], case_sensitive=False),
        help="Write the daily job's files next to drengine.yaml, and print the commands that"
        " install them. With a standby, its refresh is a second job.",
    ),
    click.option("--overwrite", is_flag=True, help="With --schedule: also replace edited files."),
    click.option(
        "--test-notify",
        is_flag=True,
        help="Send a test message to each address in drengine.yaml, and one heartbeat.",
    ),
    click.option(
        "--refresh-standby",
        is_flag=True,
        help="Replace the standby's keys with the HSM's, under the approval that someone signed"
        " with 'drengine approval standing'.",
    ),
    click.option(
        "--if-due",
        is_flag=True,
        help="With --refresh-standby: only if the standby lacks a key version that is in use.",
    ),
)


def run_job_option(
    kit: Kit,
    sign_in: SignIn,
    job_key_ref: str,
    output_format: str,
    heartbeat: str,
    *,
    schedule: str | None,
    **flags: bool,
) -> int:
    """Do what one of `job_options` asks for, and return the exit code."""
    if bool(schedule) + flags["test_notify"] + flags["refresh_standby"] > 1:
        raise UsageError("give only one of --schedule, --test-notify and --refresh-standby")
    if flags["overwrite"] and not schedule:
        raise UsageError("--overwrite needs --schedule")
    if flags["if_due"] and not flags["refresh_standby"]:
        raise UsageError("--if-due needs --refresh-standby")
    if schedule:
        from drengine.app.schedule.write import write_schedule  # noqa: PLC0415 - not for --help

        job_files = write_schedule(
            kit, schedule, sign_in, job_key_ref, overwrite=flags["overwrite"]
        )
        return _show_schedule(job_files, output_format)
    if flags["refresh_standby"]:
        return _refresh_standby(kit, sign_in, output_format, if_due=flags["if_due"])
    return _test_notify(kit, heartbeat, output_format)


def _show_schedule(schedule: Schedule, output_format: str) -> int:
    return output.result(
        output_format,
        "drengine/schedule/v1",
        {
            "files": [*map(str, schedule.files)],
            "install": schedule.install,
            "notes": schedule.notes,
        },
        *(f"✓ Wrote {path.name}" for path in schedule.files),
        *(f"⚠ {note}" for note in schedule.notes),
        "",
        "Nothing is installed yet. Next, run these commands in bash:",
        *schedule.install.splitlines(),
    )


def _test_notify(kit: Kit, heartbeat: str, output_format: str) -> int:
    from drengine.app.schedule.notify import send_test  # noqa: PLC0415 - not for --help

    attempts = send_test(kit, heartbeat)
    has_failed = any(error for _, error in attempts)
    addresses = [{"to": name, "sent": not error, "why": error} for name, error in attempts]
    lines = [f"✗ {name}: {error}" if error else f"✓ {name}: accepted" for name, error in attempts]
    if has_failed:
        lines.append(
            "Next: correct the address or its secret; see 'drengine explain notifications'."
        )
    else:
        lines.append("Next: confirm that the message has arrived.")
    output.result(output_format, "drengine/test-notify/v1", {"addresses": addresses}, *lines)
    return StepFailed.exit_code if has_failed else 0


def _refresh_standby(kit: Kit, sign_in: SignIn, output_format: str, *, if_due: bool) -> int:
    from drengine.app.schedule.refresh import refresh_standby  # noqa: PLC0415 - not for --help
    from drengine.cli.runs import foreground  # noqa: PLC0415 - as above
    from drengine.cli.terminal import Terminal  # noqa: PLC0415 - as above

    home = foreground.home_for_driving()
    stop = foreground.StopOnSignals()
    kit = replace(kit, home=home, reporter=Terminal(home, quiet=output_format == "json"))
    run_result = refresh_standby(kit, sign_in, stop, if_due=if_due)
    if run_result is None:
        line = "✓ No refresh is due: the standby has every key version that was found in use."
        return output.result(output_format, "drengine/refresh-due/v1", {"due": False}, line)
    exit_code = foreground.exit_code(run_result, stop.exit_code)
    with home.open(only_reads=True) as store:
        foreground.show_result(store, run_result, exit_code, output_format)
    return exit_code
