"""Follow what people decided and delivered in a run, and find out who they were.

A person began the run if the register of approvers lists them with the account that began it.
Without a register only names can be compared, and two different names prove nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from drengine.engine.core.scope import gates_of, is_irreversible, scope_of
from drengine.errors import ExpressionError
from drengine.evidence.facts.json_fields import (
    count,
    findings,
    is_simulated,
    mapping,
    moment,
    objects,
    person,
    text,
    texts,
)
from drengine.evidence.facts.planned import Outline
from drengine.model.canonical import JsonObject, digest, parse_line
from drengine.model.facts import DecisionFacts, DeliveryFacts, GateFacts, PointOfNoReturn
from drengine.model.first_record import FirstRecord
from drengine.model.kit_version import register_in
from drengine.model.records import Record
from drengine.model.records import RecordType as R
from drengine.model.run import RunState, StepStatus
from drengine.model.runbook import Step
from drengine.model.times import utc_seconds
from drengine.trust.approval import is_standing, read_standing
from drengine.trust.approvers import Approver


def _standing_of(envelope: object) -> str:
    """Say when a standing approval was signed, and until when it counts; else return nothing."""
    if not is_standing(envelope):
        return ""
    try:
        _, standing = read_standing(envelope)
    except ValueError:  # a verifier says so
        return ""
    signed, ends = utc_seconds(standing.issued_ms), utc_seconds(standing.expires_ms)
    return f"signed {signed}, valid until {ends}"


def _signer_of(record: Record) -> str:
    """Return the key that signed; without an envelope none did, whatever the record says."""
    return text(record.body.get("signer")) if "envelope" in record.body else ""


def _page_of(record: Record) -> str:
    """Say where a passkey signed, and which machine served that page; else return nothing."""
    page = mapping(record.body.get("page") if "envelope" in record.body else None)
    return f"{page.get('address')}, served by {page.get('served_by')}" if page else ""


@dataclass(slots=True)
class PeopleLog:
    """Gates, deliveries and points of no return of one chain."""

    outline: Outline
    deciders: Deciders
    gates: list[GateFacts] = field(default_factory=list)
    deliveries: list[DeliveryFacts] = field(default_factory=list)
    points: list[PointOfNoReturn] = field(default_factory=list)

    def take(self, before: RunState | None, record: Record) -> None:
        """Read the next record; `before` is the state it found."""
        if take := _TAKES.get(record.type):
            take(self, record)
        if before is not None and record.type in (R.INTENT, R.FANOUT_BEGUN):
            self._sent(before, record)

    # The facts of a gate are those in its request, because those were approved. A gate that asks
    # again gets a new entry, and the earlier one stays.
    def gate_requested(self, record: Record) -> None:
        """Begin a new gate."""
        body = record.body
        gate = GateFacts(
            run=str(record.run),
            step=text(body.get("step")),
            ask=text(body.get("ask")),
            seq=record.seq,
            digest=text(body.get("digest")),
            generation=count(body.get("generation")),
            required=count(body.get("approvals")),
            roles=texts(body.get("roles")),
            requested=moment(record),
            facts=mapping(body.get("facts")),
            findings=findings(body, "gate"),
            decisions=(),
            outcome="open",
            decided=None,
            why="",
        )
        self.gates.append(gate)

    def decided(self, record: Record) -> None:
        """Add a person's decision to its gate."""
        body = record.body
        sent = body.get("sent_at")
        decision = DecisionFacts(
            actor=record.actor,
            is_simulated=is_simulated(record.actor),
            said="approved" if record.type is R.GATE_APPROVED else "rejected",
            role=text(body.get("role")),
            reason=text(body.get("reason")),
            at=moment(record),
            sent_ms=sent if isinstance(sent, int) else None,
            seq=record.seq,
            signer=_signer_of(record),
            page=_page_of(record),
            break_glass=body.get("break_glass") is True,
            by_initiator=self.deciders.began(record),
            standing=_standing_of(body.get("envelope")),
            operator_unverified=self.deciders.is_operator_unverified,
        )
        self._change_gate(record, lambda g: replace(g, decisions=(*g.decisions, decision)))
        if record.type is R.GATE_REJECTED:
            self._end_gate(record, "rejected", decision.reason)

    def succeeded(self, record: Record) -> None:
        """Note that the gate of this step is approved, if it is one."""
        self._end_gate(record, "approved", "")

    def voided(self, record: Record) -> None:
        """Note that the approvals are no longer valid."""
        why = text(record.body.get("why"))
        for step in texts(record.body.get("steps")) or (text(record.body.get("step")),):
            self._end_gate(record, "voided", why, step)
            self._change_delivery(step, lambda d: replace(d, outcome="voided"))

    def delivery_requested(self, record: Record) -> None:
        """Begin a new delivery."""
        body = record.body
        delivery = DeliveryFacts(
            run=str(record.run),
            step=text(body.get("step")),
            kind=text(body.get("kind")),
            ask=text(body.get("ask")),
            seq=record.seq,
            expects=mapping(body.get("expects")),
            requested=moment(record),
            accepted=None,
            outcome="open",
            actor="",
            is_simulated=False,
            sha256="",
            size_bytes=0,
            ceremony="",
            findings=(),
        )
        self.deliveries.append(delivery)

    def delivered(self, record: Record) -> None:
        """Complete the newest delivery of the step."""
        outputs = mapping(record.body.get("outputs"))
        made = text(outputs.get("ceremony") or record.body.get("ceremony"))
        self._change_delivery(
            text(record.body.get("step")),
            lambda d: replace(
                d,
                accepted=moment(record),
                outcome="accepted",
                actor=record.actor,
                is_simulated=is_simulated(record.actor),
                sha256=text(outputs.get("sha256")),
                size_bytes=count(outputs.get("size")),
                ceremony=made,
                findings=findings(record.body, "delivery"),
                opened_by=texts(record.body.get("opened_by")),
                holders=texts(record.body.get("holders")),
                keyid=_signer_of(record),
                page=_page_of(record),
            ),
        )

    def _change_delivery(self, step: str, change: Callable[[DeliveryFacts], DeliveryFacts]) -> None:
        for place in reversed(range(len(self.deliveries))):
            if self.deliveries[place].step == step:
                self.deliveries[place] = change(self.deliveries[place])
                return

    def _end_gate(self, record: Record, outcome: str, why: str, step: str = "") -> None:
        ended = moment(record)
        self._change_gate(
            record, lambda g: replace(g, outcome=outcome, decided=ended, why=why), step
        )

    def _change_gate(
        self, record: Record, change: Callable[[GateFacts], GateFacts], step: str = ""
    ) -> None:
        found_step = step or text(record.body.get("step"))
        for place in reversed(range(len(self.gates))):
            if self.gates[place].step == found_step:
                self.gates[place] = change(self.gates[place])
                return

    def _sent(self, before: RunState, record: Record) -> None:
        step = self.outline.runbook.step(text(record.body.get("step")))
        if not is_point_of_no_return(step, before, self.outline):
            return
        needed = gates_of(step, self.outline.runbook)
        if step.is_unmarked:  # such a step may run although its gate is skipped
            needed = tuple(g for g in needed if before.steps[g.id].status is not StepStatus.SKIPPED)
        point = PointOfNoReturn(
            run=str(record.run),
            step=step.id,
            seq=record.seq,
            sent=moment(record),
            gates=tuple(gate.id for gate in needed),
            approved=bool(needed) and all(_is_approved(gate, before) for gate in needed),
        )
        self.points.append(point)


