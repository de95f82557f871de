"""Find the gates that wait for a person, in the kit or a transferred file, and send the answer.

Calls (`KitCall`) are the signed messages in which a run lists the decisions and ceremonies that it
needs from people. The sender is an operator, or an unverified person without an operator's key.
"""

import time
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

from drengine.actions.gate_wording.fact_wordings import BLOB
from drengine.common.canonical_json import digest, sha256_hex
from drengine.common.errors import GuardError, InputFileError, KitUnavailable
from drengine.common.files import write_new
from drengine.common.ids import RunId, root_of
from drengine.common.system import CARRIED_MODE
from drengine.common.times import DAY_MS, SKEW_MS, utc_text
from drengine.engine.state.run import SECOND_PERSON
from drengine.engine.trust.approval import ApprovalStatement, read_approval
from drengine.engine.trust.approvers import Approver
from drengine.engine.trust.check_approval import signer_in
from drengine.engine.trust.dsse import parse_json
from drengine.kit.format.call import KitCall
from drengine.kit.kit import Kit
from drengine.kit.messages import (
    ReplyKind,
    has_ended,
    new_replies,
    newest_call,
    open_calls,
    read_call_file,
    require_known_removals,
    send_reply,
)
from drengine.kit.unsigned_recoveries import newest_call_by, unverified_calls
from drengine.runs.decisions.approve import GateAnswer
from drengine.runs.decisions.offline import (
    RequestFile,
    is_request_file,
    parse_request,
    read_request,
)

_ASK_FOR_FILE: Final = "ask the operator for the request file, and run: drengine approve FILE"
_UNCONFIRMED_MS: Final = 7 * DAY_MS
_POLLS: Final = 12
_POLL_SECONDS: Final = 0.5


class AnswerOutcome(StrEnum):
    """What has happened to a person's answer, as far as their machine can tell."""

    WRITTEN = "written"
    """The answer was saved as a file, for an offline transfer."""
    SENT = "sent"
    """The answer is in the kit, but the run hasn't shown any reaction."""
    TAKEN = "taken"
    """The run has accepted the answer, and waits for another approver."""
    CLOSED = "closed"
    """The gate no longer waits. A call doesn't say whose answer closed it."""
    CHANGED = "changed"
    """The gate has replaced the request with a new one."""


@dataclass(frozen=True, slots=True)
class OpenGate:
    """A verified request of a gate that waits for a decision.

    Attributes:
        people: the names of the people whose approval would count.
        call: the operator's call that has the request; None for a file of `approval request`.
    """

    request: RequestFile
    people: tuple[str, ...]
    call: KitCall | None = None

    @property
    def id(self) -> str:
        """Identifies exactly this request: it changes with any fact, and with each run."""
        return digest(self.request.asked.to_json())[:24]

    @property
    def root_run(self) -> str:
        """The root of the run that the answer is signed for."""
        return root_of(RunId(self.request.asked.run))

    @property
    def sender(self) -> str:
        """Who signed the message with this request: an operator's name, or an unverified key.

        It is empty for a file of `approval request`.
        """
        return self.call.sender if self.call else ""

    @property
    def blob(self) -> str:
        """The SHA-256 of the restore blob that the gate approves; empty if there is none."""
        fact = self.request.asked.facts.get(BLOB)
        return str(fact.get("sha256", "")) if isinstance(fact, dict) else ""

    @property
    def needs_code(self) -> bool:
        """Whether the request is from someone without an operator's key, whom no one has confirmed.

        That person must read a code to the approver before the approver answers.
        """
        return self.call is not None and self.call.needs_code

    def may_answer(self, approver: Approver, answer: GateAnswer) -> bool:
        """Return whether a person may give this kind of answer.

        A break-glass answer is open to anyone if the gate allows it. An approval needs a person in
        `people`. A rejection is also open to anyone with one of the gate's roles; if the gate needs
        a second person, only people with such a role may reject.
        """
        if answer.break_glass:
            return self.request.shown.get("break_glass") is True
        if answer.kind != "reject":
            return approver.name in self.people
        if self.request.shown.get(SECOND_PERSON):
            return _has_role(approver, self.request)  # the second person only approves
        # People who can't approve their own run can still reject it.
        return approver.name in self.people or _has_role(approver, self.request)

    def role_of(self, approver: Approver, answer: GateAnswer) -> str:
        """Return the role in which a person answers; empty if they need none.

        If they name no role, this is the first of the gate's roles that they have or, if the kit
        gives them none of these, the gate's first role.

        Raises:
            GuardError: they named a role that they don't have.
        """
        named_role = answer.person.role
        if named_role and named_role not in approver.roles:
            text = f"{approver.name} doesn't have the role {named_role}; nothing was signed"
            raise GuardError(text, hint="Leave out --role.")
        if self.request.shown.get(SECOND_PERSON) and not _has_role(approver, self.request):
            return named_role  # they answer as the second person, who needs no role
        roles = list(self.request.shown.get("roles", ()))
        if named_role or answer.break_glass or not roles:
            return named_role
        for role in roles:
            if role in approver.roles:
                return str(role)
        # A run that doesn't follow the kit keeps the roles of its start.
        return str(roles[0])

    def to_json(self) -> dict[str, Any]:
        """Return the request for `-o json`."""
        asked, screen = self.request.asked, self.request.screen
        return {
            "request": self.id,
            "run": asked.run,
            "step": asked.step,
            "class": asked.run_class,
            "lab": asked.lab,
            "people": self.people,
            "needs_blob_words": bool(self.blob),
            "unverified": bool(self.call and self.call.unverified),
            "needs_operator_code": self.needs_code,
            "sent_at": utc_text(self.call.at_ms) if self.call else None,
            "lines": screen.lines,
            "warnings": screen.warnings,
            "failed_checks": screen.failed_checks,
            "question": screen.question,
            "details": self.request.shown,
        }


