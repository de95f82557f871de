"""Plan what follows a recovery: read that run, and list each change that the estate needs."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from drengine.actions.action import DiscoverySpec, FactSpec, PastRun, StepContext
from drengine.actions.estate.prove_protection import unrecorded, whole_comparison_as_done
from drengine.actions.estate.put_back import KINDS, survey
from drengine.errors import InputError
from drengine.model.catalogue import Needs, Parameter
from drengine.model.cloud import HsmResource, find_named
from drengine.model.findings import named
from drengine.model.follow_up import (
    ACCEPTED_FACT,
    CHANGES_FACT,
    CONSUMERS,
    accepted_ids,
    item_id,
    with_item_id,
)
from drengine.model.gather import each
from drengine.model.known_inputs import KnownValues, as_names, given_object
from drengine.model.resources import Change, Next
from drengine.runbook.suggest import did_you_mean
from drengine.shell import command


async def discover_recovery(ctx: StepContext) -> dict[str, Any]:
    """Read the recovery that this follow-up run continues.

    Raises:
        InputError: the recovery was for another HSM, or its HSM is gone again.
    """
    recovery = ctx.past_run(str(ctx.values["run"]))
    name = str(ctx.values["hsm"])
    inputs = recovery.state.first_record["inputs"]
    run = recovery.state.run
    if str(inputs["target_hsm"]).lower() != name.lower():
        raise InputError(
            f"run {run} recovered {inputs['target_hsm']}, not {name}; nothing was sent",
            hint="Leave the input target_hsm out: it is taken from that run.",
        )
    hsms = await ctx.cloud.hsms.all()
    hsm = find_named(hsms, name)
    if hsm is None or hsm.activation_status != "Active":
        raise InputError(
            f"{name}, which run {run} recovered, is not an active HSM now, or you may not read"
            " it; nothing was sent",
            hint=command("If it is lost again: drengine recover --hsm {}", name),
        )
    last_run = recovery
    if ctx.values.get("follow_up"):
        last_run = ctx.past_run(str(ctx.values["follow_up"]))
    backup = last_run.by_action.get("recovery.backup")
    backup_folder = ""
    if backup and not backup.outputs.get("problem"):
        backup_folder = str(backup.outputs.get("folder") or "")
    tags = inputs.get("tags") or {}
    return {
        "run": str(run),
        "incident_at": recovery.incident_at,
        "earlier": [
            _describe_loss(ctx, earlier) for earlier in as_names(ctx.values.get("earlier"))
        ],
        "hsm_id": hsm.id,
        "lost_region": declared_region(recovery, hsms),
        "removed_tags": [tag for tag, value in tags.items() if value is None],
        "sd_file": (inputs.get("sd_file") or {}).get("path", ""),
        "backup": backup_folder,
    }


def declared_region(recovery: PastRun, hsms: Sequence[HsmResource]) -> str:
    """Return the region that a recovery treated as lost; empty if there is none."""
    if region := given_object(recovery.plan, "lost").get("region"):
        return str(region)
    # A rebuild or a takeover names no region. It writes off its source, or the instances there.
    inputs = recovery.state.first_record["inputs"]
    source = find_named(hsms, str(inputs.get("source_hsm") or ""))
    if source is None:
        return ""
    if inputs.get("written_off_instances"):
        return source.all_regions[0]
    if not inputs.get("written_off"):
        return ""
    # The plan has no lost region if instances there still worked.
    consumers = given_object(recovery.plan, "consumers")
    return str(consumers.get("lost_region", source.all_regions[0]) or "")


def _describe_loss(ctx: StepContext, recovery: str) -> dict[str, Any]:
    """Return the name and the inventory of the HSM that was lost before a recovery."""
    inputs = ctx.past_run(recovery).state.first_record["inputs"]
    lost = inputs.get("source_hsm") or inputs["target_hsm"]
    return {"hsm": lost, "inventory": inputs.get("inventory")}


def _find_accepted_items(
    ids: set[str], compared: Sequence[tuple[str, Change]]
) -> list[dict[str, str]]:
    """Return the items with these ids that are missing now.

    Raises:
        InputError: no item has one of the ids.
    """
    if unknown := sorted(ids - {item_id(kind, change) for kind, change in compared}):
        missing = [
            item_id(kind, change) for kind, change in compared if change.next is not Next.NOTHING
        ]
        raise InputError(
            f"accept_missing: no item has the id {named(unknown)}"
            f"{did_you_mean(unknown[0], missing)}; nothing was sent",
            hint="Copy the id from the gate approve-changes. A plan of mhsm-protect-again without"
            " accept_missing lists the ids, too.",
        )
    return [
        {
            "id": item_id(kind, change),
            "kind": kind,
            "what": f"{change.title} ({change.why})" if change.why else change.title,
            "resource": change.id,
        }
        for kind, change in compared
        if item_id(kind, change) in ids and change.next is not Next.NOTHING
    ]


def _find_waiting_for_region(
    planned: Sequence[dict[str, str]], compared: Sequence[tuple[str, Change]]
) -> list[dict[str, str]]:
    """Return the planned switches of consumers that need the second region first."""
    waiting = {
        item_id(kind, change)
        for kind, change in compared
        if kind == CONSUMERS and change.next is Next.LATER
    }
    return [planned_change for planned_change in planned if planned_change["item"] in waiting]


async def discover_changes(ctx: StepContext) -> dict[str, Any]:
    """Compare the estate with the inventory, and list what the run and what people will change."""
    values: Any = ctx.values
    planning = replace(ctx, inputs=KnownValues(values["inputs"]), plan=KnownValues(values["plan"]))
    surveys = dict(zip(KINDS, await each(partial(survey, planning), KINDS), strict=True))
    compared = [(name, change) for name in KINDS for change in surveys[name].changes]
    ids = accepted_ids(values.get("accept"))
    not_comparable, _ = unrecorded(planning)
    accepted = _find_accepted_items(ids, [*compared, *not_comparable, whole_comparison_as_done()])

    by_run: list[dict[str, str]] = []
    by_people: list[dict[str, str]] = []
    for name, kind in KINDS.items():
        for change in surveys[name].missing:
            if item_id(name, change) in ids:
                continue
            planned = {
                "kind": name,
                "id": change.id,
                "item": item_id(name, change),
                "what": change.title,
            }
            if why := change.why or "; ".join(surveys[name].obstacles):
                by_people.append({**planned, "why": why})
            elif change.next is Next.PEOPLE or kind.has_own_gate:
                continue
            elif change.next is Next.DELETE:
                by_run.append({**planned, "replaces": "yes"})
            else:
                by_run.append(planned)

    if not any(planned["kind"] == "regions" for planned in by_run):
        waiting = _find_waiting_for_region(by_run, compared)
        by_run = [planned for planned in by_run if planned not in waiting]
        by_people += [{**planned, "why": "this run doesn't add that region"} for planned in waiting]
    kinds = {name: any(planned["kind"] == name for planned in by_run) for name in KINDS}
    new = ctx.signed.mark(change for name in KINDS for change in surveys[name].missing)
    return {"by_run": by_run, "by_people": by_people, "accepted": accepted, "kinds": kinds, **new}


async def observe_changes(ctx: StepContext) -> dict[str, Any]:
    """What will the run change, as the plan found it?"""
    planned: Any = ctx.plan["changes"]
    changes = []
    for change in planned["by_run"]:
        verb = "replace" if change.get("replaces") else "restore"
        changes.append(with_item_id(f"{verb} {change['what']}", change))
    manual = [
        f"{with_item_id(change['what'], change)}: {change['why']}"
        for change in planned["by_people"]
    ]
    facts = {"hsm": ctx.inputs["target_hsm"], "changes": changes, "left_to_people": manual}
    if "new" in planned:
        facts["new"] = planned["new"]
    return facts


async def observe_accepted(ctx: StepContext) -> list[dict[str, str]]:
    """Which missing items will not count against the protection?"""
    planned: Any = ctx.plan["changes"]
    return [
        {"item": waiver["what"], "resource": waiver["resource"]} for waiver in planned["accepted"]
    ]


FACTS: Final = (
    FactSpec(ACCEPTED_FACT, observe_accepted, needs=Needs(("estate.changes",))),
    FactSpec(CHANGES_FACT, observe_changes, needs=Needs(("estate.changes", "target_hsm"))),
)

DISCOVERIES: Final = (
    DiscoverySpec(
        "recovery.inspect",
        discover_recovery,
        (
            Parameter("run", "id of the recovery", type="string"),
            Parameter("hsm", "name of the HSM that serves since then", type="string"),
            Parameter("follow_up", "the last run that followed it", required=False, type="string"),
            Parameter(
                "earlier", "unprotected recoveries before it", required=False, type="string_list"
            ),
        ),
    ),
    DiscoverySpec(
        "estate.changes",
        discover_changes,
        (
            Parameter("inputs", "the inputs that the comparisons read", type="object"),
            Parameter("plan", "the discoveries that they read", type="object"),
            Parameter(
                "accept", "ids of items that may stay missing", required=False, type="string_list"
            ),
        ),
    ),
)
