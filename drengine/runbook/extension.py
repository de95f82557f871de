"""Merge a document that has `extends` with the shipped runbook that it names.

The result is the text of an ordinary runbook. Plans freeze that text, so neither a run nor its
evidence ever needs the shipped runbook again.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from drengine.errors import InputError
from drengine.model.catalogue import COMMANDS, WORK_ACTION, Catalogue
from drengine.model.known_inputs import KNOWN_INPUTS
from drengine.model.runbook import Runbook, Step
from drengine.runbook.durations import parse_duration
from drengine.runbook.extension_gates import change_gates, check_gates, with_children
from drengine.runbook.extension_limits import (
    EARLY_LIMIT,
    is_urgent,
    precedes_recovery,
    rolls_back_on_failure,
)
from drengine.runbook.extension_order import Misplaced, Slot, find_slot, merged_needs
from drengine.runbook.problems import Problems
from drengine.runbook.schema import AddedStepDoc, ExtensionDoc, read_as
from drengine.runbook.suggest import did_you_mean, shown
from drengine.runbook.yaml import Path, Place, Tree, parse_yaml, to_yaml
from drengine.shell import command

Shipped = Callable[[str], Runbook]

_TEXT_KEYS: Final = ("name", "title", "situation", "description", "owner")
_PLACEMENT_KEYS: Final = ("before", "after", "required")

# An allow list, so that a new input that waives a guard is refused without a change here.
SETTINGS: Final = frozenset(
    {
        *("source_hsm", "target_hsm", "standby_hsm", "hsm", "resource_group", "location", "region"),
        *("sku", "tags", "admins", "soft_delete_days", "public_access", "operator_addresses"),
        *("container_url", "target_container_url", "storage_identity", "storage_sas"),
        *("sd_file", "inventory", "register", "custodians", "quorum", "terraform", "instances"),
        *("first", "parallel", "stop_after_failures", "protected_names", "against", "client_id"),
        *("first_vault", "second_vault", "failover_group", "key_type", "key_size", "expires"),
    }
)
"""The inputs whose default an extension can set."""

_ONLY_LONGER: Final = ("soak", "watch", "warn_before")
_ONLY_SHORTER: Final = ("rpo_ms", "practise_every")


def merge(problems: Problems, shipped: Shipped, catalogue: Catalogue) -> Tree | None:
    """Merge the extension in `problems.tree` with the shipped runbook that it extends.

    Return the merged document, whose positions point into the extension's file. Return None if
    problems were reported.
    """
    doc = read_as(ExtensionDoc, problems)
    if doc is None:
        return None
    try:
        base = shipped(doc.extends)
    except InputError as error:
        hint = "Only a shipped runbook can be extended. List them with: drengine runbooks"
        problems.add(("extends",), error.message, hint=hint)
        return None
    check_gates(doc.roles, doc.approvals, with_children(base, shipped), catalogue.roles, problems)
    _check_actions(doc, shipped, catalogue, problems)
    _check_inputs(doc, base, problems)
    _check_defaults(doc, base, problems)
    urgent = {step.id for step in base.steps if is_urgent(base, step, shipped, catalogue)}
    slots = _assign_slots(doc, base, urgent, problems)
    is_all_early = precedes_recovery(base, shipped, catalogue)
    early_slots = (slot for slot in slots if is_all_early or not urgent <= slot.after)
    early = {step for slot in early_slots for step in slot.added}
    added = {
        step.id: _added_step(step, index, base, problems, is_early=step.id in early)
        for index, step in enumerate(doc.steps)
    }
    if problems:
        return None
    merged = _merge_documents(doc, problems.tree.value, base, slots, added)
    tree = parse_yaml(to_yaml(merged), problems.tree.file)
    order = [step["id"] for step in merged["steps"]]
    return replace(tree, places=_source_places(doc, problems.tree, order))


def _check_inputs(doc: ExtensionDoc, base: Runbook, problems: Problems) -> None:
    for name, spec in doc.inputs.items():
        if name in base.inputs:
            hint = "Set its value under `defaults`, or give your input another name."
            message = f"{base.name} already has the input '{name}'"
            problems.add(("inputs", name), message, hint=hint, at_key=True)
        elif spec.means or name in KNOWN_INPUTS:
            message = f"input '{spec.means or name}' would change what shipped guards check"
            hint = f"Give it another name, such as our_{name}, without `means`."
            problems.add(("inputs", name), message, hint=hint, at_key=True)


def _check_defaults(doc: ExtensionDoc, base: Runbook, problems: Problems) -> None:
    for name, value in doc.defaults.items():
        path = ("defaults", name)
        if name not in base.inputs:
            message = f"{base.name} has no input {shown(name)}{did_you_mean(name, base.inputs)}"
            problems.add(path, message, at_key=True)
        elif name in _ONLY_LONGER:
            least = base.inputs[name].default
            if not _is_at_least(value, least):
                problems.add(path, f"'{name}' must be a duration of at least {least}")
        elif name in _ONLY_SHORTER:
            most = base.inputs[name].default
            if not _is_at_least(most, value):
                problems.add(path, f"'{name}' must be a duration of at most {most}")
        elif name not in SETTINGS:
            message = (
                f"'{name}' can't have a default, because it can waive a guard or describes one run"
            )
            hint = f"Give it when you plan: --input {name}=VALUE"
            problems.add(path, message, hint=hint, at_key=True)


def _check_actions(
    doc: ExtensionDoc, shipped: Shipped, catalogue: Catalogue, problems: Problems
) -> None:
    """Refuse added steps that run drengine's own changes to Azure without the shipped gates."""
    exempt = {*COMMANDS, WORK_ACTION, *catalogue.others}
    guarded = {name for name, spec in catalogue.actions.items() if spec.changes} - exempt
    for index, step in enumerate(doc.steps):
        refused = [key for key in ("action", "rollback") if getattr(step, key) in guarded]
        with suppress(InputError):  # not a shipped runbook
            steps = shipped(step.runbook).steps if step.runbook else ()
            changes_azure = any(child_step.action in guarded for child_step in steps)
            if changes_azure and not any(map(_is_binding_gate, steps)):
                refused.append("runbook")
        for key in refused:
            problems.add(
                ("steps", index, key),
                f"'{getattr(step, key)}' would change Azure outside the shipped gates and guards",
                hint="Use a shipped runbook that has a gate, or write a runbook of your own.",
            )


