"""End a recovery with a backup and an inventory of the HSM that now serves.

Both are the actions of the daily check, applied to the run's target. Neither may keep the run from
ending as recovered: what fails or takes too long becomes its first manual task.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, cast

from drengine.actions.action import Present, ProbeResult, StepContext, Verified
from drengine.actions.backups.backup import BACKUP, BackUpHsm, folders_since
from drengine.actions.drills.readiness import TAKE_INVENTORY, TakeInventory, ended, problem_of
from drengine.actions.inventory.compare_endpoints import planned_network
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.lineage import lineage_of_run
from drengine.actions.lookup.predecessors import known_lineage
from drengine.actions.lookup.storage import BACKUP_RIGHTS, folder_facts, storage_of, writable
from drengine.actions.lookup.target import our_target
from drengine.errors import AzureError, DrError, GuardError, JournalError, UnknownOutcome
from drengine.model.backup_folders import (
    UNLISTED,
    folder_time_ms,
    is_folder_of,
    recorded_container,
    recorded_folders,
    with_reported,
)
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs, Parameter
from drengine.model.cloud import HsmResource, Operation, OperationState, OperationStatus, find_named
from drengine.model.findings import all_hold, named, warn
from drengine.model.inventory import EndpointEntry, HsmEntry, Inventory
from drengine.model.lineage import LINEAGE, Lineage
from drengine.model.listeners import WORKING_GROUPS
from drengine.model.run import NEW_INVENTORY, NOT_NEEDED, URGENT, WORK_LEFT, StepStatus
from drengine.shell import command

_BACKUP_MS: Final = 15 * 60_000
"""How long a recovery waits for its backup. Recorded backups took seconds."""

_INVENTORY_SECONDS: Final = 30 * 60.0
_MOST_SENDS: Final = 3
_NETWORK: Final = ("network", "public_access")
_NO_CONTAINER: Final = "https://ACCOUNT.blob.core.windows.net/CONTAINER"


def _container(ctx: StepContext) -> str:
    """Return the container of the inputs, else the inventory's; empty if neither has one."""
    url = writable(ctx).inputs.get("container_url")
    return str(url or recorded_container(inventory_if_any(ctx)))


def _with_container(ctx: StepContext) -> StepContext:
    ctx = writable(ctx)
    return replace(ctx, inputs={**ctx.inputs, "container_url": _container(ctx) or _NO_CONTAINER})


def _is_overdue(ctx: StepContext) -> bool:
    return ctx.intent_at_ms is not None and ctx.now_ms - ctx.intent_at_ms >= _BACKUP_MS


def _message(error: DrError) -> str:
    """Return the message of an error that becomes a manual task.

    Raises:
        JournalError: it is one. Without its journal the run can't continue.
    """
    if isinstance(error, JournalError):
        raise error
    return error.message


def _urgent(*tasks: str) -> dict[str, Any]:
    return {WORK_LEFT: list(tasks), URGENT: True} if tasks else {}


