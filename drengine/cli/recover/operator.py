"""Ask and print for a `recover` that plans, starts and continues runs."""

from __future__ import annotations

import signal
import sys
from dataclasses import dataclass, field, replace
from pathlib import Path

import click

from drengine.app.home import Home
from drengine.app.incident.session import Session
from drengine.app.incident.wrap_up import final_report
from drengine.app.kit.journals import CopyHead
from drengine.app.kit.kit import Kit
from drengine.app.plans.make_plan import Planned, make_plan
from drengine.app.recover.find_ways import RecoverRequest, Situation, find_ways, named_hsm
from drengine.app.recover.own_runbook import with_way_file
from drengine.app.recover.plan_request import Recovery, plan_request
from drengine.app.runs.drive import Result, drive
from drengine.app.runs.options import KitAccess, Outputs, Start
from drengine.app.sign_in import USUAL_AUTH, SignIn
from drengine.app.status.result import exit_of_evidence
from drengine.app.status.view import read_run
from drengine.cli import output, streams
from drengine.cli.decisions.resolve import ask_for_outcomes
from drengine.cli.recover import brief, show
from drengine.cli.recover.questions import TerminalQuestions
from drengine.cli.runs.arguments import run_to_act_on
from drengine.cli.runs.kit_journals import confirm_take_over
from drengine.cli.runs.latest import note_run
from drengine.cli.runs.show_plan import next_command, plan_warnings, show_plan
from drengine.cli.runs.show_result import exit_code, result_json, show_result
from drengine.cli.runs.signals import StopOnSignals
from drengine.cli.runs.write_plan import save_plan, write_plan
from drengine.cli.terminal import Terminal, typed_words
from drengine.engine.core.commands import StopReason
from drengine.errors import DrError, GuardError, UsageError
from drengine.model.ids import RunId
from drengine.model.plan import Plan
from drengine.shell import command

_NEW = "To compare the ways regardless of that run, add --new."


