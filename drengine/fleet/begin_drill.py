"""Plan a drill of a campaign, and submit its run to the workers."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from drengine.app.plans.make_plan import PlanRequest, make_plan
from drengine.app.runs.create import stored_plan
from drengine.app.runs.options import Outputs, Start
from drengine.app.sign_in import SignIn
from drengine.errors import DrError, InputError, StoreFailed
from drengine.fleet.database import FleetDatabase
from drengine.fleet.schedule import Campaign, Drill
from drengine.fleet.submit_plans import submit_plan
from drengine.fleet.worker_setup import WorkerSetup
from drengine.model.plan import Plan


def begin_drill(worker: WorkerSetup, fleet: FleetDatabase, name: str) -> None:
    """Plan a drill of a campaign and submit its run.

    Nothing happens if the run was submitted already, or another worker has taken the drill.
    """
    home = worker.home
    taken = fleet.campaigns.take(name)
    if taken is None:
        return
    drill, run = taken
    started = fleet.campaigns.all()[drill.campaign]
    campaign = started.campaign
    now_ms = home.clock().now_ms()
    is_in_time = campaign.is_open(now_ms) and campaign.number_at(now_ms) == drill.number
    if not run and not is_in_time:
        fleet.campaigns.forget(drill)  # no worker was free while it was due
        return
    outputs = Outputs(notify=Path(campaign.notify) if campaign.notify else None)
    start = Start(
        started.started_by,
        Path(campaign.approvers) if campaign.approvers else None,
        begun_by=submitters(started.history),
    )
    try:
        with home.open() as store:
            plan = stored_plan(store, run) if run else _plan_drill(worker, campaign, drill)
            # After a crash the next worker needs this plan, because the drill is tied to its run.
            store.put_document(plan.run_id, "plan", plan.to_json())
            if fleet.campaigns.planned(drill, plan.run_id):
                sign_in = SignIn(worker.auth)
                submit_plan(home, fleet, store, plan, sign_in, outputs, start, worker.reporter)
    except StoreFailed:
        raise  # not the drill's fault: it is given to a worker again
    except DrError as error:
        worker.reporter.notice(f"Drill {name} cannot begin: {error.message}")
        fleet.campaigns.failed(drill, error.message)


def submitters(history: Iterable[Mapping[str, Any]]) -> tuple[str, ...]:
    """Return the account and database role of everyone who submitted a campaign's file."""
    actors = set()
    for event in history:
        if "hsms" not in event:  # only the events that came with a file list HSMs
            continue
        for key in ("by", "role"):
            name = event.get(key)
            if name:
                actors.add(f"submitter:{name.rpartition(':')[2]}")
    return tuple(sorted(actors))


def _plan_drill(worker: WorkerSetup, campaign: Campaign, drill: Drill) -> Plan:
    member = next((hsm for hsm in campaign.members if hsm.name == drill.hsm), None)
    if member is None:
        raise InputError(f"{drill.hsm} is no longer in the campaign")
    purpose = f"campaign {campaign.name}; a worker began the run for the person who started it"
    inputs = {**campaign.inputs, **member.inputs}
    about = {"purpose": purpose, "reference": drill.id}
    request = PlanRequest(campaign.runbook, campaign.run_class, inputs, about)
    sign_in = SignIn(worker.auth, member.subscription)
    return make_plan(worker.home, request, sign_in, worker.reporter).plan
