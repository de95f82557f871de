"""Answer what waits for this person: `drengine approve` and `reject` without RUN and STEP."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any, Final

import click

from drengine.app.decisions import waiting
from drengine.app.decisions.approve import Answer
from drengine.app.decisions.offline import check_offline_answer, signed_answer
from drengine.app.decisions.submit import Person
from drengine.app.decisions.waiting import OpenGate, Outcome
from drengine.app.home import Home
from drengine.app.kit.carried import open_with_files
from drengine.app.kit.kit import Kit
from drengine.app.kit.options import KitOptions
from drengine.app.sign_in import SignIn
from drengine.ceremony.documents.spoken import compare_words
from drengine.cli import output
from drengine.cli.decisions.request_text import request_text, wrapped
from drengine.cli.decisions.sent import NOT_ACCEPTED
from drengine.cli.decisions.signer import signer_of
from drengine.cli.kit.options import can_ask
from drengine.cli.kit.person import Person as KeyOwner
from drengine.cli.terminal import Terminal
from drengine.errors import GuardError, InputError
from drengine.kit.call import Call
from drengine.model.times import SKEW_MS, describe_clock_ahead
from drengine.text import spell_ms
from drengine.trust.approvers import Approver
from drengine.trust.signatures import Signer

_OLD_MINUTES: Final = 60
_TRIES: Final = 3
_NOUNS: Final = {"approve": "approval", "reject": "rejection"}
_OUTCOMES: Final = {
    Outcome.WRITTEN: "✓ Your {noun} is signed, but not sent. Give the operator this file: {file}",
    Outcome.SENT: "· Your {noun} is sent, but the run hasn't taken it up yet. If that lasts, ask"
    " the operator whether drengine is still running, or has refused it.",
    Outcome.TAKEN: "✓ The run has accepted your {noun}, and waits for another approver.",
    Outcome.CLOSED: "✓ Your {noun} is sent, and the run no longer waits at this gate.",
    Outcome.CHANGED: "⚠ Your {noun} is sent, but the gate asks again. Run: drengine approve",
}


@dataclass(frozen=True, slots=True)
class Choices:
    """The command's options. With `request`, a script decides, and no question is asked."""

    file: Path | None
    output_format: str
    valid_ms: int
    details: bool
    request: str
    again: bool
    blob_words: str = ""
    accept_failed_checks: bool = False
    operator_code: str = ""


def answer_waiting(
    wanted: Answer, choices: Choices, where: KitOptions, sign_in: SignIn, keys: dict[str, Any]
) -> int:
    """Show each gate that waits for this person, and return their answers to the run."""
    home = Home.from_environment()
    owner = KeyOwner(home, keys["passphrase"])
    name = wanted.person.name.strip() or owner.joined().name
    open_signer = cache(lambda: signer_of(**keys) or owner.signer(owner.joined()))
    files = [choices.file] if choices.file else []
    with open_with_files(home, where, sign_in, Terminal(home), files) as kit:
        gates, calls = waiting.open_gates(kit, choices.file)  # a file can bring newer people
        session = _Session(kit, waiting.approver_in(kit, name), wanted, choices, open_signer)
        mine = [gate for gate in gates if gate.is_for(session.me, wanted)]
        if choices.request:
            return session.decide(_named(mine, choices))
        sent = [gate for gate in mine if session.has_answered(gate)]
        mine, others = [g for g in mine if g not in sent], [g for g in gates if g not in mine]
        if not mine and not (choices.file and gates):
            waiting.check_nothing_is_hidden(kit, gates, calls)
        if choices.output_format == "json":
            groups = {"waiting": mine, "answered": sent, "others": others}
            doc = {key: [gate.to_json() for gate in group] for key, group in groups.items()}
            return output.emit("drengine/waiting/v1", {"person": session.me.name, **doc})
        if not mine:
            _say(f"Nothing waits for {session.me.name}.", *_other_waits(sent, others, calls))
            if any(not call.needs_code for call in calls) and not gates:
                _say("The run may ask you soon. Run this command again then.")
            if not choices.file:  # the operator may be unable to write to the kit
                _say("If the operator has sent you a file, run: drengine approve FILE")
            if not (choices.file or calls):  # the owners may have started a new kit
                _say("If the operator's first line names another kit, run: drengine join ADDRESS")
        elif len(mine) > 1:
            _say(f"{len(mine)} requests wait for {session.me.name}.")
        codes = [session.decide(gate) for gate in mine if not gate.needs_code]
        if unverified := [gate for gate in mine if gate.needs_code]:
            codes += [session.decide(gate) for gate in _ask_for_code(unverified, choices)]
        return max(codes, default=0)


