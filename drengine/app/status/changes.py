"""List the changes that a run leaves in Azure."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from drengine.app.status.view import RunView, step_name
from drengine.evidence.facts.purpose import CREATES_HSM
from drengine.model.ids import RunId
from drengine.model.run import Effect, RunState

_EFFECT_WORDS: Final = {
    Effect.TOOK_EFFECT: "it was done",
    Effect.IN_FLIGHT: "its request was sent, and may still be at work",
    Effect.NONE: "a part of it, or an earlier attempt, may have been done",
}


@dataclass(frozen=True, slots=True)
class Left:
    """A step that had an effect, or may have had one, and was not undone."""

    run: RunId
    step: str
    title: str
    effect: Effect

    def __str__(self) -> str:
        """Return the change as one line of text."""
        name = step_name(self.run, self.step)
        title = f" ({self.title})" if self.title else ""
        return f"{name}{title}: {_EFFECT_WORDS[self.effect]}"

    def to_json(self) -> dict[str, str]:
        """Return the change as a JSON object."""
        effect = str(self.effect) or "may have had"
        return {"run": self.run, "step": self.step, "title": self.title, "effect": effect}


def left_by(view: RunView, top: RunId) -> list[Left]:
    """Return the changes that a run and its child runs leave in Azure, the oldest first."""
    return [
        Left(run, step.id, _change_title(view, state, step.id), step.effect)
        for run, state in view.states.items()
        if run == top or run.startswith(f"{top}/")
        for step in state.steps.values()
        if step.may_have_changed and step.id not in state.clean_up
    ]


def _change_title(view: RunView, state: RunState, step: str) -> str:
    """Return the title of a step, followed by the name of the HSM if the step creates one."""
    definition = view.runbook_step(state, step)
    target = state.first_record["inputs"].get("target_hsm")
    if definition is None:
        return ""
    # Whoever has to clean up needs the HSM's name more than the title.
    if definition.action in CREATES_HSM and isinstance(target, str):
        return f"{definition.title}: {target}"
    return definition.title
