"""Find the HSMs that a manual task would delete, but that are needed again.

A task was right when its run wrote it. Only Azure shows that someone has since pointed a consumer
at the HSM by hand, or that the production HSM is lost. The check stores what it finds in the kit,
and every machine then withholds the task for as long as that lasts.
"""

from collections.abc import Iterable
from contextlib import suppress

from drengine.actions.key_use.key_users import find_users, is_outage
from drengine.azure.blocking_calls import run_in_loop
from drengine.common.addresses import NamedKeyStore
from drengine.common.errors import DrError
from drengine.common.text import format_names
from drengine.evidence.report.readiness import ReadinessCheck
from drengine.host.connect import signed_in
from drengine.host.sign_in import SignIn
from drengine.kit.kit import Kit
from drengine.kit.results import daily_check_follows, read_needed_hsms
from drengine.recover.incident.index import open_index
from drengine.recover.incident.summary import all_tasks
from drengine.recover.planner.stranded_consumers import Stranded
from drengine.runs.history.task_checklist import REPLACED, Task


def find_needed_hsms(kit: Kit, sign_in: SignIn, check: ReadinessCheck) -> dict[str, str]:
    """Return the lower-case name of each HSM that no task may delete now, with the reason.

    If the tasks can't be read, the last check's result is returned.
    """
    if not daily_check_follows(kit):  # no recovery has finished, so no HSM is left over
        return {}
    earlier = read_needed_hsms(kit)
    try:
        with open_index(kit.home, kit) as index:
            hsms = list_hsms_to_delete(all_tasks(index)) - {check.hsm.lower()}
    except DrError, OSError:
        return earlier
    needed = {}
    for hsm in sorted(hsms):
        users = None
        with suppress(DrError):
            users = run_in_loop(_search(kit, sign_in, hsm))
        why = explain_need(hsm, check, users, earlier.get(hsm, ""))
        if why:
            needed[hsm] = why
    return needed


def list_hsms_to_delete(tasks: Iterable[Task]) -> set[str]:
    """Return the HSMs that open tasks delete, and replaced ones, which can become open again."""
    pending = (task for task in tasks if not task.is_done or task.closed_as == REPLACED)
    return {task.record.deleted_hsm for task in pending} - {""}


def explain_need(hsm: str, check: ReadinessCheck, users: Stranded | None, earlier: str) -> str:
    """Return why a left-over HSM must not be deleted now; empty if nothing speaks against it.

    Parameters:
        check: that of the production HSM.
        users: the consumers of the left-over HSM; None if the search failed.
        earlier: the last check's reason. It stays until a search has read everything.
    """
    names = [*users.labels, *(instance.name for instance in users.stopped)] if users else []
    if names:
        return f"the last check found that {hsm} is used by {format_names(names)}"
    if check.has_stopped or check.is_of_replacement:
        return f"the last check couldn't confirm that the production HSM {check.hsm} has the keys"
    if users is None:
        return f"the last check couldn't search for the consumers of {hsm}"
    return earlier if users.unread else ""


async def _search(kit: Kit, sign_in: SignIn, hsm: str) -> Stranded | None:
    """Return an HSM's consumers; None if none was found, but a lost region may hide one."""
    async with signed_in(kit.home, sign_in, only_reads=True) as session:
        search = await find_users(session.cloud, session.identity, hsm)
        consumers = Stranded.of(NamedKeyStore(hsm, session.identity.hsm_suffix), search)
    if not consumers.ids and any(map(is_outage, search.errors.values())):
        return None
    return consumers
