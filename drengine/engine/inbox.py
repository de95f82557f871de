"""Read the signals that people and other processes sent to a run, check them and record them.

This module checks signatures and files; `engine/core/signals` then decides whether the run accepts
the signal.

A signal is deleted only after it is recorded. If the process ends in between, the signal is read
again, and its id shows that it was recorded. Signals that change nothing are recorded as notes, so
that nothing a person sent is lost.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import Registry
from drengine.actions.deliveries import NOTE, check_file, check_note, note_of
from drengine.engine.chain import ENGINE, Chain, note_ignored, short_note, shorten_quote
from drengine.engine.core.signals import (
    Accepted,
    Checked,
    Ignored,
    Judgement,
    allows_break_glass,
    in_reading_order,
    judge,
)
from drengine.engine.environment import Environment, Judge
from drengine.engine.run_documents import version_notes
from drengine.errors import InputError, JournalDamaged, Unwritable
from drengine.journal.store import JournalStore
from drengine.model.canonical import JsonObject, digest
from drengine.model.findings import Findings, all_hold, block, warn
from drengine.model.first_record import as_first_record
from drengine.model.ids import root_of
from drengine.model.incident import NOTED
from drengine.model.records import RecordType as R
from drengine.model.records import Signal
from drengine.model.run import RunState, StepState, StepStatus
from drengine.model.runbook import Runbook, Step
from drengine.shell import command
from drengine.trust.approval import Asked, Terms, asked_to_deliver, asked_to_note, read_standing


def record_signals(
    env: Environment, chain: Chain, runbook: Runbook, *, parent_rolls_back: bool = False
) -> tuple[R, ...]:
    """Check and record every signal in the inbox; return the types of the new records."""
    done: list[str] = []
    recorded: list[R] = []
    # There can be hundreds of child runs, and most of them have no gate.
    if "/" not in chain.run or any(st.gate for st in chain.state.steps.values()):
        _record_kit_versions(env, chain)
    for signal in _signals(env, chain, runbook):
        if signal.id not in chain.state.signals:
            if signal.kind == "approve" and not chain.state.status.is_over:
                chain.note_starters()
            if "envelope" in signal.body:
                _record_kit_versions(env, chain)
            checked = _check(env, chain.state, runbook, signal)
            checked = replace(checked, parent_rolls_back=parent_rolls_back)
            judgement = judge(signal, chain.state, runbook, checked)
            recorded.append(_record(chain, signal, judgement))
        done.append(signal.id)
    chain.drop_signals(done)
    return tuple(recorded)


def _record_kit_versions(env: Environment, chain: Chain) -> None:
    if not chain.state.status.is_over:
        for note in version_notes(env.store, chain.state):
            chain.append(R.NOTE, note)


def _signals(env: Environment, chain: Chain, runbook: Runbook) -> Iterator[Signal]:
    """Yield the signals in the inbox, then the standing approval if its gate is open.

    If the standing approval is refused, the run is cancelled: it was started to run unattended, and
    would block other runs from its targets.
    """
    yield from in_reading_order(env.store.peek_signals(chain.run))
    if env.standing is None:
        return
    _, standing = read_standing(env.standing)
    st = chain.state.steps.get(standing.step)
    if st is None or st.gate is None or st.status is not StepStatus.AWAITING_APPROVAL:
        return
    body = {
        "step": st.id,
        "request_seq": st.gate.seq,
        "digest": st.gate.digest,
        "reason": standing.reason,
        "role": standing.role,
        "envelope": env.standing,
    }
    name = digest([standing.nonce, chain.run, st.gate.seq])[: len(standing.nonce)]
    actor = f"approver:{standing.by}"
    approval = Signal(name, chain.run, "approve", actor, body, env.clock.now_ms())
    yield approval
    gate = chain.state.steps[st.id].gate  # the state after the approval was processed
    if gate is not None and not gate.approvers:
        why = _check(env, chain.state, runbook, approval).refusal or "it does not fit the gate"
        ends = {"reason": f"refused at {st.id}: {why}"}
        yield Signal(f"{name}-end", chain.run, "cancel", ENGINE, ends, env.clock.now_ms())


def _record(chain: Chain, signal: Signal, judgement: Accepted | Ignored) -> R:
    """Record an accepted or ignored signal; return the type of its record."""
    if isinstance(judgement, Ignored):
        note_ignored(lambda body, actor: chain.append(R.NOTE, body, actor), signal, judgement)
        return R.NOTE
    for kind, body in judgement.before:
        chain.append(kind, body)
    try:
        chain.append(judgement.type, {**judgement.body, "signal": signal.id}, signal.actor)
    except Unwritable as unfit:
        # The store refuses such a signal, but one from an older version must not block the run.
        chain.append(R.NOTE, short_note(signal, unfit.message), shorten_quote(signal.actor))
        return R.NOTE
    return judgement.type


def _check(env: Environment, state: RunState, runbook: Runbook, signal: Signal) -> Checked:
    """Check the signature or the file that comes with a signal."""
    if signal.kind == "note":
        return check_stored_note(signal, state, env.store, env.judge, env.clock.now_ms())
    st = state.steps.get(str(signal.body.get("step")))
    if st is None:
        return Checked()
    step = runbook.step(st.id)
    if signal.kind in _SIGNED:
        return check_signature(signal, state, step, env.judge, env.clock.now_ms())
    if signal.kind == "mark":
        sha256 = str(signal.body.get("evidence"))
        if not env.store.has_object(sha256):
            return Checked("the evidence is not stored with the journal")
        findings = check_evidence(step, st, lambda: env.store.get_object(sha256), env.registry)
        return Checked("" if all_hold(findings) else "the evidence does not fit", findings)
    if signal.kind not in _WITH_FILE or not step.delivery or st.request_seq < 0:
        return Checked()
    try:
        data = env.store.get_object(str(signal.body.get("sha256")))
    except JournalDamaged as error:
        return Checked(error.message)
    if signal.kind == "attach":
        return check_attachment(signal, state, data, env.registry)
    checked = check_delivery(signal, st, data, step.delivery.kind, env.registry)
    if "envelope" not in signal.body or checked.refusal:
        return checked
    signed = check_deliverer(signal, state, env.store, env.judge, env.clock.now_ms())
    return replace(signed, findings=checked.findings, record={**checked.record, **signed.record})


def check_deliverer(
    signal: Signal, state: RunState, store: JournalStore, approvers: Judge | None, at_ms: int
) -> Checked:
    """Check the signature of a person who delivers a file on a web page."""
    said, st = signal.body, state.steps[str(signal.body["step"])]
    if approvers is None or st.request_seq < 0:
        return Checked("the run has no register of approvers, or asks for no file")
    request = next(iter(store.read(state.run, st.request_seq - 1)))
    sha256 = str(said.get("sha256"))
    try:
        file: JsonObject = {"sha256": sha256, "size": len(store.get_object(sha256))}
    except JournalDamaged as error:
        return Checked(error.message)
    place = (request.seq, request.sha256)
    asked = asked_to_deliver(str(state.run), state.first_record, request.body, place, file)
    checked = _check_envelope(signal, approvers, _terms_without_gate(asked, state, at_ms))
    return replace(checked, record={**checked.record, "request_seq": request.seq})


def check_stored_note(
    signal: Signal, state: RunState, store: JournalStore, approvers: Judge | None, at_ms: int
) -> Checked:
    """Check a note whose file is stored with the journal, and its signature if it has one."""
    checked = check_person_note(signal, store.get_object)
    if "envelope" not in signal.body or checked.refusal:
        return checked
    if approvers is None:
        return Checked("the run has no register of approvers")
    asked = note_request_of(store, signal)
    return _check_envelope(signal, approvers, _terms_without_gate(asked, state, at_ms))


def _terms_without_gate(asked: Asked, state: RunState, at_ms: int) -> Terms:
    return Terms(
        asked=asked,
        roles=(),
        break_glass=False,
        first_record=state.first_record,
        at_ms=at_ms,
        kit_version=state.kit_version,
    )


def judge_note(
    signal: Signal, state: RunState, store: JournalStore, approvers: Judge | None, at_ms: int
) -> Judgement:
    """Judge a note, or a time of the incident, for a run that no process is driving."""
    if signal.kind != "note":
        return judge(signal, state, None)
    return judge(signal, state, None, check_stored_note(signal, state, store, approvers, at_ms))


def note_request_of(store: JournalStore, note: Signal) -> Asked:
    """Return what the signature of a note is bound to."""
    first, text = next(iter(store.read(note.run))), str(note.body.get("text", ""))
    return asked_to_note(str(note.run), as_first_record(first), first.sha256, text, note.body)


def check_person_note(signal: Signal, load: Callable[[str], bytes]) -> Checked:
    """Check the text of a person's note, and the file that is attached to it.

    Parameters:
        load: returns the file with a SHA-256.
    """
    said = signal.body
    # Bytes on a command line that are not valid text arrive as surrogate escapes.
    findings = check_note(str(said.get("text", "")).encode(errors="surrogateescape"), {})
    if "sha256" in said:
        try:
            findings += check_file(load(str(said["sha256"])), {})
        except JournalDamaged as error:
            return Checked(error.message)
    wrong = [each for each in findings if not each.holds]
    return Checked("; ".join(f"{each.rule}: {each.message}" for each in wrong), tuple(wrong))


_SIGNED: Final = ("approve", "reject", "withdraw")
_WITH_FILE: Final = ("deliver", "attach")


def check_signature(
    signal: Signal, state: RunState, step: Step | None, approvers: Judge | None, at_ms: int
) -> Checked:
    """Check the signature of an approval, a rejection or a withdrawal.

    Parameters:
        step: None if the runbook cannot be read.
        approvers: checks it against the register of approvers; None if the run has no register.
    """
    said = signal.body
    st = state.steps.get(str(said["step"]))
    if approvers is None or st is None or st.gate is None:
        return Checked()  # `judge` refuses a decision on a gate that is not open
    terms = Terms(
        asked=approval_request_of(state, str(said["step"])),
        roles=st.gate.roles,
        break_glass=allows_break_glass(step),
        first_record=state.first_record,
        at_ms=at_ms,
        warnings=st.gate.warnings,
        begun_by=state.begun_by,
        kit_version=state.kit_version,
        takes_any_role=st.gate.takes_any_role,
    )
    return _check_envelope(signal, approvers, terms)


def _check_envelope(signal: Signal, approvers: Judge, terms: Terms) -> Checked:
    said = signal.body
    judged = approvers(said.get("envelope"), terms)
    approval, person = judged.approval, judged.person
    if judged.why or approval is None or person is None:
        return Checked(judged.why or "nothing shows who signed it")
    if (approval.decision, person.actor) != (signal.kind, signal.actor):
        return Checked(f"it is signed as {approval.decision} of {person.actor}")
    if approval.nonce != signal.id and not judged.stands:
        return Checked("its nonce is not the signal's id: it was sent before in another cover")
    claimed = (said.get("role"), said.get("reason"), said.get("break_glass") is True)
    if (approval.role, approval.reason, approval.break_glass) != claimed:
        return Checked("role, reason or break-glass are not those that were signed")
    signed = {"envelope": said["envelope"], "signer": judged.keyid, "expires": approval.expires_ms}
    if signal.kind == "note":  # use the signed time, not that of the submitter's clock
        signed[NOTED] = approval.issued_ms
    if judged.page:
        signed["page"] = {"address": judged.page, "served_by": str(said.get("served_by", ""))}
    return Checked(record=signed)


def approval_request_of(state: RunState, step: str) -> Asked:
    """Return a gate's current request, which a signed decision is bound to."""
    gate = state.steps[step].gate
    if gate is None:
        raise InputError(
            f"gate {step} of {state.run} asks nothing now; nothing was signed",
            hint=command("drengine status {}", root_of(state.run)),
        )
    return Asked(
        run=str(state.run),
        plan=str(state.first_record["plan"]),
        run_class=str(state.run_class),
        lab=state.first_record["cloud"]["lab"] is True,
        step=step,
        seq=gate.seq,
        digest=gate.digest,
        sha256=gate.sha256,
        facts=gate.facts,
    )


