"""Show one request, ask for the decision, and sign and send it."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final

import click

from drengine.app.decisions import waiting
from drengine.app.decisions.approve import Answer
from drengine.app.decisions.offline import check_offline_answer, signed_answer
from drengine.app.decisions.submit import Person
from drengine.app.decisions.waiting import OpenGate, Outcome
from drengine.app.incident.unlocked_key import IDLE_MS, UnlockedKey, elapsed_ms
from drengine.app.kit.kit import Kit
from drengine.ceremony.documents.spoken import compare_words
from drengine.cli import output
from drengine.cli.decisions.request_text import request_text
from drengine.cli.decisions.sent import NOT_ACCEPTED
from drengine.cli.kit.options import can_ask
from drengine.errors import GuardError, InputError
from drengine.kit.call import Call
from drengine.model.times import SKEW_MS, describe_clock_ahead
from drengine.system import discard_input, has_input
from drengine.text import spell_ms
from drengine.trust.approvers import Approver

_OLD_MINUTES: Final = 60
TRIES: Final = 3
POLL_SECONDS: Final = 2.0
_WITHDRAWN_TEXTS: Final = {
    Outcome.CLOSED: "· The run no longer waits for this answer. Nothing was signed.",
    Outcome.CHANGED: "⚠ This request was replaced by a new one. Nothing was signed.",
}
_NOUNS: Final = {"approve": "approval", "reject": "rejection"}
_OUTCOME_TEXTS: Final = {
    Outcome.WRITTEN: "✓ Your {noun} is signed, but not sent. Give the operator this file: {file}",
    Outcome.SENT: "· Your {noun} is sent, but the run hasn't taken it up yet. If that lasts, ask"
    " the operator whether drengine is still running, or has refused it.",
    Outcome.TAKEN: "✓ The run has accepted your {noun}, and waits for another approver.",
    Outcome.CLOSED: "✓ Your {noun} is sent, and the run no longer waits at this gate.",
    Outcome.CHANGED: "⚠ Your {noun} is sent, but the gate asks again: drengine approve",
}


@dataclass(frozen=True, slots=True)
class Choices:
    """The command's options.

    Attributes:
        file: a request that arrived by offline transfer. Its answer is written to a file, too.
        request: the id of the one request that a script answers. No question is asked then.
        again: also show the requests that the person has already answered.
    """

    file: Path | None
    output_format: str
    valid_ms: int
    details: bool
    request: str
    again: bool
    blob_words: str = ""
    accept_failed_checks: bool = False
    operator_code: str = ""


@dataclass(eq=False)
class _QuestionEndedError(Exception):
    """The request on the screen was withdrawn or replaced."""

    change: Outcome


class NoAnswerError(InputError):
    """A question was not answered in time, so probably no one is at the terminal."""


@dataclass(slots=True)
class Session:
    """The state of one `approve` or `reject` command, which can answer several requests.

    Attributes:
        intended: the answer that the command line names. A prompt can still change it.
        shown: the requests that this command has shown, except those that were withdrawn.
    """

    kit: Kit
    me: Approver
    intended: Answer
    choices: Choices
    key: UnlockedKey
    shown: list[OpenGate] = field(default_factory=list)

    def decide(self, gate: OpenGate) -> int:
        """Show a request, ask for the decision, sign it and send it; return the exit code.

        Raises:
            GuardError: a confirmation has failed, or the person may not sign with this key.
            InputError: the answer is incomplete, or no one answers the question.
        """
        kit = self.kit
        choices = self.choices
        person = Person(self.me.name, gate.role_of(self.me, self.intended))
        intended = replace(self.intended, person=person)
        check_offline_answer(gate.request, intended)

        # Show the request.
        if choices.output_format == "text":
            notes = _describe_age(gate.call, kit.home.clock().now_ms())
            say("", *request_text(gate.request, details=choices.details, notes=notes))
        self.shown.append(gate)

        # Ask, and unlock the key. The run can withdraw or replace the request meanwhile.
        prompt = partial(read_answer, check=partial(self._require_open, gate))
        try:
            answer = intended if choices.request else _ask_for_decision(gate, intended, prompt)
            if answer is None:
                say("Nothing was signed. The request keeps waiting.")
                return 0
            if answer.kind == "approve":
                _confirm_failed_checks(gate, choices, prompt)
                _confirm_blob_words(gate, choices, prompt)
            elif not answer.reason.strip():
                raise InputError("a rejection needs a reason", hint="Add --reason TEXT.")
            signer = self.key.signer_for(gate)
            self._require_open(gate)
        except _QuestionEndedError as ended:
            self.shown.pop()  # a paused run withdraws its request, and later sends the same one
            say("", _WITHDRAWN_TEXTS[ended.change])
            return NOT_ACCEPTED if ended.change is Outcome.CHANGED else 0

        # Sign, but only with a key that the kit lists as valid for this person.
        name = self.me.name
        now_ms = kit.home.clock().now_ms()
        valid_keyids = {key.keyid for key in self.me.keys if not key.refuses(now_ms)}
        if signer.keyid not in valid_keyids:
            hint = "Use the key that you joined with, or ask an owner to admit this one."
            raise GuardError(f"the kit has another key for {name}; nothing was signed", hint=hint)
        envelope = signed_answer(
            gate.request, answer, signer, at_ms=now_ms, valid_ms=choices.valid_ms
        )

        # Send the answer through the kit, or else write it to a file for offline transfer.
        answer_file = None
        if choices.file is None and waiting.send_answer(kit, gate, envelope):
            output.talk("Waiting for the run to read your answer…")
            outcome = waiting.await_outcome(kit, gate, name)
        else:
            folder = choices.file.parent if choices.file else Path()
            answer_file = str(waiting.write_answer(name, envelope, folder))
            outcome = Outcome.WRITTEN
        self._show_outcome(gate, answer, outcome, answer_file)
        return NOT_ACCEPTED if outcome is Outcome.CHANGED else 0

    def has_answered(self, gate: OpenGate) -> bool:
        """Return whether the kit has an answer by this person that the run can still accept.

        An earlier approval doesn't count if the person now wants to reject.
        """
        if self.choices.again or self.choices.file or self.intended.break_glass:
            return False
        pending = waiting.pending_answer(self.kit, gate, self.me)
        return pending is not None and pending.decision in (self.intended.kind, "reject")

    def refresh_person(self) -> None:
        """Read the kit's newest version, and raise if it no longer admits this person."""
        if self.kit.is_reachable():
            self.kit.refresh()
        self.me = waiting.approver_in(self.kit, self.me.name)

    def _require_open(self, gate: OpenGate) -> None:
        """Lock an expired key, and raise if the request on the screen can no longer be answered."""
        self.key.drop_if_expired()
        if self.choices.file or self.choices.request:
            return
        self.refresh_person()
        change = waiting.read_change(self.kit, gate, self.me.name)
        if change in (Outcome.CLOSED, Outcome.CHANGED):
            raise _QuestionEndedError(change)

    def _show_outcome(
        self, gate: OpenGate, answer: Answer, outcome: Outcome, answer_file: str | None
    ) -> None:
        facts = {
            "request": gate.id,
            "run": gate.request.asked.run,
            "step": gate.request.asked.step,
            "by": self.me.name,
            "file": answer_file,
            "decision": answer.kind,
            "outcome": str(outcome),
        }
        lines = [_OUTCOME_TEXTS[outcome].format(noun=_NOUNS[answer.kind], file=answer_file)]
        if answer_file and gate.call:
            lines.append("  They save it next to request.json, where the run reads it.")
        output.result(self.choices.output_format, "drengine/answer/v1", facts, *lines)


