"""Send a step's request once, after checking that nothing forbids it.

Each request has an `intent` record before it and an `answer` record after it. So a new process
knows after a crash that a request may have taken effect, and checks that before it sends again.
Before the `intent`, `probe` finds out whether the effect is already there, and `may_send` whether
this host may still change the target HSM.

Say what to do when Resource Manager refuses a step's request for a missing permission.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Final

from drengine.actions.action import (
    Absent,
    Action,
    Busy,
    CommandFailed,
    InProgress,
    Present,
    ProbeResult,
    Stale,
    StepContext,
    Undecidable,
)
from drengine.actions.cached_reads import CachedReads, later
from drengine.actions.lookup.hsm_update import settings_of, side_effects
from drengine.actions.lookup.target import (
    HOLDER_TAG,
    RUN_TAG,
    has_moved,
    holder_of,
    living_tag,
    refuse_if_superseded,
    target_hsm,
)
from drengine.engine.chain import Chain
from drengine.engine.context import (
    RunContext,
    copy_intent,
    drifted_gate,
    fail,
    failure_body,
    is_copied_soon,
    read_inboxes,
    void_gate,
    with_exchanges,
)
from drengine.engine.core.retry import (
    FIRST_CHECK_MS,
    OTHER_OPERATION_MS,
    how_to_resolve,
    next_step,
    poll_delay_ms,
    quiet_until_ms,
)
from drengine.engine.core.scope import first_invalid_gate, why_not_sending
from drengine.engine.hosts import NOT_DELIVERED_HERE, lacks_delivery, may_have_been_sent
from drengine.errors import AzureError, DrError, GuardError, JournalError, UnknownOutcome
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import ActionSpec, Repeat
from drengine.model.cloud import Exchange, HsmResource, Operation, find_named
from drengine.model.ids import RunId
from drengine.model.recorded_text import FOR_SOMEONE_WITH
from drengine.model.records import RecordType as R
from drengine.model.run import AbsentBy, Effect, StepState, StepStatus
from drengine.model.runbook import Step
from drengine.rules.placing import role_allowing
from drengine.shell import command, recorded_command

_CLIENT_ERRORS = range(400, 500)
_REQUEST_TIMEOUT = 408
_JUST_NOW_MS: Final = 1_000
"""How long a request that may do harm can reuse the reads of its last checks."""

_REFUSED: Final = re.compile(
    r"does not have (?:authorization|permission) to perform action(?:\(s\))? '([\w./]+)'"
)


async def send(active: RunContext, step_id: str) -> None:
    """Send a step's request once, after the journal was copied."""
    if await is_copied_soon(active, step_id):
        if active.parent is not None:
            active.parent.continue_from(active, None)
        await _send(active, step_id)
        active.chain.note_warnings()


async def _send(active: RunContext, step_id: str) -> None:
    """Check the approved facts and the holder tag again, make the intent durable, and send once."""
    step, st = active.step(step_id)
    action = active.env.registry.actions[step.action]
    checked_ms = active.env.clock.mono_ms()
    with active.env.collect() as exchanges:
        try:
            reads = active.reads_before_send(step_id)
            held = await _last_checks(active, step, action.spec, reads)
            before = {} if held else await _read_before(active, step_id, reads)
        except DrError as error:
            if active.chain.state.steps[step_id].status is StepStatus.CLEARED:
                fail(active, step_id, error, exchanges)
            elif isinstance(error, JournalError):
                raise
            return
    if active.chain.state.steps[step_id].status is not StepStatus.CLEARED:
        return  # its group was restarted in the meantime
    # Nothing may be awaited between this and the intent: signals that arrived during the reads
    # above must take effect.
    if why := why_blocked(active, step):
        held = Held(why, 0)
    if held is not None:
        body = {"step": step_id, "why": held.why, "not_before": held.not_before_ms}
        active.chain.append(R.STEP_HELD, with_exchanges(body, exchanges))
        return
    ctx = replace(active.context(step_id), cloud=reads, before=before)
    intent = {
        "step": step_id,
        "action": step.action,
        "attempt": st.attempt,
        "rest": action.spec.rest,
        "manual": action.manual(ctx),
    }
    if before:
        intent["before"] = dict(before)
    active.chain.append(R.INTENT, with_exchanges(intent, exchanges))
    if not await copy_intent(active, step_id, R.ANSWER_REFUSED):
        return
    if active.env.clock.mono_ms() - checked_ms > _JUST_NOW_MS and not active.is_repeatable(step_id):
        ctx = replace(ctx, cloud=active.env.cloud)  # another host may have taken over since
    with active.env.collect() as exchanges:
        kind, body = await _send_request(active, step_id, ctx, exchanges)
    active.chain.append(kind, with_exchanges({"step": step_id, **body}, exchanges))


