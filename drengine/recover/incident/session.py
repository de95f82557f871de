"""Carry a recovery through all its runbooks, from wherever it is now.

`RecoverySession.carry_out` repeats one decision: it reads the runs, asks `next_action` what
follows, and does that. The methods that may start or drive a run return whether the session
continues.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from pathlib import Path
from typing import Final, Protocol

from drengine.actions.consumers.remedy import failback_command
from drengine.azure.read_timeouts import Silence
from drengine.common.azure_ids import region_key
from drengine.common.canonical_json import Json
from drengine.common.errors import DrError, GuardError, Locked
from drengine.common.ids import RunId
from drengine.common.shell import command
from drengine.common.text import format_count, format_names, one_line
from drengine.engine.core.commands import StopReason
from drengine.engine.journal.store import JournalStore
from drengine.engine.state.run import REJECTED, RunStatus, StepStatus
from drengine.estate.azure_resources import Consumer, HsmResource
from drengine.estate.consumers.key_state import Cause, HasKey, KeyState
from drengine.estate.consumers.kinds import MANAGED_INSTANCE, kind_of
from drengine.estate.consumers.missing_keys import find_missing_key, list_without_key
from drengine.estate.consumers.outage import InaccessibleDatabase, awaits_reseeding
from drengine.estate.hsm.production import HsmSuccession
from drengine.estate.recovery.follow_up import (
    ACCEPT_MISSING,
    accepted_ids,
    accepted_missing_ids,
    protect_command,
)
from drengine.evidence.report.outcome import incident_losses, loss_lines
from drengine.host.home import Home
from drengine.host.reporter import Reporter
from drengine.host.sign_in import SignIn
from drengine.kit.journals import CopyHead, kit_runs, newest_head
from drengine.kit.kit import Kit
from drengine.kit.open_work import OpenWork
from drengine.kit.runbooks import Runbooks
from drengine.recover.incident.changed_inputs import describe_changed_input
from drengine.recover.incident.choose_one_hsm import (
    advise_on_remaining,
    advise_on_standby,
    advise_way_back,
    describe_production,
    find_endpoint_tasks,
    find_open_switches,
    list_manual_switches,
    list_switch_requests,
    read_open_switch,
    read_return,
    read_switch,
    record_reunion,
    request_empty_switch,
    return_lacks_approval,
    sign_empty_return,
    switches_nothing,
    with_approvers_of,
)
from drengine.recover.incident.index import Index, open_index, read_copies
from drengine.recover.incident.left_behind import read_warnings, record_differences
from drengine.recover.incident.next_action import (
    Health,
    NextAction,
    current_runs,
    hsm_to_read,
    instances_to_switch,
    newest_attempt,
    next_action,
    pending_late_switches,
)
from drengine.recover.incident.wrap_up import seal_and_verify, update_kit
from drengine.recover.planner.directions import Direction, DirectionNeeded
from drengine.recover.planner.find_options import RecoverRequest, read_hsm
from drengine.recover.planner.options import (
    CATCH_UP,
    OPTION_RUNBOOKS,
    PROTECT,
    REPOINT,
    TAKE_OVER,
    lost_hsm,
)
from drengine.recover.planner.plan_request import choose_runbook
from drengine.recover.planner.questions import Questions
from drengine.recover.planner.reader import AzureReader
from drengine.recover.planner.stranded_consumers import Stranded
from drengine.runbook.types.plan import Plan
from drengine.runbook.types.runbook import RunClass
from drengine.runs.decisions.control import cancel_run
from drengine.runs.decisions.submit import ActingPerson
from drengine.runs.drive.drive import DriveResult
from drengine.runs.drive.kit_transfer import import_from_kit
from drengine.runs.drive.options import KitAccess
from drengine.runs.history.planned_steps import UNREADABLE
from drengine.runs.history.recoveries import IncidentRunKind, KnownRun, note_return
from drengine.runs.history.run_marks import is_not_followed, signature_ms, unsigned_starter
from drengine.runs.history.task_checklist import Task
from drengine.runs.plans.from_kit import is_of_estate, with_kit
from drengine.runs.plans.make_plan import Planned, PlanRequest, load_runbook, make_plan
from drengine.runs.status.command_prefix import format_task
from drengine.runs.status.missing_keys import (
    LEAVE_OUT_REASON,
    ConsumerWithoutKey,
    list_consumers_without_key,
)
from drengine.runs.status.next_commands import find_run_to_replan, is_paused
from drengine.runs.status.result import read_facts, verdict_of
from drengine.runs.status.view import RunView, read_run, step_name

_ACCESS_LOST: Final = (Cause.KEY_UNUSABLE, Cause.NO_ROLE)


class MissingKeyChoice(Enum):
    """What to do with a run that has stopped because the target HSM lacks a consumer's key."""

    LEAVE_OUT = auto()
    CONTINUE = auto()
    CANCEL = auto()


class Operator(Protocol):
    """The person or script that runs `recover`."""

    @property
    def questions(self) -> Questions:
        """The questions that ask for the inputs that a plan lacks."""

    @property
    def has_stopped_for_return(self) -> bool:
        """Whether the last `drive` stopped its run, so that the operator can choose a direction."""

    def choose_direction(self, problem: str, directions: Sequence[Direction]) -> Direction | None:
        """Show the numbered directions, and return the chosen one; None for neither."""

    def choose_plan(self, request: RecoverRequest, *, is_agreed: bool) -> Plan | None:
        """Compare the recovery options, and return the plan to start; None to start nothing.

        Parameters:
            is_agreed: the operator has already agreed, so don't ask before starting.
        """

    def show_follow_up(self, planned: Planned) -> None:
        """Show the plan that starts next."""

    def agrees(self, question: str, *, unattended: bool) -> bool:
        """Ask a yes-or-no question. A script answers with `unattended`."""

    def keeps_run(self, run: RunId, doubt: str, *, may_retry: bool) -> bool:
        """Ask whether to continue an open run (True) or cancel it (False); raise for neither.

        Parameters:
            doubt: the reason for asking, which completes "Run ID …".
            may_retry: a script may continue the run without being asked.
        """

    def choose_for_missing_keys(
        self, run: RunId, consumers: Sequence[ConsumerWithoutKey]
    ) -> MissingKeyChoice | None:
        """Ask what to do with a run that these consumers have stopped; None leaves it open."""

    def confirm_take_over(self, head: CopyHead) -> None:
        """Raise unless the operator confirms continuing another machine's open run here."""

    def drive(self, run: Plan | RunId) -> DriveResult:
        """Drive a run until it ends, or can't continue."""


