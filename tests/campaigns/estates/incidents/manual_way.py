"""The database team follows the printed procedure that reseeds a failover group, step by step."""

import re
from collections.abc import Callable, Iterator, Sequence
from subprocess import CompletedProcess
from typing import NamedTuple

from campaigns.estates.incidents.terminals import DeadEnd

RunAz = Callable[[str, Sequence[str]], CompletedProcess[str]]
"""Runs a command, and repeats it once unless it passes or ends with one of the expected codes."""

_STEP = re.compile(r"(?m)^\d+\. (.*)\n((?:   .*\n)*)")
_EXPECTED_CODES = re.compile(r"Continue only if SQL refuses that with (\w+) or (\w+)")
_TEST_DATABASE = re.compile(r"the new database (\S+) must come online")
_SKIPS_NEXT = "If this test passes, skip the next two steps"
_ONLY_AFTER_FAILOVER = "If it has failed over,"
_WAITS = ("Wait an hour", "Have Microsoft support confirm")


class Step(NamedTuple):
    """A step's text, and its `az` commands."""

    text: str
    commands: list[str]


def read_steps(procedure: str) -> Iterator[Step]:
    """Yield the steps. The team's shell is in the lab already, and it confirms each deletion."""
    for text, lines in _STEP.findall(procedure):
        commands = re.findall(r"(?m)^   (?:drengine lab exec -- )?(az .*)", lines)
        yield Step(text, [f"{line} --yes" if "midb delete" in line else line for line in commands])


def follow_procedure(
    procedure: str, run_az: RunAz, wait: Callable[[int], None], *, has_failed_over: bool
) -> None:
    """Carry out each step. Stop early only if the databases come online after all.

    Parameters:
        wait: lets so many minutes pass.
        has_failed_over: what the team's own records show.
    """
    steps = read_steps(procedure)
    for step in steps:
        if step.text.startswith(_ONLY_AFTER_FAILOVER) and not has_failed_over:
            continue
        if step.text.startswith(_WAITS):
            wait(60)
        elif _SKIPS_NEXT in step.text:
            if run_az(step.commands[0], ()).returncode == 0:
                next(steps)
                next(steps)
        elif expected := _EXPECTED_CODES.search(step.text):
            ended = run_az(step.commands[0], expected.groups())
            if ended.returncode == 0:
                return
            if not any(code in ended.stderr for code in expected.groups()):
                raise DeadEnd(f"the manual reseeding gets no proof: {ended.stderr}")
        else:
            _carry_out(step, run_az)


def _carry_out(step: Step, run_az: RunAz) -> None:
    printed = ""
    for command in step.commands:
        ended = run_az(command, ())
        if ended.returncode:
            raise DeadEnd(f"a command of the manual reseeding fails: {command}: {ended.stderr}")
        printed += ended.stdout
    test_database = _TEST_DATABASE.search(step.text)
    if test_database and not re.search(rf"{test_database[1]} +Online", printed):
        raise DeadEnd(f"the test database isn't online: {printed}")
