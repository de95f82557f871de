"""Carry a recovery through all its runbooks, from wherever it is now."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Protocol

from drengine.actions.consumers.remedy import failback_command
from drengine.app.decisions.control import cancel_run
from drengine.app.decisions.submit import Person
from drengine.app.home import Home
from drengine.app.incident.known_runs import known_runs, read_left_without_key, read_lost_copies
from drengine.app.incident.wrap_up import sealed_bundle, update_kit
from drengine.app.kit.journals import CopyHead, kit_runs, newest_head
from drengine.app.kit.open_work import OpenWork
from drengine.app.kit.runbooks import Runbooks
from drengine.app.plans.from_kit import is_of_estate, with_kit
from drengine.app.plans.make_plan import Planned, PlanRequest, load_runbook, make_plan
from drengine.app.recover.find_options import RecoverRequest, read_hsm
from drengine.app.recover.next_action import (
    Action,
    Health,
    current_runs,
    instances_to_switch,
    next_action,
    unswitched,
)
from drengine.app.recover.options import CATCH_UP, PROTECT, REPOINT, TAKE_OVER, WAYS, lost_hsm
from drengine.app.recover.plan_request import choose_runbook
from drengine.app.recover.questions import Questions
from drengine.app.reporter import Reporter
from drengine.app.runs.drive import Result
from drengine.app.runs.kit_transfer import import_from_kit
from drengine.app.runs.options import KitAccess
from drengine.app.sign_in import SignIn
from drengine.app.status.recoveries import Kind, KnownRun
from drengine.app.status.result import verdict_of
from drengine.app.status.view import RunView, read_run, step_name
from drengine.errors import DrError, GuardError, Locked
from drengine.journal.store import JournalStore
from drengine.model.canonical import Json
from drengine.model.cloud import Consumer, HsmResource
from drengine.model.consumers import MANAGED_INSTANCE, kind_of
from drengine.model.findings import counted, named
from drengine.model.follow_up import ACCEPT_MISSING, accepted_ids, protect_command
from drengine.model.ids import RunId, region_key
from drengine.model.outage import InaccessibleDatabase, awaits_reseeding
from drengine.model.plan import Plan
from drengine.model.run import REJECTED, RunStatus, StepStatus
from drengine.model.runbook import RunClass
from drengine.shell import command


class Operator(Protocol):
    """The person or script that runs `recover`."""

    @property
    def questions(self) -> Questions:
        """Asks for what a plan lacks."""

    def choose_plan(self, request: RecoverRequest, *, is_agreed: bool) -> Plan | None:
        """Compare the ways, and return the plan to start; None to start nothing."""

    def show_follow_up(self, planned: Planned) -> None:
        """Show the plan that starts next."""

    def agrees(self, question: str, *, unattended: bool) -> bool:
        """Ask a question; `unattended` is the answer of a script."""

    def keeps_run(self, run: RunId, doubt: str, *, may_retry: bool) -> bool:
        """Return whether to continue a run, or else to cancel it; raise to do neither."""

    def confirm_take_over(self, head: CopyHead) -> None:
        """Raise unless the operator takes an open run over from another machine."""

    def drive(self, run: Plan | RunId) -> Result:
        """Drive a run until it ends, or can't continue."""