def _ask_for_code(gates: list[OpenGate], choices: Choices) -> list[OpenGate]:
    """Return the requests of the unverified person whose code the approver hears.

    Nothing of a request is shown before that, because anyone who can write to the kit can add one.
    """
    _say("⚠ Someone without an operator's key asks for approval. Continue only if you know them.")
    if choices.operator_code or not can_ask("text"):
        return _with_code(gates, choices.operator_code)
    for attempt in range(1, _TRIES + 1):
        typed = _prompt("Ask them to read their code aloud. Type it, or press Enter to skip:")
        if not typed:
            _say("Nothing was signed. The request keeps waiting.")
            break
        try:
            return _with_code(gates, typed, attempt)
        except GuardError as error:
            if attempt == _TRIES:
                raise
            output.talk(f"✗ {error.hint}")
    return []


def _with_code(gates: list[OpenGate], code: str, attempt: int = 1) -> list[OpenGate]:
    by_digest: dict[str, list[OpenGate]] = {}
    for gate in gates:
        if gate.call and gate.call.unverified:
            by_digest.setdefault(gate.call.unverified.code_digest, []).append(gate)
    if not code:
        raise GuardError(
            "the request is from an unverified person, and needs their code; nothing was signed",
            hint="Ask them to read it aloud, and add --operator-code WORDS.",
        )
    comparison = compare_words(code, by_digest)
    if not comparison.matches:
        raise GuardError(
            "no waiting request is from the person with this code; nothing was signed",
            hint=f"{comparison.describe_mistake(attempt)} Have the code read again. If it is"
            " right, ask them for their request file, and run: drengine approve FILE".strip(),
        )
    return by_digest[comparison.digest]


def _named(gates: list[OpenGate], choices: Choices) -> OpenGate:
    request = choices.request
    if named := [gate for gate in gates if gate.id == request.strip().lower()]:
        return _with_code(named, choices.operator_code)[0] if named[0].needs_code else named[0]
    raise InputError(
        f"request {request[:40]} doesn't wait for you, or has changed; nothing was signed",
        hint="List what waits now: drengine approve -o json",
    )


def _other_waits(sent: list[OpenGate], others: list[OpenGate], calls: list[Call]) -> Iterator[str]:
    for gate in (*sent, *(gate for gate in others if not gate.needs_code)):
        asked, people = gate.request.asked, ", ".join(gate.people) or "a role that no one has"
        state = f"waits at {asked.step} for {people}."
        if gate in sent:
            state = (
                f"hasn't taken up your answer to {asked.step} yet. To answer again, add --again."
            )
        yield f"The {asked.run_class} {asked.run} {state}"
    for call in calls:
        if call.ceremonies:
            yield f"The {call.run_class} {call.run} needs its custodians: drengine ceremony"


@dataclass(frozen=True, slots=True)
class _Session:
    """One person's answers, for which their key is opened once."""

    kit: Kit
    me: Approver
    wanted: Answer
    choices: Choices
    open_signer: Callable[[], Signer]

    def has_answered(self, gate: OpenGate) -> bool:
        if self.choices.again or self.choices.file or self.wanted.break_glass:
            return False
        sent = waiting.pending_answer(self.kit, gate, self.me)
        return sent is not None and sent.decision in (self.wanted.kind, "reject")

    def decide(self, gate: OpenGate) -> int:
        choices, person = self.choices, Person(self.me.name, gate.role_of(self.me, self.wanted))
        wanted = replace(self.wanted, person=person)
        check_offline_answer(gate.request, wanted)
        if choices.output_format == "text":
            notes = _age(gate.call, self.kit.home.clock().now_ms())
            for line in ("", *request_text(gate.request, details=choices.details, notes=notes)):
                output.say(line)
        if (answer := wanted if choices.request else _ask(gate, wanted)) is None:
            _say("Nothing was signed. The request keeps waiting.")
            return 0
        if answer.kind == "approve":
            _confirm_failed_checks(gate, choices)
            _confirm_blob(gate, choices)
        elif not answer.reason.strip():
            raise InputError("a rejection needs a reason", hint="Add --reason TEXT.")
        return self._send(gate, answer)

    def _send(self, gate: OpenGate, answer: Answer) -> int:
        kit, choices, name, signer = self.kit, self.choices, self.me.name, self.open_signer()
        now_ms, file = kit.home.clock().now_ms(), None
        if signer.keyid not in {key.keyid for key in self.me.keys if not key.refuses(now_ms)}:
            hint = "Use the key that you joined with, or ask an owner to admit this one."
            raise GuardError(f"the kit has another key for {name}; nothing was signed", hint=hint)
        data = signed_answer(gate.request, answer, signer, at_ms=now_ms, valid_ms=choices.valid_ms)
        if choices.file is None and waiting.send_answer(kit, gate, data):
            output.talk("Waiting for the run to read your answer…")
            outcome = waiting.await_outcome(kit, gate, name)
        else:
            folder = choices.file.parent if choices.file else Path()
            outcome, file = Outcome.WRITTEN, str(waiting.write_answer(name, data, folder))
        asked = gate.request.asked
        doc = {"request": gate.id, "run": asked.run, "step": asked.step, "by": name, "file": file}
        doc |= {"decision": answer.kind, "outcome": str(outcome)}
        text = _OUTCOMES[outcome].format(noun=_NOUNS[answer.kind], file=file)
        lines = list(wrapped(text))
        if file and gate.call:
            lines.append("  They save it next to request.json, where the run reads it.")
        output.result(choices.output_format, "drengine/answer/v1", doc, *lines)
        return NOT_ACCEPTED if outcome is Outcome.CHANGED else 0


