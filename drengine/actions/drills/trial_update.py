"""Try an update on the HSM of a practice, to learn how Azure responds to it.

Only kinds that leave the HSM removable are tried. A failure is a result of the trial, so it is
reported and doesn't fail the step.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from drengine.actions.action import Absent, Present, ProbeResult, StepContext, Verified
from drengine.actions.drills.remove_copy import TRIAL_ACTION
from drengine.actions.lookup.hsm_update import FIREWALL, PUBLIC_ACCESS, UpdateTarget
from drengine.actions.lookup.target import (
    HOLDER_TAG,
    RUN_TAG,
    against_own,
    hsm_update_spec,
    our_target,
    target_hsm,
)
from drengine.errors import AzureError, GuardError, InputError, UnknownOutcome
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs, Parameter
from drengine.model.cloud import HsmResource, Operation, OperationState, OperationStatus
from drengine.model.findings import block, ok, warn
from drengine.model.ids import group_id
from drengine.model.run import WORK_LEFT
from drengine.shell import command

_TRIAL_RULE: Final = "trial-update"
_TRIAL_TAG: Final = "drengine-trial"
_FAILURE: Final = "failure"
_AZ_API: Final = "api-version=2026-05-15"
_TRIAL_TIMEOUT_MS: Final = 15 * 60_000
"""How long a trial may take. Recorded updates took 4 to 6 minutes."""


@dataclass(frozen=True, slots=True)
class _Trial:
    """A kind of update to try.

    Attributes:
        patch: builds the request body from the HSM's tags and firewall rules.
        is_shown: whether an HSM shows the update.
        meant: the settings that the update is meant to change.
    """

    patch: Callable[[Mapping[str, str], JsonObject], JsonObject]
    is_shown: Callable[[HsmResource], bool]
    meant: tuple[str, ...] = ()


def _network_patch(rules: JsonObject, access: str) -> JsonObject:
    return {"properties": {"networkAcls": rules, "publicNetworkAccess": access}}


_TRIALS: Final = {
    "tags": _Trial(
        lambda tags, _: {"tags": {**tags, _TRIAL_TAG: "1"}}, lambda hsm: _TRIAL_TAG in hsm.tags
    ),
    "firewall": _Trial(
        lambda _, rules: _network_patch({**rules, "bypass": "None"}, "Enabled"),
        lambda hsm: str(hsm.network.get("bypass", "")).lower() == "none",
        (FIREWALL,),
    ),
    "public-access": _Trial(
        lambda _, rules: _network_patch({**rules, "defaultAction": "Deny"}, "Disabled"),
        lambda hsm: hsm.public_access.lower() == "disabled",
        (FIREWALL, PUBLIC_ACCESS),
    ),
}


def _chosen_trial(ctx: StepContext) -> _Trial:
    kind = str(ctx.values["kind"])
    if kind not in _TRIALS:
        raise InputError(f"{kind!r} is no kind of update", hint=f"Use one of {', '.join(_TRIALS)}.")
    return _TRIALS[kind]


def _is_overdue(ctx: StepContext) -> bool:
    return ctx.intent_at_ms is None or ctx.now_ms - ctx.intent_at_ms >= _TRIAL_TIMEOUT_MS


class TryUpdate(UpdateTarget):
    """Send one update to an HSM that this run has created, to learn how Azure responds to it.

    Only updates that leave the HSM removable are tried. A failure is a result of the trial, so it
    is reported and doesn't fail the step.

    Source: PATCH Microsoft.KeyVault/managedHSMs.
    """

    async def probe(self, ctx: StepContext) -> ProbeResult:
        if ctx.sends:
            return Present({}, "a trial is sent only once")
        return Absent("it has not been tried")

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        """Send the update.

        Raises:
            GuardError: the HSM may be in use, and a trial would cut its users off.
        """
        hsm = await our_target(ctx)
        trial = _chosen_trial(ctx)
        reasons = list(against_own(ctx, hsm))
        if hsm.purge_protection:
            reasons.append("it has purge protection")
        if reasons:
            raise GuardError(
                f"trying an update of {hsm.name}: {'; '.join(reasons)}. Nothing was sent",
                hint="Updates are tried only on a removable HSM that the run has created.",
            )
        try:
            patch = trial.patch(hsm.tags, hsm.network)
            return await ctx.cloud.hsms.start_update(hsm.resource_group, hsm.name, patch)
        except (AzureError, UnknownOutcome) as error:
            return {_FAILURE: error.message}

    async def poll(self, ctx: StepContext, operation: Operation) -> OperationStatus:
        """Follow the operation. However it ends, `verify` comes next and reports it."""
        try:
            status = await super().poll(ctx, operation)
        except AzureError as error:
            state = OperationState.RUNNING if error.transient else OperationState.LOST
            status = OperationStatus(state, error.message)
        if status.state is OperationState.RUNNING and not _is_overdue(ctx):
            return status
        if status.state is OperationState.SUCCEEDED:
            return OperationStatus(OperationState.SUCCEEDED)
        parts = (f"operation state {status.state}", status.error_code, status.detail)
        return OperationStatus(OperationState.SUCCEEDED, result=": ".join(filter(None, parts)))

    def outputs_of(self, status: OperationStatus) -> JsonObject:
        return {_FAILURE: status.result} if status.result else {}

    async def verify(self, ctx: StepContext) -> Verified:
        hsm = await target_hsm(ctx)
        trial = _chosen_trial(ctx)
        if hsm is None:
            return _report_failure(ctx, "the HSM does not exist")
        failure = str(ctx.outputs.get(ctx.step, {}).get(_FAILURE) or "")
        is_shown = trial.is_shown(hsm)
        is_updating = hsm.provisioning_state.lower() == "updating"
        has_result = bool(failure) or is_shown
        if (is_updating or not has_result) and not _is_overdue(ctx):
            return Verified((block(_TRIAL_RULE, f"the update of {hsm.name} has not finished"),))
        if RUN_TAG not in hsm.tags:
            verified = _report_failure(ctx, "it removed drengine's tags")
        elif failure or not is_shown:
            effect = "Azure shows" if is_shown else "Azure does not show"
            why = "; ".join(filter(None, (failure, f"{effect} the change")))
            verified = _report_failure(ctx, why)
        else:
            text = f"Azure applied the trial update ({ctx.values['kind']})"
            verified = Verified((ok(_TRIAL_RULE, text),))
        settings: Any = ctx.before.get("settings") or {}
        others = {name: setting for name, setting in settings.items() if name not in trial.meant}
        return self.compared(replace(ctx, before={"settings": others}), hsm, verified)

    def manual(self, ctx: StepContext) -> str:
        """Return the request; it replaces the tags or the rules, so it must repeat them."""
        group = group_id(ctx.where.subscription, str(ctx.inputs["resource_group"]))
        url = f"{group}/providers/Microsoft.KeyVault/managedHSMs/{ctx.target.name}"
        trial = _TRIALS.get(str(ctx.values.get("kind")), _TRIALS["tags"])
        tags = {RUN_TAG: ctx.root, HOLDER_TAG: ctx.holder}
        body = json.dumps(trial.patch(tags, {"bypass": "None", "defaultAction": "Deny"}))
        return command("az rest --method patch --url {} --body {}", f"{url}?{_AZ_API}", body)


def _report_failure(ctx: StepContext, why: str) -> Verified:
    text = f"the trial update ({ctx.values['kind']}) of {ctx.target.name} failed: {why}"
    advice = "A recovery sends the same kind of request: find the cause before you rely on it."
    return Verified(
        (warn(_TRIAL_RULE, text, advice),), {WORK_LEFT: [f"Operator: {text}. {advice}"]}
    )


TRY_UPDATE: Final = TryUpdate(
    hsm_update_spec(
        name=TRIAL_ACTION,
        title="Try an update of the HSM",
        parameters=(Parameter("kind", f"one of {', '.join(_TRIALS)}", type="string"),),
        settle_ms=_TRIAL_TIMEOUT_MS + 60_000,
        needs=Needs(("target_hsm", "resource_group")),
        reads=("own_target",),
    )
)
