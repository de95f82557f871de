"""What a run can't know after it was taken over from the kit.

A run doesn't stop for the kit, and anyone who can write there can remove the newest heads. So such
a copy never proves that a request wasn't sent. It has no restore blob either.
"""

from __future__ import annotations

from typing import Any, Final

from drengine.actions.lookup.target import has_moved
from drengine.engine.context import RunContext
from drengine.journal.store import JournalStore
from drengine.model.canonical import parse_canonical
from drengine.model.catalogue import Repeat
from drengine.model.ids import root_of
from drengine.model.records import RecordType as R
from drengine.model.run import RunState
from drengine.model.runbook import Runbook, Step

NOT_DELIVERED_HERE: Final = "the delivered file stayed on the last host; deliver it again"


def may_have_been_sent(active: RunContext, step: Step) -> bool:
    """Return whether a person must still confirm that the last host didn't send this request."""
    env, run = active.env, active.chain.run
    is_unrepeatable = env.registry.actions[step.action].spec.repeat is Repeat.NEVER
    if not (is_unrepeatable and has_moved(env.holder)):
        return False
    lines = (line for line in env.store.lines(root_of(run)) if b'"may_lag":true' in line)
    records: list[Any] = [parse_canonical(line[:-1]) for line in lines]
    if not (imports := [one["body"] for one in records if one["type"] == R.RUN_IMPORTED]):
        return False
    seq = next((one["seq"] for one in imports[-1]["chains"] if one["run"] == run), -1)
    since = env.store.read(run, seq)
    return not any(one.type is R.OUTCOME_ABSENT and one.body["step"] == step.id for one in since)


def lacks_delivery(store: JournalStore, state: RunState, runbook: Runbook, step: Step) -> bool:
    """Return whether a file that was delivered for the step's group stayed on the last host."""
    if not step.group:
        return False
    steps = (one for one in runbook.steps if one.group == step.group and one.delivery)
    digests = (state.steps[one.id].outputs.get("sha256") for one in steps)
    return any(one and not store.has_object(str(one)) for one in digests)
