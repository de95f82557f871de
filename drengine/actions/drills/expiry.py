"""Find the keys and secrets that have expired or expire soon, for the daily check."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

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
"""So many are listed one by one: if a policy dates all keys of an HSM, thousands end together."""

_Dated = tuple[str, int, str]


def expiring(ctx: StepContext) -> Iterator[Finding]:
    """Yield what has a date that is near or over: keys, the SAS, and what the inputs name."""
    soon_ms = ctx.now_ms + int(ctx.inputs["warn_before"])
    due = [one for one in (*_sas(ctx), *_dated(ctx), *_keys(ctx)) if one[1] <= soon_ms]
    for name, end_ms, advice in sorted(due[:_MOST_DATES], key=lambda one: one[1]):
        word = "expired" if end_ms <= ctx.now_ms else "expires"
        yield warn("expiry", f"{name} {word} on {utc_seconds(end_ms)[:10]}", advice)
    if more := due[_MOST_DATES:]:
        text = f"{len(more)} more have expired or expire soon: {named([one[0] for one in more])}"
        yield warn("expiry", text, "The inventory of this check has the dates of all keys.")


def _keys(ctx: StepContext) -> Iterator[_Dated]:
    """Yield the versions that protect an instance, then the newest one of each other key."""
    inventory = inventory_of(ctx)
    uris = [str(one["protector"]["uri"]) for one in inventory["instances"]]
    used = used_keys(ctx.source, uris)
    newest: dict[str, KeyEntry] = {}
    for key in sorted(inventory["keys"], key=lambda one: one.get("created") or 0):
        newest[key["name"]] = key

    def is_other(key: KeyEntry) -> bool:
        return (key["name"], key["version"]) not in used

    for key in sorted(inventory["keys"], key=is_other):
        is_used = not is_other(key)
        expires = key.get("exp")
        if not expires or not (is_used or (key is newest[key["name"]] and key["enabled"])):
            continue
        kid = f"{ctx.source.uri}keys/{key['name']}/{key['version']}"
        what = "databases go down when it does" if is_used else _STILL_DECRYPTS
        renew = command("az keyvault key set-attributes --id {} --expires DATE", kid)
        yield f"key {key['name']}", int(expires) * 1000, f"Rotate it ({what}), or: {renew}"


def _sas(ctx: StepContext) -> Iterator[_Dated]:
    reference = str(ctx.inputs.get("storage_sas") or "")
    if reference.startswith(("env:", "file:")):
        ends_ms = sas_facts(ctx.secret(reference))["expires_ms"]
        if ends_ms is not None and ends_ms > ctx.now_ms + DAY_MS:  # else the rule H05 says so
            yield f"the SAS in {reference}", ends_ms, "Put a new one there, or use an identity."


def _dated(ctx: StepContext) -> Iterator[_Dated]:
    """Yield what the input `expires` names: dates that Azure does not show here."""
    for entry in ctx.inputs["expires"]:
        name, ends_ms = _entered(str(entry))
        if ends_ms is not None:
            yield name, ends_ms, "Renew it, then enter its new date in the input expires."


def undated(ctx: StepContext) -> Iterator[Finding]:
    """Yield the entries of the input `expires` that cannot be read."""
    for entry in ctx.inputs["expires"]:
        if _entered(str(entry))[1] is None:
            text = f"the input expires has {entry!r}, expected NAME=YYYY-MM-DD"
            yield warn("expiry", f"{text}: it is not checked", "Correct it, then plan again.")


def _entered(entry: str) -> tuple[str, int | None]:
    name, _, date = entry.rpartition("=")
    try:
        return name.strip(), typed_ms(f"{date.strip()}T00:00:00Z") if name.strip() else None
    except ValueError:
        return name.strip(), None
