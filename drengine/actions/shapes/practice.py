"""Declare the disposable managed instance of a practice: `practice.instance`."""

from typing import TypedDict

from drengine.actions.shapes.groups import PlannedGroup


class PlannedPractice(TypedDict):
    """The managed instance that a practice encrypts.

    Attributes:
        group: the instance as a group with one member, before it has a database or a key.
        cost_notice: what purge protection costs; the gate's question begins with it.
        ending: what happens to both HSMs at the end, for the same question.
    """

    group: PlannedGroup
    cost_notice: str
    ending: str


class PracticeObjections(TypedDict):
    """Why a practice may not change its managed instance now.

    Attributes:
        reasons: empty if it may.
    """

    name: str
    reasons: list[str]
    advice: str
