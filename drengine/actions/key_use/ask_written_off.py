"""Ask an HSM or a primary instance that a run has written off whether it responds."""

from collections.abc import Awaitable, Callable, Collection
from http import HTTPStatus
from typing import Final

from drengine.actions.action import StepContext
from drengine.actions.key_use.instances import PRIMARY
from drengine.actions.lookup.cached_reads import without_cached_responses
from drengine.actions.rules.planned_failovers import list_forced_primaries, list_region_failovers
from drengine.azure.ports import Cloud
from drengine.common.addresses import NamedKeyStore, hsm_name
from drengine.common.errors import AzureError
from drengine.common.gather import each, gather
from drengine.common.no_read_retries import asking_once, checking_silence
from drengine.common.read_limit import FULL_SECONDS, read_timeout
from drengine.estate.recovery.forced_failover import PrimaryReads
from drengine.estate.recovery.written_off import is_instance

ASK_SECONDS: Final = 10.0
"""How long a run waits for all subjects together, in real time."""

LAST_READ_SECONDS: Final = (5.0, FULL_SECONDS)
"""How long the two tries before a forced failover wait. Two full ones would only delay it."""

type _InstanceRead = Callable[[str], Awaitable[object]]
_REFUSALS: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)


def list_written_off(ctx: StepContext) -> list[str]:
    """Return the HSM and the primary instances that a run's plan declares lost."""
    subjects = set()
    lost_hsm = hsm_name(str(ctx.inputs.get("written_off") or ""))
    groups = ctx.plan.get("groups") if ctx.inputs.get("written_off_instances") else None
    for group in groups or ():
        partner = group.get("written_off")
        if partner and partner["role"] != PRIMARY:  # the role is that of the surviving instance
            subjects.add(partner["partner"].lower())
    if list_region_failovers(ctx) is not None:
        lost_hsm = ctx.source.name
        subjects.update(list_forced_primaries(ctx).values())
    # Under the target's name, it is the run's own HSM that responds.
    if lost_hsm and lost_hsm.lower() != str(ctx.inputs.get("target_hsm")).lower():
        subjects.add(lost_hsm.lower())
    return sorted(subjects)


async def find_responding(cloud: Cloud, subjects: Collection[str], hsm_suffix: str) -> set[str]:
    """Return the subjects of which anything responds within `ASK_SECONDS`. No read is repeated.

    That doesn't show the others to be silent; `read_primary` does.
    """
    responding: set[str] = set()

    async def ask_instance(subject: str, read: _InstanceRead) -> None:
        # Resource Manager refuses a read without the region, so only a success counts.
        if await _try(read, subject) is None:
            responding.add(subject)

    async def ask(subject: str) -> None:
        if is_instance(subject):
            await gather(
                ask_instance(subject, cloud.sql.protector),
                ask_instance(subject, cloud.sql.ask_databases),
            )
            return
        try:
            await cloud.hsm(NamedKeyStore(subject, hsm_suffix).uri).ask()
        except AzureError as error:
            if error.status not in _REFUSALS or not error.service_code:  # a proxy has no code
                return
        responding.add(subject)

    try:
        async with read_timeout(ASK_SECONDS):
            with asking_once():
                await each(ask, sorted(subjects), at_once=max(len(subjects), 1))
    except TimeoutError:
        pass  # the others haven't responded
    return responding


async def read_primary(cloud: Cloud, primary: str, *, is_last: bool = False) -> PrimaryReads:
    """Ask an instance for its protector and its databases now, side by side.

    Parameters:
        is_last: a forced failover follows, so even a very slow response must be waited for.
    """
    sql = without_cached_responses(cloud).sql
    seconds = LAST_READ_SECONDS if is_last else (ASK_SECONDS, ASK_SECONDS)
    with checking_silence(*seconds), asking_once():
        errors = await gather(_try(sql.protector, primary), _try(sql.ask_databases, primary))
    return PrimaryReads(*errors)


async def _try(read: _InstanceRead, instance: str) -> AzureError | None:
    try:
        await read(instance)
    except AzureError as error:
        return error
    return None
