"""Mark a run that someone drove with a kit, but without an operator's admitted key."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from drengine.model.first_record import RecordedOperator
from drengine.shell import command

UNVERIFIED: Final = "unverified_operator"
"""The member of record 0, `run.opened` or a gate's request that has an `UnverifiedOperator`."""

SECOND_PERSON: Final = "second_person"
"""The member of a gate's request which says that one of its two approvals needs no role."""

TWO_PEOPLE: Final = 2
"""How many admitted people must approve a gate to confirm an unverified person."""

NOT_INDEPENDENT: Final = (
    "Independence is not shown: someone started or continued the run without an admitted"
    " operator's key, and could be one of its approvers."
)


@dataclass(frozen=True, slots=True)
class UnverifiedOperator:
    """Someone who drives a run with a kit, but without an admitted operator's key.

    That person could be one of the approvers, so the next gate needs a second admitted person.
    The person states `name` and `keyid` themselves; `keyid` is empty if they have no key.
    """

    name: str
    keyid: str = ""

    def to_json(self) -> RecordedOperator:
        """Return the operator as a record has it."""
        return {"name": self.name, "keyid": self.keyid}


@dataclass(frozen=True, slots=True)
class UnverifiedMark:
    """The record at which an unverified operator began to drive a run.

    `holder` is the value of `RunState.holder` at that record.
    """

    operator: UnverifiedOperator
    seq: int
    holder: str


def unverified_operator(body: Mapping[str, Any]) -> UnverifiedOperator | None:
    """Return the unverified operator that the body of a record names; None if it names none."""
    mark = body.get(UNVERIFIED)
    if not isinstance(mark, Mapping):
        return None
    return UnverifiedOperator(str(mark.get("name", "")), str(mark.get("keyid", "")))


def how_to_sign(run: str, name: str) -> str:
    """Return how the journal of an unverified person's run gets an operator's signature."""
    give_role = command("drengine people --role {}", f"{name}=operator")
    return (
        f"An owner admits {name} with 'drengine people', and gives the role: '{give_role}'. Then"
        f" {name} runs: {command('drengine journal copy {}', run)}"
    )
