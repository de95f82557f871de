"""Read the few facts that journals have only as sentences.

A released version may have written the journal, so these patterns must keep matching. Code that
needs a new fact records it as data. The gaps of inventories are read in `key_users.py`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from drengine.model.fail_back import SET_PRIMARY

_INACCESSIBLE: Final = re.compile(r"T02: \d+ (databases? \w+ inaccessible|instances? ha)")


def lacks_printed_outputs(error: Mapping[str, object] | None) -> bool:
    """Return whether a step failed because its command didn't print a declared output."""
    return error is not None and "outputs: not printed: " in str(error.get("message"))


def advises_resolve(error: Mapping[str, object] | None) -> bool:
    """Return whether the hint of a step's error says to use `drengine resolve`."""
    return error is not None and "drengine resolve " in str(error.get("hint"))


def is_fail_back(advice: str) -> bool:
    """Return whether a finding's advice, or an error's hint, is the command that fails back."""
    return advice.startswith(SET_PRIMARY)


def is_role_assignment(line: str) -> bool:
    """Return whether a line of an error's hint is the command that assigns a role on an HSM."""
    return line.startswith("az keyvault role assignment create ")


FOR_SOMEONE_WITH: Final = "for someone who has the permission"


def is_delegated(line: str) -> bool:
    """Return whether a line of an error's hint is an az command for someone else to run.

    Such a command is offered if the operator lacks the permission for it.
    """
    return line.startswith("az ") and f"# {FOR_SOMEONE_WITH} " in line


def is_standing_refusal(reason: str) -> bool:
    """Return whether a cancel's reason says that a gate refused the run's standing approval.

    A standing approval is signed in advance. The caller must check that the engine wrote the
    reason.
    """
    return reason.startswith("refused at ")


def needs_state_directory(hint: str, run: str) -> bool:
    """Return whether an error's hint works only with the state directory that has the run.

    That is assumed if it names the run, as `drengine resume RUN` does, or `drengine ready`.
    """
    return run in hint or "drengine ready" in hint


def unchecked_result(finding: str) -> str:
    """Return "the command wrote: …" from the finding of a command step that has no `check`.

    The result is empty for any other finding.
    """
    before, _, result = finding.partition("nothing checks it; ")
    return "" if before else result


def counts_inaccessible(warning: str) -> bool:
    """Return whether a warning is the count of inaccessible databases that each step repeats."""
    return _INACCESSIBLE.match(warning) is not None


def is_routine_event(kind: str, text: str) -> bool:
    """Return whether something that was recorded like a deviation tells a reader nothing new."""
    if kind == "note" and " of the requests that led to the next " in text:
        return True  # it only keeps what didn't fit into one record
    if kind == "run stopped" and ": child run is " in text:
        return True  # the child's own stop is shown
    return "DR-W001 the run waits for people" in text  # as planned
