"""Stop and continue the work of a fleet: `fleet hold`, `release` and `drain`."""

import click

from drengine.cli import output
from drengine.cli.output import output_option
from drengine.fleet.open import drain
from drengine.fleet.release import hold_all, release
from drengine.host.home import Home

_NEXT_LINE = "Next: drengine fleet status"


@click.command("hold")
@click.option("--reason", required=True, help="Why; 'fleet status' shows it.")
@output_option
def hold_command(*, reason: str, output_format: str) -> int:
    """Hold all open runs and campaigns until a person releases them.

    Workers do this themselves when they detect a restore of the database. They can't detect every
    disk snapshot, so use this command after you restore one, before you start the workers. It
    doesn't interrupt a process that is driving a run: 'drengine pause' does.

    \b
      drengine fleet hold --reason "restored last night's snapshot"
    """
    held = hold_all(Home.from_environment(), reason)
    lines = [f"Held {name}" for name in held] or ["No run or campaign is open."]
    return output.print_result(
        output_format, "drengine/fleet-held/v1", {"held": held}, *lines, _NEXT_LINE
    )


@click.command("release")
@click.argument("names", nargs=-1, metavar="NAME…")
@click.option("--all", "everything", is_flag=True, help="All runs and campaigns that are held.")
@click.option("--reason", required=True, help="What you compared, for the record.")
@click.option("--as", "by", default="", metavar="NAME", help="Your name, for the record.")
@output_option
def release_command(
    *, names: tuple[str, ...], everything: bool, reason: str, by: str, output_format: str
) -> int:
    """Let each held run or campaign NAME continue.

    A restored database may have lost requests, decisions and cancellations. First compare 'drengine
    status RUN' with Azure's activity log, and ask the run's operator. If the run had been
    cancelled, cancel it again instead. Workers continue a released run within seconds.

    \b
      drengine fleet release r-8efe88300fdc --as Ada --reason "matches the activity log"
    """
    if everything == bool(names):
        raise click.UsageError("Name runs or campaigns, as in 'fleet status', or give --all.")
    released = release(Home.from_environment(), names, by, reason)
    lines = [f"✓ Released {name}" for name in released] or ["Nothing is held."]
    facts = {"released": released}
    return output.print_result(
        output_format, "drengine/fleet-released/v1", facts, *lines, _NEXT_LINE
    )


@click.command("drain")
@click.argument("workers", nargs=-1, metavar="WORKER…")
@click.option("--all", "everyone", is_flag=True, help="All workers.")
@output_option
def drain_command(*, workers: tuple[str, ...], everyone: bool, output_format: str) -> int:
    """End each WORKER cleanly; other workers continue its runs.

    To upgrade, drain the workers of one host, upgrade it and start them again; then do the next
    host. While there is no worker at all, the runs wait.

    \b
      drengine fleet drain dr-host-2-1217
    """
    if everyone == bool(workers):
        raise click.UsageError("Name workers, as in 'drengine fleet status', or give --all.")
    drained = drain(Home.from_environment(), None if everyone else workers)
    lines = [f"Worker {name} leaves its runs and ends." for name in drained]
    lines = lines or ["No worker is running."]
    return output.print_result(
        output_format, "drengine/fleet-drained/v1", {"workers": drained}, *lines
    )
