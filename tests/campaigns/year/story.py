"""The year 2026 of a team: Olga and Omar operate, Ines approves, and a runner checks.

Each has a state directory of their own, and they share only the kit. The runner keeps nothing from
one day to the next. The lab's clock moves only while a command waits, or to the next date here.
"""

import json
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from pathlib import Path

from replay.promised.program import ROOT, Program
from support import kits
from support.checked_estate import Estate, checked_estate

from drengine.common.ids import run_id_of
from drengine.lab import commands
from drengine.lab.blob import content
from drengine.lab.clock import LabHomeClock
from drengine.lab.spec import EstateSpec, InstanceSpec, KeySpec
from drengine.lab.store import Store

YEAR = 2026
WAITS, HAS_FINDINGS, ROLLED_BACK = 5, 10, 11
FULL_STORAGE = "02-20"
_CALENDAR = [f"{date(YEAR, 1, 1) + timedelta(number):%m-%d}" for number in range(365)]
EVERY_DAY = [day for day in _CALENDAR if not "08-03" <= day <= "08-11"]  # the runner is broken
FEW_DAYS = [FULL_STORAGE, "03-05", "04-01", "04-14", "06-30"]
_INSTANCE = InstanceSpec("mi", "westeurope", ("sales",), "tde")
_ESTATE = EstateSpec(
    keys=(KeySpec("tde"),), purge_protection=True, groups=(), standalone=(_INSTANCE,)
)


def ms_of(moment: str, year: int = YEAR) -> int:
    """Return the time of `MM-DD HH:MM` in the year. See `LabHomeClock.skip_waits` for the 500."""
    whole = datetime.fromisoformat(f"{year}-{moment}").replace(tzinfo=UTC)
    return int(whole.timestamp()) * 1000 + 500


@dataclass
class Played:
    """An event as the people lived it: its runs, and the lab's time before and after it."""

    runs: list[str]
    began_ms: int
    ended_ms: int = 0


class Year:
    """The team, and what it has done so far."""

    def __init__(self, estate: Estate, program: Program) -> None:
        self.estate, self.program = estate, program
        self.folder, self.lab = estate.kit.folder, estate.kit.lab
        self.clock = LabHomeClock(self.lab / "clock.json")
        self.number, self.days_left = YEAR, []
        self.checks: dict[str, dict] = {}
        self.events: dict[str, Played] = {}

    def environment(self, person: str) -> dict[str, str]:
        home = {"DRENGINE_HOME": str(self.estate.kit.home(person).folder)}
        return home | (self.job_key if person == "runner" else {})

    @property
    def job_key(self) -> dict[str, str]:
        return {name: self.estate.environment[name] for name in ("DRENGINE_JOB_KEY_REF", "JOB_KEY")}

    def say(self, person: str, *words: object, codes=(0,), program: Program | None = None):
        """Run a command on a person's machine, and return its JSON."""
        program = program or self.program
        said, code = program.call(*words, "-o", "json", env=self.environment(person))
        assert code in codes, f"{person}: {words} ended with {code}: {said[:3000]}"
        return json.loads(said)

    def join(self, machine: str, person: str) -> None:
        self.say(machine, "join", "--key", self.estate.key_file(person))

    def live_until(self, moment: str) -> None:
        """Let the runner check at 02:00 on each of its days before this time."""
        while self.days_left and f"{self.days_left[0]} 02:00" < moment:
            day = self.days_left.pop(0)
            self._move_clock(f"{day} 02:00")
            if day == FULL_STORAGE:
                fault = {"kind": "job-failed", "path": "backup", "count": 0}
                commands.add_fault(self.lab, message="The account is full.", **fault)
            self.estate.wipe()
            self.checks[f"{self.number}-{day}"] = self.say(
                "runner", "check", codes=(0, HAS_FINDINGS)
            )
            commands.clear_faults(self.lab)
        self._move_clock(moment)

    def _move_clock(self, moment: str) -> None:
        left_ms = ms_of(moment, self.number) - self.clock.now_ms()
        assert left_ms >= 0, f"the story is late for {moment}"
        commands.advance_clock(self.lab, left_ms / 1000)

    @contextmanager
    def event(self, name: str) -> Iterator[list[str]]:
        played = self.events[name] = Played([], self.clock.now_ms())
        yield played.runs
        played.ended_ms = self.clock.now_ms()

    def start(self, person: str, *planning: object) -> str:
        """Plan a run, and take it to its first gate."""
        file = self.folder / "plan.json"
        file.unlink(missing_ok=True)
        self.say(person, *planning, "--out", file, codes=(0, HAS_FINDINGS))
        self.say(person, "run", file, codes=(WAITS,))
        return run_id_of(json.loads(file.read_bytes())["digest"])

    def finish(self, person: str, run: str) -> None:
        """Let people do what the run waits for, until it ends."""
        while True:
            steps = self.say(person, "status", run)["runs"][0]["steps"]
            waiting = [step for step in steps if step["status"].startswith("awaiting")]
            if not waiting:
                return
            for step in waiting:
                if step["step"] == "restore-blob":
                    self._hold_ceremony(person, run)
                else:
                    self._approve(person, run, step)
            self.say(person, "resume", run, codes=(0, WAITS, HAS_FINDINGS, ROLLED_BACK))

    def _approve(self, person: str, run: str, step: dict) -> None:
        ines = (
            "--as",
            "ines",
            "--key",
            self.folder / "ines",
            "--role",
            step["request"]["roles"][0],
        )
        self.say(person, "approve", run, step["step"], *ines, "--yes", "--accept-failed-checks")

    def _hold_ceremony(self, person: str, run: str) -> None:
        domain = self.estate.machine.status["security_domain"]
        request, blob = self.folder / f"{run}.request", self.folder / f"{run}.blob"
        self.say(person, "request", run, "restore-blob", "--out", request)
        files = ("--sd-file", domain["file"], "--exchange-cert", request / "exchange.cer")
        keys = ("--key", domain["keys"][0], "--key", domain["keys"][1], "--keys-on-one-machine")
        self.say(person, "ceremony", "combine", *files, *keys, "--out", blob)
        self.say(person, "deliver", run, "restore-blob", blob, "--ceremony", "combine")

    def rehearse(self, person: str, copy: str) -> str:
        inputs = {"target_hsm": copy, "resource_group": self.estate.machine.status["standby_group"]}
        inputs |= {"location": "westeurope", "operator_addresses": "203.0.113.10"}
        given = [f"--input={name}={value}" for name, value in inputs.items()]
        run = self.start(person, "plan", "mhsm-rehearsal", *given, "--class", "drill")
        self.finish(person, run)
        return run

    @property
    def newest_backup(self) -> str:
        return self.checks[max(self.checks)]["backup"]["folder"]

    def damage_newest_backup(self) -> None:
        storage = self.estate.machine.status["storage"]
        name = f"{self.newest_backup}/keys-0000.bin"
        key = content.blob_key(storage["account"], storage["container"], name)
        store = Store(self.lab / "lab.db", self.clock.now_ms)
        with closing(store), store.transaction() as tx:
            (part,) = tx.get(content.BLOBS, key)["parts"]
            tx.put_blob(part["key"], bytes(part["size"]))

    @contextmanager
    def kit_down(self) -> Iterator[None]:
        root = self.estate.kit.root
        away = root.rename(root.with_name("unmounted"))
        yield
        away.rename(root)


