"""Answer what waits for this person: `drengine approve` and `reject` without RUN and STEP."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any, Final

import click

from drengine.app.decisions import waiting
from drengine.app.decisions.approve import Answer
from drengine.app.decisions.submit import Person
from drengine.app.decisions.waiting import OpenGate
from drengine.app.home import Home
from drengine.app.incident.unlocked_key import LONGEST_MS, UnlockedKey, elapsed_ms
from drengine.app.incident.watch import IncidentWatch, find_open_run
from drengine.app.kit.carried import open_with_files
from drengine.app.kit.kit import Kit
from drengine.app.kit.options import KitOptions
from drengine.app.sign_in import SignIn
from drengine.ceremony.documents.spoken import compare_words
from drengine.cli import output
from drengine.cli.asking import show_mistake
from drengine.cli.decisions.answering import (
    POLL_SECONDS,
    TRIES,
    Choices,
    NoAnswerError,
    Session,
    is_terminal,
    read_answer,
    say,
)
from drengine.cli.decisions.signer import signer_of
from drengine.cli.kit.options import can_ask
from drengine.cli.kit.person import Person as KeyOwner
from drengine.cli.terminal import Terminal
from drengine.errors import GuardError, InputError, KitRefused, KitUnavailable
from drengine.kit.call import Call
from drengine.system import discard_input, has_input
from drengine.trust.signatures import Signer

_OFFER_TIMEOUT_MS: Final = 60_000
"""A program at a pseudo-terminal may not expect the offer to keep waiting, and must not hang."""
_WAITING_NOTICE: Final = (
    "⏸ Waiting for the next request. Ctrl+C stops waiting; the run isn't affected."
)
_KEY_LIMITS_NOTICE: Final = (
    "  An unlocked key signs only for the same incident and sender, and is locked after an hour"
    " without a decision. To see a request again that you left open, press Enter."
)
_UNVERIFIED_NOTICE: Final = (
    "⚠ Someone without an operator's key asks for approval. If you expect that, press Ctrl+C, and"
    " run: drengine approve"
)


def answer_waiting(
    intended: Answer,
    choices: Choices,
    kit_options: KitOptions,
    sign_in: SignIn,
    keys: dict[str, Any],
) -> int:
    """Find the gates that wait for this person, and have each one decided; return the exit code."""
    home = Home.from_environment()
    name = intended.person.name.strip() or KeyOwner(home, None).joined().name
    files = [choices.file] if choices.file else []
    with open_with_files(home, kit_options, sign_in, Terminal(home), files) as kit:
        # The gates are read first, because a request file can bring a newer list of people.
        gates, calls = waiting.open_gates(kit, choices.file)
        me = waiting.approver_in(kit, name)
        session = Session(kit, me, intended, choices, _key_for_session(kit, keys))
        my_gates = [gate for gate in gates if gate.is_for(me, intended)]
        if choices.request:
            return session.decide(_find_requested_gate(my_gates, choices))

        answered = [gate for gate in my_gates if session.has_answered(gate)]
        unanswered = [gate for gate in my_gates if gate not in answered]
        others = [gate for gate in gates if gate not in my_gates]
        if not unanswered and not (choices.file and gates):
            waiting.check_nothing_is_hidden(kit, gates, calls)
        if choices.output_format == "json":
            groups = {"waiting": unanswered, "answered": answered, "others": others}
            listing = {key: [gate.to_json() for gate in group] for key, group in groups.items()}
            return output.emit("drengine/waiting/v1", {"person": me.name, **listing})

        if not unanswered:
            say(f"Nothing waits for {me.name}.", *_describe_other_waits(answered, others, calls))
            _suggest_where_to_look(gates, calls, choices.file)
        elif len(unanswered) > 1:
            say(f"{len(unanswered)} requests wait for {me.name}.")

        exit_codes = [session.decide(gate) for gate in unanswered if not gate.needs_code]
        if unverified := [gate for gate in unanswered if gate.needs_code]:
            exit_codes += [session.decide(gate) for gate in _ask_for_code(unverified, choices)]
        if run := _offer_to_wait(session):
            return _keep_waiting(session, run)
        return max(exit_codes, default=0)


def _key_for_session(kit: Kit, keys: dict[str, Any]) -> UnlockedKey:
    """Return the person's key, which is opened only when the first answer is signed."""

    def open_signer() -> Signer:
        owner = KeyOwner(kit.home, keys["passphrase"])  # a new one, because it keeps the passphrase
        return signer_of(**keys) or owner.signer(owner.joined())

    if keys["passphrase"] and not keys["passphrase"].startswith("prompt:"):
        # No one could be asked again, and fd:N can be read only once.
        return UnlockedKey(kit, cache(open_signer), lambda _: None)
    return UnlockedKey(kit, open_signer, say)


