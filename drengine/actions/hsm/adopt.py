"""Adopt the HSM that an earlier run in this state directory created and left behind.

That run's journal proves which HSM it is. Its security domain and its administrators must be known:
anyone else who has them could read the restored keys.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import ClassVar, Final, Literal, cast

from drengine.actions.action import (
    Absent,
    Busy,
    DiscoverySpec,
    FactSpec,
    Kept,
    PastRun,
    Present,
    ProbeResult,
    StepContext,
    Undecidable,
    Verified,
)
from drengine.actions.hsm.create import FAILED_STATES, READY_STATES
from drengine.actions.lookup.hsm_update import UpdateTarget
from drengine.actions.lookup.target import (
    HOLDER_TAG,
    RUN_TAG,
    has_old_name,
    hsm_update_spec,
    ownership_doubts,
    refuse_if_superseded,
    target_hsm,
    was_sent,
)
from drengine.actions.rules.earlier_problems import UNKNOWN_ADMINISTRATORS
from drengine.actions.rules.target import (
    INSTEAD_OF_ADOPTING,
    UNKNOWN_DOMAIN,
)
from drengine.actions.shapes.hsm_facts import HsmToAdopt
from drengine.actions.shapes.placement import AbandonedHsm
from drengine.ceremony.documents.domain import describe_domain
from drengine.common.azure_ids import region_key
from drengine.common.canonical_json import JsonObject
from drengine.common.errors import AzureError, DomainError, GuardError, HandedOver, InputError
from drengine.common.shell import command
from drengine.common.times import is_same_time, utc_seconds
from drengine.engine.state.operations import Operation
from drengine.engine.state.run import StepStatus
from drengine.estate.azure_resources import HsmResource
from drengine.runbook.types.catalogue import Needs, Parameter
from drengine.runbook.types.findings import block, ok
from drengine.runbook.types.known_inputs import domain_digest

_INPUTS: Final = ("source_hsm", "target_hsm", "resource_group", "location", "storage_identity")


async def discover_abandoned(ctx: StepContext) -> AbandonedHsm:
    """Return what the journal of an ended run proves about the HSM that the run left behind.

    Raises:
        InputError: that run may still need the HSM, the HSM is gone, or its origin, security
            domain, administrators or settings are not as expected.
    """
    past = ctx.past_run(str(ctx.values["run"]))
    ctx = replace(ctx, inputs={name: ctx.values.get(name) for name in _INPUTS})
    # Only the first problem is reported.
    for why, hint in _run_problems(ctx, past):
        raise _adoption_error(ctx, past, why, hint)
    hsm = await target_hsm(ctx)
    if hsm is None:
        past_inputs = past.state.first_record["inputs"]
        place = f"{past_inputs.get('target_hsm')} in {past_inputs.get('resource_group')}"
        why = f"{ctx.inputs['resource_group']} has no HSM of that name"
        raise _adoption_error(
            ctx, past, why, f"That run's target was {place}. If it is gone: {INSTEAD_OF_ADOPTING}"
        )
    abandoned = _abandoned_hsm_record(past, hsm)
    if abandoned["domain"] and not _has_domain(ctx, abandoned["domain"]):
        why = f"it has the security domain of another file, SHA-256 {abandoned['domain']}"
        raise _adoption_error(
            ctx,
            past,
            why,
            f"Give that file as sd_file. If it is another HSM's: {INSTEAD_OF_ADOPTING}",
        )
    if problems := [*_origin_problems(ctx, past, hsm), *await _hsm_problems(ctx, abandoned, hsm)]:
        raise _adoption_error(ctx, past, "; ".join(problems), INSTEAD_OF_ADOPTING)
    return abandoned


def _has_domain(ctx: StepContext, sha256: str) -> bool:
    """Whether the plan's `sd_file` is the security domain with this digest, or describes it."""
    planned_sha256 = str(ctx.values["sd_file"]["sha256"])
    if planned_sha256 != sha256:
        with suppress(DomainError):  # a damaged file isn't that domain either
            planned_sha256 = describe_domain(ctx.objects.get_object(planned_sha256))["sha256"]
    return planned_sha256 == sha256


