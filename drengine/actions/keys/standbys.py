"""Retire a compromised key on the standbys of its HSM, which hold the same key material.

A standby that can't be read, or that is in use, never keeps the key enabled on the HSM itself:
what is left there becomes a manual task.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from drengine.actions.action import (
    Absent,
    Action,
    FactSpec,
    Present,
    ProbeResult,
    StepContext,
    Verified,
)
from drengine.actions.key_use.key_users import find_users
from drengine.actions.key_use.losing import Retiring, consumers_of, instances_needing
from drengine.actions.lookup.target import quick_spec
from drengine.errors import AzureError
from drengine.model.addresses import NamedHsm
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs, Permissions
from drengine.model.cloud import Operation
from drengine.model.findings import block, named, ok, warn
from drengine.model.gather import each, send_each
from drengine.shell import command


def planned_standbys(ctx: StepContext) -> Sequence[Mapping[str, Any]]:
    """Return the standbys of the plan. A plan from an earlier release names none."""
    return ctx.plan["retiring"].get("standbys") or ()


def _standbys_to_change(ctx: StepContext) -> list[Mapping[str, Any]]:
    """Return the standbys on which the run retires versions."""
    return [standby for standby in planned_standbys(ctx) if standby["versions"]]


def _retiring_on(ctx: StepContext, standby: Mapping[str, Any]) -> Retiring:
    """Return the versions that the plan retires on a standby."""
    return Retiring(
        hsm=NamedHsm(standby["name"], ctx.where.hsm_suffix),
        key=ctx.plan["retiring"]["key"],
        whole=False,
        versions=frozenset(standby["versions"]),
        newest=standby["newest"],
    )


async def _enabled_versions(ctx: StepContext, standby: Mapping[str, Any]) -> list[str] | None:
    """Return the retired versions that are enabled on a standby; None if it can't be read."""
    retiring = _retiring_on(ctx, standby)
    try:
        existing = await ctx.cloud.hsm(retiring.hsm.uri).versions(retiring.key)
    except AzureError:
        return None
    return [key.version for key in existing if key.enabled and key.version in retiring.versions]


async def observe_standby_use(ctx: StepContext) -> dict[str, Any]:
    """Which consumers need the retiring versions on each standby, and what could not be read?"""

    async def of_standby(standby: Mapping[str, Any]) -> dict[str, Any]:
        retiring = _retiring_on(ctx, standby)
        users = await find_users(ctx.cloud, ctx.where, retiring.hsm.name)
        users = users.with_stopped_as_gaps()
        using = [*await instances_needing(ctx, retiring, users), *consumers_of(retiring, users)]
        return {"name": standby["name"], "users": using, "unread": list(users.unread)}

    return {"standbys": await each(of_standby, _standbys_to_change(ctx))}


def _disable_command(ctx: StepContext, standby: Mapping[str, Any], versions: Sequence[str]) -> str:
    text = "az keyvault key set-attributes --hsm-name {} -n {} --version {} --enabled false"
    key = ctx.plan["retiring"]["key"]
    return " && ".join(command(text, standby["name"], key, version) for version in versions)


async def work_on_standbys(ctx: StepContext) -> list[str]:
    """Return the manual tasks that remain on the standbys, and on HSMs that may be standbys."""
    standbys = planned_standbys(ctx)
    enabled = await each(lambda standby: _enabled_versions(ctx, standby), standbys)
    tasks = [
        text for pair in zip(standbys, enabled, strict=True) for text in _standby_tasks(ctx, *pair)
    ]
    key = ctx.plan["retiring"]["key"]
    for name, why in (ctx.plan["retiring"].get("unknown_standbys") or {}).items():
        tasks.append(
            f"security officer: if {name} is a standby of {ctx.target.name}, it still has the key"
            f" {key} enabled. Retire it there, too. It could not be checked: {why}"
        )
    return tasks


