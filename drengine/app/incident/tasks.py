"""The one list of an incident's manual tasks, from the home and the kit.

The tasks are those of `RunView.checklist`, read through the index. So every machine that can read
the kit has the same runs and the same closures, and computes the same list.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from drengine.app.incident.index import Index
from drengine.app.status.checklist import Task
from drengine.errors import JournalDamaged
from drengine.model.findings import counted


def all_tasks(index: Index) -> list[Task]:
    """Return the manual tasks of all incidents; a task that a later one inherited appears once.

    They are those of `RunView.checklist`, read through the index. So every machine that can read
    the kit has the same runs and the same closures, and computes the same list.
    """
    tasks: dict[str, Task] = {}
    for known in index.runs:
        lacks_recovery = bool(known.follows) and index.incident_of(known.follows) is None
        if known.is_recovery or lacks_recovery:
            with suppress(JournalDamaged):  # `status` reports it; it must not hide other tasks
                tasks |= {task.id: task for task in index.view(known.run).checklist}
    return list(tasks.values())


def describe_open_tasks(tasks: Sequence[Task]) -> str:
    """Return a line that counts the open tasks and says how to list them; empty for none."""
    count = counted(len(tasks), "open manual task")
    return f"{count}. For the details: drengine actions list" if tasks else ""