def _offer_to_wait(session: Session) -> str:
    """Offer to wait for further requests. Return the incident's run if accepted, otherwise ""."""
    if session.choices.file or session.intended.kind != "approve" or session.intended.break_glass:
        return ""
    if not is_terminal():
        return ""
    shown_runs = (gate.root_run for gate in session.shown)
    run = next(shown_runs, "") or find_open_run(session.kit)
    if not run:
        return ""
    discard_input()
    question = "Keep waiting here for further requests, until the incident ends? [Y/n]"
    try:
        typed = read_answer(question, timeout_ms=_OFFER_TIMEOUT_MS)
    except (NoAnswerError, click.Abort):
        say("Not waiting. For the next request, run: drengine approve")
        return ""
    return run if typed.lower() in ("", "y", "yes") else ""


def _keep_waiting(session: Session, run: str) -> int:
    """Have each new request decided, until the run's incident ends or none comes for hours."""
    # The options applied only to the requests that were waiting when the command started.
    session.intended = Answer("approve", Person(session.me.name))
    session.choices = replace(
        session.choices, again=False, blob_words="", accept_failed_checks=False
    )
    inbox = _Inbox(session)
    incident = IncidentWatch(session.kit, run)
    last_request_ms = elapsed_ms()
    say(_WAITING_NOTICE, _KEY_LIMITS_NOTICE)
    while elapsed_ms() - last_request_ms < LONGEST_MS:
        # The pause also keeps a late answer to a withdrawn request from reaching the next one.
        time.sleep(POLL_SECONDS)
        if not is_terminal():  # the terminal was closed
            raise KeyboardInterrupt
        if has_input(0):
            discard_input()  # on Windows, reading would block until Enter
            inbox.forgotten_count = len(session.shown)
        session.key.drop_if_expired()
        if gate := inbox.next_request():
            click.echo("\a", nl=False, err=True)
            session.decide(gate)
            last_request_ms = elapsed_ms()
            say(_WAITING_NOTICE)
        elif ending := incident.read_ending():
            say(f"{ending} Your key is locked.")
            return 0
    say("No request has come for eight hours. To wait again, run: drengine approve")
    return 0


