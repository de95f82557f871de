"""Find what became of a signed decision, from the run's journal and inbox."""

from dataclasses import dataclass

from drengine.common.ids import RunId
from drengine.common.json_values import mapping
from drengine.engine.journal.store import JournalStore
from drengine.engine.trust.approval import read_approval
from drengine.host.home import Home
from drengine.runs.decisions.offline import ShownDecision
from drengine.runs.decisions.submit import why_ignored
from drengine.runs.status.view import RunView


@dataclass(frozen=True, slots=True)
class SubmittedDecision:
    """A signed decision, delivery or note that has reached its run.

    Attributes:
        is_recorded: it is in the journal; otherwise it waits in the inbox.
        why_ignored: why it doesn't count, or won't; empty if it does.
        is_superseded: its gate has made a newer request since.
    """

    shown: ShownDecision
    is_recorded: bool
    why_ignored: str
    is_superseded: bool


def find_submitted(
    home: Home, store: JournalStore, view: RunView, run: RunId, nonce: str
) -> SubmittedDecision | None:
    """Return the signed statement with a nonce; None if the run hasn't received it."""
    if run not in view.states:
        return None
    for signal in view.inbox:
        if (signal.run, signal.id) == (run, nonce) and "envelope" in signal.body:
            ignored = why_ignored(home, store, view, signal)
            why = ignored.why if ignored else ""
            return _describe(view, signal.body["envelope"], why, is_recorded=False)
    if nonce not in view.states[run].signals:
        return None
    for record in store.read(run):
        if record.body.get("signal") != nonce:
            continue
        said, why = record.body, ""
        if "ignored" in record.body:
            said, why = mapping(record.body.get("said")), str(record.body["why"])
        if "envelope" in said:
            return _describe(view, said["envelope"], why, is_recorded=True)
    return None


def _describe(view: RunView, stored: object, why: str, *, is_recorded: bool) -> SubmittedDecision:
    envelope, approval = read_approval(stored)
    asked = approval.asked
    step = view.states[RunId(asked.run)].steps.get(asked.step)
    is_superseded = bool(step and step.gate and step.gate.seq != asked.seq)
    return SubmittedDecision(ShownDecision(approval, {}, envelope), is_recorded, why, is_superseded)
