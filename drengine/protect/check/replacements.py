"""Report and back up a replacement that still exists after the recorded HSM was recovered.

It isn't the production HSM, but whatever was encrypted since it was created may need its keys.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from drengine.azure.blocking_calls import run_in_loop
from drengine.common.errors import DrError
from drengine.common.times import utc_seconds
from drengine.estate.azure_resources import HsmTrace
from drengine.estate.check_findings import CheckFinding
from drengine.estate.differences.replacement import REPLACEMENT_RULE
from drengine.estate.hsm.lineage import Lineage, Since, Succession, lineage_of
from drengine.estate.hsm.standby import standby_of
from drengine.evidence.report.readiness import ReadinessCheck
from drengine.host.connect import signed_in
from drengine.kit.format.hsm_succession import ProductionHsm
from drengine.kit.inventories import newest_inventory
from drengine.kit.kit import Kit
from drengine.protect.check.drive_runbook import CheckJob
from drengine.runs.past_checks.history import HsmHistory


def with_replacements(
    job: CheckJob, kit: Kit, history: HsmHistory, check: ReadinessCheck
) -> ReadinessCheck:
    """Return the check with a finding for each replacement, which is backed up until accepted."""
    lineage = lineage_of(newest_inventory(kit, history.hsm))
    for event in list_replacements(lineage, history.hsm):
        trace = HsmTrace(why_unknown="it can't be read")
        with suppress(DrError):
            trace = run_in_loop(_trace(job, event.hsm))
        finding = judge_replacement_left(event, trace)
        if finding is None:
            continue
        check = replace(check, todo=(*check.todo, finding))
        is_active = trace.live is not None and trace.live.activation_status == "Active"
        if is_active and not history.is_accepted(finding):
            check = replace(check, known=(*check.known, _back_up(job, kit, event.hsm)))
    return check


def list_replacements(lineage: Lineage, production: str) -> Iterator[Succession]:
    """Yield the replacement of each predecessor of the production HSM that had one."""
    for name in lineage.names(production)[1:]:
        if event := lineage.replacement_of(name):
            yield event


def judge_replacement_left(event: Succession, trace: HsmTrace) -> CheckFinding | None:
    """Return the finding for a replacement; None if it is deleted, or a standby has its name."""
    if trace.live is None and not trace.why_unknown:
        return None
    if trace.live and standby_of(trace.live):
        return None
    verb = "took" if event.since is Since.REPLACED else "may have taken"
    day = utc_seconds(event.at_ms)[:10]
    text = (
        f"the HSM that {verb} the name {event.hsm} on {day} isn't known to be deleted, and may"
        " have keys that are in use"
    )
    advice = (
        "Find out who created it, and delete it only if nothing needs its keys. Until you accept"
        " this finding, the check backs it up if it has the permission."
    )
    return CheckFinding(
        f"{REPLACEMENT_RULE}{event.hsm}", text, advice, about=f"{event.since} {day}"
    )


def _back_up(job: CheckJob, kit: Kit, hsm: str) -> str:
    """Back up a replacement, and return a remark. No recovery depends on that backup."""
    job.reporter.notice(f"Backing up the HSM that is now named {hsm}.")
    failures = job.back_up_other(kit, ProductionHsm(hsm, {}), "the replacement of an earlier HSM")
    return failures[0].message if failures else f"the HSM that is now named {hsm} was backed up"


async def _trace(job: CheckJob, hsm: str) -> HsmTrace:
    async with signed_in(job.home, job.sign_in, only_reads=True) as session:
        return await session.cloud.hsms.trace(hsm)