async def _read_before(active: RunContext, step_id: str, reads: CachedReads) -> JsonObject:
    """Return what the action records before its request. The target is read again after that."""
    action = active.env.registry.actions[active.step(step_id)[0].action]
    known = reads.answers
    before = await action.before(replace(active.context(step_id), cloud=reads))
    if reads.answers > known and not active.is_repeatable(step_id):
        reads.forget("get")
    return before


async def _last_checks(
    active: RunContext, step: Step, spec: ActionSpec, reads: CachedReads
) -> Held | None:
    """Check the approved facts and the holder tag again; return why the request must wait."""
    if (invalid := await drifted_gate(active, step, reads)) is not None:
        void_gate(active, invalid)
        return Held(invalid.why, 0)
    parent = active.parent
    if parent is not None and (why := await parent.drifted(reads)):
        return Held(why, 0)
    root = active.chain if parent is None else parent.root
    # The holder tag is read last, because another host may have taken over while the gates' facts
    # were read. If those needed only the target HSM, that read is already the last one.
    if not (active.is_harmless(step.id) or reads.has_read_only("get")):
        reads.forget("get")
    ctx = replace(active.context(step.id), cloud=reads)
    pending = PendingSend(
        root, ctx, spec.quiet_ms, lambda: why_blocked(active, step), marks_living=spec.marks_living
    )
    return await may_send(pending)


def why_blocked(active: RunContext, step: Step) -> str:
    """Return why a step must not send now: a stop, a pause, a cancel or an invalid gate.

    The inboxes are read first, so that the latest signals count.
    """
    read_inboxes(active)
    state, env = active.chain.state, active.env
    if active.stop.is_set():
        return "this process is asked to end"
    if why := why_not_sending(state, cleans_up=step.clean_up):
        return f"the run is {why}"
    invalid = first_invalid_gate(step, active.runbook, state, env.clock.now_ms())
    if invalid is not None:
        return invalid.why
    return "" if active.parent is None else active.parent.halted()


async def _send_request(
    active: RunContext, step_id: str, ctx: StepContext, exchanges: list[Exchange]
) -> tuple[R, dict[str, Any]]:
    """Send the request, and return the record of its response.

    If there is any doubt about the request, the response counts as lost, never as refused.
    """
    step, _ = active.step(step_id)
    action = active.env.registry.actions[step.action]
    try:
        result = await action.start(ctx)
    except UnknownOutcome as error:
        return R.ANSWER_LOST, {"why": error.message}
    except JournalError:
        raise
    except CommandFailed as error:
        if error.is_unknown:
            return R.ANSWER_LOST, {"why": error.message, "outputs": error.outputs}
        failure = failure_body(active, step_id, error)
        return R.ANSWER_REFUSED, {"error": failure, "outputs": error.outputs}
    except DrError as error:
        if any(e.sent and not _refused(e.status) for e in exchanges):
            return R.ANSWER_LOST, {"why": error.message}
        error.hint = advise_on_permission(action, ctx, error)
        return R.ANSWER_REFUSED, {"error": failure_body(active, step_id, error)}
    now = active.env.clock.now_ms()
    if isinstance(result, Operation):
        first = now + (result.retry_after_ms or FIRST_CHECK_MS)
        return R.ANSWER_OPERATION, {"operation": result.to_json(), "not_before": first}
    return R.ANSWER_DONE, {"outputs": dict(result)}