def _adoption_error(ctx: StepContext, past: PastRun, why: str, hint: str) -> InputError:
    """Return the error that refuses to adopt the HSM of the run `past`, for the caller to raise."""
    what = f"adopting {ctx.target.name}, which run {past.state.run} left"
    return InputError(f"{what}: {why}; nothing was sent", hint=hint)


def _run_problems(ctx: StepContext, past: PastRun) -> Iterator[tuple[str, str]]:
    """Yield each reason in a run's journal not to adopt its HSM, with a hint on what to do.

    The run must be a root run of the same class that has ended on this host. It must have sent no
    restore, and no security domain with an unknown outcome. Under the lost HSM's name, it must not
    even have tried an upload.
    """
    state = past.state
    if "/" in state.run:
        yield "it is a child run, and these create no HSM", "Name the run above it."
    if state.handed_to:
        yield f"that run was handed over to {state.handed_to}", "Continue it there."
    if not state.status.is_over:
        cancel = command("drengine cancel {} --reason TEXT", state.run)
        yield f"that run is {state.status}, and can still use it", f"Resume it, or end it: {cancel}"
    if state.run_class is not ctx.run_class:
        why = f"that run was a run of class {state.run_class}, this one is of class {ctx.run_class}"
        yield why, INSTEAD_OF_ADOPTING
    upload = past.by_action.get("securitydomain.upload")
    if has_old_name(ctx) and upload and upload.sends:
        yield "it has the lost HSM's name, and that run began an upload to it", INSTEAD_OF_ADOPTING
    restore = past.by_action.get("hsm.restore")
    if was_sent(restore) and restore.status is StepStatus.SUCCEEDED:
        hint = "Point the instances at it: drengine explain sqlmi-repoint"
        yield "that run has restored the backup, so that it holds the keys already", hint
    elif was_sent(restore):
        yield "that run sent a restore, and what came of it is not known", INSTEAD_OF_ADOPTING
    if was_sent(upload) and upload.status is not StepStatus.SUCCEEDED:
        yield (
            "that run sent a security domain, and what came of it is not known",
            INSTEAD_OF_ADOPTING,
        )


def _abandoned_hsm_record(past: PastRun, hsm: HsmResource) -> AbandonedHsm:
    """Return the record of the HSM that an earlier run left, with which it is compared later.

    `administrators` are those that the run asked for, and its own principal. `domain` is the
    SHA-256 of the uploaded security domain; it is empty if none was uploaded, or a person only
    marked that step as done. If that run had adopted the HSM itself, the record in its plan takes
    precedence.
    """
    state = past.state
    inputs = state.first_record["inputs"]
    admins = [*(inputs.get("admins") or ()), state.principal]
    record: AbandonedHsm = {
        "id": hsm.id,
        "created_at": hsm.created_at,
        "domain": "",
        "administrators": sorted({str(admin).lower() for admin in admins}),
        "run": str(state.run),
        "ended": f"{state.status} at {utc_seconds(state.finished_ms or 0)}",
    }
    if adopted := past.plan.get("abandoned"):
        record = {**record, **adopted, "run": record["run"], "ended": record["ended"]}
    upload = past.by_action.get("securitydomain.upload")
    if was_sent(upload) and not upload.marked_by:
        record["domain"] = domain_digest(inputs, past.plan)
    return record


def _origin_problems(ctx: StepContext, past: PastRun, hsm: HsmResource) -> Iterator[str]:
    """Yield each reason to doubt that `past` created or adopted this HSM, and still controls it.

    It doesn't control it if the HSM's tags show that another host has continued that run.
    """
    if not past.plan.get("abandoned"):
        yield from ownership_doubts(
            replace(ctx, root=past.state.run, by_action=past.by_action), hsm
        )
    elif hsm.tags.get(RUN_TAG) != past.state.run:  # the rest is compared with what was proved then
        yield f"it carries the run tag {hsm.tags.get(RUN_TAG)!r}"
    try:
        refuse_if_superseded(hsm, past.state.holder)
    except HandedOver:
        yield "another host has taken that run over, and may still drive it"


