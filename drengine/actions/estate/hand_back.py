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
    """Return the addresses and ids of a state that may belong to the HSMs. The file isn't stored.

    Raises:
        InputFileError: it can't be read, or is no state.
    """
    path = Path(str(ctx.values["file"]))
    data = read_file(path, "Terraform's state", max_bytes=_MAX_BYTES, allow_pipe=True)
    try:
        found = managed_resources(data)
    except InputFileError as error:
        raise InputFileError(f"reading {path}: {error.message}", hint=error.hint) from None
    names = [str(ctx.values[name]).lower() for name in ("source_hsm", "target_hsm")]
    earlier: Any = ctx.values.get("earlier") or ()
    names += [str(one["hsm"]).lower() for one in earlier]
    return [
        asdict(one)
        for one in found
        if one.type in _BESIDE_THE_HSM or any(name in one.id.lower() for name in names)
    ]


@dataclass(frozen=True, slots=True)
class _Reader:
    """Reads Azure. What can't be read is noted, and never keeps the instructions from people."""

    ctx: StepContext
    hsm: HsmResource
    inventory: Inventory
    unread: dict[str, str] = field(default_factory=dict)

    async def now(self, state: Sequence[Managed]) -> code.Now:
        data = self.ctx.cloud.hsm(self.hsm.uri)
        versions = await self._or(code.KEY, data.keys(), ())
        keys = {one.name: one.version for one in sorted(versions, key=lambda k: k.created or 0)}
        roles = await self._or(code.LOCAL_ROLE, data.role_assignments(*sorted(keys)), ())
        protectors, groups, documents = await gather(
            self._protectors(state),
            self._or(code.GROUP, self._groups(), ()),
            self._documents(state),
        )
        unread = dict(sorted(self.unread.items()))
        return code.Now(self.hsm, keys, roles, protectors, groups, documents, unread)

    async def _or(self, kind: str, read: Awaitable[T], otherwise: T) -> T:
        try:
            return await read
        except AzureError as error:
            self.unread[kind] = error.message
            return otherwise

    async def _protectors(self, state: Sequence[Managed]) -> dict[str, Protector]:
        sql = self.ctx.cloud.sql

        async def read(instance: str) -> dict[str, Protector]:
            found = await sql.protector(instance)
            return {instance: found if found.uri else found.with_row(await sql.keys(instance))}

        ids = [one.id.rsplit("/", 2)[0] for one in state if one.type == code.PROTECTOR]
        ids += [str(one["id"]) for one in self.inventory.get("instances") or ()]
        unique = {one.lower(): one for one in ids}.values()
        seen = await each(lambda one: self._or(code.PROTECTOR, read(one), {}), unique)
        return {instance: one for some in seen for instance, one in some.items()}

    async def _groups(self) -> Sequence[FailoverGroup]:
        recorded = self.inventory.get("failover_groups") or ()
        ids = sorted({str(one[role]) for one in recorded for role in ("primary", "secondary")})
        instances = [one for one in await each(self.ctx.cloud.sql.get, ids) if one]
        return await self.ctx.cloud.sql.failover_groups(instances) if instances else ()

    async def _documents(self, state: Sequence[Managed]) -> dict[str, list[dict[str, Any]]]:
        recorded = map(Endpoint.from_json, self.inventory.get("endpoints") or ())
        zones = [zone for one in recorded for zone in one.records]
        zones += [one.id.rsplit("/", 2)[0] for one in state if one.type == code.RECORD]
        records = {zone.lower(): f"{zone}/A/{self.hsm.name.lower()}" for zone in zones}
        reads: dict[str, Callable[[], Awaitable[list[dict[str, Any]]]]] = {
            code.ENDPOINT: partial(self._existing, self.hsm.private_endpoints),
            code.RECORD: partial(self._existing, list(records.values())),
            **{kind: partial(self._on_the_hsm, path) for kind, path in _ON_THE_HSM.items()},
        }
        found = await each(lambda kind: self._or(kind, reads[kind](), []), reads)
        return dict(zip(reads, found, strict=True))

    async def _existing(self, ids: Sequence[str]) -> list[dict[str, Any]]:
        found = await each(self.ctx.cloud.resources.get, ids)
        return [{**doc, "id": one} for one, doc in zip(ids, found, strict=True) if doc]

    async def _on_the_hsm(self, kind: str) -> list[dict[str, Any]]:
        path = f"{self.hsm.id}/providers/{kind}"
        listed = await self.ctx.cloud.resources.children(path)  # also those that it inherits
        return [one for one in listed if str(one["id"]).lower().startswith(path.lower())]


def _lost(ctx: StepContext, hsm: HsmResource, state: Sequence[Managed]) -> list[code.Before]:
    """Return each HSM that the code may still describe, in the order of their losses."""

    def before(name: str, inventory: Inventory) -> code.Before:
        uri = f"https://{name.lower()}.{ctx.where.hsm_suffix}"
        recorded = (inventory.get("hsm") or {}).get("id")
        return code.Before(name, str(recorded or _lost_id(name, hsm, state)), uri, inventory)

    last = before(ctx.source.name, inventory_if_any(ctx))
    found = {last.id.lower(): last}
    for loss in earlier_losses(ctx):
        one = before(loss["hsm"], earlier_inventory(ctx, loss["inventory"]))
        if one.id.lower() != hsm.id.lower():
            found.setdefault(one.id.lower(), one)
    return [*reversed(found.values())]


def _lost_id(name: str, hsm: HsmResource, state: Sequence[Managed]) -> str:
    end = f"/providers/Microsoft.KeyVault/managedHSMs/{name}"
    known = (
        one for one in (*(one.id for one in state), hsm.id) if one.lower().endswith(end.lower())
    )
    return next(known, f"/subscriptions/{code.UNKNOWN}/resourceGroups/{code.UNKNOWN}{end}")


class HandBack(ReadAction):
    """Write what to change in Terraform and Bicep, so that their next apply keeps the recovery."""

    async def verify(self, ctx: StepContext) -> Verified:
        """Store the instructions, and name their file in a manual task.

        Raises:
            GuardError: the HSM doesn't exist.
        """
        if (hsm := await target_hsm(ctx)) is None:
            raise GuardError(f"{ctx.target.name} doesn't exist", hint="Keep the pipelines paused.")
        given: Any = ctx.values.get("addresses")
        state = None if given is None else [Managed(**one) for one in given]
        inventory = inventory_if_any(ctx)
        now = await _Reader(ctx, hsm, inventory).now(state or ())
        first, *later = _lost(ctx, hsm, state or ())
        sha256 = ctx.objects.put_object(instructions(first, now, state, later).encode())
        path = ctx.objects.object_path(sha256)
        findings = [ok(_RULE, f"the instructions for Terraform and Bicep are in {path}")]
        findings += [
            warn(
                _RULE, f"the instructions may lack a {code.ROWS[kind].title}: {why}", **{BRIEF: ""}
            )
            for kind, why in now.unread.items()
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
