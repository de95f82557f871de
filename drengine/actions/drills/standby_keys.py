"""Read whether a standby has the key versions in use, for the daily check and `ready --standby`."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from drengine.actions.action import StepContext
from drengine.actions.lookup.inventory import inventory_of
from drengine.actions.lookup.target import used_keys
from drengine.azure.ports import Cloud
from drengine.errors import AzureError
from drengine.model.cloud import HsmResource
from drengine.model.findings import STOPS, Finding, counted, named, warn
from drengine.model.gather import each
from drengine.model.inventory import KeyEntry
from drengine.model.key_users import gap_text
from drengine.model.standby import StandbyState, standby_of
from drengine.model.times import DAY_MS, instant_ms

READ_ADVICE: Final = (
    "Reading its keys takes the role Managed HSM Crypto User, which a refresh copies from the"
    " source HSM, and network access from this machine."
)
_REFRESH: Final = "Refresh it now: drengine explain mhsm-standby-refresh"
_MOST_SECONDS: Final = 300.0
"""A standby that doesn't respond must not keep the daily check from ending."""


@dataclass(frozen=True, slots=True)
class Compared:
    """The needed key versions that a standby can't use.

    Attributes:
        younger: those that were created after its last refresh.
        lost: those that it should have, but that are missing or disabled there.
        error: why its keys could not be read. `younger` then follows from its tag alone.
    """

    younger: list[str]
    lost: list[str]
    error: AzureError | None = None

    @property
    def lacks(self) -> list[str]:
        """Both kinds together."""
        return sorted((*self.younger, *self.lost))


def needed_versions(
    used: Collection[tuple[str, str]], versions: Iterable[KeyEntry]
) -> list[KeyEntry]:
    """Return those of the source's versions that are in use.

    A key without a version means its newest enabled one. Times are in whole seconds, so several
    can be the newest.
    """
    wanted = {(name.lower(), version.lower()) for name, version in used}
    versions = list(versions)
    newest: dict[str, int] = {}
    for one in versions:
        if (one["name"].lower(), "") in wanted and one["enabled"]:
            newest[one["name"]] = max(newest.get(one["name"], 0), _created_ms(one))
    return [
        one
        for one in versions
        if (one["name"].lower(), one["version"].lower()) in wanted
        or (one["enabled"] and _created_ms(one) == newest.get(one["name"]))
    ]


async def compare_keys(
    cloud: Cloud, standby: HsmResource, needed: Sequence[KeyEntry], refreshed_ms: int
) -> Compared:
    """Read the needed keys on a standby, with one listing each."""

    def labels(versions: Iterable[KeyEntry], *, is_younger: bool) -> list[str]:
        some = (one for one in versions if (_created_ms(one) > refreshed_ms) is is_younger)
        return sorted(f"{one['name']}/{one['version'][:8]}" for one in some)

    names = sorted({str(one["name"]) for one in needed})
    try:
        async with asyncio.timeout(_MOST_SECONDS):
            listed = await each(cloud.hsm(standby.uri).versions, names)
    except (AzureError, TimeoutError) as error:
        cause = (
            error
            if isinstance(error, AzureError)
            else AzureError("it did not respond in time", hint=READ_ADVICE)
        )
        return Compared(labels(needed, is_younger=True), [], cause)
    usable = {(one.name.lower(), one.version) for some in listed for one in some if one.enabled}
    lacks = [one for one in needed if (one["name"].lower(), one["version"]) not in usable]
    return Compared(labels(lacks, is_younger=True), labels(lacks, is_younger=False))


def _created_ms(version: KeyEntry) -> int:
    return 1000 * int(version.get("created") or 0)


async def standby_findings(ctx: StepContext, hsms: Iterable[HsmResource]) -> list[Finding]:
    """Return which keys in use each standby lacks, and whether it is refreshed at all."""
    inventory = inventory_of(ctx)
    uris: list[str | None] = [one["protector"]["uri"] for one in inventory["instances"]]
    for consumer in inventory.get("consumers") or ():
        uris += [consumer.get("key_uri"), consumer.get("used_uri")]
    used = used_keys(ctx.source, map(str, filter(None, uris)))
    needed = needed_versions(used, inventory["keys"])
    return [one for hsm in hsms for one in await _findings_of(ctx, hsm, needed)]


async def _findings_of(
    ctx: StepContext, hsm: HsmResource, needed: Sequence[KeyEntry]
) -> list[Finding]:
    standby = standby_of(hsm)
    refreshed_ms = instant_ms(standby.refreshed_at) if standby else None
    if standby is None or standby.state != StandbyState.READY or refreshed_ms is None:
        text = f"{hsm.name} is no longer refreshed: its tags don't mark it as a ready standby"
        advice = (
            "After a takeover or failback, attach it again: drengine explain mhsm-protect-again."
            " Otherwise build a standby: drengine explain mhsm-standby-build"
        )
        return [warn("standby", text, advice)]
    compared, found = await compare_keys(ctx.cloud, hsm, needed, refreshed_ms), []
    for keys, why in (
        (compared.younger, "made after its last refresh"),
        (compared.lost, "deleted or disabled there"),
    ):
        if keys:
            text = f"{hsm.name} lacks {counted(len(keys), 'key')} in use, {why}: {named(keys)}"
            found.append(warn("standby", text, _REFRESH, **{STOPS: True}))
    if not found and refreshed_ms < ctx.now_ms - 2 * DAY_MS:
        text = f"the keys of {hsm.name} are of {standby.refreshed_at}"
        found.append(warn("standby", f"{text}: it is not refreshed every night", _REFRESH))
    if compared.error:
        text = f"it is not known whether {hsm.name} has the keys in use: {gap_text(compared.error)}"
        found.append(warn("standby-unread", text, READ_ADVICE))
    return found