@dataclass(slots=True)
class TerminalOperator:
    """Implements `app.incident.session.Operator`. The attributes are the command's options.

    Attributes:
        has_out, has_auth: these options were given, and aren't defaults.
    """

    home: Home
    sign_in: SignIn
    access: KitAccess
    start: Start
    outputs: Outputs
    out: Path
    output_format: str
    starts: bool
    verbose: bool
    has_out: bool
    has_auth: bool
    _kit: Kit | None = None
    _stop: StopOnSignals = field(default_factory=StopOnSignals)

    @property
    def questions(self) -> TerminalQuestions:
        """Asks for what a plan lacks."""
        return TerminalQuestions.for_format(self.output_format)

    @property
    def _is_text(self) -> bool:
        return self.output_format == "text"

    @property
    def _can_ask(self) -> bool:
        return self.questions.can_ask and sys.stdout.isatty()

    def recover(self, request: RecoverRequest, *, is_new: bool) -> int:
        """Plan, or carry the recovery out; return the exit code."""
        self._kit = request.kit
        request = with_way_file(request, self.questions, Terminal(self.home))
        request = replace(request, is_attended=self._can_ask and not self.starts)
        if not (self.starts or (self._can_ask and request.kit and not self.has_out)):
            self._only_plan(request)
            return 0
        if not (hsm := named_hsm(request)[0].lower()):
            raise UsageError("without a kit, --start needs the HSM's name", hint="Add --hsm NAME.")
        request = replace(request, switches_consumers=not self.starts)
        terminal, copies = Terminal(self.home), not self.outputs.no_copy
        session = Session(
            self.home, request, hsm, self.sign_in, self.access, self, terminal, copies
        )
        try:
            session.carry_out(is_new=is_new)
        except DrError:
            if session.bundles and self._is_text:  # a follow-up's error must not hide the recovery
                self._show_end(session, has_failed=True)
            raise
        return self._show_end(session)

    def _only_plan(self, request: RecoverRequest) -> None:
        if self._can_ask and not self.verbose:
            self._leave(self._plan(request)[2])
            return
        situation, recovery = self._find(request, in_full=True)  # scripts may read this text
        proposal = show.proposal_json(situation, recovery)
        write_plan(
            self.home, recovery.request, self.sign_in, self.out, self.output_format, proposal
        )

    def _find(self, request: RecoverRequest, *, in_full: bool) -> tuple[Situation, Recovery]:
        questions, terminal = self.questions, Terminal(self.home)
        situation = find_ways(self.home, request, self.sign_in, questions, terminal)
        if self._is_text:
            (show.show_situation if in_full else brief.show_loss)(situation)
        with show.naming_other_ways(situation, is_needed=not in_full):
            recovery = plan_request(self.home, situation, self.sign_in, questions, terminal)
        if self._is_text and in_full:
            show.show_inputs(recovery)
        return situation, recovery

    def _plan(self, request: RecoverRequest) -> tuple[Situation, Recovery, Planned]:
        situation, recovery = self._find(request, in_full=self.verbose)
        wanted = replace(recovery.request, find_run=run_to_act_on)
        with show.naming_other_ways(situation, is_needed=not self.verbose):
            planned = make_plan(self.home, wanted, self.sign_in, Terminal(self.home))
        if self.verbose or self.has_out:
            save_plan(planned.plan, self.out)
        if self._is_text:
            self._show_plan(situation, recovery, planned)
        return situation, recovery, planned

    def _show_plan(self, situation: Situation, recovery: Recovery, planned: Planned) -> None:
        now_ms, has_own = self.home.clock().now_ms(), self.start.approvers is not None
        if self.verbose:
            show_plan(planned, self.out, self.sign_in.kind or USUAL_AUTH, now_ms)
        brief.show_option(situation, planned, has_own_approvers=has_own)
        if not self.verbose:
            brief.show_risks(situation, planned, now_ms)
            # A log has no limit of lines, and no one there can ask for the details.
            brief.show_checks(planned, recovery.warnings, now_ms, in_full=not sys.stdout.isatty())
        brief.show_other_options(situation)

    def _leave(self, planned: Planned) -> None:
        save_plan(planned.plan, self.out)
        auth = self.sign_in.kind or USUAL_AUTH
        output.say(
            "Nothing was started. --verbose shows the whole plan, and how to plan another option."
        )
        output.say(f"Next: {next_command(planned.plan, self.out, planned.blocking, auth)}")

    def choose_plan(self, request: RecoverRequest, *, is_agreed: bool) -> Plan | None:
        """Show the ways and the best one's plan, and offer to start it or to plan another."""
        situation, recovery, planned = self._plan(request)
        if self.starts or is_agreed:
            return planned.plan
        ways = {str(number): outcome.way for number, outcome in enumerate(situation.possible, 1)}
        own = str(situation.number)
        despite = " although a check failed" if planned.blocking else ""
        other = "another option's number, or " if len(ways) > 1 else ""
        question = f"Start option {own}{despite}? Or type {other}d for details. [y/N]"
        choices = ("y", "yes", "n", "no", "d", *ways)
        answer = _ask(question, *choices) if situation.kit else ""
        while answer == "d":
            show.show_situation(situation)
            show.show_inputs(recovery)
            brief.say(plan_warnings(planned, self.home.clock().now_ms(), in_full=True))
            answer = _ask(question, *choices)
        if answer in ("y", "yes", own):
            return planned.plan
        if answer in ways:
            way = ways[answer]
            output.forget()  # each option is shown with all its own warnings
            request = replace(request, way=way.runbook, keeps_name=way.keeps_name)
            return self.choose_plan(request, is_agreed=False)
        self._leave(planned)
        return None

    def show_follow_up(self, planned: Planned) -> None:
        """Print the warnings of the next run that are new."""
        if self._is_text:
            if in_full := self.verbose or not sys.stdout.isatty():
                brief.say([f"Next run: {planned.plan.summary['title']}."])
            brief.show_checks(planned, (), self.home.clock().now_ms(), in_full=in_full)

    def agrees(self, question: str, *, unattended: bool) -> bool:
        """Ask at a terminal; the default is no."""
        if not self._can_ask or (self.starts and unattended):
            return unattended
        return _ask(f"{question} [y/N]", "y", "yes", "n", "no").startswith("y")

    def keeps_run(self, run: RunId, doubt: str, *, may_retry: bool) -> bool:
        """Ask whether to continue or cancel a run."""
        if may_retry and self.starts:
            return True
        if self._can_ask:
            output.talk(f"Run {run} {doubt}. Cancelling it undoes nothing.")
            output.talk("To check first which ways are possible, exit and add --out plan.json.")
            if answer := _ask(
                "Type continue or cancel, or press Enter to exit", "continue", "cancel"
            ):
                return answer == "continue"
        both = "To continue it: drengine resume {}\nTo end it: drengine cancel {} --reason TEXT"
        hint = f"{command(both, run, run)}\nThen run this command again. {_NEW}"
        raise GuardError(f"run {run} {doubt}; nothing was changed", hint=hint)

    def confirm_take_over(self, head: CopyHead) -> None:
        """Ask for the run's id, as `journal import` does."""
        take = command("drengine journal import {} --take-over REASON", head.run)
        hint = f"If that machine is lost: {take}\nThen run this command again. {_NEW}"
        if not (self._can_ask and self._kit):
            raise GuardError(f"run {head.run} is open on {head.by}'s machine", hint=hint)
        output.talk(f"This recovery is open on another machine. {_NEW}")
        confirm_take_over(self._kit, head, hint)

    def drive(self, run: Plan | RunId) -> Result:
        """Drive a run, and stay while it waits for people."""
        is_new = isinstance(run, Plan)
        note_run(self.home.folder, run.run_id if isinstance(run, Plan) else run, typed_words())
        self._stop = StopOnSignals()
        result = drive(
            self.home,
            run,
            self.sign_in if is_new or self.has_auth else replace(self.sign_in, kind=None),
            self.outputs,
            start=self.start if is_new else None,
            kit=self.access if self._kit or not is_new else None,
            wait=True,
            stop=self._stop,
            reporter=Terminal(
                self.home, quiet=not self._is_text, stays=True, verbose=self.verbose, is_brief=True
            ),
        )
        if self._stop.is_requested and result.view.root.status.is_over:  # start nothing more
            raise KeyboardInterrupt
        may_ask = self._can_ask and not self.starts and result.stopped is StopReason.UNKNOWN
        if may_ask and ask_for_outcomes(self.home, result.view):
            return self.drive(result.view.root_run)
        # As during a run, a closed terminal doesn't stop the recovery between two runs.
        signal.signal(signal.SIGHUP, lambda *_: None)
        # The result is shown after the last run, which can be days away. Applications can't wait.
        if self._is_text and result.evidence:
            brief.say(f"⚠ {line}" for line in result.evidence.listeners)
        return result

    def _show_end(self, session: Session, *, has_failed: bool = False) -> int:
        with self.home.open(only_reads=True) as store:
            if result := session.stopped:
                code = exit_code(result, self._stop.exit_code)
                show_result(store, result, code, self.output_format)
                return code
            if not session.runs:
                return 0
            recovery = session.runs[0]
            view = read_run(store, RunId(recovery.run))
            view.protection = view.protection and view.protection.outdated_by(
                recovery.unreadable_run, recovery.run_class
            )
            ended = exit_of_evidence(store, view)
        result = Result(view, None, (), ended)
        report = final_report(self.home, session.request.kit, recovery, session.reporter)
        if self._is_text:
            brief.show_end(session, result, report, verbose=self.verbose, has_failed=has_failed)
        else:
            bundles = {run: path and str(path) for run, path in session.bundles.items()}
            document = result_json(result, ended.code) | {"evidence": bundles}
            document["report"] = str(report) if report else None
            output.emit("drengine/run-ended/v1", document)
        return ended.code


def _ask(question: str, *choices: str) -> str:
    """Return one of the choices, or nothing for Enter."""
    streams.finish(soon=False)
    while True:
        typed: str = click.prompt(question, default="", show_default=False, err=True)
        if (answer := typed.strip().lower()) in ("", *choices):
            return answer
        output.talk(f"✗ Type one of: {', '.join(choices)}")