def _age(call: Call | None, now_ms: int) -> Iterator[str]:
    """Say how old a request is: a run that was killed can't withdraw it."""
    if call is None:
        return
    if call.at_ms > now_ms + SKEW_MS:
        advice = describe_clock_ahead(call.operator, call.at_ms, now_ms)
        yield f"⚠ Sent by {call.operator}, and dated in the future: {advice}."
        return
    minutes = (now_ms - call.at_ms) // 60_000
    age = spell_ms(minutes * 60_000) if minutes > 0 else "less than a minute"
    text = f"Sent by {call.operator} {age} ago."
    if minutes >= _OLD_MINUTES:
        yield f"⚠ {text} Ask whether the run still needs it."
    else:
        yield f"  {text}"
    if now_ms > call.at_ms + SKEW_MS:
        yield (
            f"  If it was sent just now, this machine's clock is {age} ahead of the operator's."
            " Correct the clock that is wrong first, or the run refuses your answer."
        )


def _ask(gate: OpenGate, answer: Answer) -> Answer | None:
    """Return what the person decides; None if they leave the request open."""
    if not can_ask("text"):
        raise InputError(
            f"{answer.kind} needs a confirmation, but there is no terminal; nothing was signed",
            hint=f"To {answer.kind} exactly this request, add: --request {gate.id}",
        )
    role = f" as {answer.person.role}" if answer.person.role else ""
    glass = " alone (BREAK-GLASS)" if answer.break_glass else ""
    can_reject = answer.kind == "approve" and not glass
    choices = "y/N, or r to reject" if can_reject else "y/N"
    typed = _prompt(f"{answer.kind.capitalize()}{role}{glass}? [{choices}]").lower()
    if can_reject and typed in ("r", "reject"):
        answer = replace(answer, kind="reject", reason="")
    elif typed not in ("y", "yes", answer.kind):
        return None
    if answer.kind == "reject" and gate.request.shown.get("context", {}).get("reject_ends_run"):
        _say("⚠ If this run has already created its HSM, a rejection purges it and ends the run.")
        if _prompt("To reject, type reject:").lower() != "reject":
            return None
    while answer.kind == "reject" and not answer.reason.strip():
        answer = replace(answer, reason=_prompt("Reason, for the operator and the report:"))
    return answer


def _confirm_failed_checks(gate: OpenGate, choices: Choices) -> None:
    if not gate.request.prose.failed_checks or choices.accept_failed_checks:
        return
    question = "A check has failed (✗). To approve anyway, type approve:"
    if choices.request or _prompt(question).lower() != "approve":
        raise GuardError(
            "a check of this request has failed; nothing was signed",
            hint="Ask the operator to correct it. To approve anyway, add --accept-failed-checks.",
        )


def _confirm_blob(gate: OpenGate, choices: Choices) -> None:
    """Require the blob's words. They are never shown here: people would copy them."""
    if not gate.blob:
        return
    comparison = compare_words(choices.blob_words, [gate.blob])
    if comparison.matches:
        return
    if choices.request and not choices.blob_words:
        hint = "Ask the combiner to read them aloud, and add --blob-words WORDS."
        raise GuardError("this approval needs the blob's words; nothing was signed", hint=hint)
    for _ in range(0 if choices.blob_words else _TRIES):
        typed = _prompt("Ask the combiner to read the blob's words aloud. Type them:")
        comparison = compare_words(typed, [gate.blob])
        if comparison.matches:
            return
        output.talk(f"✗ The words don't match. {comparison.describe_mistake()}".strip())
    warning = "If you typed them correctly, the blob was swapped. Tell the operator now."
    raise GuardError(
        "these are not the words of the blob that the run would upload; nothing was signed",
        hint=f"{comparison.describe_mistake()} {warning}".strip(),
    )


def _prompt(text: str) -> str:
    text = output.shown(output.fitted(text, sys.stderr))
    return str(click.prompt(text, "", show_default=False, prompt_suffix=" ", err=True)).strip()


def _say(*lines: str) -> None:
    for line in lines:
        for part in wrapped(line):
            output.say(part)
