"""Read what Azure has after a recovery, and store the instructions for Terraform and Bicep."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

from drengine.actions.action import DiscoverySpec, ReadAction, StepContext, Verified
from drengine.actions.estate import code_changes as code
from drengine.actions.estate.code_instructions import instructions
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.predecessors import earlier_inventory, earlier_losses
from drengine.actions.lookup.target import target_hsm
from drengine.ceremony.documents.terraform import Managed, managed_resources
from drengine.errors import AzureError, GuardError, InputFileError
from drengine.files import read_file
from drengine.model.catalogue import ActionSpec, Needs, Parameter, Repeat
from drengine.model.cloud import FailoverGroup, HsmResource, Protector
from drengine.model.endpoints import Endpoint
from drengine.model.findings import BRIEF, ok, warn
from drengine.model.gather import each, gather
from drengine.model.inventory import Inventory
from drengine.model.run import WORK_LEFT
from drengine.shell import command

T = TypeVar("T")

_RULE: Final = "hand-back"
_MAX_BYTES: Final = 256 * 1024 * 1024
_ON_THE_HSM: Final = {
    code.LOCK: "Microsoft.Authorization/locks",
    code.DIAGNOSTICS: "Microsoft.Insights/diagnosticSettings",
    code.AZURE_ROLE: "Microsoft.Authorization/roleAssignments",
}
_BESIDE_THE_HSM: Final = (code.PROTECTOR, code.ENDPOINT, code.GROUP)
"""The types whose ids don't show which HSM they belong to."""


async def discover_addresses(ctx: StepContext) -> list[dict[str, str]]:
    """Return the resources of a Terraform state that may belong to the HSMs.

    Only their addresses and ids go into the plan; the file isn't stored.

    Raises:
        InputFileError: the file can't be read, or is not a Terraform state.
    """
    path = Path(str(ctx.values["file"]))
    data = read_file(path, "Terraform's state", max_bytes=_MAX_BYTES, allow_pipe=True)
    try:
        resources = managed_resources(data)
    except InputFileError as error:
        raise InputFileError(f"reading {path}: {error.message}", hint=error.hint) from None
    names = [str(ctx.values[name]).lower() for name in ("source_hsm", "target_hsm")]
    earlier_losses: Any = ctx.values.get("earlier") or ()
    names += [str(loss["hsm"]).lower() for loss in earlier_losses]
    return [
        asdict(resource)
        for resource in resources
        if resource.type in _BESIDE_THE_HSM or any(name in resource.id.lower() for name in names)
    ]


@dataclass(frozen=True, slots=True)
class _EstateReader:
    """Reads the recovered HSM's estate. A failed read is noted in `unread`, and doesn't raise."""

    ctx: StepContext
    hsm: HsmResource
    inventory: Inventory
    unread: dict[str, str] = field(default_factory=dict)

    async def read(self, state: Sequence[Managed]) -> code.Now:
        data = self.ctx.cloud.hsm(self.hsm.uri)
        versions = await self._read_or_default(code.KEY, data.keys(), ())
        oldest_first = sorted(versions, key=lambda key: key.created or 0)
        keys = {key.name: key.version for key in oldest_first}
        roles = await self._read_or_default(
            code.LOCAL_ROLE, data.role_assignments(*sorted(keys)), ()
        )
        protectors, groups, documents = await gather(
            self._protectors(state),
            self._read_or_default(code.GROUP, self._groups(), ()),
            self._documents(state),
        )
        unread = dict(sorted(self.unread.items()))
        return code.Now(self.hsm, keys, roles, protectors, groups, documents, unread)

    async def _read_or_default(self, kind: str, read: Awaitable[T], default: T) -> T:
        try:
            return await read
        except AzureError as error:
            self.unread[kind] = error.message
            return default

    async def _protectors(self, state: Sequence[Managed]) -> dict[str, Protector]:
        sql = self.ctx.cloud.sql

        async def read(instance: str) -> dict[str, Protector]:
            protector = await sql.protector(instance)
            if not protector.uri:
                protector = protector.with_row(await sql.keys(instance))
            return {instance: protector}

        ids = [
            resource.id.rsplit("/", 2)[0] for resource in state if resource.type == code.PROTECTOR
        ]
        ids += [str(instance["id"]) for instance in self.inventory.get("instances") or ()]
        unique_ids = {instance.lower(): instance for instance in ids}.values()
        by_instance = await each(
            lambda instance: self._read_or_default(code.PROTECTOR, read(instance), {}), unique_ids
        )
        protectors: dict[str, Protector] = {}
        for of_instance in by_instance:
            protectors |= of_instance
        return protectors

    async def _groups(self) -> Sequence[FailoverGroup]:
        recorded = self.inventory.get("failover_groups") or ()
        ids = sorted({str(group[role]) for group in recorded for role in ("primary", "secondary")})
        instances = [instance for instance in await each(self.ctx.cloud.sql.get, ids) if instance]
        return await self.ctx.cloud.sql.failover_groups(instances) if instances else ()

    async def _documents(self, state: Sequence[Managed]) -> dict[str, list[dict[str, Any]]]:
        recorded = map(Endpoint.from_json, self.inventory.get("endpoints") or ())
        zones = [zone for endpoint in recorded for zone in endpoint.records]
        zones += [
            resource.id.rsplit("/", 2)[0] for resource in state if resource.type == code.RECORD
        ]
        records = {zone.lower(): f"{zone}/A/{self.hsm.name.lower()}" for zone in zones}
        reads: dict[str, Callable[[], Awaitable[list[dict[str, Any]]]]] = {
            code.ENDPOINT: partial(self._read_existing, self.hsm.private_endpoints),
            code.RECORD: partial(self._read_existing, list(records.values())),
            **{kind: partial(self._on_the_hsm, path) for kind, path in _ON_THE_HSM.items()},
        }
        documents = await each(lambda kind: self._read_or_default(kind, reads[kind](), []), reads)
        return dict(zip(reads, documents, strict=True))

    async def _read_existing(self, ids: Sequence[str]) -> list[dict[str, Any]]:
        documents = await each(self.ctx.cloud.resources.get, ids)
        return [
            {**doc, "id": resource_id}
            for resource_id, doc in zip(ids, documents, strict=True)
            if doc
        ]

    async def _on_the_hsm(self, kind: str) -> list[dict[str, Any]]:
        """Return the HSM's own locks, diagnostic settings or role assignments."""
        path = f"{self.hsm.id}/providers/{kind}"
        listed = await self.ctx.cloud.resources.children(path)  # includes inherited resources
        return [doc for doc in listed if str(doc["id"]).lower().startswith(path.lower())]


