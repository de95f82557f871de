"""Find the failovers without data loss that have failed because their primary's region is lost.

Only they lead to the offer of a forced failover. One of `sqlmi-planned-failover` or of a failback
never does.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

from drengine.actions.shapes.groups import RegionFailover
from drengine.common.errors import JournalDamaged
from drengine.common.times import DAY_MS
from drengine.engine.journal.store import JournalStore
from drengine.engine.state.run import RunState, StepState, StepStatus
from drengine.estate.azure_error_codes import PLANNED_FAILOVER_TIMEOUTS
from drengine.estate.recovery.purpose import FAILS_OVER_GROUP, steps_that
from drengine.runs.history.planned_steps import plan_of
from drengine.runs.status.view import read_run

_OPERATION_FAILED: Final = "DR-A030"


def list_failed_failovers(states: Iterable[RunState]) -> list[RegionFailover]:
    """Return the groups whose planned failover has ended as failed in one of these runs."""
    return [group for group, step in _list_failovers(states) if _has_failed(group, step)]


def find_failed_groups(store: JournalStore, run_class: str, now_ms: int, hsm: str = "") -> set[str]:
    """Return the lower-case id of each primary that such a failover of the last day couldn't leave.

    Its run may have been cancelled. A group that a later run has failed over is left out.

    Parameters:
        hsm: if given, only the runs for this HSM count.
    """
    has_failed: dict[str, bool] = {}
    for row in store.roots(routine=False, only_open=False):  # the newest first
        with suppress(JournalDamaged):  # an unrelated, damaged run must not block a recovery
            plan = plan_of(store, row.run) if row.run_class == run_class else None
            if plan is None or "lost" not in plan.root.discovery:
                continue
            if hsm and hsm.lower() != str(plan.root.inputs.get("target_hsm")).lower():
                continue
            for group, step in _list_failovers(read_run(store, row.run).states.values()):
                is_failed = _has_failed(group, step) and now_ms - step.recorded_ms <= DAY_MS
                if is_failed or step.status is StepStatus.SUCCEEDED:
                    has_failed.setdefault(group["members"][0]["id"].lower(), is_failed)
    return {primary for primary, is_failed in has_failed.items() if is_failed}


def _list_failovers(states: Iterable[RunState]) -> Iterator[tuple[RegionFailover, StepState]]:
    for state in states:
        group: Any = state.first_record["inputs"].get("group")
        for step in steps_that(state.first_record, (FAILS_OVER_GROUP,)):
            if group and "in_sync" in group:  # only a failover out of a lost region has that
                yield group, state.steps[step]


def _has_failed(group: RegionFailover, step: StepState) -> bool:
    """Whether Azure has tried it. A missing permission, say, would stop a forced one, too."""
    error = step.error or {}
    is_timed_out = error.get("service_code") in PLANNED_FAILOVER_TIMEOUTS
    was_tried = is_timed_out or error.get("code") == _OPERATION_FAILED
    return was_tried and step.is_stuck_safely and not group["data_loss"]
