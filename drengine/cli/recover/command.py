"""Recover from an outage: `drengine recover`.

`recover_command` has the main path; `recover.planner` and `recover.incident` do the work.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast

import click
from click.core import ParameterSource

from drengine.cli import output
from drengine.cli.asking import show_mistake
from drengine.cli.kit.options import passphrase_option
from drengine.cli.options import about_options, record_messages_option
from drengine.cli.recover.what_if import show_forecast
from drengine.cli.runs.kit_access import kit_access
from drengine.cli.runs.lab_variables import home_with_lab_variables
from drengine.cli.runs.run import (
    CLASS_HELP,
    CLASSES,
    copying_options,
    inputs_option,
    notify_option,
    planning_options,
    starting_options,
)
from drengine.cli.terminal import Terminal
from drengine.common.addresses import hsm_name, vault_name
from drengine.common.errors import DrError, GuardError, InputError, KitUnavailable, UsageError
from drengine.common.read_once import reading_once
from drengine.evidence.record_fields import RECORD_FIELDS
from drengine.host.estate_tenant import follow_hsm
from drengine.host.sign_in import SignIn
from drengine.kit.find import knows_kit
from drengine.kit.options import FoundBy, KitOptions
from drengine.recover.incident.open_repairs import find_open_repairs
from drengine.runbook.types.runbook import RunClass
from drengine.runs.drive.options import Outputs, Start

if TYPE_CHECKING:
    from drengine.azure.auth import AuthKind
    from drengine.cli.recover.operator import TerminalOperator
    from drengine.cli.recover.outages import OutageReport
    from drengine.cli.recover.planner import TerminalPlanner
    from drengine.host.home import Home
    from drengine.kit.kit import Kit
    from drengine.present.outages import TenantOutage
    from drengine.recover.planner.find_options import RecoverRequest
    from drengine.runbook.types.plan import Plan
    from drengine.runs.history.recoveries import KnownRun

_KNOWN_KIT: Final = (
    "⚠ This machine has used a kit, which wasn't opened now, so only a plan is written.\n"
    "  To recover with that kit, add --kit ADDRESS, or run this beside its drengine.yaml."
)
_LOST_PRIMARY: Final = "sqlmi-lost-primary"
_HELP_SECTIONS: Final = {
    "Everyday options": (
        *("--hsm", "--vault", "--files", "--kit"),
        *("--words", "--what-if", "--verbose"),
    ),
    "Change the plan": ("--way", "--input", "--inputs", "--new", "--shipped-runbook"),
    "Scripts": ("--start", "--out", "-o", "--auth", "--passphrase"),
    "Without a kit": ("--copy-to", "--no-copy", "--approvers", "--no-kit"),
    "For the record": ("--class", *(field.option for field in RECORD_FIELDS), "--initiator"),
}


class _CommandWithSections(click.Command):
    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the options by `_HELP_SECTIONS`, and then all others."""
        records = {option.opts[0]: option.get_help_record(ctx) for option in self.get_params(ctx)}
        sections = {
            title: [records.pop(flag) for flag in flags] for title, flags in _HELP_SECTIONS.items()
        }
        sections["Other options"] = list(records.values())
        for title, rows in sections.items():
            with formatter.section(title):
                formatter.write_dl(list(filter(None, rows)), col_max=20)


def _parse_vault(_ctx: click.Context, _param: click.Parameter, text: str) -> str:
    try:
        return vault_name(text) if text else ""
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