def _lost_hsms(ctx: StepContext, hsm: HsmResource, state: Sequence[Managed]) -> list[code.Before]:
    """Return each HSM that the code may still describe, in the order of their losses."""

    def describe(name: str, inventory: Inventory) -> code.Before:
        uri = f"https://{name.lower()}.{ctx.where.hsm_suffix}"
        recorded = (inventory.get("hsm") or {}).get("id")
        return code.Before(
            name, str(recorded or _find_lost_hsm_id(name, hsm, state)), uri, inventory
        )

    last_lost = describe(ctx.source.name, inventory_if_any(ctx))
    by_id = {last_lost.id.lower(): last_lost}
    for loss in earlier_losses(ctx):
        earlier = describe(loss["hsm"], earlier_inventory(ctx, loss["inventory"]))
        if earlier.id.lower() != hsm.id.lower():
            by_id.setdefault(earlier.id.lower(), earlier)
    return [*reversed(by_id.values())]


def _find_lost_hsm_id(name: str, hsm: HsmResource, state: Sequence[Managed]) -> str:
    """Return the id of a lost HSM that no inventory records; with placeholders if it is unknown."""
    suffix = f"/providers/Microsoft.KeyVault/managedHSMs/{name}"
    for resource_id in (*(resource.id for resource in state), hsm.id):
        if resource_id.lower().endswith(suffix.lower()):
            return resource_id
    return f"/subscriptions/{code.UNKNOWN}/resourceGroups/{code.UNKNOWN}{suffix}"


class HandBack(ReadAction):
    """Write what to change in Terraform and Bicep, so that their next apply keeps the recovery."""

    async def verify(self, ctx: StepContext) -> Verified:
        """Store the instructions, and name their file in a manual task.

        Raises:
            GuardError: the HSM doesn't exist.
        """
        hsm = await target_hsm(ctx)
        if hsm is None:
            raise GuardError(f"{ctx.target.name} doesn't exist", hint="Keep the pipelines paused.")
        addresses: Any = ctx.values.get("addresses")
        state = None if addresses is None else [Managed(**resource) for resource in addresses]
        inventory = inventory_if_any(ctx)
        current = await _EstateReader(ctx, hsm, inventory).read(state or ())
        first, *later = _lost_hsms(ctx, hsm, state or ())
        sha256 = ctx.objects.put_object(instructions(first, current, state, later).encode())
        path = ctx.objects.object_path(sha256)
        findings = [ok(_RULE, f"the instructions for Terraform and Bicep are in {path}")]
        findings += [
            warn(
                _RULE, f"the instructions may lack a {code.ROWS[kind].title}: {why}", **{BRIEF: ""}
            )
            for kind, why in current.unread.items()
        ]
        task = (
            f"platform team: if Terraform or Bicep deploys {hsm.name} or its users, follow these"
            f" instructions before the pipelines resume: {command('cat {}', path)}"
        )
        return Verified(tuple(findings), {"sha256": sha256, WORK_LEFT: [task]})

    def manual(self, ctx: StepContext) -> str:
        del ctx
        return "drengine explain infrastructure-as-code"


HAND_BACK: Final = HandBack(
    ActionSpec(
        name="code.instructions",
        title="Write the instructions for Terraform and Bicep",
        parameters=(
            Parameter(
                "addresses", "what terraform.addresses found", required=False, type="object_list"
            ),
        ),
        repeat=Repeat.READ,
        expected_ms=15_000,
        needs=Needs(("source_hsm", "target_hsm", "resource_group")),
        reads=("inventory",),
    )
)

ACTIONS: Final = (HAND_BACK,)

DISCOVERIES: Final = (
    DiscoverySpec(
        "terraform.addresses",
        discover_addresses,
        (
            Parameter("file", "the path of a state, or of `terraform show -json`", type="string"),
            Parameter("source_hsm", "name of the lost HSM", type="string"),
            Parameter("target_hsm", "name of the HSM that serves now", type="string"),
            Parameter(
                "earlier",
                "the earlier losses of recovery.inspect",
                required=False,
                type="object_list",
            ),
        ),
    ),
)