def is_point_of_no_return(step: Step, state: RunState, outline: Outline) -> bool:
    """Whether the step cannot be undone in this run; yes if that is not known."""
    try:
        return is_irreversible(step, scope_of(state, outline.part))
    except ExpressionError:
        return True


def _is_approved(gate: Step, state: RunState) -> bool:
    st = state.steps[gate.id]
    required = gate.gate.approvals if gate.gate else 1
    enough = st.gate is not None and st.gate.suffices(required)
    return st.status is StepStatus.SUCCEEDED and enough


_TAKES: Final[Mapping[R, Callable[[PeopleLog, Record], None]]] = {
    R.GATE_REQUESTED: PeopleLog.gate_requested,
    R.GATE_APPROVED: PeopleLog.decided,
    R.GATE_REJECTED: PeopleLog.decided,
    R.STEP_SUCCEEDED: PeopleLog.succeeded,
    R.GATE_VOIDED: PeopleLog.voided,
    R.GENERATION_ENDED: PeopleLog.voided,
    R.DELIVERY_REQUESTED: PeopleLog.delivery_requested,
    R.DELIVERY_ACCEPTED: PeopleLog.delivered,
}


class Deciders:
    """Finds who decided in one chain."""

    def __init__(self, first_record: FirstRecord, register: JsonObject | None) -> None:
        self.starters = {text(first_record.get("initiator"))}
        self.is_operator_unverified = False
        named = text(first_record.get("approvers"))
        is_named = register is not None and named and digest(register) == named
        self._owners = _people_by_key(register) if is_named and register is not None else {}

    def follow(self, version_file: bytes) -> None:
        """Use the people of a version of the kit from now on, unless its file is lost."""
        if version_file:
            self._owners = _people_by_key(register_in(parse_line(version_file)))

    def began(self, record: Record) -> bool | None:
        """Whether the person who decided began the run; None if unknown."""
        if person(record.actor) in map(person, self.starters):
            return True
        who = self._owners.get(text(record.body.get("signer")))
        if who is not None and who.is_initiator(*self.starters):
            return True
        return None if who is None or self.is_operator_unverified else False

    def set_aside(self, record: Record, request: JsonObject) -> Iterator[str]:
        """Yield which rules a break-glass set aside, each as a part of a sentence."""
        required, roles = count(request.get("approvals")), texts(request.get("roles"))
        if required > 1:
            yield f"{required} people were asked for"
        who = self._owners.get(text(record.body.get("signer")))
        if roles and who is not None and not {*roles} & {*who.roles}:
            yield f"not {' or '.join(roles)}, as the gate asks"
        if self.began(record):
            yield "began the run"


def _people_by_key(register: JsonObject) -> dict[str, Approver]:
    return {
        text(key.get("keyid")): _approver(row)
        for row in objects(register.get("people"))
        for key in objects(row.get("keys"))
    }


def _approver(row: JsonObject) -> Approver:
    return Approver(
        name=text(row.get("name")),
        roles=texts(row.get("roles")),
        keys=(),
        accounts=texts(row.get("accounts")),
    )
