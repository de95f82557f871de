"""Fill in a row of the table from the plan of a way. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from drengine.app.kit.results import Measured
from drengine.app.kit.runbooks import InUse
from drengine.app.plans.choose_inventory import choose_inventory
from drengine.app.plans.make_plan import Planned
from drengine.app.recover.duration import time_to_key
from drengine.app.recover.find_ways import Situation
from drengine.app.recover.ways import CATCH_UP, TAKE_OVER
from drengine.model.cloud import HsmResource
from drengine.model.findings import Finding, Refusal, counted, named
from drengine.model.forecast import BLOCKED, OPEN, LossForecast, minutes
from drengine.rules.placing import NO_RECORDED_TAGS


class _TimedStep(NamedTuple):
    """A step on the path to the keys.

    Attributes:
        measured_in: the run in which the duration was measured; empty if it is the plan's estimate.
        times: how often the step runs in sequence.
    """

    duration_ms: int
    measured_in: str
    times: int


def with_plan(
    row: LossForecast,
    situation: Situation,
    planned: Planned,
    obstacles: Sequence[Finding],
    durations: Measured,
    *,
    hsm: HsmResource,
) -> LossForecast:
    """Return the row with the plan's time, obstacles and risks, and the most useful change."""
    summary = planned.plan.summary
    used = situation.runbooks.usable(row.way)
    takeover = time_to_key(TAKE_OVER)

    # The time until the keys are back. A catch-up is done completely, and then the takeover.
    is_catch_up = row.way == CATCH_UP
    steps = []
    for leg in summary["critical_path" if is_catch_up else "key_path"]:
        duration_ms, run = durations.get(_action_at(used, leg["step"]), (leg["expected_ms"], ""))
        steps.append(_TimedStep(duration_ms, run, leg["times"]))
    total_ms = sum(step.duration_ms * step.times for step in steps)
    if is_catch_up:
        total_ms += takeover.takes_ms
    total_ms = total_ms or situation.expected.key_back_after_ms
    measured_steps = [step for step in steps if step.measured_in]
    window_ms: Any = planned.plan.root.inputs.get("autoheal_window") or takeover.window_ms

    # The risks, and the changes that would help, the most useful first.
    other_findings = [
        finding
        for findings in planned.findings.values()
        for finding in findings
        if finding not in obstacles
    ]
    risks = list(row.risks)
    changes = [_advise_on_obstacle(obstacle, hsm) for obstacle in obstacles]
    for risk, change in _unrecorded_endpoints(situation, hsm):
        risks.append(risk)
        changes.append(change)
    for finding in other_findings:
        if finding.refusal is Refusal.POSSIBLE:
            risks.append(finding.message)
            # A warning's own advice is for the night of the loss, and may only name the result.
            changes.append(f"Resolve this risk: {finding.message}")
    saved_ms, speed_up = _largest_saving(situation, steps, total_ms, takeover.takes_ms)
    if saved_ms > 0:
        changes.append(f"{speed_up}: up to {minutes(saved_ms)} sooner")
    unpaired = _instances_without_partner(situation, planned)
    if unpaired:
        risks.append(f"not recovered, because there is no failover partner: {named(unpaired)}")
    if row.gaps and not situation.chosen.keeps_hsm:
        risks.append(f"the search for consumers has {counted(len(row.gaps), 'gap')}")

    measured_ms = sum(step.duration_ms * step.times for step in measured_steps)
    measured_in = sorted({step.measured_in for step in measured_steps})
    obstacle_texts = dict.fromkeys(obstacle.message for obstacle in obstacles)
    warnings = dict.fromkeys(
        finding.message for finding in other_findings if not finding.is_reminder
    )
    return replace(
        row,
        state=BLOCKED if obstacles else OPEN,
        without_partner=tuple(unpaired),
        keys_back_ms=total_ms,
        measured_ms=measured_ms,
        measured_in=tuple(measured_in),
        objective_ms=row.objective_ms or summary["objectives"]["rto_ms"],
        auto_heal_met=None if obstacles else total_ms <= window_ms,
        obstacles=tuple(obstacle_texts),
        risks=tuple(dict.fromkeys(risks)),
        warnings=(*row.warnings, *warnings),
        best_change=next(iter(changes), "none found"),
    )


def _largest_saving(
    situation: Situation, steps: Sequence[_TimedStep], total_ms: int, takeover_ms: int
) -> tuple[int, str]:
    """Return how much time the best speed-up would save, and the advice to make it."""
    waits_ms = sum(step.duration_ms * (step.times - 1) for step in steps)
    savings = [(waits_ms, "Raise the input parallel to switch all instances at once")]
    if situation.chosen.rebuilds and situation.proposal.lost.standby is None:
        advice = "Build a standby in another region with mhsm-standby-build"
        savings.append((total_ms - waits_ms - takeover_ms, advice))
    return max(savings)


def _instances_without_partner(situation: Situation, planned: Planned) -> Sequence[str]:
    """Return the instances in a lost region that can't be failed over, as far as that is known."""
    region: Any = planned.plan.root.discovery.get("lost") or {}
    if "alone" in region:
        return list(region["alone"])
    # A standby's takeover leaves the failover to a later run, so its plan doesn't say.
    newest = choose_inventory(situation.documents.inventories, None, None)
    if newest is None or not situation.is_region_lost:
        return ()
    groups = newest.read().get("failover_groups") or ()
    members = (group[role] for group in groups for role in ("primary", "secondary"))
    paired = {member.rpartition("/")[2].lower() for member in members}
    return [name for name in situation.proposal.lost.local_instances if name.lower() not in paired]


def _advise_on_obstacle(obstacle: Finding, hsm: HsmResource) -> str:
    advice = obstacle.advice or "Remove the cause."
    if hsm.tags and advice.startswith(NO_RECORDED_TAGS):  # unlike after a loss, there is still time
        return (
            f"No inventory records the tags of {hsm.name}, so a new HSM wouldn't get them, and the"
            " policy may require one. To take an inventory, run: drengine init"
        )
    return advice


def _action_at(used: InUse, path: str) -> str:
    """Return the action of the step at a path such as `parent/step`."""
    *parents, last = path.split("/")
    runbook = used.runbook
    for parent in parents:
        runbook = used.children[runbook.step(parent).runbook]
    return runbook.step(last).action


def _unrecorded_endpoints(situation: Situation, hsm: HsmResource) -> Iterator[tuple[str, str]]:
    """Yield a risk and its remedy if no inventory records the HSM's private endpoints."""
    if situation.chosen.uses_standby:
        return
    newest = choose_inventory(situation.documents.inventories, None, None)
    endpoints = newest.read().get("endpoints") if newest else ()
    if newest is None and hsm.private_endpoints:
        text = (
            "the loss disconnects the HSM's private endpoints, and no inventory records them, so"
            " creating them is manual and not in this time"
        )
        yield text, "Record the private endpoints in an inventory: drengine init"
    elif any(endpoint.get("unread") for endpoint in endpoints or ()):
        text = "private endpoints aren't recorded, so creating them is manual and not in this time"
        yield text, "Give the daily job the role Reader on the subscription of the endpoints."