@click.command("recover", cls=_CommandWithSections)
@click.option(
    "--hsm",
    default="",
    help="The lost HSM's name, URL or resource id; by default the kit's HSM. Without a kit, all"
    " subscriptions are searched.",
)
@click.option(
    "--vault",
    default="",
    callback=_parse_vault,
    help="The name, URL or resource id of a Key Vault vault to repair. Without it, every vault"
    " that a resource uses is checked.",
)
@click.option(
    "--files",
    type=click.Path(path_type=Path, exists=True),
    multiple=True,
    help="Where the security-domain file and inventories are, whatever their names; by default"
    " the kit, or else the current folder.",
)
@click.option(
    "--way",
    default="",
    metavar="RUNBOOK",
    help="Plan this option, given by its name or as your own runbook file; by default,"
    " the quickest of those that leave the fewest consumers without a key.",
)
@click.option(
    "--class",
    "run_class",
    type=click.Choice([name for name in CLASSES.choices if name != RunClass.ROUTINE]),
    default=str(RunClass.INCIDENT),
    show_default=True,
    help=CLASS_HELP,
)
@click.option(
    "--input",
    "inputs",
    multiple=True,
    metavar="NAME=VALUE",
    help="An input of the runbook, in place of the one that would be found.",
)
@inputs_option
@click.option(
    "--start", is_flag=True, help="Start or continue without asking. Approvals are still needed."
)
@click.option(
    "--new", is_flag=True, help="Compare the options, even if a recovery could be continued."
)
@click.option(
    "--what-if",
    is_flag=True,
    help="Before any loss: show how each one would end today. Only reads, and writes no plan.",
)
@click.option(
    "--verbose",
    "--details",
    is_flag=True,
    help="Show the whole plan, every warning and every step.",
)
@about_options
@planning_options
@passphrase_option
@starting_options
@copying_options
@notify_option
@record_messages_option
def recover_command(
    *,
    hsm: str,
    vault: str,
    way: str,
    files: tuple[Path, ...],
    run_class: str,
    inputs: tuple[str, ...],
    inputs_file: Path | None,
    no_kit: bool,
    shipped_runbook: bool,
    new: bool,
    what_if: bool,
    about: dict[str, str],
    **options: Any,
) -> int:
    """Recover from an outage: compare the options, start one, and continue it to its end.

    It repairs the access to a key, undeletes an HSM or a Key Vault vault, rebuilds a lost HSM, and
    fails over a failover group whose primary is lost.

    The command asks only for values that it can't find in Azure, the kit or your files. It changes
    nothing until you start a recovery option. After Ctrl-C or a crash, run the same command again.
    Without a kit, approvals are typed in this terminal, and are unsigned.

    \b
      drengine recover                              with or without a kit
      drengine recover --kit ADDRESS --words "…"    on a machine that has nothing else
      drengine recover --hsm contoso-hsm --files /mnt/vault

    Without a terminal, or with --out, --no-kit or -o json, it only writes a plan, unless you add
    --start. Without a kit, --start needs --hsm or --vault. The exit codes are those of
    'drengine run', and 10 if an outage is left. More: 'drengine explain recover'
    """
    # These modules load Azure's libraries, which --help does not need.
    from drengine.cli.runs.write_plan import read_input_options  # noqa: PLC0415
    from drengine.recover.planner.find_options import RecoverRequest, named_hsm  # noqa: PLC0415
    from drengine.recover.planner.other_outages import (  # noqa: PLC0415
        OtherOutage,
        turn_to_lost_primary,
    )
    from drengine.runs.plans.from_kit import is_of_estate, kit_for_planning  # noqa: PLC0415

    planner = _create_planner(**options)
    home = planner.home
    input_values = read_input_options(inputs_file, inputs, warn=Terminal(home))
    if what_if and (way or planner.has_start_flag or planner.has_out):
        raise click.UsageError("--what-if can't be combined with --way, --start or --out.")
    request = RecoverRequest(hsm, way, files, RunClass(run_class), input_values, nearby=(Path(),))
    if vault and (hsm or what_if):
        raise click.UsageError("--vault can't be combined with --hsm or --what-if.")
    named_vault = vault
    open_failover = None
    if not (vault or hsm or way or new or what_if):
        vault = _find_open_vault(home, request)
        open_failover = None if vault else _find_open_failover(home, request)

    # Open the kit, if there is one, and sign in to the HSM's tenant. A resource id also says in
    # which tenant a kit is that this machine doesn't know yet.
    kit = None if no_kit else planner.access.options
    kit_sign_in = follow_hsm(planner.sign_in, hsm, Terminal(home))
    is_dialogue = planner.can_ask and not (planner.has_start_flag or planner.has_out or what_if)
    with ExitStack() as stack, nullcontext() if what_if else reading_once():

        def open_kit(options: KitOptions | None) -> Kit | None:
            named = named_hsm(request)[0]
            opening = kit_for_planning(home, options, kit_sign_in, Terminal(home), named)
            return stack.enter_context(opening)

        # A kit that this machine knows is never bypassed, even if it can't be opened.
        opened = open_kit(kit)
        if kit and is_dialogue and not opened:
            if knows_kit(home, named_hsm(request)[0].lower()):
                Terminal(home).warning(_KNOWN_KIT)
            else:
                address = "" if open_failover else _ask_for_kit(planner, request, vault, is_new=new)
                opened = _open_typed_kit(planner, kit, address, open_kit)
        estate_hsm = ""
        if opened and (not hsm or is_of_estate(opened, hsm_name(hsm))):
            estate_hsm = opened.config.hsm
        planner.sign_in = follow_hsm(planner.sign_in, hsm, Terminal(home), estate_hsm)
        planner.kit = opened
        request = replace(request, kit=opened, use_shipped=shipped_runbook, about=about)

        if what_if:
            return _show_what_if(planner, request, no_kit=no_kit)

        # Without --start, only a person at a terminal is offered to start. Others get a plan file.
        may_start = planner.has_start_flag or (
            is_dialogue and bool(opened or planner.is_without_kit)
        )
        planner.outages = _create_report(planner, request, named_vault)
        request = replace(request, watch=planner.outages.watch)
        with planner.outages.reporting():
            if open_failover and may_start:
                code = _continue_failover(planner, request, open_failover)
                if code is not None:
                    return code
            try:
                if way == _LOST_PRIMARY:
                    turn_to_lost_primary(request.watch)
                    problem = "no group is known that has lost its primary, and can fail over"
                    raise GuardError(problem, hint="To see why: drengine scan")  # noqa: TRY301
                if vault:
                    code = _recover_vault(planner, request, vault, is_new=new, may_start=may_start)
                else:
                    code = _offer_hsm(
                        planner, request, is_new=new, may_start=may_start, no_kit=no_kit
                    )
                _turn_past_declined_repair(planner, request, may_start=may_start)
                return code  # noqa: TRY300
            except OtherOutage as other:
                outage = other.outage
            except (GuardError, InputError) as error:
                code = _turn_to_failovers(planner, request, error, may_start=may_start)
                if code is None:
                    raise
                return code
            if outage.group or outage.store.is_vault:
                return _recover_outage(planner, request, outage, is_new=new, may_start=may_start)
            planner.outages.watch.turn_to(outage.store)
            if planner.has_start_flag:  # a script of this estate must not start another's recovery
                problem = f"the kit's HSM works, but {outage.problem}; nothing was changed"
                raise GuardError(problem, hint=str(outage.recover_command()))
            planner.outages.stop_news()
    # That HSM may have a kit of its own. Only this context knows which options were given.
    context = click.get_current_context()
    callback = cast("Callable[..., int]", recover_command.callback)
    return callback(**{**context.params, "hsm": outage.store.name})