@dataclass(slots=True)
class Session:
    """One call of `recover` that may start runs.

    Attributes:
        hsm: in lower case.
        runs: the recovery, and the runs that follow it.
        stopped: the result of a run that nothing can follow, usually because it didn't finish.
        bundles: for each run that has ended, its verified evidence, if there is any.
    """

    home: Home
    request: RecoverRequest
    hsm: str
    sign_in: SignIn
    access: KitAccess
    operator: Operator
    reporter: Reporter
    copies: bool = True
    runs: Sequence[KnownRun] = ()
    stopped: Result | None = None
    bundles: dict[str, Path | None] = field(default_factory=dict)
    _known: Sequence[KnownRun] = ()
    _health: dict[str, Health] = field(default_factory=dict)
    _driven: list[str] = field(default_factory=list)
    _has_imported: bool = False
    _only_looks: bool = False

    def carry_out(self, *, is_new: bool = False) -> None:
        """Continue until the estate is protected, a run stops, or only manual tasks are left."""
        self._read()
        goes_on = self._start_way() if is_new else True
        while goes_on:
            goes_on = self._act()
        if self.stopped is None and not self._only_looks:
            self._wrap_up()

    def late_verdicts(self) -> dict[str, str]:
        """Return the verdict of each finished run for late instances."""
        late = (one for one in self.runs if one.kind is Kind.LATE_SWITCH and one.is_here)
        with self.home.open(only_reads=True) as store:
            found = {one.run: verdict_of(store, read_run(store, RunId(one.run))) for one in late}
        return {run: ended.verdict for run, ended in found.items() if ended}

    def _read(self) -> None:
        self._known = known_runs(self.home, self.request.kit, self.request.run_class)
        self.runs = current_runs(self._known, self.hsm)

    def _act(self) -> bool:
        runs, now_ms = self.runs, self.home.clock().now_ms()
        health = self._health.get(runs[0].run) if runs else None
        # A run that this command has just driven is about this loss, however long it took.
        as_of_ms = runs[-1].created_ms if runs and self._driven else now_ms
        action = next_action(runs, self.hsm, health, as_of_ms)
        is_tabletop = self.request.run_class is RunClass.TABLETOP
        if action is Action.COMPARE_WAYS or (
            runs[0].is_over and (is_tabletop or self._wants_other_way())
        ):
            return self._start_way()
        if action is Action.READ_HEALTH:
            recovery = runs[0]
            self._health[recovery.run] = self._read_health(recovery)
        elif action is Action.IMPORT:
            self._import(next(one.run for one in runs if not one.is_here))
        elif action is Action.RESUME:
            return self._resume(next(one for one in runs if not one.is_over))
        else:
            return self._may_follow(action, now_ms) and self._follow(action)
        return True

    def _read_health(self, recovery: KnownRun) -> Health:
        """Read whether the HSM that a recovery put into service has failed again."""
        request = replace(self.request, hsm=recovery.target)
        azure = read_hsm(self.home, request, self.sign_in, self.reporter)
        hsm = lost_hsm(azure, recovery.target)
        if hsm.live is None or hsm.is_unresponsive or hsm.is_being_deleted:
            return Health.LOST
        databases = self._new_outage(recovery, azure.inaccessible.get(recovery.target, ()))
        instances = {database.partition("/")[0] for database in databases}
        others = [
            consumer
            for consumer, _ in azure.without_key
            if consumer.type != MANAGED_INSTANCE or consumer.name not in instances
        ]
        consumers = self._down_again(recovery, others)
        if databases or consumers:
            self._turn_to_outage(recovery, databases, consumers)
            return Health.NEW_OUTAGE
        if azure.unchecked:
            self.reporter.warning(f"⚠ A new outage can't be ruled out: {named(azure.unchecked)}")
        self._warn_of_other_target(recovery, hsm.live)
        return Health.SERVES

    def _warn_of_other_target(self, recovery: KnownRun, production: HsmResource) -> None:
        """Say that `target_hsm` starts no second rebuild, and what gives the keys that name."""
        wanted = str(self.request.inputs.get("target_hsm") or "")
        if wanted.lower() in ("", recovery.target):
            return
        failback = failback_command(
            production.name,
            wanted,
            resource_group=production.resource_group,
            location=region_key(production.location),
            run_class=self.request.run_class,
        )
        self.reporter.warning(
            f"⚠ target_hsm={wanted} isn't used: run {recovery.run} has already recovered the keys"
            f" into {production.name}. To move them to {wanted}: {failback}"
        )

    def _new_outage(
        self, recovery: KnownRun, inaccessible: Sequence[InaccessibleDatabase]
    ) -> list[str]:
        """Return the inaccessible databases, except the secondaries that await reseeding."""
        names = [database.name for database in inaccessible]
        if not names or self.runs[-1].is_protected:
            return names
        try:
            if not recovery.is_here:
                self._import(recovery.run)
            lost_copies, recovered_ms = read_lost_copies(self.home, self.runs)
        except DrError as error:  # it must not hide an outage
            self.reporter.warning(f"⚠ Run {recovery.run} can't be read: {error.message}")
            return names
        late_instances = instances_to_switch(self.runs)
        outage = []
        for database in inaccessible:
            if database.instance.lower() in late_instances:
                continue  # it still waits for this recovery
            if not awaits_reseeding(database, lost_copies, recovered_ms):
                outage.append(database.name)
        return outage

    def _down_again(self, recovery: KnownRun, without_key: Sequence[Consumer]) -> list[str]:
        """Return the consumers that lack their key, except those that never got it back."""
        never_back: set[str] | None = set()
        if without_key and not self.runs[-1].is_protected:
            try:
                if not self.runs[0].is_here:
                    self._import(recovery.run)
                never_back = read_left_without_key(self.home, recovery)
            except DrError as error:  # it must not hide an outage
                self.reporter.warning(f"⚠ Run {recovery.run} can't be read: {error.message}")
        if never_back is None:
            return []  # nothing shows that they had their key; the follow-up run checks them
        return [
            f"{kind_of(consumer.type).singular} {consumer.name}"
            for consumer in without_key
            if consumer.id.lower() not in never_back
        ]

    def _turn_to_outage(
        self, recovery: KnownRun, databases: Sequence[str], consumers: Sequence[str]
    ) -> None:
        """Name a new outage, and how to continue the earlier work if it is no emergency."""
        # The user may have named the HSM that was lost first.
        self.hsm, self.request = recovery.target, replace(self.request, hsm=recovery.target)
        although = f"although the recovery {recovery.run} has ended"
        if databases:
            count = counted(len(databases), "database is", "databases are")
            self.reporter.warning(
                f"⚠ Outage: {count} inaccessible, {although}: {named(databases)}."
            )
        if consumers:
            count = counted(len(consumers), "consumer lacks its", "consumers lack their")
            self.reporter.warning(f"⚠ Outage: {count} key again, {although}: {named(consumers)}.")
        last = self.runs[-1]
        if not last.is_over:
            status = command("drengine status {}", last.run)
            self.reporter.notice(f"This comes before the open follow-up run: {status}")
        elif not last.is_protected:
            protect = protect_command(recovery.run, self.request.run_class, last.accepted)
            self.reporter.notice(f"This comes before restoring the protection: {protect}")

    def _accepted_ids(self) -> set[str]:
        return accepted_ids(self.request.inputs.get(ACCEPT_MISSING))

    def _still_included(self, known: KnownRun) -> list[str]:
        """Return the ids that the user wants to leave out, and a follow-up run doesn't."""
        if known.kind is not Kind.PROTECTION:
            return []
        return sorted(self._accepted_ids() - known.accepted)

    def _wants_other_way(self) -> bool:
        way, kit, name = self.request.way, self.request.kit, self.runs[0].origin
        # A signed runbook that was written from scratch may have any name.
        if self._driven or (kit and way in kit.config.runbooks and name not in WAYS):
            return False
        return way not in ("", name) and (way, name) != (CATCH_UP, TAKE_OVER)

    def _start_way(self) -> bool:
        request, last = self.request, self.runs[0] if self.runs else None
        if last and last.kind is Kind.CATCH_UP and last.is_over:
            is_recent = not last.is_old(self.home.clock().now_ms())
            if self._driven or (request.way == CATCH_UP and is_recent):
                request = replace(request, way=TAKE_OVER)
            if self._driven and self._driven[-1] != last.run:
                return False
        elif self._driven:
            return False
        self.runs = ()
        plan = self.operator.choose_plan(request, is_agreed=bool(self._driven))
        return plan is not None and self._start(plan)

    def _start(self, plan: Plan) -> bool:
        before = {one.run for one in self._known}
        self._read()
        if other := next((one.run for one in self.runs if one.run not in before), None):
            raise Locked(
                f"someone has started run {other} meanwhile, so no second one was started",
                hint="Run this command again to see where that run is.",
            )
        return self._drive(plan)

    def _drive(self, run: Plan | RunId) -> bool:
        result = self.operator.drive(run)
        state = result.view.root
        self._driven.append(state.run)
        if state.status is RunStatus.FINISHED and state.run_class is not RunClass.TABLETOP:
            self._health[state.run] = Health.SERVES
            self._read()
            # A run that isn't recognized would be started again and again.
            if any(one.run == state.run for one in self.runs):
                return True
        self.stopped = result
        return False

    def _resume(self, known: KnownRun) -> bool:
        run = RunId(known.run)
        if self._still_included(known):
            self._plan_follow_up(Action.PROTECT)  # refuses a mistyped id before a run is cancelled
        with self.home.open() as store:
            view = read_run(store, run, self.home.clock())
            if owner := view.owner or ("a fleet" if view.has_workers else ""):
                hint = command("drengine watch {}   # for a new loss: drengine recover --new", run)
                raise Locked(f"run {run} is already being driven by {owner}", hint=hint)
            is_ending = any(one.kind == "cancel" and one.run == run for one in view.inbox)
            if not is_ending and (reason := self._ask_to_give_up(known, view)):
                self._cancel(store, run, reason)
                view, is_ending = read_run(store, run), True
        if is_ending or view.rolls_back:
            return self._end(view)
        self.reporter.notice(f"Continuing run {run} ({known.runbook}) with its original inputs.")
        return self._drive(run)

    def _ask_to_give_up(self, known: KnownRun, view: RunView) -> str:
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
        doubt, may_retry = self._doubt(known, view)
        if doubt and not self.operator.keeps_run(run, doubt, may_retry=may_retry):
            return doubt
        return ""

    def _end(self, view: RunView) -> bool:
        """Let a run that was given up reach its end, so that another way can start."""
        run = view.root_run
        if not view.root.status.is_over:
            self.reporter.notice(
                f"Run {run} is being cancelled or rolled back. Finishing that first. To compare"
                " the ways without waiting, run this command with --new in another terminal."
            )
            if not (result := self.operator.drive(run)).view.root.status.is_over:
                self.stopped = result
                return False
        self._update_kit(run)
        self._read()
        return True

    def _doubt(self, known: KnownRun, view: RunView) -> tuple[str, bool]:
        """Return why a run isn't continued without asking, and whether a script may continue it."""
        failed = [
            one for one in view.steps if one.status in (StepStatus.FAILED, StepStatus.REFUSED)
        ]
        if self._wants_other_way():
            return f"uses {known.runbook}, not {self.request.way}", False
        if (file := self.request.way_file.get(known.origin)) and (
            load_runbook(file)[0].name != known.runbook
        ):
            return f"uses {known.runbook}, not {file.file}", False
        if still_included := self._still_included(known):
            return f"was planned without leaving out {named(still_included)}", False
        if known.kind is not Kind.PROTECTION and known.is_old(self.home.clock().now_ms()):
            return "began more than a day ago, and may be about an earlier loss", False
        if rejected := [one.id for one in failed if (one.error or {}).get("code") == REJECTED]:
            return f"was rejected at the step {rejected[0]}", False
        return f"stopped at the step {failed[0].id}" if failed else "", True

    def _import(self, run: str) -> None:
        if kit := self.request.kit:
            for listed in (one for one in kit_runs(kit, run) if not one.is_retired):
                if not (head := newest_head(kit, listed)).is_over:
                    self.operator.confirm_take_over(head)
                try:
                    import_from_kit(kit, head, "continued with drengine recover", self.access)
                except DrError as error:
                    error.hint += "\nTo compare the ways regardless of that run, add --new."
                    raise
        self._has_imported = True
        self._read()

    def _may_follow(self, action: Action, now_ms: int) -> bool:
        first, last = self.runs[0], self.runs[-1]
        if action is Action.REPORT:
            if (last.is_protected and not last.unreadable_run) or self._driven:
                return False
            if self._still_included(last):
                return True  # that input asks for another follow-up
            again = f"Run {last.run} didn't leave {first.target} protected. Try again?"
            if last.unreadable_run:
                again = (
                    f"Run {last.unreadable_run} can't be read. Make sure that no one is working on"
                    f" it. Check again whether {first.target} is protected?"
                )
            is_wanted = self.operator.agrees(again, unattended=False)
            # Sealing another machine's runs would ask for a passphrase right after the No.
            self._only_looks = self._has_imported and not is_wanted
            return is_wanted
        if self._driven or not (self._has_imported or last.is_old(now_ms)):
            return True
        return self.operator.agrees(
            f"{first.target} isn't protected since the recovery {first.run}. Make sure that no one"
            " else is working on it. Continue here?",
            unattended=True,
        )

    def _follow(self, action: Action) -> bool:
        planned = self._plan_follow_up(action)
        if action is Action.PROTECT:
            self._offer_to_cancel_interrupted()
        self.operator.show_follow_up(planned)
        return self._start(planned.plan)

    def _interrupted_follow_ups(self) -> list[KnownRun]:
        """Return the open follow-up runs of earlier recoveries, which gave way to this one."""
        recovery = self.runs[0]
        return [
            known
            for known in self._known
            if known.kind is Kind.PROTECTION
            and not known.is_over
            and known.follows != recovery.run
            and known.target in (recovery.source, recovery.target)
        ]

    def _offer_to_cancel_interrupted(self) -> None:
        """Otherwise, approvers are still asked about changes that the next run replaces."""
        for known in self._interrupted_follow_ups():
            question = f"Run {known.run} is from before this incident. The next run replaces it."
            if not known.is_here or not self.operator.agrees(
                f"{question} Cancel it?", unattended=False
            ):
                continue
            run = RunId(known.run)
            try:
                with self.home.open() as store:
                    self._cancel(store, run, "is from before a later incident")
            except DrError as error:  # it must not keep the estate from being protected
                self.reporter.warning(f"⚠ Run {run} wasn't cancelled: {error.message}")
            else:
                self._update_kit(run)

    def _cancel(self, store: JournalStore, run: RunId, doubt: str) -> None:
        by, why = Person(self.home.user), f"cancelled in drengine recover: it {doubt}"
        for left in cancel_run(self.home, store, run, by, why).left:
            self.reporter.warning(f"⚠ Not undone: {left}")

    def _plan_follow_up(self, action: Action) -> Planned:
        request = self._late_request() if action is Action.SWITCH_LATE else self._protect_request()
        request = self._with_own_runbook(request)
        if self.request.kit:
            request = with_kit(self.request.kit, request, use_shipped=True)  # it is already chosen
        return make_plan(self.home, request, self.sign_in, self.reporter)

    def _with_own_runbook(self, request: PlanRequest) -> PlanRequest:
        kit, first, questions = self.request.kit, self.runs[0], self.operator.questions
        is_ours = kit and any(is_of_estate(kit, hsm) for hsm in (first.source, first.target))
        runbooks = self.request.runbooks() if is_ours else Runbooks()
        used = choose_runbook(
            runbooks, str(request.runbook), self.request.hsm, questions, self.reporter
        )
        own = {one.name for one in used.own_inputs}
        given = {name: value for name, value in self.request.inputs.items() if name in own}
        return replace(request, runbook=used.source, inputs={**request.inputs, **given})

    def _late_request(self) -> PlanRequest:
        inputs: dict[str, Json] = {**unswitched(self.runs)[0]}
        with self.home.open() as store:
            own = read_run(store, RunId(self.runs[0].run)).root.first_record["inputs"]
            if "inventory" in inputs:  # the file may be on another machine
                inputs["inventory"] = str(store.object_path(own["inventory"]["sha256"]))
        if "soak" in self.request.inputs:
            inputs["soak"] = self.request.inputs["soak"]
        return PlanRequest(REPOINT, self.request.run_class, inputs)

    def _protect_request(self) -> PlanRequest:
        self._wrap_up()  # the keys are back, and what follows can take days
        first, kit = self.runs[0], self.request.kit
        elsewhere = {one.run for one in self._known if not one.is_here}
        for earlier in OpenWork.read(kit).unprotected(first.source) if kit else ():
            if earlier.recovery in elsewhere:  # its inventory has what that loss took away
                self._import(earlier.recovery)
        inputs: dict[str, Json] = {"recovery": first.run}
        # What was left out once must not come back unnoticed. A gate asks about it again.
        accepted = self._accepted_ids() | self.runs[-1].accepted
        for interrupted in self._interrupted_follow_ups():
            if interrupted.target == first.target:  # an id holds only for one HSM
                accepted |= interrupted.accepted
        if accepted:
            inputs[ACCEPT_MISSING] = [*sorted(accepted)]
        return PlanRequest(PROTECT, self.request.run_class, inputs)

    def _wrap_up(self) -> None:
        if not self.runs:
            return
        first, kit = self.runs[0], self.request.kit
        if kit and first.is_unsigned:
            kit.refresh()  # an owner may have admitted this person during the run
        earlier = (one for one in self._known if not one.is_old(first.created_ms))
        attempts = (one for one in earlier if one.source == first.source)
        for one in (*self.runs, *attempts):
            if one.is_here and one.is_over and one.run not in self.bundles:
                self._update_kit(run := RunId(one.run))
                self.bundles[run] = sealed_bundle(kit, self.access, run) if kit else None

    def _update_kit(self, run: RunId) -> None:
        if self.request.kit and self.copies:
            update_kit(self.request.kit, self.access, run)


def _find_rolled_back_step(view: RunView) -> str:
    """Return a step that would only fail again, because a child run never starts twice."""
    for state, step in view.open_steps:
        statuses = {child.status for child in step.children.values()}
        is_rolled_back = statuses - {RunStatus.CANCELLED} == {RunStatus.ROLLED_BACK}
        # Someone may have done the step manually, and sent `skip` or `mark-done`.
        has_signal = any(signal.run == state.run for signal in view.inbox)
        if step.status is StepStatus.FAILED and is_rolled_back and not has_signal:
            return step_name(state.run, step.id)
    return ""
