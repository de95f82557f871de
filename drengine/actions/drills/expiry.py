"""Find the keys and secrets that have expired or expire soon, for the daily check."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from drengine.actions.action import StepContext
from drengine.actions.lookup.inventory import inventory_of
from drengine.actions.lookup.storage import sas_facts
from drengine.actions.lookup.target import used_keys
from drengine.model.findings import Finding, named, warn
from drengine.model.inventory import KeyEntry
from drengine.model.times import DAY_MS, typed_ms, utc_seconds
from drengine.shell import command

_STILL_DECRYPTS: Final = "then it still decrypts and verifies, but no longer encrypts or signs"
_MOST_DATES: Final = 50
"""The most dates that get a finding each. With a policy, thousands of keys can expire together."""


class _Expiry(NamedTuple):
    """A key or secret with its expiry date, and how to renew it."""

    name: str
    end_ms: int
    advice: str


def expiring(ctx: StepContext) -> Iterator[Finding]:
    """Warn about what has expired or expires soon: the SAS, the input `expires`, and keys."""
    soon_ms = ctx.now_ms + int(ctx.inputs["warn_before"])
    expiries = (*_sas_expiry(ctx), *_input_expiries(ctx), *_key_expiries(ctx))
    due = [expiry for expiry in expiries if expiry.end_ms <= soon_ms]
    for name, end_ms, advice in sorted(due[:_MOST_DATES], key=lambda expiry: expiry.end_ms):
        verb = "expired" if end_ms <= ctx.now_ms else "expires"
        yield warn("expiry", f"{name} {verb} on {utc_seconds(end_ms)[:10]}", advice)
    if overflow := due[_MOST_DATES:]:
        names = [expiry.name for expiry in overflow]
        text = f"{len(overflow)} more have expired or expire soon: {named(names)}"
        yield warn("expiry", text, "The inventory of this check has the dates of all keys.")


def _key_expiries(ctx: StepContext) -> Iterator[_Expiry]:
    """Yield the expiry of each protector version, then of each key's newest version if enabled."""
    inventory = inventory_of(ctx)
    uris = [str(instance["protector"]["uri"]) for instance in inventory["instances"]]
    protectors = used_keys(ctx.source, uris)
    newest: dict[str, KeyEntry] = {}
    for key in sorted(inventory["keys"], key=lambda version: version.get("created") or 0):
        newest[key["name"]] = key

    def is_protector(key: KeyEntry) -> bool:
        return (key["name"], key["version"]) in protectors

    for key in sorted(inventory["keys"], key=lambda version: not is_protector(version)):
        expires = key.get("exp")
        if not expires:
            continue
        if is_protector(key):
            effect = "databases go down when it does"
        elif key is newest[key["name"]] and key["enabled"]:
            effect = _STILL_DECRYPTS
        else:
            continue
        kid = f"{ctx.source.uri}keys/{key['name']}/{key['version']}"
        renew = command("az keyvault key set-attributes --id {} --expires DATE", kid)
        advice = f"Rotate it ({effect}), or: {renew}"
        yield _Expiry(f"key {key['name']}", int(expires) * 1000, advice)


def _sas_expiry(ctx: StepContext) -> Iterator[_Expiry]:
    """Yield the expiry of the storage SAS, unless it is within a day: rule H05 reports that."""
    reference = str(ctx.inputs.get("storage_sas") or "")
    if reference.startswith(("env:", "file:")):
        end_ms = sas_facts(ctx.secret(reference))["expires_ms"]
        if end_ms is not None and end_ms > ctx.now_ms + DAY_MS:
            advice = "Put a new one there, or use an identity."
            yield _Expiry(f"the SAS in {reference}", end_ms, advice)


def _input_expiries(ctx: StepContext) -> Iterator[_Expiry]:
    """Yield the dates in the input `expires`, which can't be read from Azure."""
    for entry in ctx.inputs["expires"]:
        name, end_ms = _parse_expiry(str(entry))
        if end_ms is not None:
            yield _Expiry(name, end_ms, "Renew it, then enter its new date in the input expires.")


def undated(ctx: StepContext) -> Iterator[Finding]:
    """Warn about each entry of the input `expires` that is not NAME=YYYY-MM-DD."""
    for entry in ctx.inputs["expires"]:
        _, end_ms = _parse_expiry(str(entry))
        if end_ms is None:
            text = f"the input expires has {entry!r}, expected NAME=YYYY-MM-DD"
            yield warn("expiry", f"{text}: it is not checked", "Correct it, then plan again.")


def _parse_expiry(entry: str) -> tuple[str, int | None]:
    """Split NAME=YYYY-MM-DD into the name and the time; the time is None if either is invalid."""
    name, _, date = entry.rpartition("=")
    name = name.strip()
    if not name:
        return name, None
    try:
        return name, typed_ms(f"{date.strip()}T00:00:00Z")
    except ValueError:
        return name, None