def _create_report(planner: TerminalPlanner, request: RecoverRequest, vault: str) -> OutageReport:
    """Return what reads the whole tenant beside this command, and names its other outages."""
    from drengine.cli.recover.outages import OutageReport  # noqa: PLC0415
    from drengine.recover.planner.find_options import named_hsm  # noqa: PLC0415
    from drengine.recover.planner.other_outages import create_watch  # noqa: PLC0415

    sign_in = planner.sign_in
    auth = ["--auth", sign_in.kind] if planner.has_auth and sign_in.kind else []
    run_class = [] if request.run_class is RunClass.INCIDENT else ["--class", request.run_class]
    has_turned_to_it = request.hsm != click.get_current_context().params["hsm"]
    hsm = "" if has_turned_to_it and not request.kit else named_hsm(request)[0]
    watch = create_watch(planner.home, sign_in, request.kit, hsm, vault, request.inputs)
    return OutageReport(watch, auth, run_class, is_text=planner.is_text)


def _offer_hsm(
    planner: TerminalPlanner,
    request: RecoverRequest,
    *,
    is_new: bool,
    may_start: bool,
    no_kit: bool,
) -> int:
    """Carry out an HSM's recovery if it may start, and otherwise write its plan."""
    from drengine.recover.planner.find_options import named_hsm  # noqa: PLC0415
    from drengine.recover.planner.plan_request import with_runbook_file  # noqa: PLC0415

    # Another machine may have begun. An unsigned copy is never offered in place of a kit.
    if planner.outputs.copy_to and not is_new:
        from drengine.cli.recover.import_copy import offer_import  # noqa: PLC0415

        folder, hsm = planner.outputs.copy_to, named_hsm(request)[0].lower()
        offer_import(planner.home, folder, hsm, request.run_class, can_ask=planner.is_without_kit)

    request = with_runbook_file(request, planner.questions, Terminal(planner.home))
    request = replace(request, is_attended=planner.can_ask and not planner.has_start_flag)
    if may_start:
        return _recover_hsm(_create_operator(planner), request, is_new=is_new)
    _write_plan_only(planner, request, no_kit=no_kit)
    return 0


