"""Play a story from `init` to the days after, and collect what the lab contradicts."""

from __future__ import annotations

import json
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from campaigns.estates.incidents import judge
from campaigns.estates.incidents.azure import Azure
from campaigns.estates.incidents.journal import runbook_of
from campaigns.estates.incidents.on_call import Operator
from campaigns.estates.incidents.people import COMBINER, JOB, People
from campaigns.estates.incidents.story import BEFORE, Story, list_ingredients
from campaigns.estates.incidents.terminals import DeadEnd, Machines, Room
from campaigns.estates.protection import find_newest_backup_ms, read_protection
from campaigns.estates.truth import Truth
from drengine.lab import commands

_MAY_NOT_BE_REACHED = {"rejected-gate", "ctrl-c", "kill", "second-loss", "new-outage"}
_FORECASTS = {"deleted": "deleted", "purged": "purged", "region-lost": "region lost"}


@dataclass(slots=True)
class Played:
    """How a story ended.

    Attributes:
        runbooks: of the runs, in their order.
        happened: the ingredients that the story has reached.
        faults: what the lab's state contradicts; empty is good.
    """

    ending: str = "stopped"
    runbooks: list[str] = field(default_factory=list)
    happened: set[str] = field(default_factory=set)
    faults: list[str] = field(default_factory=list)


def play(story: Story, folder: Path, machines: Machines) -> Played:
    """Play a story in an empty folder."""
    with ExitStack() as stack:
        return _Stage(story, folder, machines, stack).play()


