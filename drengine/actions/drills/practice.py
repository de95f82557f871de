"""Make a small HSM to practise with, and lose it: the source of a run that then recovers it.

The run has two HSMs of its own. What other actions do with the one that it recovers into, its
target, these do with the other one. The same proofs hold before anything is deleted.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from drengine.actions.action import (
    Absent,
    Action,
    FactSpec,
    Kept,
    Present,
    ProbeResult,
    StepContext,
    Verified,
)
from drengine.actions.backups.backup import BACKUP
from drengine.actions.drills.remove_copy import (
    DELETE_ACTION,
    DELETE_BACKUPS,
    DELETE_COPY,
    PURGE_COPY,
    observe_copy,
)
from drengine.actions.drills.trial_update import TRY_UPDATE
from drengine.actions.hsm import create, grants, security_domain
from drengine.actions.lookup.target import CREATE_ACTION, our_target, quick_spec
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs, Permissions
from drengine.model.cloud import (
    DEFAULT_VALIDITY_SECONDS,
    HsmResource,
    Operation,
    OperationStatus,
    expiry_after,
    expiry_text,
)
from drengine.model.findings import Findings, ok
from drengine.model.hsm_roles import CRYPTO_USER
from drengine.shell import command

_KEYS: Final = {"practice-rsa": "RSA-HSM", "practice-ec": "EC-HSM", "practice-aes": "oct-HSM"}
"""The keys of a practice HSM: one of each type."""

_PRACTICE_ACTIONS: Final = {
    CREATE_ACTION: "practice.create",
    DELETE_ACTION: "practice.delete",
    "practice.activate": "practice.activate",
}
"""Each action that the proofs before a delete look for -> its counterpart for the practice HSM."""


def _source_as_target(ctx: StepContext) -> StepContext:
    """Return a context with source and target swapped, so that the practice HSM is the target."""
    names = {"target_hsm": ctx.source.name, "source_hsm": ctx.target.name}
    steps = {
        action: ctx.by_action[practice_action]
        for action, practice_action in _PRACTICE_ACTIONS.items()
        if practice_action in ctx.by_action
    }
    return replace(ctx, inputs={**ctx.inputs, **names}, by_action=steps)


async def observe_practice(ctx: StepContext) -> dict[str, Any]:
    """Read whether the practice HSM still exists, or is soft-deleted."""
    return await observe_copy(_source_as_target(ctx))


@dataclass(frozen=True)
class OnSource(Action):
    """Apply another action to the run's source HSM instead of its target."""

    action: Action

    async def probe(self, ctx: StepContext) -> ProbeResult:
        return await self.action.probe(_source_as_target(ctx))

    async def before(self, ctx: StepContext) -> JsonObject:
        return await self.action.before(_source_as_target(ctx))

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        return await self.action.start(_source_as_target(ctx))

    async def poll(self, ctx: StepContext, operation: Operation) -> OperationStatus:
        return await self.action.poll(_source_as_target(ctx), operation)

    def outputs_of(self, status: OperationStatus) -> JsonObject:
        return self.action.outputs_of(status)

    async def verify(self, ctx: StepContext) -> Verified:
        return await self.action.verify(_source_as_target(ctx))

    async def may_undo(self, ctx: StepContext) -> Kept | None:
        return await self.action.may_undo(_source_as_target(ctx))

    async def undo(self, ctx: StepContext) -> Operation | JsonObject:
        return await self.action.undo(_source_as_target(ctx))

    async def verify_undone(self, ctx: StepContext) -> Findings:
        return await self.action.verify_undone(_source_as_target(ctx))

    def manual(self, ctx: StepContext) -> str:
        return self.action.manual(_source_as_target(ctx))


class Activate(security_domain.DownloadDomain):
    """Activate a new HSM of this run by downloading its security domain for the first time."""

    async def _hsm(self, ctx: StepContext) -> HsmResource:
        return await our_target(ctx)


class MakeKeys(Action):
    """Create a key of each type, one per request.

    Each gets an expiry date, because policies can deny keys without one.
    """

    async def probe(self, ctx: StepContext) -> ProbeResult:
        if missing := await _missing_keys(ctx):
            return Absent(f"{missing[0]} does not exist")
        return Present({}, "all keys exist")

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        target = await our_target(ctx)
        missing = await _missing_keys(ctx)
        if missing:
            expires = expiry_after(DEFAULT_VALIDITY_SECONDS, ctx.now_ms)
            await ctx.cloud.hsm(target.uri).create_key(missing[0], _KEYS[missing[0]], expires)
        return {}

    async def verify(self, ctx: StepContext) -> Verified:
        missing = await _missing_keys(ctx)
        text = f"{len(_KEYS) - len(missing)} of {len(_KEYS)} keys exist"
        return Verified((ok("practice-keys", text),), more=bool(missing))

    def manual(self, ctx: StepContext) -> str:
        create = "az keyvault key create --hsm-name {} -n {} --kty {} --expires {}"
        expires = expiry_text(DEFAULT_VALIDITY_SECONDS, ctx.now_ms)
        return "\n".join(
            command(create, ctx.target.name, name, kind, expires) for name, kind in _KEYS.items()
        )


async def _missing_keys(ctx: StepContext) -> Sequence[str]:
    names = await ctx.cloud.hsm(ctx.target.uri).key_names()
    return [key for key in _KEYS if key not in names]


def _on_source(action: Action, name: str, title: str) -> OnSource:
    """Wrap an action for the practice HSM, with a spec that names the source as its input."""
    parameters = tuple(
        replace(parameter, is_input="source_hsm")
        if parameter.is_input == "target_hsm"
        else parameter
        for parameter in action.spec.parameters
    )
    spec = replace(
        action.spec,
        name=name,
        title=title,
        parameters=parameters,
        in_production="",
        needs=Needs(tuple(dict.fromkeys((*action.spec.needs.always, "source_hsm")))),
        reads=tuple(sorted({*action.spec.reads, *action.spec.needs.at_times} - {"source_hsm"})),
        recovers=True,
        tags_target=False,
        creates=("source_hsm",) if action.spec.creates else (),
    )
    return OnSource(spec, action)


_MAKE_KEYS: Final = MakeKeys(
    quick_spec(
        name="practice.make_keys",
        title="Create keys in the HSM to practise with",
        rest="POST /keys/{name}/create",
        needs=Needs(("target_hsm", "resource_group")),
        reads=("own_target",),
        permissions=Permissions(inside_hsm=("keys/create", "keys/read/action")),
    )
)

ACTIONS: Final = (
    _on_source(create.CREATE, "practice.create", "Create the HSM to practise with"),
    _on_source(
        Activate(replace(security_domain.DOWNLOAD.spec, reads=("own_target",))),
        "practice.activate",
        "Activate it for custodians",
    ),
    _on_source(
        grants.GrantSelf(grants.GRANT_SELF.spec, (CRYPTO_USER,)),
        "practice.grant_self",
        "Let this principal make and use its keys",
    ),
    _on_source(_MAKE_KEYS, _MAKE_KEYS.spec.name, _MAKE_KEYS.spec.title),
    _on_source(BACKUP, "practice.backup", "Back the HSM to practise with up"),
    _on_source(DELETE_COPY, "practice.delete", "Delete the HSM to practise with"),
    _on_source(PURGE_COPY, "practice.purge", "Purge the HSM to practise with"),
    _on_source(DELETE_BACKUPS, "practice.delete_backups", "Delete its backups"),
    TRY_UPDATE,
)

FACTS: Final = (
    FactSpec(
        "practice", observe_practice, needs=Needs(("target_hsm", "resource_group", "source_hsm"))
    ),
)
