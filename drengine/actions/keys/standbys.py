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
    """Return the standbys of the plan; one from an earlier release names none."""
    return ctx.plan["retiring"].get("standbys") or ()


def _changed(ctx: StepContext) -> list[Mapping[str, Any]]:
    """Return the standbys on which the run retires versions."""
    return [one for one in planned_standbys(ctx) if one["versions"]]


def _going(ctx: StepContext, standby: Mapping[str, Any]) -> Retiring:
    hsm, versions = NamedHsm(standby["name"], ctx.where.hsm_suffix), standby["versions"]
    return Retiring(hsm, ctx.plan["retiring"]["key"], False, frozenset(versions), standby["newest"])


async def _enabled(ctx: StepContext, standby: Mapping[str, Any]) -> list[str] | None:
    """Return the retired versions that are enabled on a standby; None if it can't be read."""
    going = _going(ctx, standby)
    try:
        there = await ctx.cloud.hsm(going.hsm.uri).versions(going.key)
    except AzureError:
        return None
    return [one.version for one in there if one.enabled and one.version in going.versions]


async def observe_standby_use(ctx: StepContext) -> dict[str, Any]:
    """What needs the retired versions on each standby, and what could not be read of that."""

    async def of_standby(standby: Mapping[str, Any]) -> dict[str, Any]:
        going = _going(ctx, standby)
        users = await find_users(ctx.cloud, ctx.where, going.hsm.name)
        users = users.with_stopped_as_gaps()
        using = [*await instances_needing(ctx, going, users), *consumers_of(going, users)]
        return {"name": standby["name"], "users": using, "unread": list(users.unread)}

    return {"standbys": await each(of_standby, _changed(ctx))}


def _disable_command(ctx: StepContext, standby: Mapping[str, Any], versions: Sequence[str]) -> str:
    text = "az keyvault key set-attributes --hsm-name {} -n {} --version {} --enabled false"
    key = ctx.plan["retiring"]["key"]
    return " && ".join(command(text, standby["name"], key, version) for version in versions)


async def work_on_standbys(ctx: StepContext) -> list[str]:
    """Return what people still have to do on the standbys."""
    standbys = planned_standbys(ctx)
    enabled = await each(lambda one: _enabled(ctx, one), standbys)
    tasks = [text for pair in zip(standbys, enabled, strict=True) for text in _work(ctx, *pair)]
    key = ctx.plan["retiring"]["key"]
    for name, why in (ctx.plan["retiring"].get("unknown_standbys") or {}).items():
        tasks.append(
            f"security officer: if {name} is a standby of {ctx.target.name}, it still has the key"
            f" {key} enabled. Retire it there, too. It could not be checked: {why}"
        )
    return tasks


def _work(ctx: StepContext, standby: Mapping[str, Any], enabled: list[str] | None) -> Iterator[str]:
    name, key = standby["name"], ctx.plan["retiring"]["key"]
    if standby["in_use"]:
        yield command(
            f"security officer: {name} has taken over from {ctx.target.name} before, and may have"
            " the same key. Retire it there, too: drengine plan key-retirement --class {} --input"
            " hsm={} --input key={} --input versions=VERSIONS",
            *(ctx.run_class, name, key),
        )
        return
    if left := standby["versions"] if enabled is None else enabled:
        state = "could not be read" if enabled is None else "still has the compromised key enabled"
        how = _disable_command(ctx, standby, left)
        yield f"security officer: the standby {name} {state}. Disable the key there: {how}"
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
    """Disable the retired versions on each standby.

    Source: PATCH /keys/{name}/{version}.
    """

    stays = "the key is compromised, and stays disabled on the standbys"

    async def probe(self, ctx: StepContext) -> ProbeResult:
        if any(await each(lambda one: _enabled(ctx, one), _changed(ctx))):
            return Absent("a standby has it enabled")
        return Present({}, "no standby that can be read has it enabled")

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        async def disable(standby: Mapping[str, Any]) -> None:
            going = _going(ctx, standby)
            for version in await _enabled(ctx, standby) or ():
                await ctx.cloud.hsm(going.hsm.uri).enable_key(going.key, version, enabled=False)

        await send_each(disable, _changed(ctx))
        return {}

    async def verify(self, ctx: StepContext) -> Verified:
        findings, rule = [], "standby-key"
        for standby in _changed(ctx):
            name, left = standby["name"], await _enabled(ctx, standby)
            if left is None:
                findings.append(warn(rule, f"{name} can't be read: the key may be enabled there"))
            elif left:
                findings.append(block(rule, f"not disabled on {name} yet: {named(left)}"))
            else:
                findings.append(ok(rule, f"the versions are disabled on {name}"))
        return Verified(
            tuple(findings) or (ok(rule, "no standby that was found has these versions"),)
        )

    def manual(self, ctx: StepContext) -> str:
        return "\n".join(_disable_command(ctx, one, one["versions"]) for one in _changed(ctx))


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
