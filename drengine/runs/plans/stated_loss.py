"""Add to a run's inputs what its runbook implies about lost HSMs and regions."""

from collections.abc import Mapping

from drengine.actions.lookup.target import CREATE_ACTION
from drengine.common.canonical_json import Json
from drengine.common.errors import DrError
from drengine.common.ids import RunId
from drengine.engine.journal.store import JournalStore
from drengine.estate.recovery.purpose import Purpose, purpose_by
from drengine.estate.session_knowledge import CREATES_TARGET, FAILED_OVER_FROM, IS_DAILY_CHECK
from drengine.runbook.types.known_inputs import KNOWN_INPUTS
from drengine.runbook.types.runbook import Runbook
from drengine.runs.plans.follow_up import follows_recovery
from drengine.runs.plans.past_run import past_run


def with_stated_loss(
    store: JournalStore, runbook: Runbook, inputs: Mapping[str, Json]
) -> Mapping[str, Json]:
    """Return the inputs for `know_estate`, with what a person states by choosing this runbook.

    A failover names a lost region, and its follow-up run inherits it. A takeover or a catch-up is
    only for a lost source HSM. The result also has the standard name of each input that the runbook
    has renamed.
    """
    own_names = {standard: runbook.name_of(standard) for standard in KNOWN_INPUTS}
    renamed = {standard: inputs[own] for standard, own in own_names.items() if own in inputs}
    actions = [step.action for step in runbook.steps]
    stated = {**renamed, **inputs}
    stated[CREATES_TARGET] = CREATE_ACTION in actions
    stated[IS_DAILY_CHECK] = purpose_by(actions, stated) is Purpose.CHECK
    if any(discovery.source == "region.lost" for discovery in runbook.discovery):
        stated["lost_region"] = stated.get("region")
    elif any(step.gate and "standby-needed" in step.gate.rules for step in runbook.steps):
        stated["written_off"] = stated.get("source_hsm")
    elif follows_recovery(runbook):
        recovery = RunId(str(stated.get("recovery")))
        stated[FAILED_OVER_FROM] = _read_failed_region(store, recovery)
    return stated


def _read_failed_region(store: JournalStore, recovery: RunId) -> str:
    """Return the region that a recovery failed over from; empty if none, or if that is unknown."""
    try:
        lost = past_run(store, recovery).plan.get("lost")
    except DrError:  # this state directory may have only the follow-up run
        return ""
    # A company's runbook may use this name for a discovery of another source.
    return str(lost.get("region") or "") if isinstance(lost, Mapping) else ""