async def _hsm_problems(ctx: StepContext, abandoned: AbandonedHsm, hsm: HsmResource) -> list[str]:
    """Return how the HSM differs from its record, and why it doesn't suit this run's inputs.

    This compares its id and creation time, its state, whether it has a security domain, who has a
    role on it, its region and its storage identity. The operator must be one of its administrators.
    """
    problems = []
    is_active = hsm.activation_status == "Active"
    has_same_id = hsm.id.lower() == abandoned["id"].lower()
    if not has_same_id or not is_same_time(hsm.created_at, abandoned["created_at"]):
        problems.append(f"it is another HSM of that name, created at {hsm.created_at}")
    if hsm.provisioning_state.lower() in FAILED_STATES:
        problems.append(f"it is {hsm.provisioning_state}: {hsm.status_message}")
    if is_active and not abandoned["domain"]:
        problems.append(UNKNOWN_DOMAIN)
    if abandoned["domain"] and not is_active:
        problems.append(
            f"it is {hsm.activation_status}, although that run gave it a security domain"
        )
    if has_old_name(ctx) and not is_active:
        problems += await _upload_problems(ctx, hsm)
    admins = {admin.lower() for admin in hsm.admins}
    # Several roles let a person become an administrator, so that each one counts.
    roles = await ctx.cloud.hsm(hsm.uri).role_assignments() if is_active else ()
    principals = admins | {role.principal.lower() for role in roles}
    if unexpected := sorted(principals - set(abandoned["administrators"])):
        problems.append(f"{', '.join(unexpected)} {UNKNOWN_ADMINISTRATORS}")
    if ctx.where.principal.lower() not in admins:
        problems.append("this principal is not among its administrators")
    if region_key(hsm.location) != region_key(str(ctx.inputs["location"])):
        problems.append(
            f"it is in {hsm.location}, and the input location is {ctx.inputs['location']}"
        )
    identity = str(ctx.inputs.get("storage_identity") or "").lower()
    if identity and identity not in map(str.lower, hsm.identities):
        problems.append(f"it does not have the identity {identity}")
    return problems


async def _upload_problems(ctx: StepContext, hsm: HsmResource) -> list[str]:
    """Ask the HSM itself whether it awaits a domain: Resource Manager shows one minutes later."""
    data_plane = ctx.cloud.hsm(hsm.uri)
    try:
        if await data_plane.upload_status() is not None:
            return ["someone has begun to upload a security domain to it"]
    except AzureError as error:
        return [f"it doesn't confirm that no upload is pending ({error.message})"]
    try:
        return [UNKNOWN_DOMAIN] if await data_plane.role_assignments() else []
    except AzureError as refusal:  # only an HSM with a domain lists its roles
        if refusal.transient:
            raise
    return []


async def observe_abandoned(ctx: StepContext) -> HsmToAdopt:
    """Read the HSM that the run will adopt, and its problems; empty if the plan adopts none."""
    abandoned: AbandonedHsm | None = ctx.plan.get("abandoned")
    if not abandoned:
        return {}
    hsm = await target_hsm(ctx)
    if hsm is None:
        recorded = cast("HsmToAdopt", abandoned)
        return {**recorded, "name": ctx.target.name, "problems": ["it does not exist any more"]}
    problems = await _hsm_problems(ctx, abandoned, hsm)
    if hsm.tags.get(RUN_TAG) not in (abandoned["run"], ctx.root):
        problems.append(f"it carries the run tag {hsm.tags.get(RUN_TAG)!r}")
    return {
        **abandoned,
        "name": hsm.name,
        "activation": hsm.activation_status,
        "purge_protection": hsm.purge_protection,
        "problems": problems,
    }