def _refused(status: int) -> bool:
    return status in _CLIENT_ERRORS and status != _REQUEST_TIMEOUT


async def fan_out(active: RunContext, step_id: str) -> None:
    """Start a fan-out if the gates before it are still valid."""
    step, _ = active.step(step_id)
    with active.env.collect() as exchanges:
        try:
            invalid = await drifted_gate(active, step, CachedReads(active.env.cloud))
        except DrError as error:
            fail(active, step_id, error, exchanges)
            return
    if active.chain.state.steps[step_id].status is not StepStatus.CLEARED:
        return  # its group was restarted in the meantime
    why = invalid.why if invalid else why_blocked(active, step)
    kind = R.STEP_HELD if why else R.FANOUT_BEGUN
    active.chain.append(
        kind, with_exchanges({"step": step_id} | ({"why": why} if why else {}), exchanges)
    )
    if invalid is not None:
        void_gate(active, invalid)


_NOT_FOUND = (Absent, Undecidable)
_ANONYMOUS = (Repeat.NEVER, Repeat.FINDABLE)
"""Effects that don't show who caused them: a restore, the security domain of an HSM."""

_IN_DOUBT_RETRY_MS = 15_000


async def probe(active: RunContext, step_id: str) -> None:
    """Check whether the step's effect already exists."""
    step, st = active.step(step_id)
    action = active.env.registry.actions[step.action]
    with active.env.collect() as exchanges:
        try:
            ctx = replace(active.context(step_id), cloud=active.start_reads(step_id))
            result = await action.probe(ctx)
        except DrError as error:
            _probe_failed(active, step_id, error, exchanges)
            return
    st = active.chain.state.steps[step_id]
    if isinstance(result, Absent) and has_moved(active.env.holder):
        if lacks_delivery(active.env.store, active.chain.state, active.runbook, step):
            result = Stale(NOT_DELIVERED_HERE)
        elif may_have_been_sent(active, step):
            result = Absent("the last host may have sent it after its last copy to the kit")
    kind, body = _probe_record(active, step, st, _weigh_probe(active, step, st, result))
    is_cleared = kind is R.PROBE_ABSENT and st.status is StepStatus.PROBING
    if is_cleared and may_have_been_sent(active, step):
        kind, body = R.DOUBT_RAISED, {"why": result.why}
    if kind is R.PROBE_PRESENT:
        active.found.add(step_id)
    active.chain.append(kind, with_exchanges({"step": step_id, **body}, exchanges))


def _weigh_probe(active: RunContext, step: Step, st: StepState, result: ProbeResult) -> ProbeResult:
    """Return what a probe's result means now, given the quiet period.

    Before the quiet period is over, only an effect that was found decides anything. That is also
    true if a person reported it as absent, because no one can see an effect that is late.
    """
    spec, now = active.env.registry.actions[step.action].spec, active.env.clock.now_ms()
    left = quiet_until_ms(st, spec.quiet_ms) - now
    if st.status is not StepStatus.IN_DOUBT:
        if st.absent_by is AbsentBy.PERSON and left > 0 and isinstance(result, _NOT_FOUND):
            return Busy(f"{st.absent_by}, and it is too early to know: {result.why}", left)
        return _given_report(active.chain.run, st, spec.repeat, result)
    if left <= 0 or isinstance(result, (Present, InProgress, Busy)):
        return result
    return Busy(f"too early to know: {result.why}", left)


def _given_report(run: RunId, st: StepState, repeat: Repeat, result: ProbeResult) -> ProbeResult:
    """Adjust a probe's result if a person or the service said that the request had no effect."""
    if _is_foreign(st, repeat, result):
        return Undecidable(
            f"{result.why}; of this run's request {AbsentBy.SERVICE}, so someone else did it",
            command("If it is right: drengine mark-done {} {} --evidence FILE", run, st.id),
        )
    if st.absent_by is not AbsentBy.NO_ONE and isinstance(result, Undecidable):
        return Absent(f"{st.absent_by}; a check cannot show it: {result.why}")
    return result


