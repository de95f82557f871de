"""Find the requests that earlier runs have left in flight, and decide what a later run does.

A cancel ends a run, but not the operation that Azure has begun for it.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from drengine.common.canonical_json import Fact
from drengine.common.ids import root_of
from drengine.common.json_values import mapping, text
from drengine.common.times import DAY_MS, utc_seconds
from drengine.engine.state.operations import Operation, OperationState
from drengine.engine.state.run import RunState, StepState, StepStatus
from drengine.estate.recovery import purpose
from drengine.runbook.types.catalogue import ActionSpec, Repeat

_RESTORES: Final = (*purpose.RESTORES, purpose.REFRESHES_STANDBY)

REQUESTS: Final = {
    purpose.UNDELETES_HSM: "the undelete of",
    **dict.fromkeys(purpose.CREATES_HSM, "the creation of"),
    **dict.fromkeys(purpose.UPLOADS_DOMAIN, "the upload of the security domain to"),
    **dict.fromkeys(_RESTORES, "a restore into"),
    purpose.FAILS_OVER_GROUP: "a failover of",
}
"""The actions whose requests outlast a cancel, each with its name in a sentence."""

HANDED_ON: Final = (purpose.UNDELETES_HSM, *_RESTORES, purpose.FAILS_OVER_GROUP)
"""Those whose resource may not show the request while Azure works on it."""


@dataclass(frozen=True, slots=True)
class OpenRequest(Fact):
    """A request whose result its run hasn't recorded.

    Attributes:
        run: the root run.
        resource: the HSM's name or the group's id in a plan, in lower case.
        source: the lost HSM of that run, in lower case; empty if it names none.
        command: the command that sends the same request.
        operation: None if the response was lost.
    """

    run: str
    action: str
    resource: str
    source: str
    command: str
    sent_ms: int
    operation: Operation | None = None

    def describe(self) -> str:
        """Return who has requested what and when, in words that can follow "the"."""
        what = f"{REQUESTS[self.action]} {self.resource.removeprefix('fog:')}"
        return f"earlier run {self.run} requested {what} at {utc_seconds(self.sent_ms)}"

    def concerns(self, sources: Collection[str], targets: Collection[str]) -> bool:
        """Return whether it is about a lost HSM that a plan rebuilds, or what the plan reserves."""
        is_target = self.resource in targets or f"hsm:{self.resource}" in targets
        return is_target or self.source in sources

    def is_for(self, action: str, name: str) -> bool:
        """Return whether it is this action's request for the HSM or group with this name."""
        return self.action == action and self.resource.removeprefix("fog:") == name.lower()

    def competes_with(self, action: str, hsm: str, command: str) -> bool:
        """Return whether another request must wait for this one.

        A forced failover doesn't wait for a planned one, nor does one to another region.
        """
        if action == purpose.FAILS_OVER_GROUP:
            return self.command == command
        is_same_kind = self.action == action or {self.action, action} <= set(_RESTORES)
        return is_same_kind and self.resource == hsm.lower()

    def restores_other_than(self, folder: str) -> bool:
        """Return whether it restores another backup."""
        return self.action in _RESTORES and folder not in self.command.split()


def list_open_requests(states: Iterable[RunState], now_ms: int) -> list[OpenRequest]:
    """Return the open requests of the last day, in runs and child runs, the oldest first.

    A request is left out once a later run has sent the same, or has found its work done.
    """
    steps = [
        (state, action, state.steps[name])
        for state in states
        for action in REQUESTS
        for name in purpose.steps_that(state.first_record, (action,))
    ]
    by_kind: dict[tuple[str, str], list[OpenRequest]] = {}
    for state, action, step in sorted(steps, key=lambda row: _acted_ms(row[2])):
        request = _describe_step(state, action, step)
        kind = (REQUESTS[action], request.resource)
        if step.is_in_flight and step.intent_at_ms:
            by_kind.setdefault(kind, []).append(request)
        elif step.has_sent or step.status is StepStatus.SUCCEEDED:
            by_kind[kind] = []
    requests = (request for of_kind in by_kind.values() for request in of_kind)
    recent = (request for request in requests if now_ms - request.sent_ms <= DAY_MS)
    return sorted(recent, key=lambda request: request.sent_ms)


def _acted_ms(step: StepState) -> int:
    return step.intent_at_ms or step.ended_ms or 0


def _describe_step(state: RunState, action: str, step: StepState) -> OpenRequest:
    inputs = state.first_record["inputs"]
    resource = text(inputs.get("target_hsm"))
    if action == purpose.FAILS_OVER_GROUP:
        resource = text(mapping(inputs.get("group")).get("id")) or "its group"
    # After a lost response, the step still has the operation of its previous request.
    is_answered = step.status not in (StepStatus.SENDING, StepStatus.IN_DOUBT, StepStatus.UNKNOWN)
    return OpenRequest(
        run=root_of(state.run),
        action=action,
        resource=resource.lower(),
        source=text(inputs.get("source_hsm")).lower(),
        command=step.manual_command,
        sent_ms=step.intent_at_ms or 0,
        operation=step.operation if is_answered or step.sends == 1 else None,
    )


class Handover(Enum):
    """What a step does whose effect is absent, and for which an earlier request is open."""

    WAIT = auto()
    VERIFY = auto()  # that request has done the step's work
    ASK = auto()
    SEND = auto()


def decide_handover(
    spec: ActionSpec,
    operation: OperationState | None,
    age_ms: int,
    *,
    is_same: bool,
    has_waited: bool,
) -> Handover:
    """Return what a step does about an earlier request.

    Parameters:
        operation: what its operation reports now; `LOST` if it has none, None if it can't be read.
        is_same: it is the step's own request, and not the restore of another backup.
        has_waited: this step has seen that operation running.
    """
    is_overdue = age_ms >= spec.timeout_ms
    if operation is OperationState.FAILED:
        return Handover.SEND
    if operation is OperationState.RUNNING:
        return Handover.ASK if is_overdue else Handover.WAIT
    if operation is None:
        return Handover.ASK
    # Only a restore leaves nothing by which the step's own check could recognize it.
    is_invisible = spec.repeat is Repeat.NEVER and not is_overdue
    if operation is OperationState.SUCCEEDED:
        if not is_same:
            return Handover.SEND
        if has_waited or is_invisible:
            return Handover.VERIFY
    if age_ms < spec.quiet_ms:
        return Handover.WAIT
    return Handover.ASK if is_invisible and is_same else Handover.SEND