def _describe_age(call: Call | None, now_ms: int) -> Iterator[str]:
    """Yield notes on how old a request is, because a run that was killed can't withdraw it."""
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


def _ask_for_decision(
    gate: OpenGate, answer: Answer, prompt: Callable[[str], str]
) -> Answer | None:
    """Prompt for the decision and return it; None if the person leaves the request open.

    An intended approval can become a rejection, except with break-glass.

    Raises:
        InputError: there is no terminal.
    """
    if not can_ask("text"):
        raise InputError(
            f"{answer.kind} needs a confirmation, but there is no terminal; nothing was signed",
            hint=f"To {answer.kind} exactly this request, add: --request {gate.id}",
        )
    role = f" as {answer.person.role}" if answer.person.role else ""
    alone = " alone (BREAK-GLASS)" if answer.break_glass else ""
    can_reject = answer.kind == "approve" and not answer.break_glass
    choices = "y/N, or r to reject" if can_reject else "y/N"
    discard_input()
    typed = prompt(f"{answer.kind.capitalize()}{role}{alone}? [{choices}]").lower()
    if can_reject and typed in ("r", "reject"):
        answer = replace(answer, kind="reject", reason="")
    elif typed not in ("y", "yes", answer.kind):
        return None
    if answer.kind == "reject" and gate.request.shown.get("context", {}).get("reject_ends_run"):
        say("⚠ If this run has already created its HSM, a rejection purges it and ends the run.")
        if prompt("To reject, type reject:").lower() != "reject":
            return None
    while answer.kind == "reject" and not answer.reason.strip():
        answer = replace(answer, reason=prompt("Reason, for the operator and the report:"))
    return answer