@dataclass(slots=True)
class RecoverySession:
    """One call of `recover` that may start runs.

    Attributes:
        hsm: the HSM to recover, in lower case.
        copies_to_kit: whether to copy ended runs to the kit.
        asks_gates: the runs that this session starts accept unsigned decisions from its terminal.
        runs: the recovery, and the runs that follow it.
        stopped: the result of a run that nothing can follow, usually because it didn't finish.
        bundles: for each run that has ended, its verified evidence, if there is any.
        returned_hsm: the written-off HSM, if it or one of its instances responds again.
    """

    home: Home
    request: RecoverRequest
    hsm: str
    sign_in: SignIn
    access: KitAccess
    operator: Operator
    reporter: Reporter
    copies_to_kit: bool = True
    asks_gates: bool = False
    runs: Sequence[KnownRun] = ()
    stopped: DriveResult | None = None
    bundles: dict[str, Path | None] = field(default_factory=dict)
    returned_hsm: str = ""
    _all_runs: Sequence[KnownRun] = ()
    _health: dict[str, Health] = field(default_factory=dict)
    _driven_runs: list[str] = field(default_factory=list)
    _has_imported: bool = False
    _has_asked_about_return: bool = False
    _skips_wrap_up: bool = False

    def carry_out(self, *, is_new: bool = False) -> None:
        """Start or continue the recovery and its follow-up runs, and then seal their evidence.

        This continues until the estate is protected, a run stops, or only manual tasks are left. If
        a run stops, its result is in `stopped`, and the final sealing is skipped.

        Parameters:
            is_new: begin by choosing a recovery option, whatever runs already exist.
        """
        self._reload_runs()
        if is_new:
            continues = self._start_recovery_option()
        else:
            direction = self._ask_about_open_switch()
            continues = self._follow(direction) if direction else True
        while continues:
            continues = self._take_next_action()
        if self.stopped is None and not self._skips_wrap_up:
            self._seal_ended_runs()

    def late_verdicts(self) -> dict[str, str]:
        """Return run -> verdict, for this machine's ended runs that switch late instances.

        These are the managed instances that were found only while the recovery was running.
        """
        verdicts: dict[str, str] = {}
        with self.home.open(only_reads=True) as store:
            for known in self.runs:
                if known.kind is not IncidentRunKind.LATE_SWITCH or not known.is_here:
                    continue
                if ended := verdict_of(store, read_run(store, RunId(known.run))):
                    verdicts[known.run] = ended.headline
        return verdicts

    def _reload_runs(self) -> None:
        """Read all runs again, and set `runs` to the HSM's newest recovery and its later runs."""
        self._all_runs = known_runs(self.home, self.request.kit, self.request.run_class)
        self.runs = current_runs(self._all_runs, self.hsm)

    def _take_next_action(self) -> bool:
        """Do what follows from the current runs; return whether the session continues."""
        runs = self.runs
        now_ms = self.home.clock().now_ms()
        health = self._health.get(runs[0].run) if runs else None
        # A run that this command has just driven is about this loss, however long it took.
        as_of_ms = runs[-1].created_ms if runs and self._driven_runs else now_ms
        action = next_action(runs, self.hsm, health, as_of_ms)
        if action is NextAction.COMPARE_OPTIONS:
            return self._start_recovery_option()
        recovery = runs[0]
        is_tabletop = self.request.run_class is RunClass.TABLETOP
        if recovery.is_over and (is_tabletop or self._wants_other_option()):
            return self._start_recovery_option()
        if action is NextAction.READ_HEALTH:
            self._health[recovery.run] = self._read_health(recovery)
            return True
        if action is NextAction.IMPORT:
            self._import(next(known.run for known in runs if not known.is_here))
            return True
        if direction := self._ask_about_return(recovery):
            return self._follow(direction)
        if action is NextAction.RESUME:
            return self._resume(next(known for known in runs if not known.is_over))
        if not self._should_start_follow_up(action, now_ms):
            return False
        return self._start_follow_up(action)

    def _ask_about_open_switch(self) -> Direction | None:
        """Let the operator choose a direction if an earlier switch was interrupted.

        Its consumers may all have moved, so Azure doesn't show that it is open. A script gets
        only a warning.

        Raises:
            GuardError: the operator chose neither direction.
        """
        attempt = newest_attempt(self._all_runs, self.hsm)
        if attempt is None or not (attempt.is_over and attempt.is_here and attempt.replaces):
            return None
        question = read_open_switch(self._reader(), attempt)
        if question is None:
            return None
        if not self.request.is_attended:
            self.reporter.warning(f"⚠ {question.problem}. {question.hint}")
            return None
        if direction := self._choose_direction(question.problem, question.directions):
            return direction
        hint = f"{question.hint}\nFor a new loss, run this command with --new."
        raise GuardError(f"{question.problem}; nothing was changed", hint=hint)

    def _ask_about_return(self, recovery: KnownRun) -> Direction | None:
        """Let the operator choose a direction if something that a recovery wrote off responds.

        This asks once, and only at a terminal. A recovery that ended protected is left alone.

        Raises:
            GuardError: the operator chose neither direction.
        """
        if self._has_asked_about_return or not self.request.is_attended:
            return None
        if self.runs[-1].is_protected:
            return None
        self._has_asked_about_return = True
        question = read_return(self._reader(), recovery)
        if question is None:
            return None
        if recovery.source != recovery.target:
            self.returned_hsm = recovery.source
        if direction := self._choose_direction(question.problem, question.directions):
            return direction
        raise GuardError(f"{question.problem}; nothing more was changed", hint=question.hint)

    def _choose_direction(self, problem: str, directions: Sequence[Direction]) -> Direction | None:
        """Warn of how the two HSMs differ, and let the operator choose."""
        for way_back in (direction for direction in directions if direction.goes_back):
            for warning in read_warnings(self._reader(), way_back, self.request.run_class):
                self.reporter.warning(f"⚠ {warning}")
        return self.operator.choose_direction(problem, directions)

    def _reader(self) -> AzureReader:
        """Return a reader that remembers no silence, because a lost region may be back."""
        return AzureReader(self.home, replace(self.sign_in, silence=Silence()), self.reporter)

    def _follow(self, direction: Direction) -> bool:
        """Carry out the chosen direction; return whether the session continues."""
        self._has_asked_about_return = True
        self._reload_runs()
        if direction.source:
            self._refuse_to_drop_signatures()
        # An open follow-up run would go on protecting the HSM that is being left.
        follow_ups = [
            known.run
            for known in self.runs[1:]
            if known.is_here and not known.is_over and known.target == direction.source
        ]
        opposite = self._open_switches(direction.target, direction.source)
        needless = [run for run in (direction.cancels, *follow_ups, *opposite) if run]
        if needless and direction.source:
            self._require_plans(direction)
        for run in needless:
            with self.home.open() as store:
                self._cancel(store, run, "isn't needed after the return of what was lost")
                view = read_run(store, run)
            if not self._finish_abandoned_run(view):
                return False
            self._seal(run)
        if direction.source and not self._switch_consumers(direction):
            return False
        if direction.continues:
            return self._offer_to_cancel_paused()
        if direction.source:
            self.reporter.notice(describe_production(self.request.kit, direction.target))
        self.runs = ()  # no earlier result is true now
        return False

    def _offer_to_cancel_paused(self) -> bool:
        """Offer to cancel a follow-up run that a switch has paused; return whether to continue."""
        self._reload_runs()
        for known in self.runs[1:]:
            if known.kind is not IncidentRunKind.PROTECTION or known.is_over or not known.is_here:
                continue
            with self.home.open() as store:
                view = read_run(store, known.run)
                will_pause = any(signal.kind == "pause" for signal in view.inbox)
                if not (will_pause or is_paused(view, view.root)):
                    continue
                question = f"Run {known.run} is paused. A new follow-up run replaces it. Cancel it?"
                if not self.operator.agrees(question, unattended=False):
                    continue
                self._cancel(store, known.run, "is from before the switch")
                view = read_run(store, known.run)
            if not self._finish_abandoned_run(view):
                return False
        return True

    def _switch_consumers(self, direction: Direction) -> bool:
        """Switch all consumers of one HSM to the other; return whether each run has finished.

        Consumers that no run can switch don't delay the follow-up run, which lists them again.

        Raises:
            GuardError: a consumer is still on the first HSM afterwards, and nothing follows.
        """
        kit = self.request.kit
        is_incident_without_kit = kit is None and self.request.run_class is RunClass.INCIDENT
        if is_incident_without_kit and not direction.continues:  # `resume` may finish the switch
            record_differences(self._reader(), direction)
        # A switch can stop for days. An owner may have admitted this person since the recovery.
        for known in self.runs[:1]:
            if known.is_here and known.is_over and known.is_unsigned:
                self._update_kit(known.run)
        # An interrupted run may have moved all its consumers, but must still verify them.
        continued = self._open_switches(direction.source, direction.target)
        for run in continued:
            self.reporter.notice(f"Continuing run {run} with its original inputs.")
            if not self._drive_switch(run, direction.target):
                return False
        users, target = read_switch(self._reader(), direction)
        manual_switches: dict[str, str] = {}
        for planned in self._plan_switches(users, target):
            manual_switches |= list_manual_switches(planned.plan.root.discovery)
            if switches_nothing(planned.plan.root.discovery):
                continue
            self.operator.show_follow_up(planned)
            if not self._drive_switch(planned.plan, direction.target):
                return False
        if users.ids:
            users, _ = read_switch(self._reader(), direction)
        if users.ids:
            self._report_remaining(direction, users, manual_switches)
            return True
        unchecked = [*users.unread, *(f"{instance.name} is stopped" for instance in users.stopped)]
        if unchecked:
            self.reporter.warning(
                f"⚠ {direction.source} may still have consumers: {format_names(unchecked)}"
            )
            return True
        self.reporter.notice(f"No consumer uses {direction.source} now.")
        if kit and self.copies_to_kit and self.request.run_class is RunClass.INCIDENT:
            if not self._approve_return(kit, direction.source, target, continued):
                return False
            record_reunion(kit, self.access, direction.source, target)
        if is_incident_without_kit:
            record_differences(self._reader(), direction)
            hsms = direction.source.lower(), direction.target.lower()
            switch = HsmSuccession(*hsms, self.home.clock().now_ms())
            with self.home.open() as store:
                note_return(store, switch, is_lab=self.home.lab is not None)
        if advice := advise_on_standby(self._reader(), direction):
            self.reporter.notice(advice)
        return True

    def _approve_return(
        self, kit: Kit, unused_hsm: str, target: HsmResource, finished: Sequence[RunId]
    ) -> bool:
        """Get the return to a former production HSM approved, if no run has switched a consumer.

        Returns whether the session continues. `finished` has the switches that have just ended.
        """
        if not return_lacks_approval(kit, unused_hsm, target):
            return True
        if not finished:
            self.reporter.notice(
                f"An approver must confirm that {target.name} is the production HSM again. The"
                " following switch asks for that approval, although no consumer has to move."
            )
            request = with_approvers_of(kit, request_empty_switch(unused_hsm, target))
            planned = make_plan(self.home, request, self._reader().sign_in, self.reporter)
            self.operator.show_follow_up(planned)
            if not self._drive_switch(planned.plan, target.name.lower()):
                return False
            finished = [planned.plan.run_id]
        sign_empty_return(kit, self.access, finished[-1])
        return True

    def _report_remaining(
        self, direction: Direction, users: Stranded, manual_switches: Mapping[str, str]
    ) -> None:
        """Say which consumers still use the HSM that is being left, and how to switch them.

        Raises:
            GuardError: a run can switch one of them, or no follow-up run comes next.
        """
        advice = advise_on_remaining(users, manual_switches)
        if direction.continues and users.ids <= manual_switches.keys():
            self.reporter.warning(f"⚠ No run can switch these consumers of {direction.source} now:")
            for line in advice:
                self.reporter.notice(f"  {line}")
            return
        self.runs = ()  # the recovery's result doesn't count the consumers that have moved since
        advice += advise_way_back(users, manual_switches)
        problem = f"these still use {direction.source}: {format_names(users.labels)}"
        raise GuardError(problem, hint="\n".join(advice))

    def _open_switches(self, source: str, target: str) -> list[RunId]:
        """Return this machine's open runs that switch the consumers of one HSM to another."""
        if not source or not self.home.has_runs():
            return []
        with self.home.open(only_reads=True) as store:
            return find_open_switches(store, source, target, self.request.run_class)

    def _plan_switches(self, users: Stranded, target: HsmResource) -> Iterator[Planned]:
        """Yield the plans that switch these consumers. Each is made only when it is needed."""
        kit = self.request.kit
        requests = list_switch_requests(users, target, self.request.run_class, self.request.inputs)
        for request in requests:
            with_approvers = with_approvers_of(kit, request) if kit else request
            yield make_plan(self.home, with_approvers, self._reader().sign_in, self.reporter)

    def _require_plans(self, direction: Direction) -> None:
        """Plan a switch without starting it, because cancelling a run for it can't be undone.

        Raises:
            DrError: the switch can't be planned, or a check would stop it.
        """
        try:
            for planned in self._plan_switches(*read_switch(self._reader(), direction)):
                if planned.blocking:
                    self.operator.show_follow_up(planned)
                    raise GuardError(f"a check would stop the switch to {direction.target}")
        except DrError as error:
            hint = "No run was cancelled. Correct this, or end the open run with 'drengine cancel'."
            error.hint = f"{error.hint}\n{hint} Then run this command again.".lstrip()
            raise

    def _drive_switch(self, run: Plan | RunId, target: str) -> bool:
        """Drive and seal a switch; return whether it finished. Otherwise `stopped` is set."""
        endpoint_tasks = self._open_endpoint_tasks(target)
        for task in endpoint_tasks:
            self.reporter.warning(
                f"⚠ Consumers that need a missing endpoint can't be switched to {target}. Unless"
                f" it is done, pass on the task {task.id} now. For {format_task(task.record)}"
            )
        result = self.operator.drive(run)
        if result.view.root.status is not RunStatus.FINISHED:
            if endpoint_tasks and result.stopped is StopReason.FAILED:
                ids = format_names([task.id for task in endpoint_tasks])
                self.reporter.warning(
                    f"⚠ If a consumer can't reach {target}, the likely cause is a missing private"
                    f" endpoint ({ids}). For the commands: drengine actions list"
                )
            self.stopped = result
            return False
        # A switch isn't one of the incident's runs, so the closing screen lacks its losses.
        for line in read_loss_lines(self.home, result.view):
            self.reporter.warning(f"⚠ {line}")
        self._seal(result.view.root_run)
        return True

    def _open_endpoint_tasks(self, hsm: str) -> list[Task]:
        """Return the open tasks of the newest recovery that create private endpoints of an HSM."""
        attempt = newest_attempt(self._all_runs, self.hsm)
        if attempt is None or not attempt.is_here:
            return []
        with self.home.open(only_reads=True) as store:
            return find_endpoint_tasks(read_run(store, attempt.run).open_tasks, hsm)

    def _read_health(self, recovery: KnownRun) -> Health:
        """Read whether the production HSM has failed since a recovery or failback.

        It is `LOST` if the HSM is gone, unresponsive or being deleted. It is `NEW_OUTAGE` if a
        database or consumer has lost its key again, and the session then turns to that HSM.
        """
        name = hsm_to_read(recovery)
        azure = read_hsm(self.home, replace(self.request, hsm=name), self.sign_in, self.reporter)
        hsm = lost_hsm(azure, name)
        if hsm.listed is None or hsm.is_unresponsive or hsm.is_being_deleted:
            if recovery.kind is IncidentRunKind.FAILBACK:  # its other HSM isn't the one to recover
                self._turn_to(name)
            return Health.LOST
        databases = self._databases_in_new_outage(recovery, azure.inaccessible.get(name, ()))
        instances = {database.partition("/")[0] for database in databases}
        other_consumers = [
            (consumer, state)
            for consumer, state in azure.without_key
            if consumer.type != MANAGED_INSTANCE or consumer.name not in instances
        ]
        consumers = self._consumers_in_new_outage(recovery, other_consumers)
        if databases or consumers:
            self._turn_to_new_outage(recovery, databases, consumers)
            return Health.NEW_OUTAGE
        if azure.unchecked:
            self.reporter.warning(
                f"⚠ A new outage can't be ruled out: {format_names(azure.unchecked)}"
            )
        if recovery.is_over:
            self._warn_of_other_target(recovery, hsm.listed)
        return Health.SERVES

    def _turn_to(self, hsm: str) -> None:
        """Make an HSM the one to recover, whichever the user has named."""
        if hsm != self.hsm:
            self.hsm = hsm
            self.request = replace(self.request, hsm=hsm)

    def _warn_of_other_target(self, recovery: KnownRun, production: HsmResource) -> None:
        """Warn if the input `target_hsm` names another HSM than the one that was recovered.

        That starts no second rebuild, so the warning shows the command that moves the keys there.
        """
        requested_hsm = str(self.request.inputs.get("target_hsm") or "")
        if requested_hsm.lower() in ("", recovery.target):
            return
        failback = failback_command(
            production.name,
            requested_hsm,
            resource_group=production.resource_group,
            location=region_key(production.location),
            run_class=self.request.run_class,
        )
        self.reporter.warning(
            f"⚠ target_hsm={requested_hsm} isn't used: run {recovery.run} has already recovered the"
            f" keys into {production.name}. To move them to {requested_hsm}: {failback}"
        )

    def _databases_in_new_outage(
        self, recovery: KnownRun, inaccessible: Sequence[InaccessibleDatabase]
    ) -> list[str]:
        """Return the names of the inaccessible databases that indicate a new outage.

        Until the estate is protected again, three kinds don't: secondaries that the recovery left
        for reseeding, and databases whose instance is yet to be switched, or was left out without
        its key. To tell them apart, the recovery is imported from the kit if necessary. If it can't
        be read, all names are returned.
        """
        names = [database.name for database in inaccessible]
        if not names or self.runs[-1].is_protected:
            return names
        try:
            if not recovery.is_here:
                self._import(recovery.run)
            secondaries_left_down, recovered_ms = read_secondaries_left_down(self.home, self.runs)
            left_out = read_instances_left_out(self.home, recovery)
        except DrError as error:  # it must not hide an outage
            self.reporter.warning(f"⚠ Run {recovery.run} can't be read: {error.message}")
            return names
        not_recovered = instances_to_switch(self.runs) | left_out
        names_in_outage = []
        for database in inaccessible:
            if database.instance.lower() in not_recovered:
                continue  # it hasn't had its key since the loss
            if not awaits_reseeding(database, secondaries_left_down, recovered_ms):
                names_in_outage.append(database.name)
        return names_in_outage

    def _consumers_in_new_outage(
        self, recovery: KnownRun, without_key: Sequence[tuple[Consumer, KeyState]]
    ) -> list[str]:
        """Return the kind and name of each consumer in `without_key` that has lost its key again.

        Until the estate is protected again, those that the recovery left without a key count only
        if they were switched, and none counts if the recovery didn't check its consumers. The
        recovery is imported from the kit if necessary. If it can't be read, all count.
        """
        left_behind: Mapping[str, HasKey] | None = {}
        if without_key and not self.runs[-1].is_protected:
            try:
                if not self.runs[0].is_here:
                    self._import(recovery.run)
                left_behind = read_left_without_key(self.home, recovery)
            except DrError as error:  # it must not hide an outage
                self.reporter.warning(f"⚠ Run {recovery.run} can't be read: {error.message}")
        if left_behind is None:
            return []  # nothing shows that they had their key; the follow-up run checks them
        names = []
        for consumer, state in without_key:
            after_recovery = left_behind.get(consumer.id.lower(), HasKey.YES)
            # Azure accepts a switch to another HSM only with a key that works.
            was_switched = recovery.source != recovery.target and state.cause in _ACCESS_LOST
            if after_recovery is HasKey.NO and not was_switched:
                continue  # it never got its key back
            if after_recovery is HasKey.UNKNOWN and state.cause is Cause.ON_LOST_HSM:
                continue  # it was never switched
            names.append(f"{kind_of(consumer.type).singular} {consumer.name}")
        return names

    def _turn_to_new_outage(
        self, recovery: KnownRun, databases: Sequence[str], consumers: Sequence[str]
    ) -> None:
        """Make the production HSM the one to recover, and report its new outage.

        Also shows how to continue the earlier work, in case the outage is no emergency.
        """
        self._turn_to(hsm_to_read(recovery))  # the user may have named the HSM that was lost first
        although = f"although the recovery {recovery.run} has ended"
        if not recovery.is_over:
            although = f"while the failback {recovery.run} is open"
        if databases:
            count = format_count(len(databases), "database is", "databases are")
            self.reporter.warning(
                f"⚠ Outage: {count} inaccessible, {although}: {format_names(databases)}."
            )
        if consumers:
            count = format_count(len(consumers), "consumer lacks its", "consumers lack their")
            self.reporter.warning(
                f"⚠ Outage: {count} key again, {although}: {format_names(consumers)}."
            )
        last = self.runs[-1]
        if not last.is_over:
            status = command("drengine status {}", last.run)
            open_run = "follow-up run" if recovery.is_over else "failback"
            self.reporter.notice(f"This comes before the open {open_run}: {status}")
        elif not last.is_protected:
            protect = protect_command(recovery.run, self.request.run_class, last.accepted)
            self.reporter.notice(f"This comes before restoring the protection: {protect}")

    def _accepted_ids(self) -> set[str]:
        """Return the ids of the missing items that the user asks a follow-up run to leave out."""
        return accepted_ids(self.request.inputs.get(ACCEPT_MISSING))

    def _ids_not_left_out(self, known: KnownRun) -> list[str]:
        """Return the ids that the user now wants left out, but that a follow-up run includes.

        The list is empty for any other kind of run.
        """
        if known.kind is not IncidentRunKind.PROTECTION:
            return []
        return sorted(self._accepted_ids() - known.accepted)

    def _wants_other_option(self) -> bool:
        """Return whether the user asks for another recovery option than the recovery's own.

        This is False once this session has driven a run.
        """
        requested_runbook = self.request.way
        used_runbook = self.runs[0].origin
        kit = self.request.kit
        if self._driven_runs:
            return False
        if kit and requested_runbook in kit.config.runbooks and used_runbook not in OPTION_RUNBOOKS:
            return False  # a signed runbook that was written from scratch may have any name
        if requested_runbook in ("", used_runbook):
            return False
        # The takeover is the second half of a catch-up.
        return (requested_runbook, used_runbook) != (CATCH_UP, TAKE_OVER)

    def _start_recovery_option(self) -> bool:
        """Let the operator choose a recovery option and drive it; return whether to continue.

        Returns False if nothing was started, or the run didn't finish. Once this session has driven
        a run, it starts only the takeover that follows a standby's catch-up.
        """
        request = self.request
        previous = self.runs[0] if self.runs else None
        if previous and previous.kind is IncidentRunKind.CATCH_UP and previous.is_over:
            is_recent = not previous.is_old(self.home.clock().now_ms())
            if self._driven_runs or (request.way == CATCH_UP and is_recent):
                request = replace(request, way=TAKE_OVER)
            if self._driven_runs and self._driven_runs[-1] != previous.run:
                return False
        elif self._driven_runs:
            return False
        if previous and self._driven_runs:
            self._refuse_to_drop_signatures()
        self.runs = ()
        try:
            plan = self.operator.choose_plan(request, is_agreed=bool(self._driven_runs))
        except DirectionNeeded as needed:
            direction = self._choose_direction(needed.message, needed.directions)
            if direction is None:
                raise
            return self._follow(direction)
        if plan is None:
            return False
        self._refuse_to_drop_signatures()
        return self._start(plan)

    def _start(self, plan: Plan) -> bool:
        """Drive a new plan, and return whether it finished, so that another run can follow.

        Raises:
            Locked: someone has started a run for this HSM since the runs were last read.
        """
        runs_before = {known.run for known in self._all_runs}
        self._reload_runs()
        new_run = next((known.run for known in self.runs if known.run not in runs_before), None)
        if new_run:
            raise Locked(
                f"someone has started run {new_run} meanwhile, so no second one was started",
                hint="Run this command again to see where that run is.",
            )
        return self._drive(plan)

    def _drive(self, run: Plan | RunId) -> bool:
        """Drive a run; return whether it finished, so that another run can follow.

        Otherwise, and after a tabletop exercise, its result is stored in `stopped`. If it stops for
        a missing key, the operator can leave those consumers out, try again, or cancel it. After a
        cancel, the session continues with the recovery options.
        """
        result = self.operator.drive(run)
        state = result.view.root
        while choice := self._ask_about_missing_keys(result):
            if choice is MissingKeyChoice.CANCEL:
                return self._cancel_for_missing_keys(state.run)
            if choice is MissingKeyChoice.LEAVE_OUT:
                self._leave_out(list_consumers_without_key(result.view))
            result = self.operator.drive(state.run)
            state = result.view.root
        self._driven_runs.append(state.run)
        if self.operator.has_stopped_for_return:
            self._has_asked_about_return = False
            self._reload_runs()
            if self.runs:
                return True  # the next action asks, and then continues the run or ends it
        if state.status is RunStatus.FINISHED and state.run_class is not RunClass.TABLETOP:
            self._health[state.run] = Health.SERVES
            self._reload_runs()
            # A run that isn't recognized would be started again and again.
            if any(known.run == state.run for known in self.runs):
                return True
        self.stopped = result
        return False

    def _ask_about_missing_keys(self, result: DriveResult) -> MissingKeyChoice | None:
        """Return the operator's choice if missing keys have stopped a run; otherwise None."""
        if result.stopped not in (StopReason.REFUSED, StopReason.FAILED):
            return None
        consumers = list_consumers_without_key(result.view)
        if not consumers:
            return None
        return self.operator.choose_for_missing_keys(result.view.root_run, consumers)

    def _leave_out(self, consumers: Iterable[ConsumerWithoutKey]) -> None:
        """Cancel the child runs of these consumers in the operator's name."""
        person = ActingPerson(self.home.user)
        with self.home.open() as store:
            for consumer in consumers:
                cancel_run(self.home, store, consumer.run, person, LEAVE_OUT_REASON)

    def _cancel_for_missing_keys(self, run: RunId) -> bool:
        """Cancel a run, so that another recovery option can start; return whether it has ended."""
        with self.home.open() as store:
            self._cancel(store, run, "has stopped for a missing key")
            view = read_run(store, run)
        self._driven_runs.clear()  # whatever comes next needs a new choice
        return self._finish_abandoned_run(view)

    def _resume(self, known: KnownRun) -> bool:
        """Continue an open run, or end it if it is abandoned; return whether the session continues.

        If there is a reason to doubt the run, the operator is first asked whether to cancel it.

        Raises:
            Locked: another process is driving the run.
            GuardError: the operator wants neither to continue nor to cancel it, or can't be asked.
        """
        run = RunId(known.run)
        if self._ids_not_left_out(known):
            # Planning refuses a mistyped id, before a run is cancelled because of it.
            self._plan_follow_up(NextAction.PROTECT)
        with self.home.open() as store:
            view = read_run(store, run, self.home.clock())
            if owner := view.owner or ("a fleet" if view.has_workers else ""):
                hint = command("drengine watch {}   # for a new loss: drengine recover --new", run)
                raise Locked(f"run {run} is already being driven by {owner}", hint=hint)
            is_ending = any(signal.kind == "cancel" and signal.run == run for signal in view.inbox)
            reason = "" if is_ending else self._ask_to_abandon(known, view)
            if reason:
                self._cancel(store, run, reason)
                view = read_run(store, run)
                is_ending = True
        if is_ending or view.rolls_back:
            return self._finish_abandoned_run(view)
        self.reporter.notice(f"Continuing run {run} ({known.runbook}) with its original inputs.")
        return self._drive(run)

    def _ask_to_abandon(self, known: KnownRun, view: RunView) -> str:
        """Return why the operator wants to cancel an open run; empty to continue it.

        Raises:
            GuardError: the operator wants neither, or can't be asked.
        """
        run = view.root_run
        if step := _find_rolled_back_step(view):
            reason = f"can't continue, because its step {step} was rolled back"
            question = f"Run {run} {reason}. To start again, it must end. Cancel it?"
            if self.operator.agrees(question, unattended=False):
                return reason
            cancel = command("To end it: drengine cancel {} --reason TEXT", run)
            hint = f"{cancel}\nThen run this command again."
            raise GuardError(f"run {run} {reason}; nothing was changed", hint=hint)
        doubt, may_retry = self._reason_to_ask(known, view)
        if doubt and not self.operator.keeps_run(run, doubt, may_retry=may_retry):
            return doubt
        return ""

    def _finish_abandoned_run(self, view: RunView) -> bool:
        """Drive an abandoned run to its end, so that another recovery option can start.

        Returns whether it has ended. If it hasn't, its result is stored in `stopped`.
        """
        run = view.root_run
        if not view.root.status.is_over:
            self.reporter.notice(
                f"Run {run} is being cancelled or rolled back. Finishing that first. To compare"
                " the options without waiting, run this command with --new in another terminal."
            )
            result = self.operator.drive(run)
            if not result.view.root.status.is_over:
                self.stopped = result
                return False
        self._update_kit(run)
        self._reload_runs()
        return True

    def _reason_to_ask(self, known: KnownRun, view: RunView) -> tuple[str, bool]:
        """Return why the operator must be asked before a run continues; empty if they needn't.

        The second value says whether a script may continue the run nevertheless.
        """
        failed_steps = [
            step for step in view.steps if step.status in (StepStatus.FAILED, StepStatus.REFUSED)
        ]
        if self._wants_other_option():
            return f"uses {known.runbook}, not {self.request.way}", False
        file = self.request.way_file.get(known.origin)
        if file and load_runbook(file)[0].name != known.runbook:
            return f"uses {known.runbook}, not {file.file}", False
        if still_included := self._ids_not_left_out(known):
            return f"was planned without leaving out {format_names(still_included)}", False
        if known.kind is not IncidentRunKind.PROTECTION and known.is_old(
            self.home.clock().now_ms()
        ):
            return "began more than a day ago, and may be about an earlier loss", False
        for step in failed_steps:
            if (step.error or {}).get("code") == REJECTED:
                return f"was rejected at the step {step.id}", False
        if find_run_to_replan(view):
            return "can't succeed, and needs a new plan", True
        changed = describe_changed_input(known, self.request.inputs)
        if changed and not self._driven_runs:
            return changed, True  # scripts have always continued with the original inputs
        # A missing key is checked again first, and the operator is asked if it is still missing.
        if failed_steps and not find_missing_key(step for _, step in view.steps_of_open_runs):
            return f"stopped at the step {failed_steps[0].id}", True
        return "", True

    def _import(self, run: str) -> None:
        """Import a run's journal from the kit to this machine, and read the runs again.

        If the run is still open, the operator must confirm continuing it here, or this raises. A
        copy that is signed with a retired key is not imported.
        """
        if kit := self.request.kit:
            for listed_head in kit_runs(kit, run):
                if listed_head.is_retired:
                    continue
                head = newest_head(kit, listed_head)
                if not head.is_over:
                    self.operator.confirm_take_over(head)
                try:
                    import_from_kit(kit, head, "continued with drengine recover", self.access)
                except DrError as error:
                    error.hint += "\nTo compare the options regardless of that run, add --new."
                    raise
        self._has_imported = True
        self._reload_runs()

    def _should_start_follow_up(self, action: NextAction, now_ms: int) -> bool:
        """Return whether to start a follow-up run, after asking the operator if that is unclear."""
        recovery = self.runs[0]
        # `REPORT` means that a follow-up run has already ended.
        if action is NextAction.REPORT:
            return self._should_repeat_follow_up()
        if self._driven_runs:
            return True
        if not self._has_imported and not self.runs[-1].is_old(now_ms):
            return True
        return self.operator.agrees(
            f"{recovery.target} isn't protected since the recovery {recovery.run}. Make sure that"
            " no one else is working on it. Continue here?",
            unattended=True,
        )

    def _should_repeat_follow_up(self) -> bool:
        """Return whether to start another follow-up run, although one has ended.

        This is considered only if the estate isn't known to be protected, and this session has
        driven no run. The operator is asked, unless their input leaves out further items.
        """
        target = self.runs[0].target
        last = self.runs[-1]
        if last.is_protected and not last.unreadable_run:
            return False
        if self._driven_runs:
            return False
        if self._ids_not_left_out(last):
            return True  # that input asks for another follow-up
        if last.unreadable_run:
            question = (
                f"Run {last.unreadable_run} can't be read. Make sure that no one is working on"
                f" it. Check again whether {target} is protected?"
            )
        else:
            question = f"Run {last.run} didn't leave {target} protected. Try again?"
        is_wanted = self.operator.agrees(question, unattended=False)
        # Sealing another machine's runs would ask for a passphrase right after the No.
        self._skips_wrap_up = self._has_imported and not is_wanted
        return is_wanted

    def _start_follow_up(self, action: NextAction) -> bool:
        """Plan, show and drive the next run after a recovery; return whether it finished."""
        self._refuse_to_drop_signatures(self.runs[0])
        planned = self._plan_follow_up(action)
        if action is NextAction.PROTECT:
            self._offer_to_cancel_interrupted()
        self.operator.show_follow_up(planned)
        return self._start(planned.plan)

    def _refuse_to_drop_signatures(self, earlier: KnownRun | None = None) -> None:
        """Refuse to follow a run that needed signed decisions with one that accepts unsigned ones.

        Parameters:
            earlier: by default the HSM's newest recovery, even if it was cancelled.

        Raises:
            GuardError: the earlier run had approvers, and this session has none.
        """
        earlier = earlier or newest_attempt(self._all_runs, self.hsm)
        if not self.asks_gates or earlier is None:
            return
        with self.home.open(only_reads=True) as store:
            has_approvers = bool(store.first_record(earlier.run).get("approvers"))
        if has_approvers:
            raise GuardError(
                f"run {earlier.run} required signed decisions, so the next run wasn't started"
                " without them",
                hint="Run this command again with --approvers FOLDER.",
            )

    def _interrupted_follow_ups(self) -> list[KnownRun]:
        """Return the open follow-up runs of earlier recoveries that this one has interrupted."""
        recovery = self.runs[0]
        return [
            known
            for known in self._all_runs
            if known.kind is IncidentRunKind.PROTECTION
            and not known.is_over
            and known.follows != recovery.run
            and known.target in (recovery.source, recovery.target)
        ]

    def _offer_to_cancel_interrupted(self) -> None:
        """Offer to cancel this machine's open follow-up runs of earlier recoveries.

        While they are open, approvers are asked about changes that the next run replaces.
        """
        for known in self._interrupted_follow_ups():
            if not known.is_here:
                continue
            situation = f"Run {known.run} is from before this incident. The next run replaces it."
            if not self.operator.agrees(f"{situation} Cancel it?", unattended=False):
                continue
            run = RunId(known.run)
            try:
                with self.home.open() as store:
                    self._cancel(store, run, "is from before a later incident")
            except DrError as error:  # it must not keep the estate from being protected
                self.reporter.warning(f"⚠ Run {run} wasn't cancelled: {error.message}")
            else:
                self._update_kit(run)

    def _cancel(self, store: JournalStore, run: RunId, reason: str) -> None:
        """Cancel a run, and warn of each change that stays. `reason` completes "it …"."""
        why = f"cancelled in drengine recover: it {reason}"
        person = ActingPerson(self.home.user)
        # `_update_kit` follows each cancel, and warns by itself if it fails.
        cancellation = cancel_run(
            self.home, store, run, person, why, self.reporter, self._can_update_kit
        )
        if cancellation.view.rolls_back:  # the rollback reports what it can't undo
            return
        for change in cancellation.remaining_changes:
            self.reporter.warning(f"⚠ Not undone: {change}")

    def _plan_follow_up(self, action: NextAction) -> Planned:
        """Plan the run that switches late instances, or else the one that restores protection.

        For the latter, the runs that have ended are sealed and copied to the kit first.
        """
        request = (
            self._late_switch_request()
            if action is NextAction.SWITCH_LATE
            else self._protect_request()
        )
        request = self._with_own_runbook(request)
        if self.request.kit:
            request = with_kit(self.request.kit, request, use_shipped=True)  # it is already chosen
        return make_plan(self.home, request, self.sign_in, self.reporter)

    def _with_own_runbook(self, request: PlanRequest) -> PlanRequest:
        """Return the request with the estate's own runbook and its inputs, if there is one."""
        kit = self.request.kit
        recovery = self.runs[0]
        questions = self.operator.questions
        is_ours = kit and any(is_of_estate(kit, hsm) for hsm in (recovery.source, recovery.target))
        runbooks = self.request.runbooks() if is_ours else Runbooks()
        chosen = choose_runbook(
            runbooks, str(request.runbook), self.request.hsm, questions, self.reporter
        )
        own_names = {spec.name for spec in chosen.own_inputs}
        own_inputs = {
            name: value for name, value in self.request.inputs.items() if name in own_names
        }
        return replace(request, runbook=chosen.source, inputs={**request.inputs, **own_inputs})

    def _late_switch_request(self) -> PlanRequest:
        """Return the plan request that switches the next instances found during the recovery."""
        inputs: dict[str, Json] = {**pending_late_switches(self.runs)[0]}
        with self.home.open() as store:
            recovery_inputs = read_run(store, RunId(self.runs[0].run)).root.first_record["inputs"]
            if "inventory" in inputs:  # the file may be on another machine
                inputs["inventory"] = str(store.object_path(recovery_inputs["inventory"]["sha256"]))
        if "soak" in self.request.inputs:
            inputs["soak"] = self.request.inputs["soak"]
        return PlanRequest(REPOINT, self.request.run_class, inputs)

    def _protect_request(self) -> PlanRequest:
        """Return the plan request that protects the estate again after the recovery.

        First, this seals the runs that have ended, and imports from the kit the earlier recoveries
        after which the estate was never protected again.
        """
        self._seal_ended_runs()  # consumers have their keys again, and what follows can take days
        recovery = self.runs[0]
        kit = self.request.kit
        runs_elsewhere = {known.run for known in self._all_runs if not known.is_here}
        unprotected = OpenWork.read(kit).unprotected_recoveries(recovery.source) if kit else ()
        for earlier in unprotected:
            if earlier.recovery in runs_elsewhere:  # its inventory has what that loss took away
                self._import(earlier.recovery)
        inputs: dict[str, Json] = {"recovery": recovery.run}
        # What was left out once must not come back unnoticed. A gate asks about it again.
        ids_to_leave_out = self._accepted_ids() | self.runs[-1].accepted
        for interrupted in self._interrupted_follow_ups():
            if interrupted.target == recovery.target:  # an id holds only for one HSM
                ids_to_leave_out |= interrupted.accepted
        if ids_to_leave_out:
            inputs[ACCEPT_MISSING] = [*sorted(ids_to_leave_out)]
        return PlanRequest(PROTECT, self.request.run_class, inputs)

    def _seal_ended_runs(self) -> None:
        """Copy the incident's ended runs and recent attempts to the kit, and seal each once.

        Only this machine's runs are handled, and only with a kit. The results are stored in
        `bundles`.
        """
        if not self.runs:
            return
        recovery = self.runs[0]
        kit = self.request.kit
        if kit and recovery.is_unsigned:
            kit.refresh()  # an owner may have admitted this person during the run
        attempts = [
            known
            for known in self._all_runs
            if not known.is_old(recovery.created_ms) and known.source == recovery.source
        ]
        for known in (*self.runs, *attempts):
            if known.is_here and known.is_over and known.run not in self.bundles:
                self._seal(RunId(known.run))

    def _seal(self, run: RunId) -> None:
        """Copy a run that has ended to the kit, and seal it; without a kit, only note it."""
        kit = self.request.kit
        self._update_kit(run)
        self.bundles[run] = seal_and_verify(kit, self.access, run) if kit else None

    def _can_update_kit(self) -> bool:
        kit = self.request.kit
        return kit is not None and self.copies_to_kit and kit.is_reachable()

    def _update_kit(self, run: RunId) -> None:
        """Record the end of a run in the kit, unless there is no kit or copying is turned off."""
        if self.request.kit and self.copies_to_kit:
            update_kit(self.request.kit, self.access, run)