def _is_foreign(st: StepState, repeat: Repeat, result: ProbeResult) -> bool:
    """Whether someone else caused what a probe found, since the service refused all our requests.

    If a response was lost, that request may have taken effect late, and the next been refused
    because of it. An effect that has our name or tag shows by itself who caused it.
    """
    if repeat not in _ANONYMOUS or not st.sends or st.refused < st.sends:
        return False
    if isinstance(result, InProgress):
        return result.operation != st.operation
    return isinstance(result, Present) and not result.by_anyone


def _probe_failed(
    active: RunContext, step_id: str, error: DrError, exchanges: list[Exchange]
) -> None:
    step, st = active.step(step_id)
    if st.status is not StepStatus.IN_DOUBT or isinstance(error, JournalError):
        fail(active, step_id, error, exchanges)
        return
    now = active.env.clock.now_ms()
    early = quiet_until_ms(st, active.env.registry.actions[step.action].spec.quiet_ms) - now
    if isinstance(error, AzureError) or early > 0:
        # A failed probe decides nothing: the step stays in doubt and is probed again later. A
        # person is not asked either before the effect can be visible.
        asked = error.retry_after_seconds if isinstance(error, AzureError) else early / 1000
        again = now + max(_IN_DOUBT_RETRY_MS, round(1000 * (asked or 0)))
        body = {"step": step_id, "why": error.message, "not_before": again}
        active.chain.append(R.PROBE_BUSY, with_exchanges(body, exchanges))
        return
    # The probe is not allowed now (because of another run's tag, say). That does not mean that the
    # request failed.
    why = f"could not check whether it was done: {error.message}"
    kind, body = _undecidable(active, step, st, why, error.hint)
    active.chain.append(kind, with_exchanges({"step": step_id, **body}, exchanges))


def _probe_record(
    active: RunContext, step: Step, st: StepState, result: ProbeResult
) -> tuple[R, dict[str, Any]]:
    now = active.env.clock.now_ms()
    doubt = st.status is StepStatus.IN_DOUBT
    match result:
        case Absent(why) | Stale(why) if not doubt and st.effect is not Effect.NONE:
            # It was sent, or reported as done, but is not found. An effect that is late looks the
            # same.
            return R.DOUBT_RAISED, {"why": f"it may have been done before ({st.effect}): {why}"}
        case Absent(why):
            gap = active.env.registry.actions[step.action].spec.look_gap_ms
            return R.PROBE_ABSENT, {"why": why, "not_before": now + gap if doubt else 0}
        case Present(outputs, why):
            return R.PROBE_PRESENT, {"why": why, "outputs": outputs}
        case InProgress(operation, why):
            # The probe has just asked for its state.
            again = now + poll_delay_ms(0, 0, operation.retry_after_ms)
            body = {"why": why, "operation": operation.to_json(), "not_before": again}
            return R.PROBE_IN_PROGRESS, body
        case Busy(why, again_ms):
            reported = st.absent_by is AbsentBy.PERSON
            age = active.waited_ms(st.entered_ms)
            wait = again_ms if doubt or reported else poll_delay_ms(age, again_ms)
            return R.PROBE_BUSY, {"why": why, "not_before": now + wait}
        case Stale(why):
            members = [s.id for s in active.runbook.steps if step.group and s.group == step.group]
            return R.GENERATION_ENDED, {
                "steps": members or [step.id],
                "group": step.group,
                "why": why,
            }
        case Undecidable(why, advice):
            return _undecidable(active, step, st, why, advice)


