"""Walk through a runbook without sending anything.

Each action records what it would send and returns placeholders, so that the exercise can reach
the last step. Facts are read as they are now, and a rule that would stop a real run only gives
a warning.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from drengine.actions.action import Action, Observer, Registry, StepContext, Verified
from drengine.actions.deliveries import NOTE, check_note
from drengine.actions.lookup.target import target_hsm
from drengine.errors import DrError, InternalError, JournalError
from drengine.model.canonical import Json, JsonObject
from drengine.model.catalogue import COMMANDS, Repeat
from drengine.model.findings import Finding, Findings, Severity, warn
from drengine.model.run import WOULD_SEND
from drengine.rules.contract import Rule, RuleContext

_NOT_CHECKED: Final = "not checked in a tabletop"
_OF_TARGET: Final = frozenset(
    {
        *("target-hsm", "target-keys", "target-access", "target-backup"),
        *("exchange-key", "restore-blob"),
    }
)
_OF_GROUPS: Final = frozenset({"group", "group-roles", "group-keys", "group-state", "roles"})
_TYPED: Final[Mapping[str, Json]] = {
    "access": {},
    "certificate": "",
    "custodians": [],
    "endpoints": 1,
    "lost_keys": [],
    "partly_lost_keys": [],
    "required": 0,
    "size": 0,
    "stable": True,
}
"""Placeholders of outputs that are no names; an empty certificate is one that does not exist."""


def talked_through(registry: Registry) -> Registry:
    """Return the same catalogue with actions that send nothing, and rules that stop nothing."""
    return replace(
        registry,
        actions={name: TalkedThrough.of(action) for name, action in registry.actions.items()},
        rules={name: _telling(rule) for name, rule in registry.rules.items()},
        observers={name: _if_there(name, each) for name, each in registry.observers.items()},
        deliveries={**dict.fromkeys(registry.deliveries, _any_file), NOTE: check_note},
        evidence={},
    )


@dataclass(frozen=True)
class TalkedThrough(Action):
    """An action that is only talked through."""

    real: Action

    @classmethod
    def of(cls, real: Action) -> TalkedThrough:
        """Return `real` as a tabletop has it: one that only reads, for the engine."""
        return cls(replace(real.spec, repeat=Repeat.READ, settle_ms=0), real)

    async def start(self, ctx: StepContext) -> JsonObject:
        """Send nothing; return what would be sent, and placeholders for the outputs."""
        return {**self._placeholders(ctx), WOULD_SEND: self._request(ctx)}

    async def verify(self, ctx: StepContext) -> Verified:
        request = str(ctx.outputs[ctx.step].get(WOULD_SEND, ""))
        text = f"talked through, nothing was sent; outside a tabletop: {request}"
        return Verified((Finding("tabletop", Severity.INFO, text),))

    def manual(self, ctx: StepContext) -> str:
        return self.real.manual(ctx)

    def _request(self, ctx: StepContext) -> str:
        spec = self.real.spec
        request = f"{spec.title}: {spec.rest}" if spec.rest else spec.title
        try:
            return f"{request}; manually: {self.real.manual(ctx)}"
        except (DrError, KeyError, TypeError, ValueError):
            return request  # its command needs what only a real run has

    def _placeholders(self, ctx: StepContext) -> dict[str, Any]:
        known: dict[str, Json] = {**_TYPED, "since": ctx.now_ms}
        if ctx.inputs.get("target_hsm"):
            known |= {"name": ctx.target.name, "uri": ctx.target.uri}
            known["location"] = str(ctx.inputs.get("location") or "")
        declared = ctx.values.get("outputs", ()) if self.spec.name in COMMANDS else ()
        return {
            name: known.get(name, f"no {name}: {ctx.step} was only talked through")
            for name in (*self.spec.outputs, *declared)
        }


def _if_there(name: str, observer: Observer) -> Observer:
    """Return an observer that does not look for what this run would have made."""

    async def observe(ctx: StepContext) -> Any:
        is_late = any(WOULD_SEND in outputs for outputs in ctx.outputs.values())
        if is_late and name in _OF_TARGET | _OF_GROUPS:
            return {"not_checked": "nothing was sent that would have made or changed it"}
        try:
            if name in _OF_TARGET and "target_hsm" in ctx.inputs and await target_hsm(ctx) is None:
                return {"not_checked": f"{ctx.target.name} does not exist"}
            return await observer(ctx)
        except (InternalError, JournalError):
            raise
        except DrError as error:
            return {"not_checked": error.message}

    return observe


def _telling(rule: Rule) -> Rule:
    """Return a rule that says what it finds and refuses nothing."""

    def check(facts: JsonObject, ctx: RuleContext) -> Findings:
        for need in rule.needs:
            if why := _unchecked(facts[need]):
                return (Finding(rule.id, Severity.INFO, f"{_NOT_CHECKED}: {why}"),)
        return tuple(
            found
            if found.holds
            else warn(found.rule, f"a run would be refused here: {found.message}", found.advice)
            for found in rule.check(facts, ctx)
        )

    return replace(rule, check=check)


def _unchecked(fact: object) -> str:
    return str(fact.get("not_checked", "")) if isinstance(fact, Mapping) else ""


def _any_file(data: bytes, expects: JsonObject) -> Findings:
    """Take any file: the notes of what was said stand for what would be delivered."""
    del data, expects
    return (Finding("tabletop", Severity.INFO, f"{_NOT_CHECKED}: any file stands for it"),)
