"""Fill in a row of the table from the plan of a way. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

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


def with_plan(
    row: LossForecast,
    situation: Situation,
    planned: Planned,
    obstacles: Sequence[Finding],
    measured: Measured,
    *,
    hsm: HsmResource,
) -> LossForecast:
    """Add the time, what is in the way, and the change that would help most."""
    summary = planned.plan.summary
    used, takeover = situation.runbooks.usable(row.way), time_to_key(TAKE_OVER)
    is_catch_up = row.way == CATCH_UP  # all of it is done first, and then the takeover
    legs = [
        (*measured.get(_action(used, leg["step"]), (leg["expected_ms"], "")), leg["times"])
        for leg in summary["critical_path" if is_catch_up else "key_path"]
    ]
    total_ms = sum(ms * times for ms, _, times in legs) + takeover.takes_ms * is_catch_up
    total_ms = total_ms or situation.expected.key_back_after_ms
    window: Any = planned.plan.root.inputs.get("autoheal_window") or takeover.window_ms
    others = [one for some in planned.findings.values() for one in some if one not in obstacles]
    risks = list(_unrecorded_endpoints(situation, hsm))
    # A warning's own advice is for the night of the loss, and may only name the consequence.
    possible = (one.message for one in others if one.refusal is Refusal.POSSIBLE)
    risks += ((text, f"Resolve this risk: {text}") for text in possible)
    waits_ms = sum(ms * (times - 1) for ms, _, times in legs)
    savings = [(waits_ms, "Raise the input parallel to switch all instances at once")]
    if situation.chosen.rebuilds and situation.proposal.lost.standby is None:
        standby = "Build a standby in another region with mhsm-standby-build"
        savings.append((total_ms - waits_ms - takeover.takes_ms, standby))
    changes = [_remedy(obstacle, hsm) for obstacle in obstacles] + [fix for _, fix in risks]
    changes += [f"{text}: up to {minutes(ms)} sooner" for ms, text in [max(savings)] if ms > 0]
    if alone := _without_partner(situation, planned):
        risks.append((f"not recovered, because there is no failover partner: {named(alone)}", ""))
    if row.gaps and not situation.chosen.keeps_hsm:
        risks.append((f"the search for consumers has {counted(len(row.gaps), 'gap')}", ""))
    return replace(
        row,
        state=BLOCKED if obstacles else OPEN,
        without_partner=tuple(alone),
        keys_back_ms=total_ms,
        measured_ms=sum(ms * times for ms, run, times in legs if run),
        measured_in=tuple(sorted({run for _, run, _ in legs if run})),
        objective_ms=row.objective_ms or summary["objectives"]["rto_ms"],
        auto_heal_met=None if obstacles else total_ms <= window,
        obstacles=tuple(dict.fromkeys(one.message for one in obstacles)),
        risks=tuple(dict.fromkeys((*row.risks, *(text for text, _ in risks)))),
        warnings=(*row.warnings, *dict.fromkeys(x.message for x in others if not x.is_reminder)),
        best_change=next(iter(changes), "none found"),
    )


def _without_partner(situation: Situation, planned: Planned) -> Sequence[str]:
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


def _remedy(obstacle: Finding, hsm: HsmResource) -> str:
    advice = obstacle.advice or "Remove the cause."
    if hsm.tags and advice.startswith(NO_RECORDED_TAGS):  # unlike after a loss, there is still time
        return (
            f"No inventory records the tags of {hsm.name}, so a new HSM wouldn't get them, and the"
            " policy may require one. To take an inventory, run: drengine init"
        )
    return advice


def _action(used: InUse, path: str) -> str:
    *parents, last = path.split("/")
    runbook = used.runbook
    for parent in parents:
        runbook = used.children[runbook.step(parent).runbook]
    return runbook.step(last).action


def _unrecorded_endpoints(situation: Situation, hsm: HsmResource) -> Iterator[tuple[str, str]]:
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
