"""Read the commands of a page, and type them into a shell as its reader would."""

import codecs
import os
import re
import signal
import termios
from collections.abc import Mapping
from itertools import pairwise
from pathlib import Path

from manual import screens
from support import launcher
from support.ceremony_people import AtTerminal
from support.night import PASS

ROOT = Path(__file__).parents[2]
_BLOCK = re.compile(r"^```(\w+)\n(.*?)^```", re.DOTALL | re.MULTILINE)


def blocks_of(page: str, language: str) -> list[str]:
    text = screens.BLOCK.sub("", (ROOT / page).read_text("utf-8"))
    return [block for kind, block in _BLOCK.findall(text) if kind == language]


def commands_of(block: str) -> list[str]:
    """Return the commands of a `console` block, without prompts, comments and output."""
    lines = block.replace("\\\n", " ").splitlines()
    typed = [line.removeprefix("$ ") for line in lines if line.startswith("$ ")]
    return [" ".join(line.partition(" #")[0].split()) for line in typed]


def environment_of(home: Path) -> dict[str, str]:
    """Return the variables of a user who has only installed drengine."""
    return {
        "HOME": str(home),
        "PATH": launcher.search_path(),
        "PYTHONPATH": str(ROOT),
        "TERM": "dumb",
    }


class Shell(AtTerminal):
    """One line in bash, at a terminal. Everyone has the same passphrase."""

    program = ("bash", "-c")

    def __init__(
        self,
        environment: Mapping[str, str],
        line: str,
        folder: Path,
        answers: Mapping[str, str | list[str]] | None = None,
    ) -> None:
        answers = {"[Pp]assphrase": PASS, **(answers or {})}
        super().__init__(environment, line, answers=answers, cwd=folder)
        self.answered_at: list[int] = []
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")

    def type(self, line: str) -> None:
        self.answered_at.append(len(self.said))
        assert len(self.answered_at) < 100, f"a question is repeated:\n{self.said[:10_000]}"
        super().type(line)

    def split_at_answers(self) -> list[str]:
        """Return the output in parts, each up to the end of a line on which something was typed."""
        ends = [self.said.index("\n", position) + 1 for position in self.answered_at]
        return [self.said[start:end] for start, end in pairwise([0, *ends, len(self.said)])]

    def screen_of(self, question: str) -> str:
        """Return what was shown between the previous answer and the first one to a question."""
        return next(part for part in self.split_at_answers() if re.search(question, part))

    def _show(self, data: bytes) -> None:
        """Add output. A read can end in the middle of a character."""
        self.said += self._decoder.decode(data).replace("\r", "")

    def _open(self) -> tuple[int, int]:
        keyboard, device = super()._open()
        termios.tcsetwinsize(keyboard, (35, 100))
        return keyboard, device

    def kill(self) -> None:
        """End the command, too, and not only its shell."""
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
