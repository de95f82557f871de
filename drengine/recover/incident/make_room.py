"""Offer to cancel the planned work that has reserved a failover group of an incident."""

from drengine.actions.registry import REGISTRY
from drengine.common.ids import RunId
from drengine.driver.create_run import reserved_targets
from drengine.host.home import Home
from drengine.host.reporter import Reporter
from drengine.host.runbooks.library import Library, catalogue
from drengine.recover.incident.operator import Operator
from drengine.runbook.types.plan import Plan
from drengine.runbook.types.runbook import RunClass
from drengine.runs.decisions.control import cancel_run
from drengine.runs.decisions.submit import ActingPerson
from drengine.runs.drive.planned_work import is_planned_work
from drengine.runs.history.planned_steps import plan_of


def offer_to_cancel_planned_work(
    home: Home, operator: Operator, run: Plan | RunId, reporter: Reporter
) -> None:
    """Ask about each such run before `run` is driven. A script cancels nothing.

    A planned failover that isn't cancelled is paused when `run` takes its reservations.
    """
    load = Library(catalogue()).from_part
    with home.open() as store:
        plan = run if isinstance(run, Plan) else plan_of(store, run)
        if plan is None or plan.run_class is not RunClass.INCIDENT:
            return
        targets = reserved_targets(plan, load, REGISTRY.actions)
        groups = [target for target in targets if not target.startswith(("hsm:", "vault:"))]
        for holder in store.holders(plan.run_id, groups):
            work = plan_of(store, holder)
            if work is None or not is_planned_work(work, load(work.root)):
                continue
            question = (
                f"Run {holder} ({work.summary['title']}) has reserved instances that this recovery"
                " needs. Cancel it? That undoes no failover."
            )
            if operator.agrees(question, unattended=False):
                reason = f"cancelled in drengine recover: it gives way to the run {plan.run_id}"
                person = ActingPerson(home.user)
                cancellation = cancel_run(home, store, holder, person, reason, reporter)
                for change in cancellation.remaining_changes:
                    reporter.warning(f"⚠ Not undone: {change}")