def _recover_outage(
    planner: TerminalPlanner,
    request: RecoverRequest,
    outage: TenantOutage,
    *,
    is_new: bool,
    may_start: bool,
) -> int:
    """Offer the repair of a vault, or the failover of a group, that the tenant's reading shows."""
    from drengine.recover.planner.other_outages import OtherOutage  # noqa: PLC0415

    if not (outage.group and request.watch):
        name = outage.store.name
        code = _recover_vault(planner, request, name, is_new=is_new, may_start=may_start)
        try:
            _turn_past_declined_repair(planner, request, may_start=may_start)
        except OtherOutage as other:
            return _recover_outage(planner, request, other.outage, is_new=is_new, may_start=True)
        return code
    from drengine.cli.recover.lost_primary import recover_primary  # noqa: PLC0415

    operator = _create_operator(planner)
    return recover_primary(
        operator, request, request.watch, outage, is_new=is_new, may_start=may_start
    )


def _turn_past_declined_repair(
    planner: TerminalPlanner, request: RecoverRequest, *, may_start: bool
) -> None:
    """Raise `OtherOutage` if the operator has started no repair, and a group can fail over."""
    from drengine.recover.planner.other_outages import turn_past_repair  # noqa: PLC0415

    if may_start and planner.outages and not planner.outages.has_driven:
        turn_past_repair(request.watch)


def _continue_failover(planner: TerminalPlanner, request: RecoverRequest, plan: Plan) -> int | None:
    from drengine.cli.recover.lost_primary import continue_failover  # noqa: PLC0415

    return continue_failover(_create_operator(planner), request, plan, is_new=False)


def _turn_to_failovers(
    planner: TerminalPlanner, request: RecoverRequest, error: DrError, *, may_start: bool
) -> int | None:
    """If nothing needs a recovery, go on with an earlier lost primary; None if there is no work."""
    from drengine.cli.recover.lost_primary import offer_failback  # noqa: PLC0415

    watch = request.watch
    if watch is None or watch.tenant is None or watch.focus.stores:
        return None
    plan = _find_open_failover(planner.home, request) if may_start else None
    if plan:
        return _continue_failover(planner, request, plan)
    may_ask = may_start and not planner.has_start_flag
    # A search that has found no HSM has nothing to add to the state of those groups.
    is_answer = isinstance(error, InputError) and not watch.focus.named
    return offer_failback(_create_operator(planner), request, may_ask=may_ask, is_answer=is_answer)


