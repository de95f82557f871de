"""Describe what a run has already changed, for the rules of a gate that asks again."""

from dataclasses import dataclass, field

from drengine.common.canonical_json import JsonObject


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnStep:
    """A step whose action changes something.

    Attributes:
        values: its `with`, resolved; empty if it hasn't begun.
        is_done: whether it has succeeded, even if it found nothing to do.
        has_acted: whether a request of its own may have had an effect.
    """

    action: str
    values: JsonObject = field(default_factory=dict)
    is_done: bool = False
    has_acted: bool = False


@dataclass(frozen=True, slots=True)
class OwnWork:
    """The changing steps of a run and its child runs, except those that it doesn't need.

    Steps are known by their action, so this holds for any runbook and any frozen plan.
    """

    steps: tuple[OwnStep, ...] = ()

    def steps_with(self, action: str) -> list[OwnStep]:
        """Return the steps that have this action."""
        return [step for step in self.steps if step.action == action]

    def has_finished(self, action: str) -> bool:
        """Whether the run has steps with this action, and all of them are done.

        While one is left, or may be sent again, a warning about what it would do is still true.
        """
        steps = self.steps_with(action)
        return bool(steps) and all(step.is_done for step in steps)

    def has_acted(self, action: str) -> bool:
        """Whether a request of this action may have had an effect, even if its step isn't done."""
        return any(step.has_acted for step in self.steps_with(action))