def _find_rolled_back_step(view: RunView) -> str:
    """Return the name of a failed step whose child run was rolled back; empty if there is none.

    Such a step would only fail again, because a child run never starts twice.
    """
    for state, step in view.steps_of_open_runs:
        statuses = {child.status for child in step.children.values()}
        is_rolled_back = statuses - {RunStatus.CANCELLED} == {RunStatus.ROLLED_BACK}
        # Someone may have done the step manually, and sent `skip` or `mark-done`.
        has_signal = any(signal.run == state.run for signal in view.inbox)
        if step.status is StepStatus.FAILED and is_rolled_back and not has_signal:
            return step_name(state.run, step.id)
    return ""


def known_runs(home: Home, kit: Kit | None, run_class: str) -> list[KnownRun]:
    """Return the incidents' runs of one class, with their state, from this machine and the kit.

    Open runs that an operator has accepted as abandoned are left out.

    So are unreadable runs, runs without a target HSM and, while the kit is down, other machines'
    runs.
    """
    runs = []
    with open_index(home, read_copies(kit, run_class) if kit else None) as index:
        for line in index.copies.describe_unreadable():
            if kit:
                kit.reporter.notice_once(line, f"⚠ {line}")
        for known in index.runs:
            if (known.run_class, known.is_lab) != (run_class, home.lab is not None):
                continue
            if known.is_given_up:
                continue
            if not known.target:
                continue
            # In an outage, a run that can't be imported must not keep a new one from starting.
            can_import = kit and not kit.problem
            if known.is_here or can_import:
                with suppress(*UNREADABLE):  # nor must an unreadable one
                    runs.append(_with_current_state(index, known))
    return [known for known in runs if known.is_over or known.run not in index.copies.accepted]