def _create_operator(planner: TerminalPlanner) -> TerminalOperator:
    """Return an operator with the planner's options, kit and answers. This loads the driver."""
    from drengine.cli.recover.operator import TerminalOperator  # noqa: PLC0415

    return TerminalOperator(**vars(planner))


def _recover_vault(
    planner: TerminalPlanner, request: RecoverRequest, name: str, *, is_new: bool, may_start: bool
) -> int:
    from drengine.cli.recover.vault import recover_vault  # noqa: PLC0415

    operator = _create_operator(planner)
    return recover_vault(operator, request, name, is_new=is_new, may_start=may_start)


def _show_what_if(planner: TerminalPlanner, request: RecoverRequest, *, no_kit: bool) -> int:
    """Show how each loss would end today."""
    from drengine.protect.readiness.what_if import last_readiness, with_findings  # noqa: PLC0415
    from drengine.recover.whatif.forecast import forecast  # noqa: PLC0415

    home = planner.home
    table = forecast(home, request, planner.sign_in, Terminal(home))
    # Reading the last check would contact the kits that this machine knows.
    readiness = None if no_kit else last_readiness(home, table.hsm, Terminal(home))
    table = with_findings(table, readiness.todo if readiness else ())
    return show_forecast(table, readiness, planner.output_format, verbose=planner.verbose)


def _recover_hsm(operator: TerminalOperator, request: RecoverRequest, *, is_new: bool) -> int:
    """Start or continue an HSM's recovery, and then the runs that must follow it."""
    from drengine.recover.incident.main_loop import carry_out  # noqa: PLC0415
    from drengine.recover.incident.session import RecoverySession  # noqa: PLC0415
    from drengine.recover.planner.find_options import named_hsm  # noqa: PLC0415

    home = operator.home
    if operator.is_without_kit and not named_hsm(request)[0]:
        incidents = {} if is_new else _unfinished_incidents(home, request)
        request = replace(request, hsm=operator.choose_hsm(request, incidents))
    lost_hsm = named_hsm(request)[0].lower()
    if not lost_hsm:
        raise UsageError("without a kit, --start needs the HSM's name", hint="Add --hsm NAME.")
    request = replace(request, has_approvers=operator.start.approvers is not None)
    session = RecoverySession(
        home=home,
        request=replace(request, switches_consumers=not operator.has_start_flag),
        hsm=lost_hsm,
        sign_in=operator.sign_in,
        access=operator.access,
        operator=operator,
        reporter=Terminal(home),
        copies_to_kit=not operator.outputs.no_copy,
        asks_gates=operator.asks_gates,
    )
    try:
        carry_out(session, is_new=is_new)
    except DrError:
        # An error in a follow-up run must not hide the result of the recovery.
        if session.bundles and operator.is_text:
            operator.show_end(session, has_failed=True)
        raise
    # A primary may have been lost since that recovery. Its way back comes before a saved result.
    is_saved_result = bool(session.runs and operator.outages and not operator.outages.has_driven)
    if is_saved_result and operator.outages:
        from drengine.cli.recover.lost_primary import offer_failback  # noqa: PLC0415

        code = offer_failback(operator, request, may_ask=request.is_attended)
        if code is not None and operator.outages.has_driven:
            return code
    return operator.show_end(session)


def _write_plan_only(planner: TerminalPlanner, request: RecoverRequest, *, no_kit: bool) -> None:
    """Write a plan. First say why it won't be started, so that no one answers questions in vain."""
    if not planner.is_text:
        reason = ""
    elif planner.has_out:
        reason = "--out was given. To start the recovery, run it at a terminal without --out"
    elif no_kit:
        reason = "--no-kit was given. It then prints the command that starts the plan"
    elif not planner.can_ask:
        reason = (
            "its input or output isn't a terminal. To start the recovery, run it at a terminal"
            " without a pipe or redirection ('script incident.log' keeps a log), or add --start"
        )
    else:
        reason = ""  # the warning about a kit that isn't open has said it
    if reason:
        output.say_wrapped([f"This command only writes a plan, because {reason}."], err=True)
    planner.write_plan_only(request)


