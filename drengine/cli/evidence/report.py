"""Write the report of an event or a period: `drengine report`."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

import click
from click.core import ParameterSource

from drengine.cli import output
from drengine.cli.evidence.frameworks import framework_option
from drengine.cli.kit.options import kit_options, passphrase_option
from drengine.cli.options import about_options, option_ms, test_every_option
from drengine.cli.runs.arguments import run_or_latest
from drengine.cli.runs.kit_access import kit_access
from drengine.cli.terminal import Terminal
from drengine.common.errors import InputError, UsageError
from drengine.common.files import replace_file, require_new
from drengine.common.shell import command
from drengine.evidence.record_fields import RECORD_FIELDS
from drengine.host.home import Home
from drengine.host.store import LATEST, find_run
from drengine.kit.options import KitOptions
lazy from drengine.cli.decisions.signer import signer_from_options
lazy from drengine.cli.evidence.period import PeriodRequest, package_period, report_period
lazy from drengine.cli.evidence.write_package import package_report
lazy from drengine.evidence.bundle.folder import TERRAFORM
lazy from drengine.evidence.controls.coverage import choose_frameworks
lazy from drengine.evidence.corrective_actions_store import TEST_EVERY
lazy from drengine.evidence.period.period import name_last_quarter, parse_period
lazy from drengine.evidence.report.pdf import pdf_of
lazy from drengine.recover.incident.record import RECORD
lazy from drengine.recover.incident.report import report_incident
lazy from drengine.recover.incident.task_list import TaskList, open_task_list
lazy from drengine.runs.reports.report import write_report


@click.command("report")
@run_or_latest
@click.option(
    "--period",
    metavar="PERIOD",
    help="Report all events of a period instead: 2027, 2027-Q1, 2027-03 or 2027-01-15..2027-04-14."
    " The days are in UTC, and at most ten years.",
)
@framework_option
@click.option(
    "--out",
    type=click.Path(path_type=Path),
    help="Write the evidence of this one run instead, to a folder that doesn't exist yet.",
)
@click.option(
    "--package",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE.zip",
    help="Write everything that an auditor needs as one signed file, which doesn't exist yet.",
)
@click.option(
    "--key",
    type=click.Path(path_type=Path, dir_okay=False),
    envvar="DRENGINE_SEALING_KEY",
    help="The key file that signs the package; by default the one that you joined with.",
)
@passphrase_option
@about_options
@test_every_option
@click.option("--pdf", is_flag=True, help="Also write the record as a PDF; needs drengine[pdf].")
@kit_options
@output.output_option
def report_command(
    *,
    run: str,
    period: str | None,
    frameworks: tuple[str, ...],
    out: Path | None,
    package: Path | None,
    key: Path | None,
    passphrase: str | None,
    about: Mapping[str, str],
    test_every: str | None,
    pdf: bool,
    kit: KitOptions,
    output_format: str,
) -> int:
    """Write the report of a period, of RUN's incident, or with --out the evidence of RUN alone.

    The report of a period answers an auditor's questions: what was tested and what happened, on
    how many days a backup was taken, and what is still open. With a kit, any operator's machine
    can write it. --package signs it together with the evidence.

    \b
      drengine report --period 2027-Q1 --package 2027-Q1.zip

    The incident's report has the present result, the timeline, the losses and the open tasks, also
    on a machine that only reads the kit. It is in a folder with the evidence of each run. Run this
    again after a task was closed.

    For RUN, --package asks for the details that are missing from the record, seals the runs that
    aren't sealed, and signs the record, the report and the evidence together.

    The folder's record.html is the auditor's record, which every other run gets, too.
    --reference, --purpose, --objectives-by and --test-every add to it, and are remembered.

    With --out, the folder has the run's journals, plan, facts, report and checksums, and can be
    checked without drengine: see its README.txt. It isn't signed; `drengine evidence seal` writes
    a signed one. You can write both kinds of report before a run has ended.
    """
    home = Home.from_environment()
    if period is not None:
        _refuse_options_of_one_event()
        days = parse_period(period, home.clock().now_ms())
        choose_frameworks(frameworks)  # before the long read, and before any question
        if package:
            require_new(package, "the package", option="--package")
        access = kit_access(home, kit, passphrase, output_format)
        signer = signer_from_options(key, passphrase, None, None, None) if package else None
        with open_task_list(home, access, Terminal(home), all_classes=True) as task_list:
            request = PeriodRequest(days, frameworks, pdf, output_format)
            if package:
                return package_period(task_list, request, signer, package)
            return report_period(task_list, request)
    if frameworks:
        raise click.UsageError("--framework is for the report of a period. Add --period.")
    records: dict[str, Path] = {}
    if out is not None:
        if about or pdf or package:
            flags = ", ".join(field.option for field in RECORD_FIELDS)
            raise click.UsageError(
                f"{flags}, --pdf and --package are for the record, which --out doesn't write."
                " Leave out --out."
            )
        with home.open(only_reads=True) as store:
            run_id = find_run(store, run)
        folder = write_report(home, run_id, out, interval_ms(test_every))
        page, evidence = folder / "report.html", folder
    else:
        access = kit_access(home, kit, passphrase, output_format)
        details = {**about, TEST_EVERY: interval_ms(test_every)}
        if details[TEST_EVERY] == 0:
            raise click.UsageError("--test-every needs a time above zero, such as 365d.")
        with (
            open_task_list(home, access, Terminal(home), run_name=run) as task_list,
            _offer_period(task_list, run),
        ):
            if package:
                require_new(package, "the package", option="--package")  # it may have sign-offs
                signer = signer_from_options(key, passphrase, None, None, None)
                return package_report(
                    task_list, run, details, signer, package, output_format=output_format
                )
            run_id, page, evidence, *_ = report_incident(task_list, run, details)
        folder = page.parent
        records["record"] = folder / RECORD
        if pdf:
            records["pdf"] = folder / "record.pdf"
            html = records["record"].read_text("utf-8")
            replace_file(records["pdf"], pdf_of(html, home.clock().now_ms()))
    next_command = command(t"drengine verify {evidence}")
    if output_format == "json":
        facts = {"run": run_id, "folder": str(folder), "report": str(page)}
        facts |= {name: str(file) for name, file in records.items()}
        return output.emit("drengine/evidence-written/v1", {**facts, "next": next_command})
    for file in dict.fromkeys([page, *records.values()]):
        output.say(f"✓ {file}")
    if (folder / TERRAFORM).exists():
        output.say(f"✓ {folder / TERRAFORM}   # what to change in Terraform and Bicep")
    output.say(f"Next: {next_command}")
    return 0


@contextmanager
def _offer_period(task_list: TaskList, run: str) -> Iterator[None]:
    """Begin an error's hint with a period's report, if RUN is a period or there is no run."""
    try:
        yield
    except InputError as error:
        now_ms = task_list.home.clock().now_ms()
        has_no_run = run == LATEST and not task_list.index.store.roots(routine=False, limit=1)
        with suppress(UsageError):  # RUN isn't a period
            name = name_last_quarter(now_ms) if has_no_run else parse_period(run, now_ms).name
            report = command(t"drengine report --period {name}")
            error.hint = f"{report}   # for the report of a period\n  {error.hint}"
        raise


def _refuse_options_of_one_event() -> None:
    context = click.get_current_context()
    options = {"run": "RUN", "out": "--out", "test_every": "--test-every"}
    options |= {field.name: field.option for field in RECORD_FIELDS}
    for name, typed in options.items():
        if context.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise click.UsageError(
                f"{typed} is for one event's report. Give either --period or {typed}, not both."
            )


def interval_ms(test_every: str | None) -> int | None:
    """Return the value of `--test-every` in milliseconds, or None if it wasn't given."""
    return option_ms("--test-every", test_every) if test_every else None
