"""Read the manual tasks that earlier releases recorded only as sentences."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator
from typing import Final

from drengine.model.follow_up import ALL_KNOWN, CONSUMERS

_LATE_COMMAND: Final = re.compile(r" plan sqlmi-repoint (.*?) --out late\.json")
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