def approver_in(kit: Kit, name: str) -> Approver:
    """Return the person with this name in the kit, if they have a valid key.

    Raises:
        GuardError: no owner has admitted them, or they were removed.
    """
    approver = kit.content.people.find_person(name)
    if approver is None:
        hint = "Ask an owner to admit you with: drengine people"
        raise GuardError(f"{name} is not among the people of the kit", hint=hint)
    if all(key.why_invalid(kit.home.clock().now_ms()) for key in approver.keys):
        hint = "Run 'drengine join --new-key', and read the new code to an owner."
        raise GuardError(f"{name} has no valid key in the kit; nothing was signed", hint=hint)
    return approver


def open_gates(kit: Kit, file: Path | None) -> tuple[list[OpenGate], list[KitCall]]:
    """Return the gates that wait for a decision, and the runs' signed messages that were read.

    The requests come from `file`, a transferred file, or else from the kit. Those of trusted
    senders come first, and within each group those of incidents.

    Raises:
        InputFileError: the file is not a request, or was changed.
        KitUnavailable: there is no file, and the kit can't say what waits now.
        KitRefused: the file's sender doesn't know that someone has lost a key or a role.
    """
    if file and is_request_file(file):
        request = read_request(file)
        people = kit.content.people.register.people
        if not request.shown.get(SECOND_PERSON):
            people = tuple(person for person in people if _has_role(person, request))
        return [OpenGate(request, tuple(person.name for person in people))], []
    if file:
        call_in_file = read_call_file(kit, file)
        calls = [_current_call(kit, call_in_file) or call_in_file]
        if calls[0].at_ms <= call_in_file.at_ms:  # otherwise the file is merely an earlier one
            require_known_removals(kit, file)
    else:
        calls = open_calls(kit, with_ended_runs=False)
        calls += _unconfirmed_calls(kit)
        if kit.problem:
            raise KitUnavailable(
                "the kit can't be read, so it is unknown what waits for you",
                hint=f"{kit.problem.hint}\nIf that doesn't help, {_ASK_FOR_FILE}".strip(),
            )
    calls = [call for call in calls if not has_ended(kit, call.run)]
    gates = [gate for call in calls for gate in _verified_gates(kit, call)]
    return sorted(_without_copied_requests(gates), key=_urgency), calls


def _urgency(gate: OpenGate) -> tuple[bool, bool]:
    """Return a sort key: trusted senders before unverified ones, and then incidents first."""
    return gate.needs_code, gate.request.asked.run_class != "incident"


def _without_copied_requests(gates: list[OpenGate]) -> list[OpenGate]:
    """Leave out each request of an unverified sender that a trusted sender has also sent."""
    trusted = {gate.id for gate in gates if not gate.needs_code}
    return [gate for gate in gates if not (gate.needs_code and gate.id in trusted)]


def _unconfirmed_calls(kit: Kit) -> Iterator[KitCall]:
    """Yield the open requests that unverified, unconfirmed people have sent in the last seven days.

    One is left out if a trusted sender's message for the same run is at least as new.
    """
    since_ms = kit.home.clock().now_ms() - _UNCONFIRMED_MS
    for call in unverified_calls(kit):
        if call.needs_code and call.is_open and call.at_ms > since_ms:
            trusted_call = newest_call(kit, call.run)
            if trusted_call is None or trusted_call.at_ms < call.at_ms:
                yield call


def _current_call(kit: Kit, earlier: KitCall) -> KitCall | None:
    """Return the newest signed message of the run that `earlier` is for; None if there is none.

    If an unverified person sent `earlier`, only the messages signed with the same key count.
    """
    if earlier.unverified:
        return newest_call_by(kit, earlier.run, earlier.unverified.keyid)
    return newest_call(kit, earlier.run)