def check_evidence(
    step: Step, st: StepState, read: Callable[[], bytes], registry: Registry
) -> Findings:
    """Check the evidence that a step was done manually, if its action has a check for that."""
    check = registry.evidence.get(step.action)
    if check is None:
        return ()
    if "expects" not in st.outputs:
        return (block(step.action, "it has not begun: nothing was handed out for it yet"),)
    return check(read(), st.outputs["expects"])


def check_delivery(
    signal: Signal, st: StepState, data: bytes, kind: str, registry: Registry
) -> Checked:
    """Check whether a file is what a delivery asks for, and find out how it was made."""
    sha256 = str(signal.body["sha256"])
    findings = (*registry.deliveries[kind](data, st.expects), *transcript_warnings(st, sha256))
    outputs: dict[str, Any] = {"sha256": sha256, "size": len(data)}
    record: dict[str, Any] = {"outputs": outputs}
    said = signal.body.get("ceremony")
    made = st.transcripts.get(sha256) or ({"form": said, "transcript": ""} if said else None)
    if kind == NOTE and all_hold(findings):
        outputs["text"] = note_of(data)
    if made:
        outputs["made"] = made
        record["ceremony"] = made["form"]
    people = {name: signal.body.get(name) for name in ("opened_by", "holders")}
    record |= {name: names for name, names in people.items() if names}
    return _with_findings(findings, record, "the delivered file does not fit")


