"""Play one way to recover with a cancel at one moment, and judge it by the lab.

Besides the rules of every generated incident:

- No irreversible request is accepted twice.
- No more HSMs are created than without the cancel.
- No custodian is asked again once the security domain was uploaded.
- The story ends as it does without the cancel.
- The record and `verify` say the same.
"""

import html
import re
import signal
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from zipfile import ZipFile

from campaigns.estates import primary_trips
from campaigns.estates.incidents import judge
from campaigns.estates.incidents.machine import MOMENT_FILE
from campaigns.estates.incidents.on_call import Operator
from campaigns.estates.incidents.people import OWNER, SIGN
from campaigns.estates.incidents.play import Stage
from campaigns.estates.incidents.story import Story
from campaigns.estates.incidents.terminals import DeadEnd, Machines
from campaigns.faults import moments
from campaigns.harm import Harm
from campaigns.walks import on_call
from campaigns.walks.play import begin
from campaigns.walks.route import FINISHED, PRIMARY, WEST, Event, Route
from drengine.lab import commands

_PROTECTED = "protected"
_LISTED = "moments.txt"
_KILLED_WHILE_SENDING = "no attempt has finished. To send it"
"""The kill can interrupt a notification, and the next command rightly says so."""
_RECORDS_HEADLINE = re.compile(r'<h1 class="says">(.*?)</h1>')
_CLAIMS = re.compile(r"(?:not |partly )?recovered|with losses|; protected")
_SAME_AS_BEFORE = (
    *("note", "step.begun", "step.skipped", "fanout.begun"),
    *("verify.missed", "probe.busy"),
)
"""A cancel after these records leaves the same as one after the record before."""


@dataclass(frozen=True)
class Way:
    """A loss, and how it is recovered without a cancel.

    Attributes:
        changes_machine: after the cancel, the operator goes on with nothing but the kit.
    """

    loss: str
    ingredients: Sequence[str]
    new_hsms: int = 0
    ending: str = _PROTECTED
    changes_machine: bool = False


LOST_PRIMARY = "lost-primary"
WAYS = {
    "repair": Way("access-revoked", ["instance"]),
    "undelete": Way("deleted", ["instance"]),
    "undelete-elsewhere": Way("deleted", ["instance"], changes_machine=True),
    "old-name": Way("purged", ["instance", "connected"], new_hsms=1),
    "new-name": Way("purged", ["instance", "connected", "pipeline"], new_hsms=1),
    "takeover": Way("purged", ["instance", "connected", "standby"]),
    "region-failover": Way(
        "region-lost",
        ["failover-group", "connected"],
        new_hsms=1,
        ending="not protected; lost for good: mi-west",
    ),
}
NAMES = (*WAYS, LOST_PRIMARY)


@dataclass
class Cancelled:
    """How a story went.

    Attributes:
        moments: where it can be cancelled; only known if it wasn't.
    """

    was_killed: bool = False
    faults: list[str] = field(default_factory=list)
    moments: list[str] = field(default_factory=list)


def play(name: str, moment: str, folder: Path, machines: Machines) -> Cancelled:
    """Play a way in an empty folder. Without a moment, nothing is cancelled, and all are listed."""
    arming = f"{moments.KILL}{moment}" if moment else f"{moments.LIST}{folder / _LISTED}"
    if name == LOST_PRIMARY:
        cancelled = _play_lost_primary(arming, folder, machines)
    else:
        story = Story(0, WAYS[name].loss, frozenset({*WAYS[name].ingredients, "cancel", "kill"}))
        with ExitStack() as stack:
            cancelled = _CancellingStage(story, folder, machines, stack).cancel(WAYS[name], arming)
    if not moment:
        cancelled.moments = list_moments((folder / _LISTED).read_text().split())
    return cancelled


def list_moments(passed: Sequence[str]) -> list[str]:
    """Return the moments of the first run and its children, without those that add nothing."""
    sending = {moment.partition("/")[0] for moment in passed if "/intent:" in moment}
    listed, open_runs = [], 0
    for moment in passed:
        step, _, kind = moment.partition(":")[0].partition("/")
        open_runs += {"run.opened": 1, "run.finished": -1}.get(kind, 0)
        if kind == "run.finished" and not open_runs:
            break
        is_only_read = kind == "answer.done" and step not in sending
        if kind not in _SAME_AS_BEFORE and not is_only_read:
            listed.append(moment)
    return listed


class _CancellingOperator(Operator):
    """Cancels the run of a `recover` that was killed, at once.

    Attributes:
        killed_at: how many requests the lab had got by then; None until then.
    """

    killed_at: int | None = None

    def _next_interruption(self) -> str:
        return ""

    def _attend(self) -> None:
        super()._attend()
        if self.terminal.code != -signal.SIGKILL:
            return
        self.killed_at = len(commands.log(self._azure.home))
        (self._people.machine(OWNER) / MOMENT_FILE).unlink()
        self._is_worth_repeating = True
        self.journal.read()
        for view in self.journal.open_runs:
            self._cancel(view.root_run)


