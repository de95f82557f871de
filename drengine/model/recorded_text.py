"""Read the few facts that journals have only as sentences.

A released version may have written the journal, so these patterns must keep matching. Code that
needs a new fact records it as data. The gaps of inventories are read in `key_users.py`.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from drengine.model.fail_back import SET_PRIMARY
from drengine.model.follow_up import ALL_KNOWN, CONSUMERS

_LATE_COMMAND: Final = re.compile(r" plan sqlmi-repoint (.*?) --out late\.json")
_INACCESSIBLE: Final = re.compile(r"T02: \d+ (databases? \w+ inaccessible|instances? ha)")
_CONSUMER: Final = re.compile(r"owner of (?:the [^:]* )?([^: ]+): ")
_KINDS_BY_WORDS: Final = {
    "az lock create": {"locks"},
    "az monitor diagnostic-settings create": {"diagnostics"},
    "az network private-endpoint create": {"endpoints"},
    "firewall as the network step": {"firewall"},
    "and wait for the seeding": {"failover-groups"},
    "again; its secondary must be": {"failover-groups"},
    "az sql midb ltr-policy set": {"retention"},
    "to its second region again": {"regions"},
    "what Azure loses then": {"failover-groups", ALL_KNOWN},
    "drengine plan consumers-repoint": {CONSUMERS},
    ": give it its key: ": {CONSUMERS},
    ": it is not switched: ": {CONSUMERS},
    ", after a loss: ": {CONSUMERS},
    " will do, and the new one is in ": {CONSUMERS},
}
"""Words in a task -> the kinds that a follow-up must compare to close it."""


def kinds_by_words(task: str) -> set[str]:
    """Return the kinds of resources that a manual task is about, judging by its text.

    This is for tasks for which an earlier release, or the runbook, has recorded no kind.
    """
    return {kind for words, kinds in _KINDS_BY_WORDS.items() if words in task for kind in kinds}


def late_inputs(tasks: Iterable[str]) -> Iterator[dict[str, str]]:
    """Yield the inputs of each `sqlmi-repoint` plan that a run's manual tasks ask for.

    Such a plan switches the instances that were found too late for the run.
    """
    for match in filter(None, map(_LATE_COMMAND.search, tasks)):
        yield dict(word.split("=", 1) for word in shlex.split(match[1]) if "=" in word)


def lacks_printed_outputs(error: Mapping[str, object] | None) -> bool:
    """Return whether a step failed because its command didn't print a declared output."""
    return error is not None and "outputs: not printed: " in str(error.get("message"))


def advises_resolve(error: Mapping[str, object] | None) -> bool:
    """Return whether the hint of a step's error says to use `drengine resolve`."""
    return error is not None and "drengine resolve " in str(error.get("hint"))


def is_about_missing_key(task: str, consumer: str = "") -> bool:
    """Return whether a manual task is about a consumer that a run left without its key.

    Parameters:
        consumer: if given, the task must be about this one, such as "the storage account files".
    """
    return task.startswith("owner of ") and f"{consumer} has no key: " in task


def consumer_of(task: str) -> str:
    """Return the name of the consumer whose owner has a manual task; empty for other tasks."""
    match = _CONSUMER.match(task)
    return match[1] if match else ""


def repeats_failed_switch(task: str) -> bool:
    """Return whether a manual task merely points to the task of a consumer's failed switch.

    The comparison with the inventory writes such a task if a child run couldn't switch the
    consumer.
    """
    return "this run tried and failed; " in task


def is_about_retention(not_checked: str) -> bool:
    """Return whether a sentence about what was not compared concerns the retention of backups."""
    return "retention" in not_checked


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