def _undecidable(
    active: RunContext, step: Step, st: StepState, why: str, advice: str
) -> tuple[R, dict[str, Any]]:
    doubt, run = st.status is StepStatus.IN_DOUBT, active.chain.run
    # What the last request was based on may no longer hold, so people aren't told to repeat it.
    ctx = replace(active.context(step.id), before={})
    manual = active.env.registry.actions[step.action].manual(ctx)
    if doubt:
        unknown = UnknownOutcome(why, hint=advice or how_to_resolve(run, step.id))
        return R.OUTCOME_UNKNOWN, {"error": {**unknown.to_json(), "manual": manual}}
    refused = GuardError(why, hint=next_step(run, advice), code="DR-G002")
    return R.PROBE_UNDECIDABLE, {"error": {**refused.to_json(), "manual": manual}}


_AGAIN_MS: Final = 15_000
_MIN_TAG_ATTEMPTS: Final = 4
"""The fewest attempts to set the holder tag: a gate may ask again between two."""


@dataclass(frozen=True, slots=True)
class Held:
    """Why a request has to wait, and until when."""

    why: str
    not_before_ms: int


@dataclass(frozen=True, slots=True)
class PendingSend:
    """A request that is about to be sent.

    Attributes:
        root: the chain of the root run; its holder tag applies to all its children.
        quiet_ms: how long an effect of the step's request may stay invisible.
        why_blocked: returns why nothing may be sent now; empty if it may.
        marks_living: as in `ActionSpec`.
    """

    root: Chain
    ctx: StepContext
    quiet_ms: int
    why_blocked: Callable[[], str] = str
    marks_living: bool = False


async def may_send(pending: PendingSend) -> Held | None:
    """Read the target's holder tag; set it if this host has just taken the run over.

    A lock does not work across hosts, so a run that moved sets a tag on its target HSM. The new
    host sets it before its first request; the old one finds a later holder than itself and stops.

    Reading the tag and sending are two requests, so the old host may still send once. After setting
    the tag, the new host therefore waits for the step's quiet period and checks the step again.

    On an HSM that the run did not create, only a restore uses a tag, and only once the run has
    moved: setting it takes minutes, during which databases are without their key.

    Raises:
        HandedOver: another host took the run over.
        AzureError: the target cannot be read.
        GuardError: the tag could not be set for half an hour.
    """
    own = {name: value for name, value in pending.ctx.inputs.items() if value is not None}
    # A child run need not know which HSM its root run has created.
    ctx = replace(pending.ctx, inputs={**pending.root.state.first_record["inputs"], **own})
    if pending.marks_living:
        return await _may_change_existing(pending, ctx)
    if not ctx.inputs.get("target_hsm") or not ctx.inputs.get("resource_group"):
        return None
    hsm = await target_hsm(ctx)
    if hsm is not None and holder_of(hsm) != ctx.holder:
        hsm = await target_hsm(replace(ctx, cloud=later(ctx.cloud)))  # the tag may be newer
    if hsm is None or hsm.tags.get(RUN_TAG) != ctx.root:
        return None  # no HSM yet, or not ours: the action's own guard reports that
    return await _check_holder_tag(pending, hsm, HOLDER_TAG)


async def _may_change_existing(pending: PendingSend, ctx: StepContext) -> Held | None:
    listed = find_named(await ctx.cloud.hsms.all(), ctx.target.name)
    hsm = await ctx.cloud.hsms.get(listed.resource_group, listed.name) if listed else None
    if hsm is None:
        return None  # the action's own guard reports that
    tag = living_tag(ctx.root)
    if not has_moved(ctx.holder):
        refuse_if_superseded(hsm, ctx.holder, tag)
        return None
    return await _check_holder_tag(pending, hsm, tag)