def check_nothing_is_hidden(kit: Kit, gates: list[OpenGate], calls: list[KitCall]) -> None:
    """Refuse to tell a person that nothing waits if a damaged file may hide a request.

    `gates` and `calls` are the result of `open_gates`.

    Raises:
        KitUnavailable: the newest signed message of an open run, or a request in it, is damaged.
    """
    calls = [call for call in calls if not call.needs_code]  # anyone can write a damaged one
    damaged_runs = set()
    for call in calls:
        verified_count = sum(gate.call is call for gate in gates)
        if verified_count < len(call.gates):
            damaged_runs.add(call.run)
    skipped_calls = [name for name in kit.skipped if name.startswith("calls/")]
    for name in skipped_calls:
        run = name.split("/")[1]
        is_newest = name == next(kit.names(f"calls/{run}"), None)
        if is_newest and not has_ended(kit, run):
            damaged_runs.add(run)
    if damaged_runs:
        raise KitUnavailable(
            f"the newest request of {min(damaged_runs)} can't be verified, so it is unknown what"
            " waits for you",
            hint=f"Try again in a minute, or {_ASK_FOR_FILE}",
        )


def _verified_gates(kit: Kit, call: KitCall) -> Iterator[OpenGate]:
    """Yield the gates in a run's signed message whose requests match their digests.

    A damaged request is skipped. It is reported only if the sender is trusted.
    """
    for gate in call.gates:
        try:
            yield OpenGate(parse_request(gate.request, "it"), gate.people, call)
        except InputFileError as error:
            if not call.needs_code:
                kit.skip(f"a request of {call.run}", error.message)


def _has_role(person: Approver, request: RequestFile) -> bool:
    """Return whether a person has one of a gate's roles, or the gate asks for none."""
    roles = request.shown.get("roles")
    return not roles or any(role in person.roles for role in roles)


def pending_answer(kit: Kit, gate: OpenGate, approver: Approver) -> ApprovalStatement | None:
    """Return a person's newest answer in the kit that the run can still accept, if any."""
    if gate.call is None:
        return None
    now_ms = kit.home.clock().now_ms()
    answers = []
    for _, data in new_replies(kit, gate.call.run, ReplyKind.DECISION, set()):
        try:
            envelope, answer = read_approval(parse_json(data))
        except ValueError:
            continue
        if now_ms > answer.expires_ms:
            continue
        if gate.call.at_ms > answer.issued_ms + SKEW_MS:
            continue  # a much later call that still asks shows that the run didn't accept it
        if answer.asked != gate.request.asked:
            continue
        signer = signer_in(envelope, answer.asked, kit.content.people.register)
        if isinstance(signer, str):
            continue  # the signature is not valid
        person, key = signer
        if person.name == approver.name and not key.why_invalid(now_ms):
            answers.append(answer)
    return max(answers, key=lambda answer: answer.issued_ms, default=None)


def send_answer(kit: Kit, gate: OpenGate, data: bytes) -> bool:
    """Put a signed answer into the kit; return False if it needs an offline transfer instead."""
    return gate.call is not None and send_reply(kit, gate.call.run, ReplyKind.DECISION, data)


def write_answer(name: str, data: bytes, folder: Path) -> Path:
    """Write a signed answer to a new file in a folder or, if that is read-only, the current one."""
    path = folder / f"answer-{name}-{sha256_hex(data)[:8]}.json"
    try:
        write_new(path, data, "your answer", mode=CARRIED_MODE)
    except InputFileError:
        path = Path(path.name)
        write_new(path, data, "your answer", mode=CARRIED_MODE)
    return path.absolute()


def await_outcome(kit: Kit, gate: OpenGate, name: str) -> AnswerOutcome:
    """Poll the kit for about six seconds, and return how the run has reacted to `name`'s answer.

    The result is `SENT` if the run shows no reaction in that time.
    """
    for _ in range(_POLLS):
        if change := read_change(kit, gate, name):
            return change
        time.sleep(_POLL_SECONDS)
    return AnswerOutcome.SENT


def read_change(kit: Kit, gate: OpenGate, name: str) -> AnswerOutcome | None:
    """Read the run's newest message in the kit, and return what has become of a gate's request.

    The result is `CLOSED` if the gate no longer waits, `CHANGED` if its request or sender is
    another, and `TAKEN` if it no longer asks the person `name`. It is None if nothing has changed,
    if the kit can't be read, or if the request is from a file of `approval request`.
    """
    if gate.call is None or not kit.is_reachable():
        return None
    call = _current_call(kit, gate.call)
    asked = gate.request.asked
    if call is None:
        return None
    gates = {
        (other.request.asked.run, other.request.asked.step): other
        for other in _verified_gates(kit, call)
    }
    current = gates.get((asked.run, asked.step))
    if current is None or has_ended(kit, call.run):
        return AnswerOutcome.CLOSED
    if (current.id, current.sender) != (gate.id, gate.sender):
        return AnswerOutcome.CHANGED
    if name in gate.people and name not in current.people:
        return AnswerOutcome.TAKEN
    return None
