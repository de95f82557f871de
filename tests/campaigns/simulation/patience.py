"""How a run takes what lasts: it waits, leaves nobody behind, and doubts nothing that never left.

Where nothing but lasting troubles befall a run, it stops only for what outlasts every budget, or
for an instance that is ill. All others are recovered by the second process after that at the latest.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from campaigns.simulation.trace import Request, Trace, Written
from campaigns.simulation.watch import Place
from drengine.engine.core.commands import StopReason
from drengine.engine.state.records import RecordType as R

if TYPE_CHECKING:
    from campaigns.simulation.world import Story


def impatient(story: Story) -> Iterator[str]:
    """Judge a seed in which only lasting troubles happen."""
    if not story.fate.only_lasting:
        return
    may_stop = story.fate.troubles.is_long or story.cloud.sql.ill
    may_rest = {StopReason.WAITING, StopReason.DONE, *([StopReason.FAILED] if may_stop else [])}
    if any(each.lost for each in story.trace.requests("restore")):
        may_rest.add(StopReason.UNKNOWN)  # it may never be repeated
    for rest in dict.fromkeys(story.stop_reasons):
        if rest not in may_rest:
            yield f"the run did not wait for what passes: {rest}"
    if len(story.homes["a"].held_up_at) > 1 and not story.fate.troubles.is_long:
        yield f"{story.cloud.sql.ill} held up the others more than once"
    yield from story.cloud.hasty


def doubted_unsent(trace: Trace) -> Iterator[str]:
    """Judge every unknown outcome: a request may have been sent, or its sender died before it said so."""
    silent: dict[Place, str] = {}  # by step: the process that recorded an intent, and no more
    intended: set[Place] = set()
    left: set[Place] = set()
    for entry in trace.entries:
        if isinstance(entry, Request):
            left.add(entry.place)
        if not isinstance(entry, Written):
            continue
        place, kind = entry.place, entry.record.type
        if kind is R.INTENT:
            intended.add(place)
            silent[place] = entry.process
        elif silent.get(place) == entry.process:
            del silent[place]
        if kind is R.OUTCOME_UNKNOWN and place in intended - left - silent.keys():
            yield f"the outcome of {place[2]} is unknown, and nothing was ever sent for it"
