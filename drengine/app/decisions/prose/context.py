"""Word what the plan says about a gate: its HSMs, what it allows, and the other ways to recover."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, Literal

from drengine.app.decisions.prose.wording import Wording, listed
from drengine.model.marks import marks_in
from drengine.model.plan_summary import CommandLine, ComparedOption, GateEffect

_ADMINS: Final = "Administrators of the new HSM: {admins}."
_GRANTS: Final[Mapping[str, str]] = {
    "hsm.grant_self": "Grants Crypto Auditor on /keys to {operator}, to list the target's keys.",
    "hsm.restore": "The restore replaces the target's role assignments with the backup's.",
    "hsm.grant_identities": "Each switched resource's managed identity gets any missing permission"
    " to use its keys.",
}
_COMMANDS: Final[Mapping[Literal["run", "check"], str]] = {
    "run": "Runs",
    "check": "Checks the result with",
}


def _effects(context: Any) -> Iterator[str]:
    effects: Sequence[GateEffect] = context.get("effects", ())
    operator = f"the operator ({context.get('principal', 'principal unknown')})"
    if planner := context.get("planned_as"):
        operator = f"the workers' principal ({context['principal']})"
        yield f"This run acts as {operator}, not as the planner ({planner})."
    for one in effects:
        if text := _ADMINS if "admins" in one else _GRANTS.get(one["action"]):
            admins = one.get("admins") or []
            admins = [admins] if isinstance(admins, str) else admins  # a text is an expression
            yield text.format(operator=operator, admins=listed([operator, *admins]))
        elif one.get("grants"):
            yield f"Grants permissions, as {operator}: {one['title']}."
        for key, verb in _COMMANDS.items():
            if key in one:
                yield f"{verb}: {' '.join(map(_argument, one[key]))}{environment_of(one)}"
    if titles := [one["title"] for one in effects if one.get("irreversible")]:
        yield f"Can't be undone: {'; '.join(dict.fromkeys(titles))}."


def environment_of(command: CommandLine) -> str:
    """Return the variables of a planned command, as text that follows the command."""
    variables = ", ".join(
        f"{one['name']}=<secret from {_argument(one['secret'] or 'nowhere')}>"
        if "secret" in one
        else f"{one['name']}={_argument(one['value'])}"
        for one in command.get("environment", ())
    )
    return f" (environment: {variables})" if variables else ""


def _argument(value: Any) -> str:
    """Quote an argument. A line break in a script separates commands, so it must stay visible."""
    return shlex.quote(str(value)) if str(value).isprintable() else json.dumps(value)


def _way(way: ComparedOption) -> str:
    ms = way["keys_back_ms"]
    took = "after an unknown time" if ms is None else f"in about {-(-ms // 60_000)} min"
    verdict = {True: ", in time for auto-heal", False: ", too late for auto-heal", None: ""}
    return f"keys back {took}{verdict[way['in_time']]}"


def _sentences(context: Any) -> Iterator[str]:
    yield from dict.fromkeys(_effects(context))
    yield from (mark.sentence for mark in marks_in(context))
    ways: Sequence[ComparedOption] = context.get("ways", ())
    for way in ways:
        if way["chosen"]:
            is_hopeless = all(one["in_time"] is False for one in ways)
            yield f"As of the plan: {_way(way)}.{' No other way is in time.' * is_hopeless}"
    for way in ways:
        if way["in_time"] and not way["chosen"]:
            yield f"{OTHER_WAY}, as of the plan: {way['title']} ({_way({**way, 'in_time': None})})."


def hsms_of(context: Any) -> Iterator[str]:
    """Yield the line that names source and target, if the run has any."""
    source, target = context.get("source"), context.get("target")
    if source and target and source != target:
        yield f"Source HSM: {source}. Target HSM: {target}."
    elif source or target:
        yield f"HSM: {source or target}."


SAID_BY_FACT: Final = {
    _GRANTS["hsm.restore"]: "restored-roles",
    _GRANTS["hsm.grant_identities"]: "planned-grants",
}
"""Sentence -> the fact that replaces it, because it names the principals."""
OTHER_WAY: Final = "Another way would be in time"
CONTEXT: Final = Wording(
    _sentences,
    "source target principal reject_ends_run effects.action effects.title effects.admins"
    " planned_as effects.grants effects.irreversible effects.run effects.check"
    " effects.environment.name effects.environment.value effects.environment.secret"
    " ways.runbook ways.title ways.chosen ways.keys_back_ms ways.in_time"
    " unsigned.kind unsigned.name unsigned.value",
)
