"""Write the manual task for a consumer that a run has tried to switch, and couldn't.

The request that Azure refused is the next step only if another person, or a change that the task
names, would make it succeed.
"""

from __future__ import annotations

from typing import Final

from drengine.actions.action import StepContext
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.model.canonical import Json
from drengine.model.cloud import Consumer
from drengine.model.consumers import Switch, kind_of
from drengine.model.follow_up import CONSUMERS, mark_tasks
from drengine.model.run import WORK_LEFT, StepStatus
from drengine.shell import and_then, command

_NO_PERMISSION: Final = frozenset({"AuthorizationFailed", "LinkedAuthorizationFailed"})


def list_failed_switch(
    ctx: StepContext, consumer: Consumer, problem: str, manual_command: str
) -> dict[str, Json]:
    """Return step outputs with the manual task for a consumer that the run has failed to switch.

    A later comparison of the consumers closes the task.

    Parameters:
        problem: why the consumer has no key; Azure's response if the switch was refused.
        manual_command: the command that gives the consumer its key.
    """
    kind = kind_of(consumer.type).singular
    advice = _advise_after_refusal(ctx, consumer, problem, manual_command)
    task = f"owner of {consumer.name}: the {kind} {consumer.name} has no key: {problem}. {advice}"
    return {WORK_LEFT: [task], **mark_tasks(CONSUMERS, [task])}


def failback_command(
    current_hsm: str, new_hsm: str, *, resource_group: str, location: str, run_class: str
) -> str:
    """Return the commands that plan to move the keys of a working HSM to one with another name.

    The kit supplies the security domain file, the backup container and its identity.
    """
    inventory = f"{current_hsm}.inventory.json"
    take_inventory = command(
        "drengine inventory --hsm {} --out {} --replace", current_hsm, inventory
    )
    plan = command(
        "drengine plan mhsm-failback --class {} --input source_hsm={} --input target_hsm={}"
        " --input resource_group={} --input location={} --input inventory={} --out failback.json",
        *(run_class, current_hsm, new_hsm, resource_group, location, inventory),
    )
    return and_then(take_inventory, plan)


def _advise_after_refusal(
    ctx: StepContext, consumer: Consumer, problem: str, manual_command: str
) -> str:
    """Return the next step after a failed switch.

    The refused request is advised only if another person, or a change that the advice names, would
    make it succeed.
    """
    refused = [step for step in ctx.by_action.values() if step.status is StepStatus.SKIPPED]
    if any(step.last_code in _NO_PERMISSION for step in refused):
        return f"The operator lacks that permission. Someone who has it must run: {manual_command}"
    if _needs_old_address(ctx, consumer, problem):
        lost = inventory_if_any(ctx).get("hsm") or {}
        failback = failback_command(
            ctx.target.name,
            ctx.source.name,
            resource_group=str(ctx.inputs.get("resource_group") or consumer.resource_group),
            location=str(lost.get("location") or consumer.location),
            run_class=ctx.run_class,
        )
        return (
            "Azure asks for the key at its old address, so another attempt would fail, too. Open a"
            f" support request with Microsoft, or, if the name {ctx.source.name} is available, move"
            " the keys to a new HSM with that name. That needs the custodians again. Without a kit,"
            f" add the other inputs of mhsm-failback. Run: {failback}"
        )
    return (
        f"Remove that cause first; the same request fails until then. After that: {manual_command}"
    )


def _needs_old_address(ctx: StepContext, consumer: Consumer, problem: str) -> bool:
    """Whether Azure's response says that the lost HSM's key wasn't found during the switch."""
    if ctx.source.host == ctx.target.host or kind_of(consumer.type).switch is Switch.YES:
        return False
    return ctx.source.host in problem.lower() and "not found" in problem.lower()