def _is_binding_gate(step: Step) -> bool:
    """Whether a step is a gate that asks unless there is nothing to approve.

    A gate whose condition is a single input asks only if the caller wants it to.
    """
    return step.gate is not None and not re.fullmatch(r"\$\{inputs\.\w+\}", step.when or "")


def _is_at_least(duration: object, least: object) -> bool:
    """Return whether `duration` is at least as long as `least`; False if either is invalid."""
    try:
        return parse_duration(str(duration)) >= parse_duration(str(least))
    except ValueError:
        return False


def _assign_slots(
    doc: ExtensionDoc, base: Runbook, urgent: Collection[str], problems: Problems
) -> list[Slot]:
    """Assign each added step to a slot, and report those that can't be placed.

    A step is placed before or after a shipped phase or step, or next to an earlier added step.
    Without `before` and `after`, it follows the previous added step.
    """
    slots: dict[tuple[str, str], Slot] = {}
    slot_of: dict[str, Slot] = {}
    used_ids = {step.id for step in base.steps}
    for index, step in enumerate(doc.steps):
        path = ("steps", index)
        side = "before" if step.before else "after"
        named_anchor = step.before or step.after
        previous_id = doc.steps[index - 1].id if index else ""
        anchor = named_anchor or previous_id
        names_phase = named_anchor and anchor in base.phases
        if step.id in used_ids:
            hint = f"An extension only adds steps. Use another id, such as our-{step.id}."
            problems.add((*path, "id"), f"there is already a step '{step.id}'", hint=hint)
        elif not anchor or (step.before and step.after):
            problems.add(path, f"step {shown(step.id)} needs either `before` or `after`")
        elif anchor in slot_of and not names_phase:
            slot = slot_of[step.id] = slot_of[anchor]
            position = slot.added.index(anchor)
            if side == "after":
                position += 1
            slot.added.insert(position, step.id)
        elif named_anchor:  # otherwise it follows a step whose problem was already reported
            try:
                if (side, anchor) not in slots:
                    is_before = side == "before"
                    slots[side, anchor] = find_slot(base, anchor, urgent, is_before=is_before)
                slot_of[step.id] = slots[side, anchor]
                slot_of[step.id].added.append(step.id)
            except Misplaced as error:
                hint = command("List the phases and steps with: drengine runbooks {}", base.name)
                problems.add((*path, side), str(error), hint=hint)
        used_ids.add(step.id)
    return list(slots.values())