@dataclass(slots=True)
class _Inbox:
    """The requests that arrive while a person waits.

    Attributes:
        forgotten_count: how many of the session's first requests may be shown again.
    """

    session: Session
    forgotten_count: int = 0
    _is_unreadable: bool = False

    def next_request(self) -> OpenGate | None:
        """Return a request that the person hasn't seen; None if there is none.

        An outage of the kit is only reported. A refusal to read it is raised.
        """
        try:
            gates = self._read_new_gates()
        except KitUnavailable as error:
            if isinstance(self.session.kit.problem, KitRefused):  # this is not transient
                raise
            if not self._is_unreadable:
                show_mistake(error)
                say("Still waiting, and trying the kit again.")
            self._is_unreadable = True
            return None
        if self._is_unreadable:
            say("✓ The kit can be read again.")
        self._is_unreadable = False
        known_senders = {gate.sender for gate in self.session.shown}
        for gate in gates:
            if not gate.needs_code or gate.sender in known_senders:
                return gate
            # Anyone who can write to the kit can send this, so it must not block other requests.
            self.session.kit.reporter.notice(_UNVERIFIED_NOTICE)
        return None

    def _read_new_gates(self) -> list[OpenGate]:
        session = self.session
        session.refresh_person()
        gates, calls = waiting.open_gates(session.kit, None)
        shown = {(gate.id, gate.sender) for gate in session.shown[self.forgotten_count :]}
        new_gates = [gate for gate in gates if (gate.id, gate.sender) not in shown]
        my_gates = [gate for gate in new_gates if gate.is_for(session.me, session.intended)]
        if not my_gates:
            waiting.check_nothing_is_hidden(session.kit, gates, calls)
        return [gate for gate in my_gates if not session.has_answered(gate)]


def _ask_for_code(gates: list[OpenGate], choices: Choices) -> list[OpenGate]:
    """Ask for an unverified operator's code, and return their requests; empty if skipped.

    Nothing of a request is shown before that, because anyone who can write to the kit can add one.
    """
    say("⚠ Someone without an operator's key asks for approval. Continue only if you know them.")
    if choices.operator_code or not can_ask("text"):
        return _match_operator_code(gates, choices.operator_code)
    for attempt in range(1, TRIES + 1):
        typed = read_answer("Ask them to read their code aloud. Type it, or press Enter to skip:")
        if not typed:
            say("Nothing was signed. The request keeps waiting.")
            break
        try:
            return _match_operator_code(gates, typed, attempt)
        except GuardError as error:
            if attempt == TRIES:
                raise
            output.talk(f"✗ {error.hint}")
    return []


def _match_operator_code(gates: list[OpenGate], code: str, attempt: int = 1) -> list[OpenGate]:
    """Return the requests of the unverified operator with this code.

    Raises:
        GuardError: the code is empty, or matches no request.
    """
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


def _find_requested_gate(gates: list[OpenGate], choices: Choices) -> OpenGate:
    """Return the gate that --request names. An unverified operator's gate needs their code."""
    request_id = choices.request.strip().lower()
    matching = [gate for gate in gates if gate.id == request_id]
    if not matching:
        raise InputError(
            f"request {choices.request[:40]} doesn't wait for you, or has changed; nothing was"
            " signed",
            hint="List what waits now: drengine approve -o json",
        )
    if matching[0].needs_code:
        return _match_operator_code(matching, choices.operator_code)[0]
    return matching[0]


def _suggest_where_to_look(gates: list[OpenGate], calls: list[Call], file: Path | None) -> None:
    """Print where a request may come from, to a person for whom nothing is waiting."""
    if any(not call.needs_code for call in calls) and not gates:
        say("The run may ask you soon.")
    if not file:  # the operator may be unable to write to the kit
        say("If the operator has sent you a file, run: drengine approve FILE")
    if not (file or calls):  # the owners may have started a new kit
        say("If the operator's first line names another kit, run: drengine join ADDRESS")


def _describe_other_waits(
    answered: list[OpenGate], others: list[OpenGate], calls: list[Call]
) -> Iterator[str]:
    """Yield what the open runs are waiting for, without the requests of unverified people."""
    verified_others = [gate for gate in others if not gate.needs_code]
    for gate in answered + verified_others:
        asked = gate.request.asked
        if gate in answered:
            state = (
                f"hasn't taken up your answer to {asked.step} yet. To answer again, add --again."
            )
        else:
            people = ", ".join(gate.people) or "a role that no one has"
            state = f"waits at {asked.step} for {people}."
        yield f"The {asked.run_class} {asked.run} {state}"
    for call in calls:
        if call.ceremonies:
            yield f"The {call.run_class} {call.run} needs its custodians: drengine ceremony"