@contextmanager
def new_year(folder: Path, number: int = YEAR) -> Iterator[Year]:
    """Start the lab on New Year's Day, with a kit that everyone has joined."""
    lab = folder / "lab"
    lab.mkdir(parents=True)
    LabHomeClock(lab / "clock.json").set(now_ms=ms_of("01-01 00:00", number))
    status = commands.up(lab, estate=_ESTATE, skips_waits=True, ends_with_caller=True)
    try:
        with checked_estate(lab, status, folder) as estate:
            estate.kit.change(lambda old: kits.with_person(old, "omar", "operator"))
            estate.enroll_custodians()
            shutil.rmtree(estate.kit.home("olga").folder)
            shared = {
                name: value for name, value in estate.environment.items() if "JOB_KEY" not in name
            }
            shared["DRENGINE_AUTH"] = "environment"
            with closing(Program(ROOT, folder, shared)) as program:
                year = Year(estate, program)
                for person in ("olga", "omar", "ines"):
                    year.join(person, person)
                yield year
    finally:
        commands.down(lab)


def play(year: Year, days: list[str], number: int = YEAR) -> None:
    """Play a year with a check on each of `days`, and stop in January of the next one."""
    year.number, year.days_left = number, list(days)
    year.live_until("03-05 09:00")
    year.damage_newest_backup()
    with year.event("failed rehearsal") as runs:
        runs.append(year.rehearse("olga", f"first-{number}"))
    found_in = ("--run", runs[0])
    add = ("actions", "add")
    year.say("olga", *add, "Scan the backups", "--owner=olga", f"--due={number}-03-20", *found_in)
    again = year.say(
        "olga", *add, "Rehearse again", "--owner=omar", f"--due={number}-04-30", *found_in
    )

    year.live_until("04-14 09:00")
    with year.event("passed rehearsal") as runs:
        runs.append(year.rehearse("omar", f"second-{number}"))
    year.say("omar", "actions", "close", again["actions"][-1]["id"], "--note", "It passed.")

    year.live_until("06-30 23:00")
    commands.disaster(year.lab, "key-disabled", "tde")
    year.live_until("06-30 23:40")
    with year.event("incident") as runs:
        runs.append(year.start("olga", "recover"))
        year.say("olga", "cancel", runs[0], "--reason", "Omar takes over.")
        year.live_until("07-01 00:10")
        runs.append(year.start("omar", "recover"))
        year.finish("omar", runs[1])

    year.live_until("09-10 09:00")
    with year.kit_down():
        year.say(
            "omar", *add, "=Alert on disabled keys", "--owner=omar", f"--due={number + 1}-06-30"
        )
    year.say("omar", "actions", "list")

    year.live_until("12-31 23:00")
    commands.advance_clock(year.lab, timedelta(days=4).total_seconds())