def _confirm_failed_checks(gate: OpenGate, choices: Choices, prompt: Callable[[str], str]) -> None:
    """Raise `GuardError` if a check of the request has failed and the person doesn't accept it."""
    if not gate.request.prose.failed_checks or choices.accept_failed_checks:
        return
    question = "A check has failed (✗). To approve anyway, type approve:"
    if choices.request or prompt(question).lower() != "approve":
        raise GuardError(
            "a check of this request has failed; nothing was signed",
            hint="Ask the operator to correct it. To approve anyway, add --accept-failed-checks.",
        )


def _confirm_blob_words(gate: OpenGate, choices: Choices, prompt: Callable[[str], str]) -> None:
    """Raise `GuardError` unless the person gives the words of the blob that the gate approves.

    The words are never shown here, because people would copy them.
    """
    if not gate.blob:
        return
    comparison = compare_words(choices.blob_words, [gate.blob])
    if comparison.matches:
        return
    if choices.request and not choices.blob_words:
        hint = "Ask the combiner to read them aloud, and add --blob-words WORDS."
        raise GuardError("this approval needs the blob's words; nothing was signed", hint=hint)
    if not choices.blob_words:
        for _ in range(TRIES):
            typed = prompt("Ask the combiner to read the blob's words aloud. Type them:")
            comparison = compare_words(typed, [gate.blob])
            if comparison.matches:
                return
            output.talk(f"✗ The words don't match. {comparison.describe_mistake()}".strip())
    warning = "If you typed them correctly, the blob was swapped. Tell the operator now."
    raise GuardError(
        "these are not the words of the blob that the run would upload; nothing was signed",
        hint=f"{comparison.describe_mistake()} {warning}".strip(),
    )


def is_terminal() -> bool:
    """Return whether both stdin and stdout are a terminal."""
    return sys.stdin.isatty() and sys.stdout.isatty()


def read_answer(
    question: str, *, check: Callable[[], None] = lambda: None, timeout_ms: int = IDLE_MS
) -> str:
    """Print a question, and return the line that is typed.

    `check` is called repeatedly during the wait, and can end it by raising.

    Raises:
        NoAnswerError: nothing was typed within `timeout_ms`.
        click.Abort: the input has ended.
    """
    asked_ms = elapsed_ms()
    click.echo(output.shown(output.fitted(f"{question} ", sys.stderr)), nl=False, err=True)
    while is_terminal() and not has_input(POLL_SECONDS):
        check()
        if elapsed_ms() - asked_ms >= timeout_ms:
            output.talk()
            raise NoAnswerError(
                "no one has answered the question; the request keeps waiting",
                hint="To see it again, run: drengine approve",
            )
    line = sys.stdin.readline()
    if not line:
        raise click.Abort
    return line.strip()


def say(*lines: str) -> None:
    """Print lines to stdout, wrapped at words."""
    output.say_wrapped(lines)
