"""Explain codes, rules and actions: `drengine explain`, `rules`."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator
from dataclasses import asdict
from typing import Any, Final

import click

from drengine.cli import output
from drengine.cli.runbooks.codes import CODES, EXIT_CODES, SERVICE_CODES
from drengine.errors import InputError
from drengine.installation import manual_pages
from drengine.model.catalogue import ActionSpec, Irreversible, Repeat
from drengine.text import spell_ms

_ACTIONS_SCHEMA: Final = "drengine/action-catalogue/v1"
_REPEATS: Final = {
    Repeat.READ: "reads only",
    Repeat.BY_NAME: "same name, same result",
    Repeat.HARMLESS: "a repeat does no harm",
    Repeat.FINDABLE: "its effect is found by looking",
    Repeat.NEVER: "never repeated without a person",
}
_SCOPES: Final = {
    "hsm_resource": "on the target HSM, or on its resource group if the run creates it",
    "subscription": "on the subscription of the target HSM",
    "identity": "on the managed identity in storage_identity",
    "instances": "on each SQL managed instance that the run changes",
    "instance_groups": "on the resource groups of these instances",
    "consumers": "on each other consumer of that type that the run switches",
    "inside_hsm": "in the HSM's local RBAC, below Microsoft.KeyVault/managedHsm/",
    "other": "on other resources",
    "optional": "optional; without them the step lists manual tasks",
}


def _action_json(spec: ActionSpec) -> dict[str, Any]:
    """Return the description of a runbook action as JSON; `rest` is its REST operation."""
    parameters = [
        {
            "name": parameter.name,
            "description": parameter.description,
            "required": parameter.required,
            "type": parameter.type,
        }
        for parameter in spec.parameters
    ]
    return {
        "name": spec.name,
        "title": spec.title,
        "rest": spec.rest,
        "repeat": str(spec.repeat),
        "changes": spec.changes,
        "parameters": parameters,
        "outputs": list(spec.outputs),
        "expected_ms": spec.expected_ms,
        "expected_source": spec.expected_source,
        "quiet_ms": spec.quiet_ms,
        "needs": {"always": list(spec.needs.always), "at_times": list(spec.needs.at_times)},
        "reads": list(spec.reads),
        "creates": list(spec.creates),
        "recovers": spec.recovers,
        "irreversible": asdict(spec.irreversible) if spec.irreversible else None,
        "permissions": {scope: list(names) for scope, names in asdict(spec.permissions).items()},
    }


def _format_action(spec: ActionSpec) -> Iterator[str]:
    yield output.apply_style(spec.name, bold=True) + f"  {spec.title}"
    yield f"  REST      {spec.rest or 'none'}"
    yield f"  Repeat    {_REPEATS[spec.repeat]}"
    yield f"  Expected  {spell_ms(spec.expected_ms)} ({spec.expected_source})"
    if spec.quiet_ms:
        # For this long after a request, Azure may not show its effect yet.
        yield f'  Quiet     "absent" is not believed before {spell_ms(spec.quiet_ms)}'
    if spec.irreversible:
        yield f"  Undo      {_format_irreversible(spec.irreversible)}"
    if spec.creates:
        yield f"  Creates   the HSM that {' and '.join(spec.creates)} names"
    if spec.recovers:
        yield "  Recovers  a run with this action is a recovery, and must prove its result"
    for parameter in spec.parameters:
        notes = ", ".join(filter(None, (parameter.type, "" if parameter.required else "optional")))
        remark = f" ({notes})" if notes else ""
        yield f"  with      {parameter.name}: {parameter.description}{remark}"
    yield f"  outputs   {', '.join(spec.outputs) or 'none'}"
    if needs := (*spec.needs.always, *spec.needs.at_times):
        yield f"  inputs    {', '.join(needs)}"
    if spec.reads:
        yield f"  may read  {', '.join(spec.reads)}"
    for scope, names in asdict(spec.permissions).items():
        if names:
            yield f"  Permissions {_SCOPES[scope]}"
            yield from (f"    {name}" for name in names)


def _format_irreversible(rule: Irreversible) -> str:
    when = f" if {rule.when} is true" if rule.when else ""
    unless = ", unless the run created the HSM and can still purge it"
    return f"can't be undone{when}{unless if rule.unless_disposable else ''}: {rule.reason}"


@click.command("rules")
@output.output_option
def rules_command(*, output_format: str) -> int:
    """List the rules that guards and gates can use."""
    from drengine.actions.registry import REGISTRY  # noqa: PLC0415 - only its listing

    rules = list(REGISTRY.rules.values())
    if output_format == "json":
        listed = [
            {
                "id": rule.id,
                "title": rule.title,
                "needs": list(rule.needs),
                "source": rule.source,
                "advice": rule.advice,
            }
            for rule in rules
        ]
        return output.emit("drengine/rules/v1", {"rules": listed})
    for rule in rules:
        output.say(f"{rule.id:24} {rule.title}")
    output.say("To explain one: drengine explain ID")
    return 0


@click.command("explain")
@click.argument("code")
@output.output_option
def explain_command(*, code: str, output_format: str) -> int:
    """Explain CODE: an error (DR-O001), an exit code (12), a rule, an action, or an error of Azure.

    Works without a network. 'drengine explain exit-codes' lists all exit codes, 'drengine explain
    actions' the actions for runbooks, and 'drengine explain states' the lifecycles of runs and
    steps. CODE can also be a page of the manual:
    'guide' for operators, 'serve' for pages in a browser, 'fleet' for many hosts, 'ceremony' for
    custodians, 'lab' for practice, or the name of a shipped runbook.
    """
    if code == "exit-codes":
        return _print_exit_codes(output_format)
    if code == "actions":
        return _print_actions(output_format)
    if code == "states":
        return _print_states(output_format)
    if page := manual_pages().get(code.lower()):
        return _print_page(page.stem, page.read_text("utf-8"), output_format)
    explanation = _find_explanation(code)
    if explanation is None:
        return _print_action(code, output_format)
    title, body = explanation
    if output_format == "json":
        return output.emit("drengine/explanation/v1", {"code": code, "title": title, "text": body})
    output.say(output.apply_style(code, bold=True) + f"  {title}")
    for line in textwrap.wrap(body, 96, break_long_words=False, break_on_hyphens=False):
        output.say(f"  {line}")
    return 0


def _print_page(name: str, text: str, output_format: str) -> int:
    """Print a Markdown page of the manual, and return 0. In JSON, its first line is the title."""
    if output_format == "json":
        title, _, body = text.partition("\n")
        document = {"code": name, "title": title.lstrip("# "), "text": body.strip()}
        return output.emit("drengine/explanation/v1", document)
    for line in text.splitlines():
        output.say(line)
    return 0


def _print_actions(output_format: str) -> int:
    from drengine.actions.registry import CATALOGUE  # noqa: PLC0415 - only where it is asked for

    specs = list(CATALOGUE.actions.values())
    if output_format == "json":
        return output.emit(_ACTIONS_SCHEMA, {"actions": [_action_json(spec) for spec in specs]})
    for spec in specs:
        output.say(f"{spec.name:30} {spec.title}  ({_REPEATS[spec.repeat]})")
    output.say("To explain one: drengine explain NAME")
    return 0


def _print_action(name: str, output_format: str) -> int:
    """Print the description of an action; raise `InputError` if it is unknown or unusable."""
    from drengine.actions.registry import CATALOGUE  # noqa: PLC0415 - only where it is asked for

    spec = CATALOGUE.actions.get(name)
    if spec is None:
        if why := CATALOGUE.unusable.get(name):
            raise InputError(
                f"{name} cannot be used: {why}", hint="Correct it, and install it again."
            )
        raise InputError(
            f"'{name}' is unknown",
            hint="a code such as DR-O001, 'exit-codes', 'states', a rule ('drengine rules'),"
            " an action ('drengine explain actions') or a page such as 'guide'",
        )
    if output_format == "json":
        return output.emit(_ACTIONS_SCHEMA, {"actions": [_action_json(spec)]})
    for line in _format_action(spec):
        output.say(line)
    return 0


def _print_states(output_format: str) -> int:
    from drengine.engine.core import describe_lifecycles  # noqa: PLC0415 - only where it is asked for

    if output_format == "json":
        return output.emit("drengine/states/v1", describe_lifecycles.lifecycles())
    for line in describe_lifecycles.lifecycle_lines():
        output.say(line)
    return 0


def _print_exit_codes(output_format: str) -> int:
    if output_format == "json":
        return output.emit("drengine/exit-codes/v1", {"codes": dict(EXIT_CODES)})
    for number, meaning in EXIT_CODES.items():
        indent = f"{number:>4}  "
        output.say(textwrap.fill(meaning, 98, initial_indent=indent, subsequent_indent=" " * 6))
    return 0


def _find_explanation(code: str) -> tuple[str, str] | None:
    """Return the title and text for an error code, exit code or rule; None for anything else."""
    if explanation := CODES.get(code.upper()):
        return explanation
    if explanation := SERVICE_CODES.get(code):
        return explanation
    if meaning := EXIT_CODES.get(code):
        return "exit code", meaning
    return _find_rule(code)


def _find_rule(code: str) -> tuple[str, str] | None:
    """Return the title and explanation of the rule with this id; None if there is no such rule."""
    from drengine.actions.registry import REGISTRY  # noqa: PLC0415 - only where it is asked for

    if rule := REGISTRY.rules.get(code):
        needs = f" It looks at: {', '.join(rule.needs)}." if rule.needs else ""
        return rule.title, f"{rule.advice}{needs} Source: {rule.source}"
    return None
