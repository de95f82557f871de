"""The operator of a walk, who checks after each event, and sometimes recovers."""

import re
import shutil
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path
from typing import Any

from support.night import PASS
from support.webhook import SECRET
from support.without_kit import usual_answers

from campaigns.estates.incidents.journal import Journal, runbook_of
from campaigns.estates.incidents.terminals import Answer as Typed
from campaigns.estates.incidents.terminals import DeadEnd, Room, Terminal
from campaigns.estates.teams import Teams
from campaigns.walks.azure import Azure
from campaigns.walks.judge import Answer, Look, Team, list_outages, unnamed_on_screen
from campaigns.walks.results import Printed
from campaigns.walks.route import GROUP, HSM, NORTH, WEST
from drengine.lab import commands
from drengine.lab.spec import MAIN
from drengine.runs.status.view import RunView

OPERATOR, APPROVERS, _JOB = "olga", ("ines", "ivan"), "alarm-job"
_LOST_PRIMARY = "sqlmi-lost-primary"
_HAS_TIMED_OUT = "PlannedFailoverTimedOut"
_NEXT_RUN = "Next run: Restore the protection"
_ROLES = "incident-commander,security-officer,hsm-administrator,database-owner"
_SIGN = ("--passphrase", "env:PASS")
_OFFER = r"\[y/N\]|Yes starts"
_IS_REGION_LOST = r"(?i)region lost|lost, too|Are its instances in|lost for longer(?!.*Yes starts)"
_READING_SECONDS = 45
"""How long a person stays at a question, or at a waiting run, until it names each outage."""
_STEP_MS = 60_000
_PATIENCE_MS = 30 * 60_000
"""A run that gets nowhere for so long waits for a repair by people, and nobody comes."""


