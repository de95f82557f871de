"""Revalidate databases that the proof finds inaccessible, after the run's own revalidation.

A database with a cached key goes down minutes after its instance has lost access. If people remove
the cause after the auto-heal window, it stays down until it is revalidated, however long one waits.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from drengine.actions.action import StepContext, Verified
from drengine.actions.key_use.instances import name_instances
from drengine.actions.key_use.stopped_instances import revalidate_instance_command
from drengine.actions.sql.validate_keys import validate_protectors
from drengine.common.canonical_json import JsonObject
from drengine.common.errors import AzureError, UnknownOutcome
from drengine.common.gather import each
from drengine.common.times import MINUTE_MS
from drengine.common.traits import Trait
from drengine.engine.state.run import REQUEST_DUE
from drengine.estate.consumers.key_validation import KeyValidation
from drengine.estate.recovery.purpose import REVALIDATES
from drengine.runbook.types.findings import Findings, block, ok
from drengine.runbook.types.runbook import RunClass

_TRIES: Final = "revalidated_ms"
_MOST_TRIES: Final = 4
_BETWEEN_TRIES_MS: Final = 5 * MINUTE_MS


async def validate_before_revalidating(
    ctx: StepContext, protectors: Mapping[str, str]
) -> Mapping[str, KeyValidation]:
    """Return the key validation of each instance by its id; empty if the run can't revalidate.

    It can only if revalidations are a part of its plan, so that its approvers have seen them.
    """
    is_planned = any(spec.name in REVALIDATES for spec in ctx.planned_actions())
    if not is_planned or ctx.run_class is RunClass.TABLETOP or not ctx.cloud.sql.tries_keys():
        return {}
    if _has_just_tried(ctx):
        return dict.fromkeys(protectors, KeyValidation(why_untested="it was just revalidated"))
    return await validate_protectors(ctx.cloud, protectors, ctx.run_class)


def ask_to_revalidate(ctx: StepContext, down: Mapping[str, KeyValidation]) -> Verified | None:
    """Return the result that makes the step send its requests; None if none is due.

    Parameters:
        down: the id of each instance with inaccessible databases -> its key validation.
    """
    instances, tries_ms = _list_not_refused(down), _list_tries(ctx)
    if not instances or _has_just_tried(ctx) or len(tries_ms) >= _MOST_TRIES:
        return None
    finding = ok("databases", f"{name_instances(instances)} must revalidate the key")
    outputs = {REQUEST_DUE: instances, _TRIES: [*tries_ms, ctx.now_ms]}
    return Verified((finding,), outputs, more=True)


def list_due(ctx: StepContext) -> Sequence[str]:
    """Return the ids of the instances for which the last verification has asked."""
    instances: Sequence[str] = ctx.outputs.get(ctx.step, {}).get(REQUEST_DUE, ())
    return instances


async def revalidate(ctx: StepContext, instances: Sequence[str]) -> JsonObject:
    """Send the requests, and return the step's outputs. A resumed step gets its tries again."""

    async def send(instance: str) -> None:
        with suppress(AzureError, UnknownOutcome):  # the statuses of the databases decide
            await ctx.cloud.sql.start_reevaluate(instance)

    await each(send, instances)
    if list_due(ctx):
        return {REQUEST_DUE: []}
    return {_TRIES: []} if _list_tries(ctx) else {}


def advise_revalidating(ctx: StepContext, down: Mapping[str, KeyValidation]) -> Findings:
    """Return the commands for people, once a try has passed without a result."""
    instances = _list_not_refused(down)
    if not instances or len(_list_tries(ctx)) <= 1:
        return ()
    text = f"the databases of {name_instances(instances)} still need a revalidation"
    commands = [revalidate_instance_command(instance) for instance in instances]
    finding = block("databases", text, "Send it yourself; if Azure refuses it, the error says why.")
    return (finding.with_traits(Trait.NEEDS_PEOPLE, commands=commands),)


def _list_not_refused(down: Mapping[str, KeyValidation]) -> list[str]:
    return [instance for instance, validation in down.items() if not validation.failure]


def _has_just_tried(ctx: StepContext) -> bool:
    return any(ctx.now_ms - at_ms < _BETWEEN_TRIES_MS for at_ms in _list_tries(ctx))


def _list_tries(ctx: StepContext) -> Sequence[int]:
    tries_ms: Sequence[int] = ctx.outputs.get(ctx.step, {}).get(_TRIES, ())
    return tries_ms
