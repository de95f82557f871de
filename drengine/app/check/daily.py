"""Do the daily job: back up, take the inventory, collect the findings and store the result."""

from __future__ import annotations

from contextlib import ExitStack, suppress
from dataclasses import replace

from drengine.actions.lookup.inventory import parse_inventory
from drengine.app.check import findings
from drengine.app.check.ahead import Ahead
from drengine.app.check.fleet_database import with_fleet_database
from drengine.app.check.run import Job
from drengine.app.check.runbooks import runbook_findings, unchanged_gates
from drengine.app.estate_tenant import follow_hsm
from drengine.app.incident.index import open_index
from drengine.app.incident.summary import IncidentSummary, current, summarize_incidents
from drengine.app.incident.tasks import all_tasks
from drengine.app.kit.closures import queue_missing_closures
from drengine.app.kit.config_file import ConfigFile, load_config
from drengine.app.kit.history import History
from drengine.app.kit.inventories import put_inventory
from drengine.app.kit.job_key import job_signer
from drengine.app.kit.kit import Kit
from drengine.app.kit.open import Use, open_kit
from drengine.app.kit.options import KitOptions
from drengine.app.kit.people import advice
from drengine.app.kit.results import serving
from drengine.app.kit.storage import is_container
from drengine.app.kit.unpack import absolute_reference
from drengine.app.kit.unverified_calls import open_recovery_times
from drengine.app.notify.heartbeat import send_heartbeat
from drengine.app.runs.taken_over import notice_take_overs
from drengine.app.schedule.notify import notify_findings, notify_without_kit
from drengine.app.schedule.standing import standing_findings
from drengine.app.whatif.findings import with_findings
from drengine.azure.blocking_calls import run_in_loop
from drengine.errors import DrError, KitRefused, KitUnavailable
from drengine.evidence.report.readiness import Check, HsmReadiness, Todo, compared
from drengine.journal.store import JournalStore
from drengine.kit.config import without_secrets
from drengine.kit.succession import Serving
from drengine.model.canonical import parse_strict
from drengine.model.findings import Severity
from drengine.model.first_record import as_first_record
from drengine.model.ids import RunId
from drengine.model.key_users import CONSUMER_KEY
from drengine.model.protected import Protected
from drengine.model.times import DAY_MS
from drengine.trust.signatures import Signer


def check_estate(
    job: Job, options: KitOptions, job_key_ref: str = "", heartbeat: str = ""
) -> tuple[HsmReadiness, list[IncidentSummary]]:
    """Check the HSM that serves now, and return the current incidents, too.

    What fails on the way is a finding.

    Raises:
        DrError: nothing says which HSM to back up, or this home can't be written.
    """
    with ExitStack() as stack:
        try:
            opening = open_kit(job.home, options, job.sign_in, Use.UNATTENDED, job.reporter)
            kit = stack.enter_context(opening)
        except (KitRefused, KitUnavailable) as error:
            if options.config_path is None:
                raise
            file = load_config(options.config_path)
            return _without_kit(_in_tenant_of(job, file.config.hsm), file, error), []
        found = _with_kit(_in_tenant_of(job, kit.config.hsm), kit, job_key_ref, options)
        notify_findings(kit, found.hsm, found.headline, found.todo)
        heartbeat = heartbeat or absolute_reference(kit, kit.config.heartbeat)
        # A warning can last for weeks, and a monitor that is already down can't report a dead job.
        if heartbeat and any(one.stops for one in found.todo):
            job.reporter.notice("No heartbeat is sent while there is a finding marked ✗.")
        elif heartbeat and (why := send_heartbeat(job.home, heartbeat)):
            job.reporter.warning(f"⚠ The heartbeat failed: {why}")
        with suppress(DrError, OSError), open_index(job.home, kit) as index:
            for line in index.copies.describe_unreadable():
                job.reporter.warning(f"⚠ {line}")
            return found, current(summarize_incidents(index), job.home.clock().now_ms())
        return found, []


def _in_tenant_of(job: Job, hsm: str) -> Job:
    return replace(job, sign_in=follow_hsm(job.sign_in, hsm, job.reporter))


def _without_kit(job: Job, file: ConfigFile, why: DrError) -> HsmReadiness:
    config = without_secrets(file.config)
    inputs = {"source_hsm": config.hsm_name, "container_url": config.container_url}
    inputs |= {"storage_identity": config.storage_identity, "storage_sas": config.storage_sas}
    more = []
    if withheld := config.changes_from(file.config):
        text = (
            f"the secrets of {', '.join(withheld)} aren't used: without the kit, this machine can't"
            f" tell whether an owner has signed {file.path.name}"
        )
        advice = "An owner runs 'drengine init', and commits drengine.lock with that file."
        more.append(Todo("unsigned", text, advice))
    check = job.back_up(inputs, why)
    check = compared(replace(check, todo=(*check.todo, *more)), None)
    found = HsmReadiness(check.hsm, (check,), check.todo)
    notify_without_kit(job.home, replace(file, config=config), found, job.reporter)
    return found


