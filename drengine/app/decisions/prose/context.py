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


def _describe_effects(context: Any) -> Iterator[str]:
    """Yield what an approval allows: granted permissions, commands, and irreversible steps."""
    effects: Sequence[GateEffect] = context.get("effects", ())
    operator = f"the operator ({context.get('principal', 'principal unknown')})"
    if planner := context.get("planned_as"):
        operator = f"the workers' principal ({context['principal']})"
        yield f"This run acts as {operator}, not as the planner ({planner})."
    for effect in effects:
        template = _ADMINS if "admins" in effect else _GRANTS.get(effect["action"])
        if template:
            admins = effect.get("admins") or []
            if isinstance(admins, str):  # an expression that isn't evaluated yet
                admins = [admins]
            yield template.format(operator=operator, admins=listed([operator, *admins]))
        elif effect.get("grants"):
            yield f"Grants permissions, as {operator}: {effect['title']}."
        for key, verb in _COMMANDS.items():
            if key in effect:
                arguments = " ".join(map(_quote_argument, effect[key]))
                yield f"{verb}: {arguments}{environment_of(effect)}"
    if titles := [effect["title"] for effect in effects if effect.get("irreversible")]:
        yield f"Can't be undone: {'; '.join(dict.fromkeys(titles))}."


def environment_of(command: CommandLine) -> str:
    """Return the variables of a planned command, as text that follows the command."""
    settings = []
    for variable in command.get("environment", ()):
        if "secret" in variable:
            source = _quote_argument(variable["secret"] or "nowhere")
            settings.append(f"{variable['name']}=<secret from {source}>")
        else:
            settings.append(f"{variable['name']}={_quote_argument(variable['value'])}")
    return f" (environment: {', '.join(settings)})" if settings else ""


def _quote_argument(value: Any) -> str:
    """Quote an argument. A line break in a script separates commands, so it must stay visible."""
    return shlex.quote(str(value)) if str(value).isprintable() else json.dumps(value)


def _describe_timing(option: ComparedOption) -> str:
    """Say when a recovery option has the keys online, and whether that is in time for auto-heal."""
    duration_ms = option["keys_back_ms"]
    if duration_ms is None:
        when = "after an unknown time"
    else:
        minutes = -(-duration_ms // 60_000)  # rounded up
        when = f"in about {minutes} min"
    verdict = {True: ", in time for auto-heal", False: ", too late for auto-heal", None: ""}
    return f"keys back {when}{verdict[option['in_time']]}"


def _describe_context(context: Any) -> Iterator[str]:
    """Yield the gate's effects, the plan's marks, and how the recovery options compare."""
    yield from dict.fromkeys(_describe_effects(context))
    yield from (mark.sentence for mark in marks_in(context))
    options: Sequence[ComparedOption] = context.get("ways", ())
    for option in options:
        if option["chosen"]:
            sentence = f"As of the plan: {_describe_timing(option)}."
            if all(other["in_time"] is False for other in options):
                sentence += " No other way is in time."
            yield sentence
    for option in options:
        if option["in_time"] and not option["chosen"]:
            timing = _describe_timing({**option, "in_time": None})
            yield f"{OTHER_WAY}, as of the plan: {option['title']} ({timing})."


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
    _describe_context,
    "source target principal reject_ends_run effects.action effects.title effects.admins"
    " planned_as effects.grants effects.irreversible effects.run effects.check"
    " effects.environment.name effects.environment.value effects.environment.secret"
    " ways.runbook ways.title ways.chosen ways.keys_back_ms ways.in_time"
    " unsigned.kind unsigned.name unsigned.value",
)