def unfinished_incidents(runs: Sequence[KnownRun], now_ms: int) -> dict[str, list[KnownRun]]:
    """Return the incidents that `recover` would continue or report, the newest first.

    Each key is the HSM to name for that: the lost one until its recovery has ended, and then the
    recovered one. The value is the recovery, and the runs that follow it.
    """
    incidents: dict[str, list[KnownRun]] = {}
    for known in sorted(runs, key=lambda known: -known.created_ms):
        hsm = known.target if known.is_over and known.is_recovery else known.source
        current = current_runs(runs, hsm)
        if not current or current[0] != known:
            continue
        if next_action(current, hsm, Health.SERVES, now_ms) is not NextAction.COMPARE_OPTIONS:
            incidents[hsm] = current
    return incidents


def _with_current_state(index: Index, known: KnownRun) -> KnownRun:
    """Return a run with the fields that `recover` needs, filled in from its journal.

    If another machine has continued a local run, it stays open here, and `has_moved` says whether
    it has ended there.
    """
    view = read_run(index.store, known.run)
    if known.is_here and index.is_elsewhere(known.run):  # `known` was read from the kit's copy
        return replace(known, is_over=False, is_abandoned=False, has_moved=known.is_over)
    protection = view.protection
    late_switches = [dict(task.switch_inputs) for task in view.manual_tasks if task.switch_inputs]
    return replace(
        known,
        accepted=frozenset(accepted_missing_ids(view.root)),
        has_moved=known.is_here and not known.is_over and bool(view.root.handed_to),
        is_protected=bool(
            protection and (protection.is_protected or protection.lacks_only_signature)
        ),
        has_switched=known.run in index.copies.switches,
        later_production=view.later_production,
        unreadable_run=index.newer_unreadable_run(known.run),
        is_unsigned=unsigned_starter(index.store, known.run) is not None
        or is_not_followed(index.store, known.run),
        signed_ms=signature_ms(index.store, known.run) if known.is_here else 0,
        late={inputs["source_hsm"].lower(): inputs for inputs in late_switches},
    )