def _with_kit(job: Job, kit: Kit, job_key_ref: str, options: KitOptions) -> HsmReadiness:
    notice_take_overs(kit)
    now = serving(kit)
    history = History.read(kit, now.hsm)
    check = _with_tasks(kit, _run(job, kit, now))
    more = [
        *findings.people_findings(kit),
        *findings.restore_domain_file(kit),
        *_ignored_file(kit, options),
        *runbook_findings(kit),
        *standing_findings(kit, now.hsm),
    ]
    signer: Signer | None = None
    try:
        signer = job_signer(job.home, kit.content.people, job_key_ref)
    except DrError as error:
        text = f"the inventory and this result aren't stored in the kit: {error.message}"
        more.append(Todo("job-key", text, error.hint or "Correct --job-key."))
    with job.home.open() as store:
        journal = b"".join(store.lines(RunId(check.run))) if check.run else b""
        if check.protected:
            seen = Protected.from_json(parse_strict(store.get_object(check.protected).decode()))
            history.follow(check, seen)
            more += findings.standby_findings(kit, history)
            check = with_fleet_database(job, kit.config.fleet_database, check, seen)
        remarks = _administrator_remarks(store, check)
        if signer and check.inventory:
            put_inventory(kit, now.hsm, store.get_object(check.inventory), signer)
    ahead = Ahead(kit)
    if signer and check.inventory:
        ahead.look(history, job.sign_in, signer)
    if ahead.forecast:
        check = replace(check, exceptions=ahead.forecast.exceptions)
    remarks += [*ahead.remarks, *advice(kit.content), *unchanged_gates(kit)]

    def with_findings_so_far() -> History:
        """Each write to the kit may add a finding about the kit."""
        todo = (*check.todo, *more, *ahead.findings, *findings.kit_findings(kit))
        return history.with_check(replace(check, todo=todo, known=(*check.known, *remarks)))

    ahead.publish(with_findings_so_far().assess())
    if signer:
        with_findings_so_far().put_result(kit, journal, signer)
    queue_missing_closures(kit)
    kit.flush()
    readiness = with_findings_so_far().assess()
    table = ahead.forecast and with_findings(ahead.forecast, readiness.todo)
    return replace(readiness, what_if=table)


def _with_tasks(kit: Kit, check: Check) -> Check:
    """Return a check in which each consumer that a run couldn't switch points to its task."""
    if any(todo.rule == CONSUMER_KEY for todo in check.todo):
        with suppress(DrError, OSError), open_index(kit.home, kit) as index:
            return findings.point_to_tasks(check, all_tasks(index))
    return check


def _administrator_remarks(store: JournalStore, check: Check) -> list[str]:
    if not check.inventory:
        return []
    first_record = as_first_record(next(store.read(RunId(check.run))))
    inventory = parse_inventory(store.get_object(check.inventory), check.inventory)
    return list(findings.administrator_remarks(inventory, first_record["cloud"]["principal"]))


def _ignored_file(kit: Kit, options: KitOptions) -> list[Todo]:
    """Return a finding if the file names another kit, to which this machine hasn't moved."""
    if kit.file or options.config_path is None:
        return []
    text = f"{options.config_path.name} names another kit; this machine still uses {kit.address}"
    advice = (
        "If the owners have started a new kit, run this once on this machine, with its words:"
        " drengine check --words WORDS. If not, undo the change of the file."
    )
    return [Todo("other-kit", text, advice)]


def _run(job: Job, kit: Kit, now: Serving) -> Check:
    # A backup would delay the restore of a recovery on another machine. That machine may be gone,
    # so it pauses the backups only for a day.
    since_ms = job.home.clock().now_ms() - DAY_MS
    if any(began_ms > since_ms for began_ms in open_recovery_times(kit, now.hsm)):
        why = f"a recovery of {now.hsm} was open, so no backup was taken"
        return job.not_run(now.hsm, why, "Check again after the recovery.")
    job.reporter.notice(f"Backing up and checking {now.hsm}; this takes a few minutes.")
    check = job.check(kit, now)
    todo, known = [findings.in_kit_terms(kit, one) for one in check.todo], list(check.known)
    if check.protected and is_container(kit.address):
        for one in run_in_loop(findings.survival_findings(kit, now, job.sign_in)):
            if one.severity is Severity.INFO:
                known.append(f"{one.message}. {one.advice}")
            else:
                todo.append(Todo(one.rule, one.message, one.advice))
    return replace(check, todo=tuple(todo), known=tuple(known))