def _standby_tasks(
    ctx: StepContext, standby: Mapping[str, Any], enabled: list[str] | None
) -> Iterator[str]:
    """Yield the manual tasks for a standby. `enabled` is None if the standby can't be read."""
    name = standby["name"]
    key = ctx.plan["retiring"]["key"]
    if standby["in_use"]:
        yield command(
            f"security officer: {name} has taken over from {ctx.target.name} before, and may have"
            " the same key. Retire it there, too: drengine plan key-retirement --class {} --input"
            " hsm={} --input key={} --input versions=VERSIONS",
            *(ctx.run_class, name, key),
        )
        return
    if enabled is None:
        to_disable = standby["versions"]
        state = "could not be read"
    else:
        to_disable = enabled
        state = "still has the compromised key enabled"
    if to_disable:
        disable = _disable_command(ctx, standby, to_disable)
        yield f"security officer: the standby {name} {state}. Disable the key there: {disable}"
    why = (
        "it can't take over until it has the new version of the key"
        if ctx.inputs.get("compromised")
        else "it keeps the key enabled until then, and a person must approve this refresh"
    )
    yield f"operator: refresh the standby {name} now, because {why}: " + command(
        "drengine plan mhsm-standby-refresh --class {} --input source_hsm={} --input standby_hsm={}"
        " --input resource_group={} --input container_url=URL --input storage_identity=IDENTITY",
        *(ctx.run_class, ctx.target.name, name, standby["resource_group"]),
    )


class DisableOnStandbys(Action):
    """Disable the retired versions of a compromised key on each standby, which has the same key.

    A standby that can't be read, or that is in use, never keeps the key enabled on the HSM itself:
    it becomes a manual task. Source: PATCH /keys/{name}/{version}.
    """

    stays = "the key is compromised, and stays disabled on the standbys"

    async def probe(self, ctx: StepContext) -> ProbeResult:
        if any(
            await each(lambda standby: _enabled_versions(ctx, standby), _standbys_to_change(ctx))
        ):
            return Absent("a standby has it enabled")
        return Present({}, "no standby that can be read has it enabled")

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        async def disable(standby: Mapping[str, Any]) -> None:
            retiring = _retiring_on(ctx, standby)
            for version in await _enabled_versions(ctx, standby) or ():
                await ctx.cloud.hsm(retiring.hsm.uri).enable_key(
                    retiring.key, version, enabled=False
                )

        await send_each(disable, _standbys_to_change(ctx))
        return {}

    async def verify(self, ctx: StepContext) -> Verified:
        findings = []
        rule = "standby-key"
        for standby in _standbys_to_change(ctx):
            name = standby["name"]
            enabled = await _enabled_versions(ctx, standby)
            if enabled is None:
                findings.append(warn(rule, f"{name} can't be read: the key may be enabled there"))
            elif enabled:
                findings.append(block(rule, f"not disabled on {name} yet: {named(enabled)}"))
            else:
                findings.append(ok(rule, f"the versions are disabled on {name}"))
        if not findings:
            findings.append(ok(rule, "no standby that was found has these versions"))
        return Verified(tuple(findings))

    def manual(self, ctx: StepContext) -> str:
        return "\n".join(
            _disable_command(ctx, standby, standby["versions"])
            for standby in _standbys_to_change(ctx)
        )


DISABLE_ON_STANDBYS: Final = DisableOnStandbys(
    quick_spec(
        name="key.disable_on_standbys",
        title="Disable the key on the standbys",
        in_production="disables key versions",
        rest="PATCH /keys/{name}/{version}",
        needs=Needs(("key.retiring",)),
        reads=("target_hsm",),
        permissions=Permissions(inside_hsm=("keys/write/action", "keys/read/action")),
    )
)

ACTIONS: Final = (DISABLE_ON_STANDBYS,)

FACTS: Final = (
    FactSpec(
        "standby-key-use",
        observe_standby_use,
        needs=Needs(("key.retiring",)),
        reads=("target_hsm",),
    ),
)
