"""Keep how long Azure took in the owner's rehearsals and recoveries, for later estimates."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict, dataclass
from typing import Final

from drengine.app.kit.kit import Kit
from drengine.engine.core.fold import fold
from drengine.journal.store import JournalStore
from drengine.model.ids import RunId
from drengine.model.run import StepStatus
from drengine.trust.signatures import Signer

_FOLDER: Final = "durations"

Measured = dict[str, tuple[int, str]]
"""Action -> its duration in milliseconds, and the run in which that was measured."""


@dataclass(frozen=True, slots=True)
class Durations:
    """The longest time of each action in one run, from its request to its verified end."""

    run: str
    hsms: list[str]
    is_lab: bool
    actions: dict[str, int]


def record_durations(
    kit: Kit, store: JournalStore, run: RunId, hsms: Iterable[str], signer: Signer
) -> None:
    """Queue the durations of a finished run and its children for `Kit.flush`."""
    states = [fold(store.read(row.run)) for row in store.runs(run)]
    longest_ms: dict[str, int] = {}
    for state in states:
        for name, action in state.first_record.get("actions", {}).items():
            step = state.steps[name]
            if step.status is StepStatus.SUCCEEDED and step.intent_at_ms and step.ended_ms:
                longest_ms[action] = max(
                    step.ended_ms - step.intent_at_ms, longest_ms.get(action, 0)
                )
    is_lab = bool(states[0].first_record["cloud"].get("lab"))
    if longest_ms:
        kit.put_record(_FOLDER, asdict(Durations(run, list(hsms), is_lab, longest_ms)), signer)


def measured(kit: Kit, hsm: str) -> Measured:
    """Return the most recently recorded duration of each action for an HSM.

    Durations from a lab count only for a lab's kit, and durations from Azure only for a real one.
    """
    newest: Measured = {}
    for durations in kit.parsed(_FOLDER, lambda record: Durations(**record.body)):
        if hsm.lower() in durations.hsms and durations.is_lab == kit.content.is_lab:
            older = {action: (ms, durations.run) for action, ms in durations.actions.items()}
            newest = older | newest
    return newest