class _CancellingStage(Stage):
    operator_class = _CancellingOperator

    def cancel(self, way: Way, arming: str) -> Cancelled:
        (self._people.machine(OWNER) / MOMENT_FILE).write_text(arming)
        # No daily check comes first, so that Azure still works on the last request.
        operator = self._operator
        operator.after_cancel = operator.change_machine if way.changes_machine else lambda: None
        played = self.play()
        faults = [fault for fault in played.faults if _KILLED_WHILE_SENDING not in fault]
        faults += self._judge_hsms(way)
        if any("has no input" in terminal.text for terminal in operator.terminals):
            faults.append(Harm.COSMETIC.of("recover warns of an input that nobody gave"))
        if played.ending != way.ending:
            text = f"it ends as '{played.ending}', but without a cancel as '{way.ending}'"
            faults.append(Harm.DEAD_END.of(text))
        try:
            if not way.changes_machine:  # a package needs the machine that has all runs
                faults += self._judge_record(is_protected=played.ending == _PROTECTED)
        except DeadEnd as dead_end:
            faults.append(Harm.DEAD_END.of(f"dead end: {dead_end}"))
        return Cancelled(self._operator.killed_at is not None, faults)

    def _days_after(self) -> None:
        """End with the night."""

    @Harm.LOSS.judge
    def _judge_hsms(self, way: Way) -> Iterator[str]:
        calls = commands.log(self._azure.home)
        own = [
            call
            for call in calls
            if call["effect"] and call["status"] < 300
            if call["principal"] != self._azure.teams.principal
            if "-standby" not in call["target"] and "-sb" not in call["target"]
        ]
        counts = Counter(call["effect"] for call in own)
        if (created := counts["hsm.create"] - counts["hsm.delete"]) > way.new_hsms:
            yield f"{created} HSMs were created, and {way.new_hsms} would do"
        killed_at = self._operator.killed_at or 0
        was_uploaded = any(call["effect"] == "hsm.domain.upload" for call in calls[:killed_at])
        for view in self._operator.journal.recoveries[1:] if was_uploaded else ():
            steps = (step for state in view.states.values() for step in state.steps.values())
            if any(step.request_seq >= 0 and step.expects for step in steps):
                yield f"{view.root_run} holds another ceremony, after the upload"

    @Harm.FALSE_STATEMENT.judge
    def _judge_record(self, *, is_protected: bool) -> Iterator[str]:
        package = self._folder / "incident.zip"
        recovery = self._operator.journal.recoveries[-1].root_run
        self._people.do(OWNER, "report", recovery, "--package", package, *SIGN)
        verified = self._people.ask(OWNER, "verify", package)
        yield from (f"verify: {problem}" for problem in verified["problems"])
        with ZipFile(package) as archive:
            record = " ".join(html.unescape(archive.read("record.html").decode()).split())
        incident = verified["incident"]
        headline = incident["judgement"]["headline"]
        recorded = _RECORDS_HEADLINE.findall(record)[0]
        if _CLAIMS.findall(recorded.lower()) != _CLAIMS.findall(headline):
            yield f"verify says '{headline}', and the record '{recorded}'"
        if incident["is_protected"] != is_protected:
            yield f"verify says '{headline}', and status disagrees"
        for view in self._operator.journal.recoveries:
            if view.root_run not in record:
                yield f"the record lacks the run {view.root_run}"


def _play_lost_primary(arming: str, folder: Path, machines: Machines) -> Cancelled:
    """The operator of the walks cancels every run that a `recover` leaves behind."""
    trip = primary_trips.TRIPS["two-vaults"]
    route = Route(0, {PRIMARY: f"{trip.key} {WEST}"}, trip.traits, ())
    with begin(route, folder, machines) as walk:
        walk.azure.cause(Event("region-lost", WEST))
        walk.azure.wait(minutes=2)
        (folder / on_call.OPERATOR / MOMENT_FILE).write_text(arming)
        first, _ = walk.operator.recover("", stops_at_gate=False, cancels_all=True)
        (folder / on_call.OPERATOR / MOMENT_FILE).unlink()
        walk.azure.wait(minutes=1)  # a plan of the same millisecond would be the cancelled one
        faults = [fault.harm.of(str(fault)) for fault in walk.step(Event(FINISHED, minutes=2))]
        calls = commands.log(walk.azure.home)
        faults += judge.doubled(calls)
        if walk.azure.read_state().list_without_primary():
            faults.append(Harm.DEAD_END.of("the group still has no primary"))
        return Cancelled(first.code == -signal.SIGKILL, faults)