class _Stage:
    """One story while it is played."""

    def __init__(self, story: Story, folder: Path, machines: Machines, stack: ExitStack) -> None:
        self._story, self._folder, self._played = story, folder, Played()
        self._azure = azure = Azure(story, folder / "lab", stack)
        self._room = Room(machines, azure.clock, folder)
        stack.callback(self._room.close)
        self._room.note("\n".join([f"seed {story.seed}", *story.lines()]))
        self._people = People(story, azure, self._room, folder)
        self._operator = Operator(story, azure, self._room, self._people, stack)
        self._check: dict[str, Any] = {}
        self._last_truth, self._last_call = azure.truth(), 0
        self._backed_up = judge.materials(self._last_truth.usable)
        self._limits = judge.Limits(self._backed_up)
        self._protection: set[str] = set()
        self._written_to: set[str] = set()
        self._lost_ms = self._down_ms = self._first_call = 0
        self._ends: dict[str, tuple[Truth, int]] = {}
        self._judged: set[str] = set()
        self._room.after_turn = self._judge_turn

    def play(self) -> Played:
        played, operator = self._played, self._operator
        try:
            self._days_before()
            self._night()
            self._days_after()
            played.happened |= self._story.ingredients - _MAY_NOT_BE_REACHED
            played.happened |= self._story.ingredients & operator.happened
        except DeadEnd as dead_end:
            played.faults.append(f"dead end: {dead_end}")
        played.runbooks = [runbook_of(view) for view in operator.journal.runs]
        played.faults = list(dict.fromkeys(played.faults))
        return played

    def _days_before(self) -> None:
        story, azure, people = self._story, self._azure, self._people
        people.adopt()
        changes = {
            "key-rotated": azure.rotate_key,
            "consumer-added": azure.add_instance,
            "consumer-stopped": azure.stop_instance,
            "consumer-removed": azure.remove_disks,
            "people-changed": people.replace_approver,
        }
        if not story.ingredients.isdisjoint(list_ingredients(BEFORE)):
            self._daily_check()
            azure.wait(minutes=5)
        for name, change in changes.items():
            if name in story:
                change()
        azure.skip_days(1)
        if "check-missed" not in story:
            self._daily_check()
        azure.wait(minutes=30)

    def _night(self) -> None:
        story, azure, operator, kit = self._story, self._azure, self._operator, self._people.kit
        self._protection = read_protection(azure.home, azure.spec.source_hsm)
        self._lose(story.loss)
        if "forced-failover" in story:
            azure.wait(minutes=story.chance("failover").choice((1, 12)))
            azure.force_failover()
            self._written_to |= judge.taking_writes(azure.truth())
        azure.wait(
            minutes=50 if "noticed-late" in story else story.chance("noticed").choice((2, 11))
        )
        if "kit-down" in story:
            kit.rename(self._folder / "kit-away")
        operator.leaves_follow_up = "new-outage" in story
        operator.sit_down()
        operator.recover()
        self._judge_runs()
        if "kit-down" in story:
            (self._folder / "kit-away").rename(kit)
            self._room.note("the kit is back")
            if "going home" not in operator.happened:
                operator.recover()
        if "going home" in operator.happened:
            self._new_outage()
        self._judge_ending()
        self._judge_forecast()

    def _new_outage(self) -> None:
        """Disable a key days later. No one will approve the follow-up while that outage lasts."""
        azure, operator = self._azure, self._operator
        azure.skip_days(3)
        working = {user.name for user in judge.consumers(azure.truth()) if user.has_key}
        if working:
            self._played.happened.add("new-outage")
            self._lose("key-disabled")
            azure.wait(minutes=15)
        operator.outage = lambda: [
            user.name for user in azure.truth().users if user.name in working and not user.has_key
        ]
        operator.recover()
        operator.outage = list

    def _days_after(self) -> None:
        story, azure = self._story, self._azure
        azure.skip_days(1)
        if self._played.ending == "protected":
            self._played.faults += judge.false_protection(azure.truth(), missing=())
        if "daily-check" in story:
            self._daily_check()
            self._compare_displays(self._check)
        if "second-loss" in story and self._played.ending == "protected":
            self._played.happened.add("second-loss")
            self._protection = read_protection(azure.home, azure.serving_hsm())
            self._lose("deleted")
            azure.wait(minutes=5)
            self._operator.recover()
            self._judge_ending()

    def _daily_check(self) -> None:
        azure, began_ms = self._azure, self._azure.clock.now_ms()
        self._check = self._people.check()
        truth, hsm = azure.truth(), azure.serving_hsm()
        self._played.faults += judge.false_readiness(self._check, truth, hsm)
        if find_newest_backup_ms(azure.home, hsm) >= began_ms - 1000:
            self._backed_up |= judge.materials(truth.usable)
        elif self._check.get("ready"):
            self._played.faults.append(f"the check says ready, but has not backed up {hsm}")

    def _lose(self, loss: str) -> None:
        azure = self._azure
        self._judge_runs()
        hsm, before = azure.serving_hsm(), azure.truth()
        self._room.note(f"{hsm}: {loss}")
        azure.lose(loss)
        self._lost_ms, self._first_call = azure.clock.now_ms(), self._last_call
        self._operator.terminals.clear()
        self._last_truth, self._written_to = azure.truth(), judge.taking_writes(before)
        is_region_lost = loss == "region-lost"
        is_gone = loss == "purged" or (is_region_lost and not azure.spec.second_region)
        kept = judge.materials(key for key in before.usable if not (is_gone and key[0] == hsm))
        refuses = azure.settings["storage_without_old_key"] == "refuse"
        self._limits = judge.Limits(
            surviving=self._backed_up | kept,
            blocked_names=self._limits.blocked_names | {hsm}
            if is_region_lost
            else self._limits.blocked_names,
            bound_to_name=frozenset(one.name for one in azure.spec.storage_accounts if refuses),
        )

    def _judge_turn(self) -> None:
        """Compare the lab with how it was at the last turn, and look at new approvals."""
        azure, faults, journal = self._azure, self._played.faults, self._operator.journal
        truth, calls = azure.truth(), commands.log(azure.home, self._last_call)
        effects = {call["effect"] for call in calls}
        faults += judge.destroyed(self._last_truth, truth, effects, self._written_to)
        self._written_to |= judge.taking_writes(truth)
        self._last_truth, self._last_call = truth, calls[-1]["seq"] if calls else self._last_call
        if judge.needlessly_down(truth):
            self._down_ms = azure.clock.now_ms()
        journal.read()
        people, starter = self._people, self._operator.person
        while journal.passed:
            faults += judge.wrong_signers(
                journal.passed.pop(), people.signed, people.admitted, starter
            )
        for view in journal.runs:
            if view.root.status.is_over:
                self._ends.setdefault(view.root_run, (truth, self._down_ms - self._lost_ms))

    def _judge_runs(self) -> None:
        """Judge the verdicts of the runs that have ended, and what they have sent."""
        faults, operator = self._played.faults, self._operator
        calls, teams = commands.log(self._azure.home, self._first_call), self._azure.teams
        faults += judge.doubled(call for call in calls if call["principal"] != teams.principal)
        for run in (view.root_run for view in operator.journal.recoveries):
            if run in self._ends and run not in self._judged:
                self._judged.add(run)
                evidence = self._folder / f"evidence-{run}"
                self._people.do(operator.machine, "report", run, "--out", evidence)
                facts = json.loads((evidence / "facts.json").read_bytes())
                faults += judge.false_verdict(facts, *self._ends[run])
                faults += judge.wrong_start(facts, self._lost_ms)

    def _judge_ending(self) -> None:
        azure, played, operator = self._azure, self._played, self._operator
        self._judge_runs()
        truth = azure.truth()
        played.faults += judge.false_counts(operator.terminal.text, truth)
        calls = commands.log(azure.home, self._first_call)
        # A second outage is an incident of its own, whose result doesn't repeat the first one's.
        screens = "\n".join(terminal.text for terminal in operator.terminals)
        played.faults += judge.hidden_losses(calls, screens)
        if not operator.journal.runs and not judge.out_of_service(truth):
            played.ending = "repaired without a run"
        elif operator.is_protected():
            played.ending = "protected"
            played.faults += judge.false_protection(truth, self._missing_protection())
        else:
            lost = filter(self._limits.is_lost_for_good, judge.out_of_service(truth))
            names = ", ".join(user.name for user in lost)
            played.ending = f"not protected; lost for good: {names or 'nothing'}"
            said = f"{operator.terminal.text} {json.dumps(operator.tasks())}"
            played.faults += judge.dead_end(truth, self._limits, said)
        self._compare_displays()

    def _missing_protection(self) -> set[str]:
        azure, hsm = self._azure, self._azure.serving_hsm()
        missing = self._protection - read_protection(azure.home, hsm)
        if hsm.endswith("-standby"):  # it serves from its own region
            missing = {what for what in missing if not what.startswith("region ")}
        if (
            self._story.loss in _FORECASTS
            and find_newest_backup_ms(azure.home, hsm) < self._lost_ms
        ):
            missing.add("a backup from after the loss")
        return missing

    def _compare_displays(self, check: dict[str, Any] | None = None) -> None:
        """Compare the newest incident on the operator's machine, on an approver's, and in a check."""
        people, operator = self._people, self._operator
        here = operator.status().get("incidents")
        if here == [] and operator.journal.recoveries:
            self._played.faults.append("status lists no incident")
        if not here:  # older versions have no such list
            return
        incident = max(here, key=lambda one: one["created_ms"])

        def same(document: dict[str, Any]) -> dict[str, Any]:
            listed = (
                one for one in document["incidents"] if one["incident"] == incident["incident"]
            )
            return next(listed, {})

        displays = {
            "status": incident,
            "an approver's status": same(people.ask(COMBINER, "status")),
        }
        if check and same(check):
            displays[f"the {JOB}'s check"] = same(check)
        tasks = [task for task in operator.tasks() if task["run"] in incident["runs"]]
        screen = "" if check else operator.terminal.text
        self._played.faults += judge.disagreements(screen, displays, len(tasks))
        if (incident["state"] == "protected") != (self._played.ending == "protected"):
            self._played.faults.append(f"status says '{incident['state']}', but not of the run")

    def _judge_forecast(self) -> None:
        story, runs = self._story, self._operator.journal.runs
        changes = {"forced-failover", "new-outage"}
        if "check-missed" in story:
            changes |= set(list_ingredients(BEFORE)) - {"check-missed"}
        if story.loss not in _FORECASTS or not runs or not story.ingredients.isdisjoint(changes):
            return
        rows = (self._check.get("what_if") or {}).get("losses", ())
        row = next((row for row in rows if row["loss"] == _FORECASTS[story.loss]), None)
        if row is None:
            self._played.faults.append(f"the check has no forecast for the loss '{story.loss}'")
        else:
            truth = self._azure.truth()
            self._played.faults += judge.wrong_forecast(row, runbook_of(runs[0]), truth)