def _with_findings(findings: Findings, record: JsonObject, unfit: str) -> Checked:
    listed = [finding.to_json() for finding in findings]
    refusal = "" if all_hold(findings) else unfit
    return Checked(refusal, findings, {**record, "findings": listed})


def transcript_warnings(step: StepState, sha256: str) -> Findings:
    """Return a warning if a delivery has transcripts, but none is about this file."""
    if not step.transcripts or sha256 in step.transcripts:
        return ()
    named = ", ".join(f"{blob[:12]}…" for blob in step.transcripts)
    text = (
        f"the attached transcript is of another file ({named}): how this one was made is not known"
    )
    return (warn("TRANSCRIPT", text),)


def check_attachment(signal: Signal, state: RunState, data: bytes, registry: Registry) -> Checked:
    """Check whether a document belongs to the delivery that it is attached to."""
    kind = str(signal.body.get("kind"))
    check = registry.attachments.get(kind)
    if check is None:
        return Checked(f"{kind!r} is nothing that this version can attach")
    found = check(data, state.steps[str(signal.body["step"])].expects, state.run_class)
    record = {
        "attached": kind,
        "size": len(data),
        "facts": dict(found.facts),
        "why": "; ".join(finding.message for finding in found.findings),
    }
    return _with_findings(found.findings, record, "the attached document does not fit")