def _added_step(
    step: AddedStepDoc, index: int, base: Runbook, problems: Problems, *, is_early: bool
) -> dict[str, Any]:
    """Return an added step as the document of an ordinary step.

    Unless it is `required`, an early step becomes optional and gets a time limit, so that it can't
    stop or delay the recovery.
    """
    document: Any = problems.tree.value
    path = ("steps", index)
    written = {
        key: value for key, value in document["steps"][index].items() if key not in _PLACEMENT_KEYS
    }
    for key in written.keys() & {"needs", "group", "phase", "clean_up"}:
        message = f"an added step can't have `{key}`; `before` or `after` gives it its place"
        problems.add((*path, key), message, at_key=True)
    if step.required and step.optional:
        problems.add((*path, "optional"), "a step can't be both `required` and `optional`")
    if step.gate and not step.gate.ask:
        written["gate"] = {**written["gate"], "ask": step.title or step.id}
    if step.required:
        return written
    if not is_early:
        # In such a runbook, a failure of the added step would undo the run's work.
        if (step.action or step.work) and rolls_back_on_failure(base):
            return {**written, "optional": written.get("optional", True)}
        return written
    waits_for_task = any(task.wait for task in step.work or ())
    waits = step.gate or step.delivery or step.runbook or waits_for_task
    is_long = (step.timeout or 0) > parse_duration(EARLY_LIMIT)
    if waits or is_long or written.get("optional") is False:
        problems.add(
            path,
            f"step {shown(step.id)} comes before the keys are back, and could delay them by more"
            " than two minutes",
            hint="Add `required: true` if the recovery must wait for it, or place it later.",
        )
    return {**written, "optional": True, "timeout": written.get("timeout") or EARLY_LIMIT}


def _merge_documents(
    doc: ExtensionDoc, written: Any, base: Runbook, slots: list[Slot], added: dict[str, Any]
) -> dict[str, Any]:
    """Return the shipped document with the extension's changes.

    Parameters:
        written: the extension as plain values, before validation converted any.
        added: the document of each added step, by id.
    """
    merged: Any = parse_yaml(base.text, base.file).value
    merged |= {key: written[key] for key in _TEXT_KEYS if key in written}
    merged["inputs"] = {**merged.get("inputs", {}), **written.get("inputs", {})}
    for name, value in doc.defaults.items():
        merged["inputs"][name]["default"] = value
    if "rpo_ms" in doc.defaults:
        merged.setdefault("objectives", {})["rpo"] = doc.defaults["rpo_ms"]
    change_gates(merged["steps"], doc.roles, doc.approvals)
    steps = {step["id"]: step for step in merged["steps"]} | added
    phases = {step.id: step.phase for step in base.steps}
    phases |= {step: slot.phase for slot in slots for step in slot.added}
    merged["steps"] = []
    for step_id, needs in merged_needs(base, slots).items():
        step_doc = {**steps[step_id], "needs": needs}
        if base.phases:
            step_doc["phase"] = phases[step_id]
        merged["steps"].append(step_doc)
    source = {"runbook": base.name, "sha256": base.sha256, "added": list(added)}
    source["required"] = [
        step.id
        for step in doc.steps
        if step.required or ("optional" in step.model_fields_set and not step.optional)
    ]
    source |= {key: written[key] for key in ("roles", "approvals", "defaults") if key in written}
    heading = {key: merged[key] for key in ("apiVersion", "kind", *_TEXT_KEYS) if key in merged}
    return {**heading, "merged_from": source, **merged}


def _source_places(doc: ExtensionDoc, tree: Tree, order: list[str]) -> dict[Path, Place]:
    """Map each path of the merged document to its place in the extension's file.

    Whatever comes from the shipped runbook falls back to the place of `extends`.
    """
    places: dict[Path, Place] = {(): tree.place(("extends",))}
    for path, place in tree.places.items():
        match path:
            case ("steps", int(index), *rest):
                places["steps", order.index(doc.steps[index].id), *rest] = place
            case ("defaults", name, *rest):
                places["inputs", name, "default", *rest] = place
            case () | ("steps",) | ("inputs",):
                pass
            case _:
                places[path] = place
    return places