class AdoptHsm(UpdateTarget):
    """Give the HSM of an ended run this run's tag.

    Source: PATCH Microsoft.KeyVault/managedHSMs, `tags`.

    Attributes:
        found_as: the discovery whose `run` is the tag that the HSM had when the plan was made.
        instead: the advice to show if another run uses the HSM.
    """

    found_as: ClassVar[Literal["abandoned", "adopted_candidate", "original"]] = "abandoned"
    instead: ClassVar[str] = INSTEAD_OF_ADOPTING

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Check whose run tag the HSM has: this run's, or still the one that the plan saw.

        Any other tag, or a missing HSM, is `Undecidable`.

        Raises:
            HandedOver: it has this run's tag, but another host has continued the run.
        """
        hsm = await target_hsm(ctx)
        if hsm is None:
            return Undecidable(f"{ctx.target.name} no longer exists", self.instead)
        tag = hsm.tags.get(RUN_TAG)
        if tag == ctx.root:
            refuse_if_superseded(hsm, ctx.holder)
            return Present({}, "it has this run's tag")
        if tag != ctx.plan[self.found_as]["run"]:
            why = f"{hsm.name} has the run tag {tag!r}: another run uses it"
            return Undecidable(why, self.instead)
        if hsm.provisioning_state.lower() not in READY_STATES:
            return Busy(f"it is {hsm.provisioning_state}")
        return Absent(f"{hsm.name} has the tag of run {tag}" if tag else "it has no run's tag")

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        """PATCH the tags.

        Raises:
            GuardError: the HSM is gone, or another run has tagged it since the plan was made.
        """
        hsm = await target_hsm(ctx)
        if hsm is None or hsm.tags.get(RUN_TAG) != ctx.plan[self.found_as]["run"]:
            why = "it is gone, or has another run's tag since; nothing was sent"
            raise GuardError(f"adopting {ctx.target.name}: {why}", hint=self.instead)
        return await ctx.cloud.hsms.start_update(hsm.resource_group, hsm.name, self.patch(ctx, hsm))

    def patch(self, ctx: StepContext, hsm: HsmResource) -> JsonObject:
        """Return the body of the update."""
        return {"tags": {**hsm.tags, RUN_TAG: str(ctx.root), HOLDER_TAG: ctx.holder}}

    async def verify(self, ctx: StepContext) -> Verified:
        hsm = await target_hsm(ctx)
        tag = hsm.tags.get(RUN_TAG) if hsm else None
        if hsm is not None and tag == ctx.root:
            finding = ok("hsm-adopted", f"{ctx.target.name} has this run's tag")
            return self.report_side_effects(ctx, hsm, Verified((finding,)))
        return Verified((block("hsm-adopted", f"{ctx.target.name} has the run tag {tag!r}"),))

    async def may_undo(self, ctx: StepContext) -> Kept | None:
        """Keep an HSM that another run created."""
        remedy = command(
            "az keyvault delete --hsm-name {} -g {}", ctx.target.name, ctx.inputs["resource_group"]
        )
        return Kept(f"{ADOPT.spec.outlasts}. If it has to go: {remedy}")

    def manual(self, ctx: StepContext) -> str:
        return command(
            "az keyvault update-hsm --hsm-name {} -g {} --set {}",
            ctx.target.name,
            ctx.inputs["resource_group"],
            [f"tags.{RUN_TAG}={ctx.root}", f"tags.{HOLDER_TAG}={ctx.holder}"],
        )


ADOPT = AdoptHsm(
    hsm_update_spec(
        name="hsm.adopt",
        title="Adopt the HSM that an earlier run left",
        does_for="hsm.create",
        outlasts="the HSM stays, because another run created it",
        recovers=True,
        needs=Needs(("target_hsm", "resource_group", "hsm.abandoned")),
        tags_target=True,
    )
)

ACTIONS: Final = (ADOPT,)

FACTS: Final = (
    FactSpec(
        "abandoned-hsm",
        observe_abandoned,
        needs=Needs(("target_hsm", "resource_group", "location")),
        reads=("hsm.abandoned", "storage_identity"),
    ),
)

DISCOVERIES: Final = (
    DiscoverySpec(
        "hsm.abandoned",
        discover_abandoned,
        (
            Parameter("run", "the ended run that left the HSM", type="string"),
            Parameter("source_hsm", "the lost HSM", type="string"),
            Parameter("target_hsm", "its name", type="string"),
            Parameter("resource_group", "where it is placed", type="string"),
            Parameter("location", "the region that it must be in", type="string"),
            Parameter("sd_file", "the security-domain file of the plan", type="object"),
            Parameter(
                "storage_identity", "the identity that it must have", required=False, type="string"
            ),
        ),
    ),
)
