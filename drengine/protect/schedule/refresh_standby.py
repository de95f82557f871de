"""Refresh the standby under the kit's standing approval: the second scheduled job."""

from dataclasses import replace
from functools import partial
from typing import Final

from drengine.common.errors import DrError, KitRefused
from drengine.common.ids import RunId, root_of
from drengine.estate.check_findings import CheckFinding
from drengine.host.home import Home
from drengine.host.sign_in import SignIn
from drengine.kit.kit import Kit
from drengine.kit.production import production_hsm_name
from drengine.kit.unpack import trust_folder
from drengine.protect.readiness.standby import check_standby
from drengine.protect.schedule.job_access import standby_group
from drengine.protect.schedule.notify import notify_findings
from drengine.protect.schedule.standing_approvals import current_standing, signed_standby
from drengine.runbook.types.runbook import RunClass
from drengine.runs.decisions.standing_approval import REFRESH_RUNBOOK
from drengine.runs.drive.drive import DriveResult, Stop, drive
from drengine.runs.drive.options import Outputs, Start
from drengine.runs.plans.from_kit import with_kit
from drengine.runs.plans.make_plan import PlanRequest, make_plan
from drengine.runs.status.brief import ending_of
from drengine.runs.status.view import read_run

_INITIATOR: Final = "operator:drengine-refresh"


def refresh_standby(kit: Kit, sign_in: SignIn, stop: Stop, *, if_due: bool) -> DriveResult | None:
    """Restore a new backup of the production HSM into its standby, and return the run's result.

    A failure is sent as a notification. An error is also raised again.

    Parameters:
        if_due: refresh only if the standby lacks a key version in use, and otherwise return None.
            Such a call repeats every few minutes, so it leaves the notifications to the nightly
            one.
    """
    kit = _without_edits(kit)
    hsm = production_hsm_name(kit)
    if if_due:
        is_due = check_standby(kit.home, hsm, sign_in, kit.reporter).lacks
        return _refresh(kit, hsm, sign_in, stop) if is_due else None
    notify = partial(notify_findings, kit, hsm, "The standby's refresh needs attention")
    try:
        result = _refresh(kit, hsm, sign_in, stop)
    except DrError as error:
        notify([CheckFinding("refresh", error.message, error.hint)])
        raise
    # `code` is the exit code, so this is a run without evidence, or one that didn't succeed.
    if result.evidence is None or result.evidence.code:
        root = result.view.root
        with kit.home.open(only_reads=True) as store:
            why = ending_of(store, result.view).reasons if root.status.is_over else result.reasons
        text = f"run {root.run}: {'; '.join(why) or root.status}"
        advice = "See the job's log, and: drengine explain mhsm-standby-refresh"
        notify([CheckFinding("refresh", text, advice)])
    return result


def _without_edits(kit: Kit) -> Kit:
    """Return the kit without the unsigned edits of `drengine.yaml`, and warn if there are any.

    Whoever signed the standing approval hasn't seen them.
    """
    if kit.file is None or not kit.effective_edits:
        return kit
    kit.reporter.warning(
        f"⚠ The refresh ignores the unsigned edits of {', '.join(sorted(kit.effective_edits))} in"
        f" {kit.file.path}. An owner signs them with: drengine init"
    )
    signed = replace(kit.content.config, kit=kit.file.config.kit, fingerprint=kit.version.words)
    return replace(kit, file=replace(kit.file, config=signed))


def _refresh(kit: Kit, hsm: str, sign_in: SignIn, stop: Stop) -> DriveResult:
    """End the interrupted refreshes, then plan and drive a new one.

    If an interrupted refresh doesn't end, or a stop is requested, its result is returned instead.

    Raises:
        KitRefused: `drengine.yaml` names an outdated version of the kit.
        InputError: the kit names no standby, or that HSM isn't found.
        GuardError: there is no valid standing approval.
    """
    if kit.unconfirmed:  # the newer version may have removed the approver or the standby
        raise KitRefused(
            "the standby wasn't refreshed, because drengine.yaml names an outdated kit version",
            hint="An owner runs 'drengine init', and commits drengine.yaml and drengine.lock.",
        )
    home = kit.home
    standby = signed_standby(kit, hsm)
    name = "standing.json"
    approval_file = kit.local.unpack("standing", {name: current_standing(kit, hsm).data}) / name
    outputs = Outputs(no_copy=True)
    drive_run = partial(
        drive, home, sign_in=sign_in, outputs=outputs, stop=stop, reporter=kit.reporter
    )
    for earlier in _interrupted_refreshes(home, standby):
        kit.reporter.notice(f"Ending the interrupted refresh {earlier} first.")
        result = drive_run(earlier)
        if not result.view.root.status.is_over or stop.is_requested:
            return result
    group = standby_group(kit, standby, sign_in)
    inputs = {"source_hsm": hsm, "target_hsm": standby, "resource_group": group}
    request = with_kit(kit, PlanRequest(REFRESH_RUNBOOK, RunClass.ROUTINE, inputs))
    plan = make_plan(home, request, sign_in, kit.reporter).plan
    return drive_run(plan, start=Start(_INITIATOR, trust_folder(kit), approval_file))


def _interrupted_refreshes(home: Home, standby: str) -> list[RunId]:
    """Return this job's open runs, which still reserve the standby."""
    with home.open() as store:
        runs = store.holders(RunId(""), [f"hsm:{standby.lower()}"])
        roots = [read_run(store, root_of(run)).root for run in runs]
    return [root.run for root in roots if root.first_record["initiator"] == _INITIATOR]
