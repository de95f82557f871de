"""Find what would keep the company's signed runbooks from running in an incident."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from drengine.app.command_needs import missing_programs
from drengine.app.kit.kit import Kit
from drengine.app.kit.runbooks import InUse, Runbooks
from drengine.app.kit.unpack import has_unsigned_changes
from drengine.app.library import shipped
from drengine.errors import DrError
from drengine.evidence.report.readiness import Todo
from drengine.model.catalogue import COMMANDS

_THEN_SIGN: Final = "Then an owner signs the file: drengine init"


def runbook_findings(kit: Kit) -> Iterator[Todo]:
    """Yield each runbook that doesn't load, lacks a program or a value, or is left out."""
    runbooks = Runbooks(kit)
    for name, file in runbooks.signed.items():
        if has_unsigned_changes(kit, name):
            text = f"{file} has changed since it was signed, so runs still use the signed copy"
            yield Todo("runbook-unsigned", text, f"Review the changes. {_THEN_SIGN}")
        try:
            yield from _missing_inputs_and_programs(runbooks.find(name), file, kit)
        except DrError as error:
            text = f"the signed copy of {file} doesn't load: {error.message}"
            yield Todo("runbook", text, f"{error.hint or 'Correct it.'} {_THEN_SIGN}")
    if not runbooks.signed:
        return
    for name in shipped():
        for text in runbooks.usable(name).left_out:
            advice = f"Use 'extends', and give each of your own inputs a default. {_THEN_SIGN}"
            yield Todo("runbook-child", text, advice)


def unchanged_gates(kit: Kit) -> Iterator[str]:
    """Yield a remark for each change to a gate that other shipped runbooks don't get.

    A company's runbook can rename a role or require more approvals, but only for itself.
    """
    runbooks = Runbooks(kit)

    def remark(change: str, names: list[str]) -> Iterator[str]:
        if names:
            listed = ", ".join(dict.fromkeys(names))
            yield f"{change}, but not in these runbooks unless you extend them too: {listed}"

    for name, file in runbooks.signed.items():
        own = runbooks.usable(name).runbook
        if not (own.roles or own.approvals):
            continue
        gates = [
            (other, step.id, step.gate)
            for other in shipped()
            for step in runbooks.usable(other).steps()
            if step.gate
        ]
        for old_role, new_role in own.roles.items():
            names = [other for other, _, gate in gates if old_role in gate.roles]
            yield from remark(f"{file} renames the role {old_role} to {new_role}", names)
        for raised_step, approvals in own.approvals.items():
            names = [
                other
                for other, step_id, gate in gates
                if step_id == raised_step and gate.approvals < approvals
            ]
            yield from remark(f"{file} requires {approvals} approvals at {raised_step}", names)


def _missing_inputs_and_programs(runbook: InUse, file: str, kit: Kit) -> Iterator[Todo]:
    """Yield each input of a runbook that has no value, and each program that is missing here."""
    for spec in runbook.own_inputs:
        if not (spec.optional or spec.has_default or spec.name in kit.config.check):
            text = f"{file} has no value for the input '{spec.name}', so someone must type one"
            yield Todo(
                "runbook-input", text, f"Give it a default, or make it optional. {_THEN_SIGN}"
            )
    for step in runbook.steps():
        if step.action not in COMMANDS:
            continue
        variables: Any = step.with_.get("environment") or {}
        for program in missing_programs(step.with_, variables.get("PATH")):
            text = f"step '{step.id}' of {file} runs {program}, which this machine doesn't have"
            yield Todo("runbook-program", text, "Install it here, and wherever you recover.")
