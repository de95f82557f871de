"""Don't judge an HSM while Azure still works on it for a run that was cancelled.

During a restore it doesn't respond, and during an undelete it may be in no list.
"""

from contextlib import suppress

from drengine.common.errors import AzureError, GuardError
from drengine.driver.earlier_requests import read_operation
from drengine.engine.state.operations import OperationState
from drengine.estate.recovery.open_requests import HANDED_ON, OpenRequest
from drengine.host.connect import SignedIn
from drengine.kit.kit import Kit
from drengine.recover.planner.fill_inputs import PlanProposal
from drengine.recover.planner.reader import AzureReader
from drengine.runs.plans.earlier_attempts import KitHistory, read_open_requests


def refuse_while_running(
    reader: AzureReader, proposal: PlanProposal, kit: Kit | None, now_ms: int
) -> None:
    """Stop while an earlier run's restore or undelete of the HSM runs, unless it is written off.

    A soft-deleted HSM is no reason to stop: its undelete follows that operation.

    Raises:
        GuardError: the hint says how to wait, and how to recover without this HSM.
    """
    lost = proposal.lost
    is_written_off = proposal.has("written_off") or proposal.has("region")
    if reader.sign_in.view or lost.deleted or is_written_off:
        return
    with reader.home.open(only_reads=True) as store:
        requests = read_open_requests(store, KitHistory.read(kit) if kit else None, now_ms)
    for request in (row for row in requests if row.resource == lost.name.lower()):
        if request.action in HANDED_ON and request.operation and _is_running(reader, request):
            write_off = proposal.retry("--input", f"written_off={lost.name}")
            raise GuardError(
                f"the {request.describe()}, and Azure is still working on it; nothing was changed",
                hint=f"{proposal.retry()}   # again in a minute\n"
                f"To recover without {lost.name}: {write_off}",
            )


def _is_running(reader: AzureReader, request: OpenRequest) -> bool:
    async def read(session: SignedIn) -> bool:
        with suppress(AzureError, GuardError):  # its region may be lost; people are asked next
            return await read_operation(session.cloud, request) is OperationState.RUNNING
        return False

    return reader.read(request.resource, read)