def read_secondaries_left_down(home: Home, runs: Iterable[KnownRun]) -> tuple[set[str], int]:
    """Return the secondary databases that a recovery left inaccessible, and when it ended.

    The names are `instance/database`, in lower case. The runs that switch late instances count as
    part of the recovery.
    """
    names: set[str] = set()
    ended_ms = 0
    with home.open(only_reads=True) as store:
        for known in runs:
            if known.kind is IncidentRunKind.PROTECTION or not (known.is_here and known.is_over):
                continue
            view = read_run(store, known.run)
            facts = read_facts(store, view.root_run, view.states)
            names |= {name.lower() for name in facts.lost_copies}
            ended_ms = max(ended_ms, facts.last.at_ms)
    return names, ended_ms


def read_loss_lines(home: Home, view: RunView) -> list[str]:
    """Return the sentences about what an ended run has recorded as lost."""
    with home.open(only_reads=True) as store:
        facts = read_facts(store, view.root_run, view.states)
    return [one_line(line) for line in loss_lines(incident_losses([facts], None), facts)]


def read_instances_left_out(home: Home, recovery: KnownRun) -> set[str]:
    """Return the lower-case names of the instances that a recovery left out for a missing key."""
    with home.open(only_reads=True) as store:
        steps = read_run(store, recovery.run).root.steps.values()
    return {left.rpartition("/")[2] for left in list_without_key(step.outputs for step in steps)}


def read_left_without_key(home: Home, recovery: KnownRun) -> dict[str, HasKey] | None:
    """Return `NO` or `UNKNOWN` for each consumer that a recovery didn't find with its key.

    The keys are lower-case ids. Returns None if the recovery didn't check its consumers.
    """
    with home.open(only_reads=True) as store:
        view = read_run(store, recovery.run)
        users = read_facts(store, view.root_run, view.states).users
    if users is None:
        return None
    return {
        consumer.id.lower(): HasKey.UNKNOWN if consumer.is_unknown else HasKey.NO
        for consumer in users.without_key
    }