async def _check_holder_tag(pending: PendingSend, hsm: HsmResource, tag: str) -> Held | None:
    """Set the holder tag if it is not this host's yet, or return the quiet period after that."""
    refuse_if_superseded(hsm, pending.ctx.holder, tag)
    if holder_of(hsm, tag) != pending.ctx.holder:
        return await _set_holder_tag(pending, hsm, tag)
    pending.root.mark_tries.clear()
    before, pending.root.before_mark = pending.root.before_mark, {}
    if changed := side_effects(before, hsm):
        why = f"while the holder tag was set, {changed}"
        pending.root.append(R.NOTE, {"for": f"{pending.ctx.run} {pending.ctx.step}", "why": why})
    state, now_ms = pending.root.state, pending.ctx.now_ms
    if state.marked_ms is None:
        return None
    # A time in the future means that the clock has been set back since.
    marked = state.marked_ms if state.marked_ms <= now_ms else state.opened_ms
    if now_ms >= marked + pending.quiet_ms:
        return None
    return Held("the target was marked as this host's; quiet period", marked + pending.quiet_ms)


async def _set_holder_tag(pending: PendingSend, hsm: HsmResource, tag: str) -> Held:
    if why_blocked := pending.why_blocked():
        return Held(why_blocked, 0)
    held, tries = await _try_holder_tag(pending, hsm, tag), pending.root.mark_tries
    tries.append(pending.ctx.now_ms)
    if len(tries) < _MIN_TAG_ATTEMPTS or tries[-1] - tries[0] < OTHER_OPERATION_MS:
        return held
    minutes = (tries[-1] - tries[0]) // 60_000
    tries.clear()  # a resume gets the full time again
    raise GuardError(
        f"{hsm.name} could not be marked as this host's in {minutes} minutes: {held.why}. The host"
        " that had the run before might still change it, so the step's request was not sent",
        hint=command(
            "Find out what blocks the HSM: az keyvault show --hsm-name {}; then: drengine resume"
            " {}",
            hsm.name,
            pending.ctx.root,
        ),
    )


async def _try_holder_tag(pending: PendingSend, hsm: HsmResource, tag: str) -> Held:
    ctx = pending.ctx
    if hsm.provisioning_state.lower() != "succeeded":
        why = f"the target is {hsm.provisioning_state} and not yet marked as this host's"
        return Held(why, ctx.now_ms + _AGAIN_MS)
    found = holder_of(hsm, tag)
    why = f"the holder tag of {hsm.name} is {found!r}; this host took over and sets it"
    # This note is the intent. The change is safe to repeat: the tag has one value per take-over.
    pending.root.append(R.NOTE, {"for": f"{ctx.run} {ctx.step}", "holder": ctx.holder, "why": why})
    pending.root.before_mark = settings_of(hsm)
    patch = {"tags": {**hsm.tags, tag: ctx.holder}}
    try:
        await ctx.cloud.hsms.start_update(hsm.resource_group, hsm.name, patch)
    except UnknownOutcome as error:
        return Held(error.message, ctx.now_ms + _AGAIN_MS)
    except AzureError as error:
        if not error.transient:
            error.hint = command(
                "The HSM needs a tag before this host may change it. Ask someone with permission"
                " to set it: az keyvault update-hsm --hsm-name {} -g {} --set {}   Then: drengine"
                " resume {}",
                *(hsm.name, hsm.resource_group, f"tags.{tag}={ctx.holder}", ctx.root),
            )
            raise
        return Held(error.message, ctx.now_ms + _AGAIN_MS)
    return Held(why, ctx.now_ms + pending.quiet_ms)


def advise_on_permission(action: Action, ctx: StepContext, error: DrError) -> str:
    """Return the hint for a refused request, with the missing permission if that is the cause.

    The command is only that of the refused step, so people can't get ahead of the runbook's order.
    """
    refused = _REFUSED.search(error.message) if isinstance(error, AzureError) else None
    if refused is None or refused[1].endswith("/read"):
        return error.hint  # no one else can read in the run's place
    role = role_allowing(refused[1])
    permission = f"{refused[1]} (role {role})" if role else refused[1]
    lines = [f"The operator lacks the permission {permission}.", error.hint]
    if action.spec.may_be_delegated:
        lines.append(str(recorded_command(action.manual(ctx), f"{FOR_SOMEONE_WITH} {permission}")))
    return "\n".join(filter(None, lines))
