"""Plan and drive the runbook of the daily check. A failure becomes a finding, never an open run."""

from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from drengine.common.canonical_json import JsonObject
from drengine.common.errors import DrError, InputError
from drengine.common.ids import RunId
from drengine.common.times import MINUTE_MS
from drengine.common.traits import Trait
from drengine.engine.journal.store import JournalStore
from drengine.engine.state.notes import DAILY_CHECK
from drengine.engine.state.read_traits import traits_of_error
from drengine.engine.state.run import RunStatus
from drengine.estate.check_findings import CheckFinding
from drengine.evidence.report.readiness import ReadinessCheck, read_check, stopped_check
from drengine.host.home import Home
from drengine.host.reporter import Reporter
from drengine.host.runbooks.library import Document
from drengine.host.sign_in import SignIn
from drengine.kit.format.hsm_succession import ProductionHsm
from drengine.kit.kit import Kit
from drengine.runbook.types.runbook import RunClass
from drengine.runs.decisions.control import cancel_run
from drengine.runs.decisions.submit import ActingPerson
from drengine.runs.drive.drive import drive
from drengine.runs.drive.options import Outputs, Start
from drengine.runs.plans.from_kit import storage_inputs, with_kit
from drengine.runs.plans.make_plan import PlanRequest, make_plan
from drengine.runs.status.view import read_run

_RUNBOOK: Final = "mhsm-backup-readiness"
_CHECK_AGAIN: Final = (
    "If the HSM is lost: drengine recover. Otherwise correct this, and check again."
)
_BACKUP_ONLY: Final = b"""\
apiVersion: drengine/v1
kind: Runbook
name: backup-only
title: Back up a Managed HSM whose daily check can't be planned
inputs:
  source_hsm: {type: hsm_name}
  container_url: {type: url}
  storage_identity: {type: resource_id, optional: true}
  storage_sas: {type: secret, optional: true}
steps:
  - id: backup
    title: Back up the HSM
    action: readiness.backup
    guards: {before: [source-active], after: [source-active]}
"""


def _backup_inputs(kit: Kit, serving: ProductionHsm) -> JsonObject:
    """Return the inputs of the runbook that only backs up an HSM."""
    container = serving.storage.get("container_url", kit.config.container_url)
    storage = {"container_url": container, **storage_inputs(kit, serving.hsm, container)}
    return {**storage, "source_hsm": serving.hsm, **serving.storage}


@dataclass(frozen=True, slots=True)
class CheckJob:
    """Runs the runbook of the daily check in a state directory, with one sign-in."""

    home: Home
    sign_in: SignIn
    reporter: Reporter

    def check(self, kit: Kit, production: ProductionHsm) -> ReadinessCheck:
        """Plan and run the readiness runbook for the production HSM, and return its findings.

        If the runbook or its inputs are invalid, only the backup is taken. Any other `DrError`
        becomes the result's only finding.
        """
        request = PlanRequest(
            _RUNBOOK, RunClass.ROUTINE, {"source_hsm": production.hsm, **production.storage}
        )
        try:
            return self._plan_and_drive(with_kit(kit, request))
        except InputError as error:
            if error.hint_without_option is not None:  # `check` has no --shipped-runbook
                error.hint = error.hint_without_option
            return self.back_up(_backup_inputs(kit, production), error)
        except DrError as error:
            return self.not_run(production.hsm, error.message, error.hint)

    def back_up(self, inputs: JsonObject, why: DrError) -> ReadinessCheck:
        """Take only the backup, which needs nothing from the kit.

        The result's first finding reports `why`, the error that prevented the whole check.
        """
        check = self._take_backup(inputs)
        backup_note = "" if check.todo else "; only the backup was taken"
        finding = stopped_check(f"{why.message.rstrip('.')}{backup_note}", why.hint or _CHECK_AGAIN)
        # `gaps=None` means that the check didn't get as far as finding the unchecked scopes.
        return replace(check, todo=tuple(dict.fromkeys((finding, *check.todo))), gaps=None)

    def back_up_other(
        self, kit: Kit, serving: ProductionHsm, description: str
    ) -> list[CheckFinding]:
        """Back up an HSM other than the production HSM, and return what went wrong."""
        check = self._take_backup(_backup_inputs(kit, serving))
        prefix = f"the backup of {serving.hsm}, {description}"
        return [
            CheckFinding(
                "serving-backup", f"{prefix}: {todo.message}", todo.advice, stops=todo.stops
            )
            for todo in check.todo
        ]

    def _take_backup(self, inputs: JsonObject) -> ReadinessCheck:
        set_inputs = {name: argument for name, argument in inputs.items() if argument}
        runbook = Document("backup-only.yaml", _BACKUP_ONLY)
        request = PlanRequest(runbook, RunClass.ROUTINE, set_inputs)
        try:
            # It has no gate, and must also work if the kit is what stopped the check.
            return self._plan_and_drive(request, ignores_kits=True)
        except DrError as error:
            return self.not_run(str(inputs["source_hsm"]), error.message, error.hint)

    def not_run(self, hsm: str, why: str, advice: str) -> ReadinessCheck:
        """Return the result of a check that didn't run, with the reason as its only finding."""
        todo = (stopped_check(why, advice or _CHECK_AGAIN),)
        return ReadinessCheck("", hsm, self.home.lab is not None, self.home.clock().now_ms(), todo)

    def _plan_and_drive(
        self, request: PlanRequest, *, ignores_kits: bool = False
    ) -> ReadinessCheck:
        """Plan and drive a run, and return its findings. A run that doesn't finish is cancelled."""
        home = replace(self.home, ignores_kits=ignores_kits)
        reporter = self.reporter
        plan = make_plan(home, request, self.sign_in, reporter).plan
        start = Start(f"{DAILY_CHECK}:{home.user}")
        outputs = Outputs(no_copy=True)
        result = drive(home, plan, self.sign_in, outputs, start=start, reporter=reporter)
        with home.open() as store:
            check = read_check(store.read(plan.run_id))
            self._cancel_stopped(store, plan.run_id)
        if result.view.root.status is RunStatus.FINISHED:
            return check
        *todo, last_todo = check.todo  # the last finding says why the run stopped
        # Advice that needs this run or this state directory is replaced with general advice.
        is_local = check.run in last_todo.advice or any(
            Trait.NEEDS_STATE_DIRECTORY in traits_of_error(step.error)
            for step in result.view.root.steps.values()
        )
        advice = _CHECK_AGAIN if is_local else last_todo.advice
        if result.reasons:
            last_todo = stopped_check("; ".join(result.reasons), advice)
        return replace(check, todo=(*todo, replace(last_todo, advice=advice)))

    def _cancel_stopped(self, store: JournalStore, own_run: RunId) -> None:
        """Cancel this check's run if it is still open, and those of earlier, killed checks.

        No one resumes the run of a check. A run that a process has locked is left alone, and so is
        another check's run that is less than a minute old.
        """
        before_ms = self.home.clock().now_ms() - MINUTE_MS
        for row in store.roots(routine=True, only_open=True):
            if row.run != own_run and row.created_at_ms >= before_ms:
                continue  # another check has no owner for a moment after it was created
            with suppress(DrError):  # a damaged run must not fail every later check
                view = read_run(store, row.run, self.home.clock())
                is_check = view.root.first_record["initiator"].startswith(f"{DAILY_CHECK}:")
                if is_check and view.owner is None:
                    why = "the check stopped; the next one starts from the beginning"
                    cancel_run(self.home, store, row.run, ActingPerson(self.home.user), why)
