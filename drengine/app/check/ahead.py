"""Add the planned losses and the recovery plan to a check, without ever failing it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field

from drengine.app.kit.history import History
from drengine.app.kit.kit import Kit
from drengine.app.recovery_plan.approval import SIGN
from drengine.app.recovery_plan.document import RecoveryPlan, read_plan
from drengine.app.recovery_plan.publish import keep_current
from drengine.app.sign_in import SignIn
from drengine.app.whatif.daily import daily_forecast, forecast_findings, forecast_remarks
from drengine.errors import DrError
from drengine.evidence.report.readiness import HsmReadiness, Todo
from drengine.model.forecast import Forecast
from drengine.trust.signatures import Signer


@dataclass(slots=True)
class Ahead:
    """The results of planning each loss in advance, and of checking the recovery plan.

    An error in this work becomes a finding, so it never fails the check.
    """

    kit: Kit
    findings: list[Todo] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)
    forecast: Forecast | None = None
    plan: RecoveryPlan | None = None

    def look(self, history: History, sign_in: SignIn, signer: Signer) -> None:
        """Plan each loss, and compare the signed recovery plan with today's."""
        self.kit.flush()  # the inventory is safe even if the job is killed from here on
        self.kit.reporter.notice("Planning each loss in advance; this only reads.")
        with self._errors_as_findings(
            "what-if", "the losses weren't planned", "drengine recover --what-if"
        ):
            self.forecast = daily_forecast(self.kit, history.hsm, sign_in, signer)
            self.findings += forecast_findings(self.forecast)
            self.remarks += forecast_remarks(self.forecast)
        with self._plan_errors_as_findings():
            plan = self.plan = read_plan(self.kit, history.hsm)
            if plan.approval:
                self.findings += plan.approval.findings(plan.substance, plan.at_ms)
            else:
                self.remarks.append(f"the recovery plan has no valid signature of an owner: {SIGN}")

    def publish(self, readiness: HsmReadiness) -> None:
        """Queue the recovery plan for the kit, with all of today's findings."""
        with self._plan_errors_as_findings():
            if self.plan:
                keep_current(self.kit, self.plan.with_readiness(readiness))

    def _plan_errors_as_findings(self) -> AbstractContextManager[None]:
        text = "the recovery plan wasn't updated"
        return self._errors_as_findings("recovery-plan", text, "drengine recovery-plan")

    @contextmanager
    def _errors_as_findings(self, rule: str, failure: str, retry_command: str) -> Iterator[None]:
        """Turn any error in the block into a finding."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 - not even a bug may lose the check's result
            why = error.message if isinstance(error, DrError) else f"a bug: {type(error).__name__}"
            self.findings.append(
                Todo(rule, f"{failure}: {why}", f"For details, run: {retry_command}")
            )