def _unfinished_incidents(home: Home, request: RecoverRequest) -> dict[str, list[KnownRun]]:
    """Return this machine's unfinished incidents; if the request names an HSM, only its own."""
    from drengine.recover.incident.known_runs import known_runs, unfinished_incidents  # noqa: PLC0415
    from drengine.recover.planner.find_options import named_hsm  # noqa: PLC0415

    runs = known_runs(home, None, request.run_class)
    hsm = named_hsm(request)[0].lower()
    return {
        name: incident
        for name, incident in unfinished_incidents(runs, home.clock().now_ms()).items()
        if hsm in ("", incident[0].source, incident[0].target)
    }


def _find_open_vault(home: Home, request: RecoverRequest) -> str:
    """Return a vault whose repair is open on this machine, unless an HSM's recovery is, too."""
    vault = next(iter(find_open_repairs(home, request.run_class)), "")
    return "" if vault and _has_open_recovery(home, request) else vault


def _find_open_failover(home: Home, request: RecoverRequest) -> Plan | None:
    """Return the plan of an open run for lost primaries, unless an HSM's recovery is open, too."""
    from drengine.recover.incident.failover_runs import find_open_failovers  # noqa: PLC0415

    plans = find_open_failovers(home, request.run_class)
    return plans[0] if plans and not _has_open_recovery(home, request) else None


def _has_open_recovery(home: Home, request: RecoverRequest) -> bool:
    return not all(runs[0].is_over for runs in _unfinished_incidents(home, request).values())


def _ask_for_kit(
    planner: TerminalPlanner, request: RecoverRequest, vault: str, *, is_new: bool
) -> str:
    """Return the address of the team's kit; empty if it has none.

    Nothing is asked if `recover` will simply continue the one open recovery.
    """
    if vault:
        is_open = not is_new and vault in find_open_repairs(planner.home, request.run_class)
        return "" if is_open else planner.ask_for_kit()
    incidents = {} if is_new else _unfinished_incidents(planner.home, request)
    open_recoveries = [runs[0] for runs in incidents.values() if not runs[0].is_over]
    return "" if len(open_recoveries) == 1 else planner.ask_for_kit()


def _open_typed_kit(
    planner: TerminalPlanner,
    options: KitOptions,
    address: str,
    open_kit: Callable[[KitOptions], Kit | None],
) -> Kit | None:
    """Open the kit at a typed address, and ask again until it opens or the team has none."""
    while address:
        try:
            at_address = options.for_address(address, FoundBy.FLAG)
            planner.access = replace(planner.access, options=at_address)
            return open_kit(at_address)
        except (InputError, KitUnavailable) as error:
            show_mistake(error)
        address = planner.ask_for_kit_address()
    planner.access = replace(planner.access, options=options)
    planner.is_without_kit = True
    return None


def _create_planner(
    *,
    out: Path,
    kit: KitOptions,
    passphrase: str | None,
    auth: AuthKind,
    output_format: str,
    start: bool,
    verbose: bool,
    initiator: str | None,
    approvers: Path | None,
    standing: Path | None,
    **outputs: Any,
) -> TerminalPlanner:
    """Return the object that asks and prints for `recover`, set up from the command's options."""
    # This module loads Azure's libraries, too.
    from drengine.cli.recover.planner import TerminalPlanner  # noqa: PLC0415

    home = home_with_lab_variables()
    source_of = click.get_current_context().get_parameter_source
    return TerminalPlanner(
        home=home,
        sign_in=SignIn(auth),
        access=kit_access(home, kit, passphrase, output_format),
        start=Start(initiator, approvers, standing),
        outputs=Outputs(**outputs),
        out=out,
        output_format=output_format,
        has_start_flag=start,
        verbose=verbose,
        has_out=source_of("out") is not ParameterSource.DEFAULT,
        has_auth=source_of("auth") is not ParameterSource.DEFAULT,
    )