class Operator:
    """Works on one machine, in a folder with the security domain's file."""

    def __init__(self, azure: Azure, room: Room, folder: Path, stack: ExitStack) -> None:
        self.team = Team()
        self._azure, self._room, self._folder = azure, room, folder
        self._journal = Journal(self._machine(OPERATOR) / "home", stack)
        self._has_declined = self._is_at_loss = False
        self.principal: str = azure.lab["object_id"]
        self._accounts: dict[str, Mapping[str, str]] = {}
        shutil.copy(azure.lab["security_domain"]["file"], self._machine(OPERATOR))

    def become_reader(self) -> None:
        self.principal = self._sign_in_as_reader(OPERATOR)

    def _sign_in_as_reader(self, name: str) -> str:
        reader = Teams(self._azure.home, [MAIN], ["Reader"])
        self._accounts[name] = reader.sign_in
        return reader.principal

    def schedule_alarm(self) -> str:
        """Set up the alarm's job, with only Reader; return its principal."""
        (self._machine(_JOB) / "notify.yaml").write_text(self._room.webhook.entry)
        return self._sign_in_as_reader(_JOB)

    def start_alarm(self) -> Terminal:
        return self._start(_JOB, "scan", "--notify", "notify.yaml", "--fail-on", "outage")

    def create_kit(self) -> None:
        kit, domain = self._folder / "kit", self._azure.lab["security_domain"]["file"]
        options = ("--name", OPERATOR, "--kit", kit, "--hsm", HSM, "--sd-file", domain)
        words = self._ask(OPERATOR, "init", *options, *_SIGN)["words"]
        admissions = []
        for name in APPROVERS:
            joined = self._ask(name, "join", kit, "--words", words, "--name", name, *_SIGN)
            admissions += ["--admit", joined["code"], "--role", f"{name}={_ROLES}"]
        self._ask(OPERATOR, "people", *admissions, *_SIGN)
        self.team = Team(has_kit=True)

    def look(self) -> Look:
        """Run `scan` and `recover`, and agree to nothing. The clock stands still."""
        first_request = self._azure.count_requests()
        # The scans read the same, so they run side by side, and wait once for reads that hang.
        scan, as_json = self._start(OPERATOR, "scan"), self._start(OPERATOR, "scan", "-o", "json")
        self._room.finish(scan)
        scan_json = self._read_json("scan", as_json)
        scan_reads = self._azure.list_reads(first_request, self.principal)
        after_scans = self._azure.count_requests()
        recover_json = self._read_json("recover", self._start(OPERATOR, "recover", "-o", "json"))
        json_reads = self._azure.list_reads(after_scans, self.principal)
        (self._machine(OPERATOR) / "plan.json").unlink(missing_ok=True)
        changes = self._azure.list_changes(first_request)
        self._journal.read()
        # At a terminal, `recover` finishes the clean-up that a cancel has asked for.
        must_clean_up = any(view.rolls_back for view in self._journal.open_runs)
        recover = self._look_at_recover(after_scans)
        if not must_clean_up:
            later = self._azure.list_changes(first_request)[len(changes) :]
            # It also continues an open incident with its follow-up run, whose backup has no gate.
            if _NEXT_RUN in recover.screen:
                later = [change for change in later if not change.startswith("hsm.backup ")]
            changes = [*changes, *later]
        reads = self._azure.list_reads(after_scans, self.principal)
        scanned = Answer("scan", scan.code, scan.screen)
        return Look(
            scanned, scan_json, recover, recover_json, changes, reads, scan_reads, json_reads
        )

    def _read_json(self, command: str, terminal: Terminal) -> Answer:
        self._room.finish(terminal)
        return Answer(f"{command} -o json", terminal.code, terminal.screen, terminal.document())

    def _look_at_recover(self, first_request: int) -> Answer:
        reads = self._azure.list_reads(first_request, self.principal)
        outages = list_outages(self._azure.read_state(self.principal), reads, self.team.written_off)

        def has_read_all() -> bool:
            return not unnamed_on_screen(Answer("", 0, terminal.screen), outages)

        terminal = self._start_recover({**self._state_facts(), _OFFER: self._decline})
        self._await_pause(terminal)
        self._room.until(lambda: not terminal.is_running or has_read_all(), _READING_SECONDS)
        self._interrupt(terminal)
        return Answer("recover", terminal.code, terminal.screen, has_declined=self._has_declined)

    def recover(
        self, store: str, *, stops_at_gate: bool, cancels_all: bool = False
    ) -> tuple[Answer, list[Printed]]:
        """Agree to what `recover` offers, and stay until it ends, or can't get on."""
        printed: list[Printed] = []
        terminal = self._drive(store, printed, stops_at_gate=stops_at_gate)
        if _HAS_TIMED_OUT in terminal.screen:  # the next one offers to force the failover
            terminal = self._drive(store, printed, stops_at_gate=stops_at_gate)
        self._cancel_begun_runs(cancels_all=cancels_all)
        self._note_written_off()
        return Answer(terminal.title, terminal.code, terminal.screen), printed

    def list_subjects(self) -> dict[str, str]:
        """Return the id of each run about a vault or the failover group -> that name."""
        self._journal.read()
        return {
            view.root_run: GROUP
            if runbook_of(view) == _LOST_PRIMARY
            else view.root.first_record["inputs"].get("vault", "")
            for view in self._journal.runs
        }

    def _drive(self, store: str, printed: list[Printed], *, stops_at_gate: bool) -> Terminal:
        answers = self._state_facts() | {"Type continue or cancel": "continue", _OFFER: "y"}
        if not stops_at_gate:
            usual = usual_answers(self._azure.lab["security_domain"]["keys"][:2])
            deciders = cycle((OPERATOR, *APPROVERS))
            answers |= {f"^{re.escape(prompt)}": str(line) for prompt, line in usual.items()}
            answers[r"^Who\ decides"] = lambda _: next(deciders)
            answers["^Your role"] = lambda terminal: terminal.find(r"Your role \((\S+)")
        options = ["--hsm" if store == HSM else "--vault", store] if store else []
        noted = 0

        def note_screen() -> None:
            nonlocal noted
            if text := terminal.screen[noted:]:
                printed.append(Printed(text, self._azure.read_state()))
                noted = len(terminal.screen)

        terminal = self._start_recover(answers, *options)
        began_ms = self._room.clock.now_ms()
        while self._await_pause(terminal):
            note_screen()
            requests, now_ms = self._journal.requests(), self._room.clock.now_ms()
            if requests and (stops_at_gate or not self._answer_request(terminal)):
                break
            if now_ms - max(began_ms, self._journal.newest_ms) > _PATIENCE_MS:
                break
            if not requests:
                self._room.clock.move(max(terminal.wakes_ms or 0, now_ms + _STEP_MS))
            terminal.proceed()
        self._interrupt(terminal)
        note_screen()
        return terminal

    def _state_facts(self) -> dict[str, Typed]:
        """Return the true answers to the questions that come before any offer."""
        lab, lost = self._azure.lab, self._azure.read_state().lost_regions
        return {
            "Does your team have a kit": "n",
            "Which HSM is meant|When did the incident begin|Press Enter if unknown": "",
            "Folder on another host|press Enter for other ways": "",
            "(?i)passphrase": PASS,
            _IS_REGION_LOST: "y" if lost else "n",
            "^location": NORTH if WEST in lost else WEST,
            "^resource_group": lab["resource_group"],
            "^storage_identity": lab["identity"]["id"],
        }

    def _decline(self, _: Terminal) -> str:
        self._has_declined = True
        return "n"

    def _start_recover(self, answers: Mapping[str, Typed], *options: str) -> Terminal:
        """A question that has no answer here is where the operator stops."""
        self._has_declined = self._is_at_loss = False
        asked: list[str] = []

        def answer_once(typed: Typed) -> Callable[[Terminal], str | None]:
            def answer(terminal: Terminal) -> str | None:
                asked.append(terminal.prompt)
                if asked[-4:] == [terminal.prompt] * 4:  # it doesn't accept the answer
                    return give_up(terminal)
                return typed if isinstance(typed, str) else typed(terminal)

            return answer

        def give_up(terminal: Terminal) -> None:
            self._is_at_loss |= "?" in terminal.prompt or terminal.prompt.endswith(": ")

        known = {pattern: answer_once(typed) for pattern, typed in answers.items()}
        return self._start(OPERATOR, "recover", *options, answers={**known, "": give_up})

    def _await_pause(self, terminal: Terminal) -> bool:
        """Let a command work; return True if its run waits, and False if it can't go on."""

        def has_paused() -> bool:
            return not terminal.is_running or terminal.is_waiting or self._is_at_loss

        if self._azure.do_reads_hang:  # each of its searches then takes a minute
            self._room.until(has_paused)
        self._room.expect(has_paused, terminal, "go on")
        return terminal.is_running and not self._is_at_loss

    def _answer_request(self, terminal: Terminal) -> bool:
        """Have the run's first request answered; return False if nobody can. No custodian joins."""
        request = self._journal.requests()[0]

        def is_answered() -> bool:
            return request not in self._journal.requests() or not terminal.is_running

        if self.team.has_kit and request.kind != "approval":
            return False
        if self.team.has_kit:
            name = APPROVERS[len(request.approvers) % len(APPROVERS)]
            self._room.until(is_answered, seconds=0.5)  # the request is on its way
            for waiting in self._ask(name, "approve").get("waiting", ()):
                if waiting["run"] == request.run:  # another open run stays at its gate
                    self._ask(name, "approve", "--request", waiting["request"], *_SIGN)
        self._room.until(lambda: is_answered() or self._is_at_loss, seconds=30)
        return is_answered()

    def _interrupt(self, terminal: Terminal) -> None:
        if terminal.is_running:
            terminal.press_ctrl_c()
        self._room.expect(lambda: not terminal.is_running, terminal, "stop after Ctrl-C")

    def _cancel_begun_runs(self, *, cancels_all: bool) -> None:
        """Leave open only the runs that wait at their first gate, because a check resumes them."""
        self._journal.read()
        for view in self._journal.open_runs:
            if _waits_to_begin(view) and not cancels_all:
                continue
            self._ask(OPERATOR, "cancel", view.root_run, "--reason", "it can't get on", "--yes")
            self._ask(OPERATOR, "resume", view.root_run, *_SIGN)  # it may have to clean up
            if self.team.has_kit:
                self._ask(OPERATOR, "journal", "copy", view.root_run, *_SIGN)

    def _note_written_off(self) -> None:
        """Remember the instances that were silent when people approved a lost region's recovery."""
        if any("declare" in gate.step for gate in self._journal.passed):
            silent = (row.name for row in self._azure.read_state().consumers if row.is_silent)
            instances = {name for name in silent if name.startswith("mi-")}
            self.team = Team(self.team.has_kit, {*self.team.written_off, *instances})
        self._journal.passed.clear()

    def _ask(self, name: str, *words: object) -> dict[str, Any]:
        document = self._room.finish(self._start(name, *words, "-o", "json")).document()
        if words[0] in ("init", "join", "people") and "error" in document["schema"]:
            raise DeadEnd(f"the kit can't be set up: {document}")
        return document

    def _machine(self, name: str) -> Path:
        (folder := self._folder / name).mkdir(exist_ok=True)
        return folder

    def _start(
        self, name: str, *words: object, answers: Mapping[str, Typed] | None = None
    ) -> Terminal:
        folder = self._machine(name)
        environment = commands.env(self._azure.home) | {
            "HOME": str(folder),
            "DRENGINE_HOME": str(folder / "home"),
            "DRENGINE_AUTH": "environment",
            "PASS": PASS,
            "TERM": "dumb",
            "NO_COLOR": "1",
            "HOOK_SECRET": SECRET,
            **self._accounts.get(name, {}),
        }
        return self._room.start(name, words, environment, folder, answers or {})


def _waits_to_begin(view: RunView) -> bool:
    steps = [step for state in view.states.values() for step in state.steps.values()]
    gates = [step for step in steps if step.gate]
    is_unanswered = all(step.status.is_waiting and not step.gate.approvers for step in gates)
    return bool(gates) and is_unanswered and not any(step.sends for step in steps)
