"""Stop before a copy is removed whose source is lost: it may be the only HSM with the keys.

A person decides in Azure, and the run reads the decision. Purge protection on the copy means
"keep it": SQL and every other consumer require that setting before they use the copy anyway.
"""

from __future__ import annotations

from typing import Final

from drengine.actions.action import StepContext, Verified
from drengine.actions.lookup.find_hsm import find_hsm
from drengine.actions.lookup.target import against_own, was_sent
from drengine.errors import AzureError, Waiting
from drengine.model.cloud import HsmResource
from drengine.model.findings import warn
from drengine.model.records import KEPT_COPY
from drengine.model.run import WORK_LEFT
from drengine.shell import command

_NO_RESPONSE: Final = "does not respond"


def could_replace_source(ctx: StepContext) -> bool:
    """Whether the run is a rehearsal that has given its copy the source's security domain.

    Without the domain, keeping the copy saves no ceremony. A recovery doesn't count: its source was
    lost from the start.
    """
    return "proof.copy" in ctx.by_action and was_sent(ctx.by_action.get("securitydomain.upload"))


async def _how_source_is_lost(ctx: StepContext) -> str:
    """Return what happened to the source; empty if it is active and responds."""
    trace = await find_hsm(ctx, ctx.source.name)
    if trace.why_unknown:
        return f"can't be found ({trace.why_unknown})"
    source = trace.live
    if source is None:
        return "is soft-deleted" if trace.deleted else "no longer exists"
    if source.provisioning_state.lower() == "deleting":
        return "is being deleted"
    if source.activation_status != "Active":
        return f"is {source.activation_status}"
    try:
        await ctx.cloud.hsm(source.uri).ask()
    except AzureError as error:
        if error.transient or not error.status:  # a refusal shows that the HSM is there
            return _NO_RESPONSE
    return ""


async def stop_if_source_is_lost(ctx: StepContext, *, recover: str = "", remove: str) -> None:
    """Stop the removal of a copy whose source is lost: it may be the only HSM with the keys.

    A person decides in Azure, and the run reads the decision. Purge protection on the copy means
    "keep it": SQL and every other consumer require that setting before they use the copy anyway.

    Parameters:
        recover: the command that undeletes the copy, if it is soft-deleted.
        remove: the commands that remove it.

    Raises:
        Waiting: the source is lost.
        AzureError: transient; the source does not respond, which may be over in a moment.
    """
    if not could_replace_source(ctx):
        return
    how = await _how_source_is_lost(ctx)
    if not how:
        return
    copy, source = ctx.target.name, ctx.source.name
    protect = command(
        "az keyvault update-hsm --hsm-name {} -g {} --enable-purge-protection true",
        copy,
        str(ctx.inputs["resource_group"]),
    )
    resume = command("drengine resume {}", ctx.root)
    text = (
        f"the source HSM {source} {how}, so {copy} may be the only HSM with its security domain"
        " and keys. It was not removed: decide whether to keep it"
    )
    hint = (
        "To keep it (purge protection can't be turned off): "
        f"{' && '.join(filter(None, (recover, protect, resume)))}\n"
        f"To remove it anyway: {remove} && {resume}\n"
        f"If {source} can be restored, do that first, and the run removes the copy: {resume}"
    )
    if how == _NO_RESPONSE:
        raise AzureError(text, hint=hint, transient=True)
    raise Waiting(text, hint=hint)


async def is_kept(ctx: StepContext, hsm: HsmResource) -> bool:
    """Whether a person has decided to keep the run's copy in place of the lost source."""
    if not hsm.purge_protection:  # enabling it is how a person says "keep it"
        return False
    if not could_replace_source(ctx):
        return False
    if any(against_own(ctx, hsm)):  # it may not be this run's copy
        return False
    return was_kept(ctx) or bool(await _how_source_is_lost(ctx))


def was_kept(ctx: StepContext) -> bool:
    """Whether an earlier clean-up step of the run found that the copy is kept."""
    return any(outputs.get(KEPT_COPY) for outputs in ctx.outputs.values())


def kept(ctx: StepContext, rule: str) -> Verified:
    """Return the result of a clean-up step that leaves the copy in place, with what to do next."""
    copy, source = ctx.target.name, ctx.source.name
    finding = warn(rule, f"{copy} is kept in place of {source}, and is still billed")
    if any(outputs.get(KEPT_COPY) for step, outputs in ctx.outputs.items() if step != ctx.step):
        return Verified((finding,), {KEPT_COPY: True})
    group = str(ctx.inputs["resource_group"])
    tasks = []
    if not was_sent(ctx.by_action.get("hsm.restore")):
        tasks.append(
            f"HSM administrator: {copy} has the security domain and no keys yet. Back it up, then"
            f" restore the last backup of {source} into it, which needs no quorum (az keyvault"
            " backup start, az keyvault restore start)"
        )
    tasks += [
        command(
            "network team: let Azure services through the copy's firewall, or create private"
            " endpoints: az keyvault update-hsm --hsm-name {} -g {} --bypass AzureServices",
            copy,
            group,
        ),
        command(
            "operator: switch the instances to the copy, then the other consumers"
            " (consumers-repoint), and back it up: drengine plan sqlmi-repoint --class incident"
            " --input source_hsm={} --input target_hsm={} --input resource_group={}",
            source,
            copy,
            group,
        ),
    ]
    return Verified((finding,), {KEPT_COPY: True, WORK_LEFT: tasks})