async def why_not_current(ctx: StepContext, folder: str, *, is_own: bool) -> str:
    """Return why a backup doesn't protect the keys that the target has now; empty if it does.

    Parameters:
        is_own: this run's job wrote it, so it counts where only the HSM reaches the container.

    Raises:
        AzureError: transient.
    """
    try:
        seen = await folder_facts(_with_container(ctx), folder)
        if not seen.get("blobs") and not (is_own and seen.get(UNLISTED)):
            return f"{folder} was not found in the container"
        keys = await ctx.cloud.hsm(ctx.target.uri).keys()
    except DrError as error:
        if isinstance(error, AzureError) and error.transient:
            raise
        return f"{folder} can't be compared with the keys: {_message(error)}"
    began_ms = folder_time_ms(folder) or 0
    newer = [
        f"{key.name}/{key.version}"
        for key in keys
        if (not is_own if key.created is None else key.created >= began_ms // 1000)
    ]
    return f"{folder} is not newer than {named(newer)}" if newer else ""


async def _reusable(ctx: StepContext) -> Present | None:
    """Return the earlier backup that the step was given, if it makes a new one needless."""
    folder = str(ctx.values.get("earlier") or "")
    if (
        not is_folder_of(ctx.target.name, folder)
        or ctx.values.get("changed")
        or ctx.intent_at_ms is not None
    ):
        return None
    with suppress(AzureError):  # in doubt, a new one is taken
        if not await why_not_current(ctx, folder, is_own=False):
            why = f"{folder} is newer than every key version"
            outputs = {"folder": folder, "taken_ms": folder_time_ms(folder), NOT_NEEDED: why}
            return Present(outputs, why, by_anyone=True)
    return None


class BackUpServing(BackUpHsm):
    """Take a full backup of the run's target, after it has got its keys."""

    async def hsm(self, ctx: StepContext) -> HsmResource:
        """Return the target, if it can be backed up.

        Raises:
            GuardError: it is not listed, or it has no way to a container.
        """
        hint = self.manual(ctx)
        if not _container(ctx):
            text = "neither the inputs nor the inventory name a backup container"
            raise GuardError(text, hint=hint)
        tagging = (
            ctx.by_action.get(spec.name) for spec in ctx.planned_actions() if spec.tags_target
        )
        if any(step is not None and step.status is StepStatus.SUCCEEDED for step in tagging):
            hsm = await our_target(ctx)  # another run may have taken it over
        elif listed := find_named(await ctx.cloud.hsms.all(), ctx.target.name):
            hsm = listed
        else:
            raise GuardError("Azure does not list it", hint=hint)
        if not hsm.identities and not ctx.inputs.get("storage_sas"):
            raise GuardError(
                "it has no managed identity to write to the container with. Assign one first: "
                + command(
                    "az keyvault update-hsm --hsm-name {} -g {} --mi-user-assigned {}",
                    *(hsm.name, hsm.resource_group, _earlier_identity(ctx)),
                ),
                hint=hint,
            )
        return hsm

    async def before(self, ctx: StepContext) -> JsonObject:
        """Note the newest folder, so that a restore point is not mistaken for this backup."""
        with suppress(DrError):
            if _container(ctx):
                return {"newest_folder": ["", *await folders_since(_with_container(ctx), 0)][-1]}
        return {}

    async def probe(self, ctx: StepContext) -> ProbeResult:
        try:
            return await _reusable(ctx) or await super().probe(_with_container(ctx))
        except DrError as error:
            if isinstance(error, AzureError) and error.transient and not _is_overdue(ctx):
                raise
            return Present({"problem": _message(error)}, "the result can't be read")

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        try:
            hsm = await self.hsm(ctx)
            place = await storage_of(_with_container(ctx), BACKUP_RIGHTS)
            return await ctx.cloud.hsm(hsm.uri).start_backup(place)
        except DrError as error:
            passes = isinstance(error, AzureError) and error.transient
            if (passes or isinstance(error, UnknownOutcome)) and ctx.sends < _MOST_SENDS:
                raise
            return {"problem": _message(error)}

    async def poll(self, ctx: StepContext, operation: Operation) -> OperationStatus:
        """Follow the job. One that fails, can't be read or takes too long counts as ended."""
        try:
            status = await super().poll(ctx, operation)
        except AzureError as error:
            if error.transient and not _is_overdue(ctx):
                raise
            status = OperationStatus(OperationState.FAILED, detail=error.message)
        if status.state is OperationState.RUNNING and _is_overdue(ctx):
            late = f"the job did not finish within {_BACKUP_MS // 60_000} minutes"
            status = OperationStatus(OperationState.FAILED, detail=late, error_code="Timeout")
        return ended(status)

    def outputs_of(self, status: OperationStatus) -> JsonObject:
        return problem_of(status) if status.error_code else super().outputs_of(status)

    async def verify(self, ctx: StepContext) -> Verified:
        if not (problem := ctx.outputs[ctx.step].get("problem")):
            try:
                found = await super().verify(_with_container(ctx))
            except DrError as error:
                if isinstance(error, AzureError) and error.transient and _may_settle(ctx):
                    raise
                problem = f"the new folder can't be listed: {_message(error)}"
            else:
                if all_hold(found.findings) or _may_settle(ctx):
                    return found
                problem = found.findings[0].message
        finding = warn(
            "backup", f"{ctx.target.name} was not backed up: {problem}", self.manual(ctx)
        )
        outputs = {"folder": "", "taken_ms": 0, **_urgent(self.task(ctx, problem))}
        return Verified((finding,), outputs)

    def task(self, ctx: StepContext, problem: object) -> str:
        """Return the manual task for a backup that was not taken."""
        return (
            f"HSM administrator: back up {ctx.target.name} now, because this run could not"
            f" ({problem}): {self.manual(ctx)}"
        )

    def manual(self, ctx: StepContext) -> str:
        return super().manual(_with_container(ctx))


def _may_settle(ctx: StepContext) -> bool:
    """Whether the folder may still appear. The engine would fail the step after twice this time."""
    step = ctx.by_action.get(BACK_UP_SERVING.spec.name)
    return step is not None and ctx.now_ms - step.entered_ms < BACKUP.spec.settle_ms


def _earlier_identity(ctx: StepContext) -> str:
    earlier = (inventory_if_any(ctx).get("hsm") or {}).get("identities") or ["IDENTITY_ID"]
    return str(ctx.inputs.get("storage_identity") or earlier[0])


class InventoryOfServing(TakeInventory):
    """Take the inventory for the next recovery. This run is not proved against it."""

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        try:
            async with asyncio.timeout(_INVENTORY_SECONDS):
                return await self.take(ctx, ctx.target.name, await _readable_container(ctx))
        except DrError as error:
            return {"problem": _message(error)}
        except TimeoutError:
            return {"problem": f"it took longer than {_INVENTORY_SECONDS / 60:.0f} minutes"}

    def previous(self, ctx: StepContext) -> Inventory:
        """Return the inventory from before the loss."""
        return inventory_if_any(ctx)

    def completed(self, ctx: StepContext, inventory: Inventory) -> Inventory:
        """Add what only the run knows: security domain, lineage, network rules and backup."""
        earlier, hsm = inventory_if_any(ctx), inventory["hsm"]
        network = ctx.by_action.get("hsm.configure_network")
        if earlier and network is not None and not network.status.is_done:
            # The firewall is closed after this step. The next recovery must not leave it open.
            firewall = {name: earlier["hsm"][name] for name in _NETWORK if name in earlier["hsm"]}
            hsm = hsm | cast("HsmEntry", firewall)
        backup = ctx.by_action.get(BACK_UP_SERVING.spec.name)
        folders = (
            [str(backup.outputs["folder"])] if backup and backup.outputs.get("taken_ms") else []
        )
        if recorded_container(earlier) == _container(ctx).rstrip("/"):
            folders += recorded_folders(earlier)
        return {
            **with_reported(inventory, _container(ctx), folders),
            "hsm": hsm,
            "endpoints": _with_missing_endpoints(ctx, inventory.get("endpoints") or ()),
            "security_domain": inventory["security_domain"] or earlier.get("security_domain"),
            LINEAGE: _lineage(ctx).to_json(),
        }

    async def verify(self, ctx: StepContext) -> Verified:
        taken, tasks = ctx.outputs[ctx.step], []
        backup = ctx.by_action.get(BACK_UP_SERVING.spec.name)
        if backup is not None and backup.error and backup.status is not StepStatus.SUCCEEDED:
            tasks.append(BACK_UP_SERVING.task(ctx, backup.error.get("message")))
        if not (problem := taken.get("problem")):
            found = await super().verify(ctx)
            outputs = {NEW_INVENTORY: ctx.target.name, **_urgent(*tasks)}
            if groups := _working_groups(ctx, str(taken["sha256"])):
                outputs[WORKING_GROUPS] = groups
            return replace(found, outputs=outputs)
        tasks.append(
            f"HSM administrator: take an inventory of {ctx.target.name}, because this run could not"
            f" ({problem}): {self.manual(ctx)}"
        )
        text = f"no inventory of {ctx.target.name} was taken: {problem}"
        finding = warn("inventory", text, self.manual(ctx))
        return Verified((finding,), {"sha256": "", **_urgent(*tasks)})

    def manual(self, ctx: StepContext) -> str:
        options = ["--container-url", url] if (url := _container(ctx)) else []
        options += ["--sd-file", file["path"]] if (file := ctx.inputs.get("sd_file")) else []
        return command(
            "drengine inventory --hsm {} {}",
            ctx.target.name,
            [*options, "--out", f"{ctx.target.name}.inventory.json"],
        )


def _working_groups(ctx: StepContext, sha256: str) -> list[str]:
    """Name the failover groups of a stored inventory whose seeding has ended."""
    inventory: Inventory = json.loads(ctx.objects.get_object(sha256))
    views = inventory.get("failover_groups") or ()
    seeding = {view["name"] for view in views if view["state"].upper() in ("PENDING", "SEEDING")}
    return sorted({view["name"] for view in views} - seeding)


def _with_missing_endpoints(ctx: StepContext, own: Sequence[EndpointEntry]) -> list[EndpointEntry]:
    """Return the HSM's endpoints, and those that it should have: the next recovery needs both."""
    earlier, network = inventory_if_any(ctx), planned_network(ctx)
    wanted: list[EndpointEntry] = [
        *network.get("endpoints", ()),
        *(one["endpoint"] for one in network.get("left_out", ())),
    ]
    if not network:
        named = (earlier.get("hsm") or {}).get("private_endpoints") or ()
        name = cast("str", earlier.get("hsm", {}).get("name"))  # a plan refuses an HSM without one
        unread: EndpointEntry = {"hsm": name, "unread": "only its id is recorded"}
        wanted = earlier.get("endpoints") or (
            [] if own else [{"id": one, **unread} for one in named]
        )
    subnets = {str(one.get("subnet")).lower() for one in own}
    missing = [one for one in wanted if str(one.get("subnet")).lower() not in subnets]
    return [*own, *(missing if len(own) < len(wanted) else ())]


async def _readable_container(ctx: StepContext) -> str:
    """Return the container if the sign-in may list it; an inventory is useful without it, too."""
    inputs = {**ctx.inputs, "container_url": _container(ctx), "storage_sas": None}
    with suppress(AzureError):
        if url := _container(ctx):
            await folders_since(replace(ctx, inputs=inputs), 0)
            return url
    return ""


def _lineage(ctx: StepContext) -> Lineage:
    taken = (str(one.get("folder")) for one in ctx.outputs.values())
    return known_lineage(ctx) | lineage_of_run(ctx.inputs, ctx.by_action, taken)


BACK_UP_SERVING: Final = BackUpServing(
    replace(
        BACKUP.spec,
        name="recovery.backup",
        title="Back up the HSM that now serves",
        parameters=(
            Parameter(
                "earlier",
                "a backup that is enough if it exists and is newer than every key version",
                required=False,
                type="string",
            ),
            Parameter(
                "changed", "true if `earlier` is not enough anyway", required=False, type="bool"
            ),
        ),
        settle_ms=2 * BACKUP.spec.settle_ms,
        outlasts="a backup of the recovered HSM is in its container",
        needs=Needs(("target_hsm",), at_times=("resource_group",)),
        reads=(
            "container_url",
            "inventory",
            "own_target",
            "storage_identity",
            "storage_sas",
            "target_container_url",
        ),
    )
)

INVENTORY_OF_SERVING: Final = InventoryOfServing(
    replace(
        TAKE_INVENTORY.spec,
        name="recovery.inventory",
        title="Take the inventory of the HSM that now serves",
        parameters=(
            Parameter(
                "written_off", "instances that aren't read", required=False, type="string_list"
            ),
        ),
        provides="",
        reuses_listing=True,
        needs=Needs(("target_hsm",)),
        reads=(
            "backup.resolve",
            "container_url",
            "hsm.lineage",
            "hsm.network",
            "inventory",
            "sd_file",
            "securitydomain.inspect",
            "source_hsm",
            "storage_sas",
            "target_container_url",
        ),
    )
)

ACTIONS: Final = (BACK_UP_SERVING, INVENTORY_OF_SERVING)
