"""Read whether a standby has the key versions in use, for the daily check and `ready --standby`."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from drengine.actions.action import StepContext
from drengine.actions.lookup.inventory import inventory_of
from drengine.actions.lookup.target import used_keys
from drengine.azure.ports import Cloud
from drengine.common.errors import AzureError
from drengine.common.gather import each
from drengine.common.read_limit import read_timeout
from drengine.common.text import format_count, format_names
from drengine.common.times import DAY_MS, instant_ms
from drengine.estate.azure_resources import HsmResource
from drengine.estate.consumers.key_users import SUBJECT, gap_subject, gap_text
from drengine.estate.consumers.named_servers import list_server_keys
from drengine.estate.differences.keys import compare_keys
from drengine.estate.hsm.standby import StandbyState, standby_of
from drengine.estate.inventory import KeyEntry
from drengine.runbook.types.findings import STOPS, Finding, warn

READ_ADVICE: Final = (
    "Reading its keys takes the role Managed HSM Crypto User, which a refresh copies from the"
    " source HSM, and network access from this machine."
)
_REFRESH_ADVICE: Final = "Refresh it now: drengine explain mhsm-standby-refresh"
_TIMEOUT_SECONDS: Final = 300.0
"""A standby that doesn't respond must not keep the daily check from ending."""


@dataclass(frozen=True, slots=True)
class UnusableVersions:
    """The needed key versions that a standby can't use.

    Attributes:
        younger: the versions that were created after the standby's last refresh.
        missing_or_disabled: the versions that the standby should have, but that are missing or
            disabled there.
        error: why the standby's keys could not be read. `younger` then follows from its tag alone.
    """

    younger: list[str]
    missing_or_disabled: list[str]
    error: AzureError | None = None

    @property
    def lacks(self) -> list[str]:
        """All versions that the standby can't use, sorted."""
        return sorted((*self.younger, *self.missing_or_disabled))


def needed_versions(
    used: Collection[tuple[str, str]], versions: Iterable[KeyEntry]
) -> list[KeyEntry]:
    """Return the source's key versions that `used` refers to by (name, version).

    An empty version means the key's newest enabled version. Times are in whole seconds, so several
    versions can be the newest.
    """
    wanted = {(name.lower(), version.lower()) for name, version in used}
    versions = list(versions)
    newest: dict[str, int] = {}
    for key in versions:
        if (key["name"].lower(), "") in wanted and key["enabled"]:
            newest[key["name"]] = max(newest.get(key["name"], 0), _created_ms(key))

    def is_needed(key: KeyEntry) -> bool:
        if (key["name"].lower(), key["version"].lower()) in wanted:
            return True
        return key["enabled"] and _created_ms(key) == newest.get(key["name"])

    return [key for key in versions if is_needed(key)]


async def find_unusable(
    cloud: Cloud, standby: HsmResource, needed: Sequence[KeyEntry], refreshed_ms: int
) -> UnusableVersions:
    """Return which of the `needed` key versions are missing or disabled on a standby.

    If its keys can't be listed, the result has the `error`, and reports only the versions that were
    created after `refreshed_ms`, the time of the backup that the standby was last refreshed from.
    """

    def labels(versions: Iterable[KeyEntry], *, is_younger: bool) -> list[str]:
        selected = (key for key in versions if (_created_ms(key) > refreshed_ms) is is_younger)
        return sorted(f"{key['name']}/{key['version'][:8]}" for key in selected)

    names = sorted({str(key["name"]) for key in needed})
    try:
        async with read_timeout(_TIMEOUT_SECONDS):
            listings = await each(cloud.hsm(standby.uri).versions, names)
    except AzureError as error:
        return UnusableVersions(labels(needed, is_younger=True), [], error)
    except TimeoutError:
        timeout = AzureError("it did not respond in time", hint=READ_ADVICE)
        return UnusableVersions(labels(needed, is_younger=True), [], timeout)
    # Key names are case-insensitive, so each version gets the name under which it was requested.
    enabled = [
        replace(key, name=name)
        for name, listing in zip(names, listings, strict=True)
        for key in listing
        if key.enabled
    ]
    keys = compare_keys(needed, enabled)
    unusable = [keys.recorded[version_id] for version_id in keys.missing]
    return UnusableVersions(labels(unusable, is_younger=True), labels(unusable, is_younger=False))


def _created_ms(version: KeyEntry) -> int:
    return 1000 * int(version.get("created") or 0)


async def standby_findings(ctx: StepContext, hsms: Iterable[HsmResource]) -> list[Finding]:
    """Warn of each standby in `hsms` that lacks a key version in use, or is not refreshed.

    The versions in use are those of the protectors and other consumers in the inventory.
    """
    inventory = inventory_of(ctx)
    uris: list[str | None] = [instance["protector"]["uri"] for instance in inventory["instances"]]
    for consumer in inventory.get("consumers") or ():
        uris += [consumer.get("key_uri"), consumer.get("used_uri")]
    used = used_keys(ctx.source, map(str, filter(None, uris)))
    listed = list_server_keys(inventory.get("sql_servers") or ())
    used.update((name, version) for _, name, version in listed)
    needed = needed_versions(used, inventory["keys"])
    return [finding for hsm in hsms for finding in await _check_standby(ctx, hsm, needed)]


async def _check_standby(
    ctx: StepContext, hsm: HsmResource, needed: Sequence[KeyEntry]
) -> list[Finding]:
    """Return the warnings for one standby; empty if it is up to date.

    They say that its tags don't mark it as ready, that it lacks `needed` key versions, that its
    last refresh is over two days old, or that its keys can't be read.
    """
    standby, subject = standby_of(hsm), {SUBJECT: hsm.name.lower()}
    refreshed_ms = instant_ms(standby.refreshed_at) if standby else None
    if standby is None or standby.state != StandbyState.READY or refreshed_ms is None:
        text = f"{hsm.name} is no longer refreshed: its tags don't mark it as a ready standby"
        advice = (
            "After a takeover or failback, attach it again: drengine explain mhsm-protect-again."
            " Otherwise build a standby: drengine explain mhsm-standby-build"
        )
        return [warn("standby", text, advice, **subject)]
    unusable = await find_unusable(ctx.cloud, hsm, needed, refreshed_ms)
    findings = []
    for keys, why in (
        (unusable.younger, "made after its last refresh"),
        (unusable.missing_or_disabled, "deleted or disabled there"),
    ):
        if keys:
            text = (
                f"{hsm.name} lacks {format_count(len(keys), 'key')} in use, {why}:"
                f" {format_names(keys)}"
            )
            findings.append(warn("standby", text, _REFRESH_ADVICE, **subject, **{STOPS: True}))
    if not findings and refreshed_ms < ctx.now_ms - 2 * DAY_MS:
        text = f"the keys of {hsm.name} are of {standby.refreshed_at}"
        findings.append(
            warn("standby", f"{text}: it is not refreshed every night", _REFRESH_ADVICE, **subject)
        )
    if unusable.error:
        text = f"it is not known whether {hsm.name} has the keys in use: {gap_text(unusable.error)}"
        failed_read = {SUBJECT: gap_subject(hsm.id, unusable.error)}
        findings.append(warn("standby-unread", text, READ_ADVICE, **failed_read))
    return findings
