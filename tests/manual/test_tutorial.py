"""The commands of the tutorial and the README, typed into a shell, protect and recover an HSM."""

from __future__ import annotations

import json
import re
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from manual.examples import Shell, blocks_of, commands_of, environment_of
from support.ceremony_people import WORDS
from support.night import ROLES

from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

DEFINITIONS, PROTECT, LOSE, APPROVE, CEREMONY, END = blocks_of("docs/tutorial.md", "sh")
README_COMMANDS = [
    line for block in blocks_of("README.md", "console") for line in commands_of(block)
]
STUCK_SECONDS = 150
ROUTINE_ANSWERS = {
    "optional": "",
    "Do you agree": "y",
    "Where do you keep": "in the safe",
    "Sign these changes": "y",
    "Start option 1": "y",
    "Approve as": "y",
    "Keep waiting": "n",
    "Name of the witness": "olga",
    "Continue anyway": "y",
    r"Use it\?": "y",
    "Open your share for": "y",
}


class Reader:
    """Someone who follows the tutorial, and answers the questions as it says."""

    def __init__(self, home: Path, stack: ExitStack) -> None:
        self.lab = home / ".local/share/drengine-lab"
        self.folder = home / "tutorial"
        self.folder.mkdir()
        self._home, self._stack = home, stack

    def start(self, line: str, answers=None) -> Shell:
        answers = ROUTINE_ANSWERS | (answers or {})
        shell = Shell(environment_of(self._home), DEFINITIONS + line, self.folder, answers)
        self._stack.callback(lambda: print(f"$ {line}\n{shell.said}"))
        return self._stack.enter_context(shell)

    def type(self, line: str, answers=None, exit_codes=(0,)) -> str:
        shell = self.start(line, answers)
        assert shell.finish() in exit_codes, shell.said
        return shell.said

    def protect(self) -> None:
        up, init, *joins, people, check = PROTECT.splitlines()
        self.type(up)
        self._stack.callback(commands.down, self.lab)
        self.type(init)
        codes = [re.findall(WORDS, self.type(join))[-1] for join in joins]
        code_by_name = dict(zip(("ines", "ada", "ben"), codes, strict=True))
        owner = self.start(people)
        for _ in joins:
            name = owner.expect(r"(\w+) wants to join")
            owner.expect(r"[^\n]*: $")
            owner.type(code_by_name[name])
            owner.expect(r"Roles[^\n]*: $")
            owner.type(ROLES if name == "ines" else "")
        assert owner.finish() == 0, owner.said
        self.type(check, exit_codes=(10,))

    def recover(self) -> Shell:
        *lose, recover = LOSE.splitlines()
        for line in lose:
            self.type(line)
        operator = self.start(recover)
        blob_words, answered = "", 0
        commands.set_clock(self.lab, speed=120)  # sooner than a reader would get there
        screen, changed = "", time.monotonic()
        while operator.keep_reading():
            if screen != operator.said:
                screen, changed = operator.said, time.monotonic()
            exchange_words = re.findall(rf"to the combiner:\s+{WORDS}", operator.said)
            asked = len(re.findall(r"Waiting for [^:]*\bines\b", operator.said))
            if exchange_words and not blob_words:
                blob_words = self._hold_ceremony(exchange_words[-1])
            elif asked > answered:
                answered = asked
                self.type(APPROVE, {"blob's words": blob_words, "To approve anyway": "approve"})
            else:
                assert time.monotonic() - changed < STUCK_SECONDS, screen
                continue
            changed = time.monotonic()
        return operator

    def _hold_ceremony(self, exchange_words: str) -> str:
        commands.set_clock(self.lab, speed=1)
        combine, *contributions = CEREMONY.splitlines()
        combiner = self.start(combine, {"the operator reads aloud": exchange_words})
        code = combiner.expect(rf"to the custodians:\s+{WORDS}")
        for line in contributions:
            self.type(line, {"the combiner reads aloud": code})
        blob_words = combiner.expect(rf"of the upload:\s+{WORDS}")
        assert combiner.finish() == 0, combiner.said
        commands.set_clock(self.lab, speed=120)
        return blob_words


def test_a_reader_protects_an_hsm_and_rebuilds_it(tmp_path):
    with ExitStack() as stack:
        reader = Reader(tmp_path, stack)
        reader.protect()
        in_tutorial = {f"drengine {word}" for word in ("recover", "approve", "ceremony")}
        assert in_tutorial < set(README_COMMANDS)
        for line in README_COMMANDS:
            if line.startswith("drengine") and line not in in_tutorial:
                typed = line.replace("KIT", "$LAB/kit").replace("NAME", "contoso--hsm")
                reader.type(f"drengine lab exec -- {typed}")

        operator = reader.recover()

        assert operator.finish() == 0
        status = reader.type("olga status -o json 2>/dev/null")
        (incident,) = json.loads(status)["incidents"]
        assert incident["state"] == "protected"
        check, down = END.splitlines()
        reader.type(check, exit_codes=(10,))
        reader.type(down)
