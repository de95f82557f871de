"""Start or resume a run, and drive it until it stops.

The order of the checks is part of the safety. Everything that can be checked locally is checked
before the sign-in, and the run is created only after the session was compared with the plan.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from drengine import failpoints
from drengine.app.connect import (
    check_files,
    check_identity,
    check_lab,
    check_secrets,
    make_environment,
    signed_in,
)
from drengine.app.copy_folder import check_copy_folder, open_copy, previous_copy_folder
from drengine.app.estate_tenant import follow_subscription
from drengine.app.home import Home
from drengine.app.kit.run_link import domain_input, kit_link
from drengine.app.library import Library, catalogue
from drengine.app.notify.notifier import notify_of_end, notifying
from drengine.app.plans.incident import check_incident
from drengine.app.reporter import SILENT, Reporter
from drengine.app.runs.copy_journals import copying
from drengine.app.runs.create import create_or_reserve, sign_in_for, stored_plan, warn_if_unsigned
from drengine.app.runs.holds import refuse_if_held
from drengine.app.runs.options import KitAccess, Outputs, Start
from drengine.app.runs.stop import Stop
from drengine.app.secrets import SecretResolver
from drengine.app.sign_in import SignIn
from drengine.app.status.notices import left_by
from drengine.app.status.result import Ended, exit_of_evidence
from drengine.app.status.view import RunView, read_run
from drengine.app.telemetry.sending import send_missing_spans, sending_telemetry
from drengine.azure.blocking_calls import run_in_loop
from drengine.engine import driver
from drengine.engine.chain import refuse_if_handed_over, refuse_other_principal
from drengine.engine.core.commands import StopReason
from drengine.engine.environment import Copied, Listener, Turn
from drengine.engine.run_documents import add_starters
from drengine.errors import GuardError, InputError
from drengine.journal.store import JournalStore
from drengine.model.ids import RunId, root_of
from drengine.model.known import SignedEstate
from drengine.model.plan import CloudIdentity, Plan
from drengine.model.records import Record
from drengine.model.run import TO_KIT, RunState, RunStatus
from drengine.model.runbook import RunClass
from drengine.shell import command

if TYPE_CHECKING:
    from drengine.app.runs.with_kit import RunKit
    from drengine.evidence.bundle.timestamps import Stamper

_PRELOAD: Final = (
    "cryptography.x509",
    "drengine.evidence.facts.collect",
    "drengine.evidence.facts.missed_objectives",
    "drengine.evidence.report.outcome",
)
"""Modules for the security domain and the verdict, which are loaded while Azure responds."""


@dataclass(frozen=True, slots=True)
class Result:
    """A run after `drive`.

    Parameters:
        stopped: why the engine stopped; None if the run had ended before, or after a second
            request to stop.
        reasons: what the run waits for.
        evidence: the verdict and its reasons; None unless the run has finished.
    """

    view: RunView
    stopped: StopReason | None
    reasons: tuple[str, ...]
    evidence: Ended | None = None


def drive(
    home: Home,
    run: Plan | RunId,
    sign_in: SignIn,
    outputs: Outputs,
    *,
    start: Start | None = None,
    kit: KitAccess | None = None,
    wait: bool = False,
    turn: Turn | None = None,
    stop: Stop | None = None,
    reporter: Reporter = SILENT,
) -> Result:
    """Start the run of a plan, or continue a run, and drive it until it stops.

    Any thread without a running event loop may call this.

    Parameters:
        run: a plan, whose run is created unless it exists, or the id of a run to resume.
        kit: how to reach the kit, if its options name one or the run has one.
        wait: keep driving while the run waits for a person, instead of returning.
        turn: when a worker leaves the run to another process; None to stay until it stops.

    Raises:
        DrError: a check failed and nothing was sent, or the journal can't be written.
    """
    is_plan = isinstance(run, Plan)
    run_id = run.run_id if isinstance(run, Plan) else run
    if "/" in run_id:
        hint = command("drengine resume {}", root_of(run_id))
        raise InputError(f"{run_id} is a child run", hint=hint)
    with home.open() as store, ExitStack() as stack:
        view = read_run(store, run_id) if store.exists(run_id) else None
        # A worker goes on to the engine, which corrects the status that made the run look due.
        if view is not None and view.root.status.is_over and turn is None:
            ended = (
                f"run {run_id} of this plan has already ended"
                if is_plan
                else f"run {run_id} has ended"
            )
            reporter.notice(f"Nothing was done: {ended}.")
            notify_of_end(home, store, run_id, outputs.notify, reporter)
            send_missing_spans(home, store, view, reporter)
            return _result(home, store, run_id, None)
        if view is None and not is_plan:
            raise InputError(f"there is no run '{run_id}' in {store.location}")
        refuse_if_held(home, run_id, reporter)
        plan = run if isinstance(run, Plan) else stored_plan(store, run)
        sign_in = sign_in_for(store, run_id, sign_in)
        if plan.cloud.lab == (home.lab is not None):  # otherwise `check_lab` refuses the plan
            sign_in = follow_subscription(sign_in, plan.cloud.subscription, reporter)
        job = _Job(
            home=home,
            store=store,
            sign_in=sign_in,
            plan=plan,
            start=start or Start(),
            is_resume=not is_plan,
            wait=wait,
            turn=turn,
            stop=stop or Stop(),
            reporter=reporter,
            secret=SecretResolver(reporter=reporter),
            state=view.root if view else None,
        )
        if kit and (kit_link(store, run_id) if view else _starts_with_kit(job.plan, kit)):
            job = _with_kit(job, kit, outputs, stack)
        return _result(home, store, run_id, _check_and_drive(job, view, outputs))


@dataclass(frozen=True, slots=True)
class _Job:
    """The arguments of one call of `drive`.

    Parameters:
        state: the run before this call; None if it is new.
        stopping: set on a request to stop, and by the engine when it leaves the run.
    """

    home: Home
    store: JournalStore
    sign_in: SignIn
    plan: Plan
    start: Start
    is_resume: bool
    wait: bool
    turn: Turn | None
    stop: Stop
    reporter: Reporter
    secret: SecretResolver
    state: RunState | None = None
    kit: RunKit | None = None
    stopping: asyncio.Event = field(default_factory=asyncio.Event)

    def is_stopping(self) -> bool:
        return self.stop.is_requested or self.stopping.is_set()


def _starts_with_kit(plan: Plan, kit: KitAccess) -> bool:
    # The plan decides, not the current folder: a change of folder must not waive the signatures.
    return bool(SignedEstate.of_plan(plan.summary).id or kit.options.address or kit.options.config)


def _with_kit(job: _Job, access: KitAccess, outputs: Outputs, stack: ExitStack) -> _Job:
    from drengine.app.runs.with_kit import RunKit  # noqa: PLC0415 - only with a kit

    kit = RunKit(job.home, job.store, job.plan, access, job.reporter)
    return replace(job, kit=kit, start=kit.open(stack, job.sign_in, job.start, outputs))


def _check_and_drive(job: _Job, view: RunView | None, outputs: Outputs) -> driver.Outcome | None:
    """Make the local checks, then drive the run with everything that follows its records."""
    home, store, plan, reporter = job.home, job.store, job.plan, job.reporter
    run, kit = plan.run_id, job.kit
    failpoints.refuse_for_incident(plan.run_class)
    if view is not None:
        refuse_if_handed_over(view.root)
        _refuse_changed_tabletop(view)
        if view.root.copies_to or not (kit and kit.access.options.address):  # --kit ends --no-copy
            outputs = _with_previous_copy(store.home, outputs, view, reporter)
    else:
        check_incident(plan, home.clock().now_ms())
        warn_if_unsigned(plan, job.start, reporter)
    link = kit_link(store, run) if view or kit else None
    check_copy_folder(
        plan.run_class, outputs.copy_to, store.home, reporter, no_copy=outputs.no_copy or bool(link)
    )
    copy = open_copy(store, run, outputs.copy_to, view.root.copies_to if view else "", reporter)
    library = Library(catalogue())
    # The kit's copy has no security domain file. Only planning reads it; custodians have their own.
    domain = domain_input(plan.to_json()) if link and job.is_resume else ""
    check_files(plan, store, resuming=job.is_resume, optional=domain)
    check_secrets(plan, library, job.secret, reporter)
    check_lab(plan.cloud, lab=home.lab is not None, reporter=reporter)  # before anyone signs in
    if kit:
        job = replace(job, start=kit.unlock(job.start, no_copy=outputs.no_copy))
    reporter.never_block()
    notify, has_kit = outputs.notify, bool(kit and kit.can_call and link and link.address)
    with (
        kit.copying(job.is_stopping, no_copy=outputs.no_copy) if kit else nullcontext(),
        _stamping(store, plan, outputs.tsa, reporter, job.is_stopping) as stamper,
        copying(copy, outputs.copy_to, reporter, job.is_stopping) as copier,
        notifying(
            home, store, run, notify, job.secret, reporter, job.is_stopping, has_kit=has_kit
        ) as notifier,
        sending_telemetry(
            home, store, view or RunView(run), reporter, job.is_stopping
        ) as telemetry,
        reporter.following(plan, view) as progress,
    ):
        if notifier:  # so that a take-over knows what was sent
            notifier.after_delivery += [each.copy_documents for each in (copier, kit) if each]
        listener = _to_all(
            (lambda _, record: copier.follow(record)) if copier else None,
            (lambda _, record: stamper.follow(record)) if stamper else None,
            notifier.follow if notifier else None,
            kit.follow if kit else None,
            telemetry,
            progress,
        )

        async def copied(state: RunState, seconds: float) -> None:
            if kit:
                await kit.copied(state)
            if copier:
                await copier.copied(state, seconds)

        to_kit = f"{TO_KIT}{link.address}" if link and not outputs.no_copy else None
        copy_to = str(outputs.copy_to.absolute()) if outputs.copy_to else to_kit
        return run_in_loop(_sign_in_and_drive(job, library, listener, copy_to, copied))


async def _sign_in_and_drive(
    job: _Job, library: Library, listener: Listener, copy_to: str | None, copied: Copied
) -> driver.Outcome | None:
    """Sign in, create the run and drive it; return None after a second request to stop."""
    home, plan, reporter = job.home, job.plan, job.reporter
    async with signed_in(
        home,
        job.sign_in,
        reporter,
        only_reads=plan.run_class is RunClass.TABLETOP,
        inputs=plan.root.inputs,
        objects=job.store,
        loads=_PRELOAD,
    ) as session:
        acts_as = _check_session(job, session.where)
        env = make_environment(
            home,
            plan,
            job.store,
            session.cloud,
            library,
            job.secret,
            listener=listener,
            waits_for_people=job.wait,
            copies_to=copy_to,
            copied=copied,
        )
        env = create_or_reserve(
            home, env, job.sign_in, job.start, reporter, may_create=not job.is_resume
        )
        env = replace(env, turn=job.turn, acts_as=acts_as)
        if kit := job.kit:
            env = replace(env, unverified=kit.continued_by)
            env = replace(env, warnings=kit.notes, judge=kit.without_removed_keys(env.judge))
        work = asyncio.ensure_future(driver.drive(env, plan.run_id, job.stopping))
        with job.stop.while_driving(job.stopping, work):
            try:
                return await work
            except asyncio.CancelledError:
                return None


def _check_session(job: _Job, found: CloudIdentity) -> str:
    """Compare the session with the plan; return its principal if the run acts as another one.

    Only a worker may begin a run as another principal than the planner. The run then keeps it.
    """
    planned, run, home = job.plan.cloud, job.plan.run_id, job.home
    expected = planned
    if job.state and (home.worker or job.state.acts_as) and planned.principal:
        refuse_other_principal(job.state, found.principal)
        expected = replace(planned, principal=found.principal or planned.principal)
    check_identity(expected, found, job.reporter)
    if home.worker:
        add_starters(job.store, run, (f"worker:{home.user}", f"worker:{found.principal}"))
    return "" if expected == planned else expected.principal


def _result(home: Home, store: JournalStore, run: RunId, outcome: driver.Outcome | None) -> Result:
    view = read_run(store, run, home.clock())
    evidence = exit_of_evidence(store, view) if view.root.status is RunStatus.FINISHED else None
    if outcome is None:
        return Result(view, None, tuple(view.root.waiting_for), evidence)
    return Result(view, outcome.stop_reason, outcome.reasons, evidence)


def _refuse_changed_tabletop(view: RunView) -> None:
    """Refuse a tabletop that really changed something, which earlier versions allowed.

    If its remaining steps were only simulated, its evidence would be partly false.
    """
    if view.root.run_class is not RunClass.TABLETOP:
        return
    if left := left_by(view, view.root_run):
        raise GuardError(
            f"continuing {view.root_run}: it is a tabletop, but the earlier version that"
            f" started it really sent requests: {'; '.join(map(str, left))}. It cannot be"
            " continued or undone, because a tabletop changes nothing; nothing was sent now",
            hint=command(
                "drengine cancel {} --reason TEXT   # then remove manually what must not stay,"
                " and make a new plan",
                view.root_run,
            ),
        )


def _with_previous_copy(home: Path, outputs: Outputs, view: RunView, reporter: Reporter) -> Outputs:
    """Return `outputs`; if they say nothing about a copy, with the run's previous choice."""
    before = view.root.copies_to
    if outputs.copy_to is not None or outputs.no_copy or before.startswith(TO_KIT):
        return outputs
    if not before:  # whoever drove it without a copy chose that, and is not asked again
        return replace(outputs, no_copy=bool(view.root.openings))
    return replace(outputs, copy_to=previous_copy_folder(home, view.root_run, before, reporter))


def _to_all(*listeners: Listener | None) -> Listener:
    """Return a listener that calls the given ones in order, skipping None."""
    present = [each for each in listeners if each is not None]

    def listen(state: RunState, record: Record) -> None:
        for each in present:
            each(state, record)

    return listen


@contextmanager
def _stamping(
    store: JournalStore,
    plan: Plan,
    tsa: str | None,
    reporter: Reporter,
    is_stopping: Callable[[], bool],
) -> Iterator[Stamper | None]:
    """Get time stamps while the block runs, if there is an authority; the run never waits."""
    if tsa is None:
        yield None
        return
    from drengine.evidence.bundle.timestamps import Stamper, check_address  # noqa: PLC0415 - loads the evidence rules

    check_address(tsa)
    stamper = Stamper(store.open_again, plan, tsa, reporter.notice)
    try:
        yield stamper
    finally:
        stamper.close(soon=is_stopping())
