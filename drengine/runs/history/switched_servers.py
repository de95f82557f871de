"""Find the runs that have switched SQL Servers on machines since a recovery.

These runs don't belong to the incident: they neither change its result nor keep it open. They only
close the manual tasks of their servers.
"""

from collections.abc import Iterator, Sequence

from drengine.common.canonical_json import canonical
from drengine.common.ids import RunId
from drengine.common.json_values import mapping, text
from drengine.engine.journal.store import JournalStore
from drengine.engine.run_state import read_state
from drengine.engine.state.records import RecordType
from drengine.engine.state.run import StepStatus
from drengine.estate.consumers.named_servers import SQL_SERVER_SWITCH
from drengine.estate.recovery.purpose import SWITCHES_SQL_SERVER, steps_that
from drengine.runs.history.task_checklist import RunTasks


def read_server_switches(store: JournalStore, incident: Sequence[RunTasks]) -> list[RunTasks]:
    """Return the later runs that have switched a server of the incident's tasks, to any HSM.

    Parameters:
        incident: the recovery, and then its later runs. Without a task about a SQL Server, nothing
            is read.

    Raises:
        JournalDamaged: such a run can't be read.
    """
    tasks = (task for run in incident for task in run.tasks if SQL_SERVER_SWITCH in task.kinds)
    names = {name for task in tasks for name in (task.hsm, task.resource)}
    if not names:
        return []
    recovery = incident[0].root
    switches = []
    for run in store.search_first_records(*map(canonical, names), with_routine=False):
        first_record = store.first_record(run)
        is_same_estate = first_record["cloud"]["lab"] == recovery.first_record["cloud"]["lab"]
        if not is_same_estate or first_record["class"] != recovery.run_class:
            continue
        servers = dict(_list_accepted_servers(store, run))
        if servers and read_state(store, run).created_ms > recovery.created_ms:
            switches.append(RunTasks(read_state(store, run), (), {}, switched_servers=servers))
    return switches


def _list_accepted_servers(store: JournalStore, run: RunId) -> Iterator[tuple[str, int]]:
    """Yield each instance whose delivered output has passed a run's check, in lower case, and when.

    A step that was skipped, or only confirmed by a second person, has checked nothing.
    """
    for row in store.runs(run):
        for step_id in steps_that(store.first_record(row.run), SWITCHES_SQL_SERVER):
            step = read_state(store, row.run).steps[step_id]
            is_attested = any(
                record.type is RecordType.STEP_ATTESTED for record in store.read(row.run)
            )
            if step.status is StepStatus.SUCCEEDED and step.marked_evidence and not is_attested:
                instance = text(mapping(step.outputs.get("expects")).get("instance"))
                yield instance.lower(), step.entered_ms
