"""Prove that keys are back, by reading them and using them.

Proofs change nothing. What they saw is kept in the journal and shown in the report.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from secrets import token_bytes
from typing import Any, Final, Literal

from drengine.actions.action import ReadAction, StepContext, Verified
from drengine.actions.inventory.canaries import (
    make_canary,
    outcome_of_refusal,
    place_of,
    use_canary,
    used_versions,
)
from drengine.actions.lookup.inventory import (
    given_inventory,
    inventory_if_any,
    is_older_than_backup,
    public_digest,
)
from drengine.azure.ports import HsmData
from drengine.errors import AzureError
from drengine.model.catalogue import ActionSpec, Needs, Parameter, Permissions, Repeat
from drengine.model.cloud import KeyVersion, key_entry
from drengine.model.findings import Finding, block, counted, named, ok, warn
from drengine.model.gather import each
from drengine.model.inventory import InstanceEntry, Inventory, KeyEntry
from drengine.model.run import BY_PUBLIC_KEY, PROVED_BY_USE, WORK_LEFT
from drengine.shell import command

_AT_ONCE: Final = 16


class ProveKeys(ReadAction):
    """Compare every key version with the inventory and use every canary.

    Without an inventory the newest version of each key is used, and those that databases need.
    """

    async def verify(self, ctx: StepContext) -> Verified:
        """Read all versions, compare public keys, use the canaries."""
        data = ctx.cloud.hsm(str(ctx.values["uri"]))
        if not (inventory := inventory_if_any(ctx)):
            return await _by_use_only(ctx, data)
        found = {(k.name, k.version): k for k in await data.keys()}
        canaries = {(c["name"], c["version"]): c for c in inventory.get("canaries") or ()}
        used = used_versions(inventory["keys"], inventory.get("instances") or ())

        async def prove(expected: KeyEntry) -> dict[str, Any]:
            place = (str(expected["name"]), str(expected["version"]))
            row = _compared(expected, found.get(place))
            if (key := found.get(place)) is None:
                return row
            if place not in used:
                return {**row, "canary": BY_PUBLIC_KEY}
            try:
                canary = canaries.get(place)
                outcome, why = await use_canary(data, key, expected, canary, ctx.now_ms)
            except AzureError as error:
                outcome, why = outcome_of_refusal(error, key, ctx.now_ms)
            return {**row, "canary": outcome, "why": why}

        rows = await each(prove, inventory["keys"], at_once=_AT_ONCE)
        gone = [row for row in rows if row["status"] == "missing"]
        rows = [_short(row) for row in sorted(rows, key=_odd_first)]
        about = {"sha256": given_inventory(ctx)["sha256"], **_taken(inventory)}
        evidence: dict[str, Any] = {"keys": rows, "inventory": about}
        if is_older_than_backup(ctx):
            rows = [row for row in rows if row["status"] != "missing"]
            evidence |= {"keys": rows, "gone": gone}
        listed = {(str(key["name"]), str(key["version"])) for key in inventory["keys"]}
        findings = (
            *_gone_findings(ctx, gone, len(inventory["keys"])),
            *_extra_findings(sorted(found.keys() - listed), str(inventory.get("taken_at", ""))),
            *_key_findings(rows),
        )
        outputs = {WORK_LEFT: [*_work_for_gone(ctx, gone, inventory)]} if gone else {}
        return Verified(findings, outputs, evidence)

    def manual(self, ctx: StepContext) -> str:
        return f"az keyvault key list-versions --hsm-name {ctx.target.name} -n KEY"


async def _by_use_only(ctx: StepContext, data: HsmData) -> Verified:
    """Use keys of an HSM of which no inventory tells what it held."""
    keys = {(key.name, key.version): key for key in await data.keys()}
    members = [one for group in ctx.plan.get("groups") or () for one in group["members"]]
    linked: list[InstanceEntry] = [{"protector": one.get("protector")} for one in members]
    used = used_versions(map(key_entry, keys.values()), linked) & keys.keys()

    async def prove(place: tuple[str, str]) -> dict[str, Any]:
        key = keys[place]
        row = {"name": key.name, "version": key.version, "kty": key.kty, "status": "present"}
        try:
            made = await make_canary(data, key, token_bytes, ctx.now_ms)
            outcome, why = await use_canary(data, key, key_entry(key), made, ctx.now_ms)
        except AzureError as error:
            outcome, why = outcome_of_refusal(error, key, ctx.now_ms)
        return {**row, "public_key_equal": None, "canary": outcome, "why": why}

    rows = await each(prove, sorted(used), at_once=_AT_ONCE)
    some = counted(len(keys), "key version is", "key versions are")
    text = f"{some} there; without an inventory, missing keys can't be detected"
    findings = (warn("K06", text, "Take one now: drengine inventory"), *_use_findings(rows))
    evidence = {"keys": [_short(row) for row in rows], "without_inventory": True}
    return Verified(findings, evidence=evidence)


def _short(row: dict[str, Any]) -> dict[str, Any]:
    """Leave out what a row has nothing to say about: thousands of them go into one record."""
    return {
        name: value
        for name, value in row.items()
        if value or name not in ("why", "changed", "disabled")
    }


def _taken(inventory: Inventory) -> dict[str, Any]:
    return {"taken_at": inventory.get("taken_at", "")}


def _odd_first(row: Mapping[str, Any]) -> tuple[bool, str, str]:
    """Order rows so that what differs comes before what does not, and by name."""
    is_odd = row["status"] != "present" or row["canary"] == "failed" or bool(row.get("changed"))
    return not is_odd, str(row["name"]), str(row["version"])


def _compared(expected: KeyEntry, found: KeyVersion | None) -> dict[str, Any]:
    """Compare a key version with what the inventory records of it."""
    row: dict[str, Any] = {
        "name": expected["name"],
        "version": expected["version"],
        "kty": expected["kty"],
        "public_key_equal": None,
        "canary": "none",
        "why": "",
    }
    if found is None:
        return {**row, "status": "missing", "why": "not on the target"}
    if recorded := expected.get("public_sha256"):
        row["public_key_equal"] = public_digest(found) == recorded
    elif any(expected.get(part) for part in _PUBLIC):
        row["public_key_equal"] = all(
            getattr(found, part) == (expected.get(part) or "") for part in _PUBLIC
        )
    row["changed"] = _changed(found, expected)
    row["status"] = "different" if row["public_key_equal"] is False else "present"
    return row


_PUBLIC: Final = ("n", "e", "crv", "x", "y")

_COMPARED: Final[Mapping[Literal["enabled", "nbf", "exp", "tags", "key_ops"], str]] = {
    "enabled": "state (enabled or disabled)",
    "nbf": "activation date",
    "exp": "expiry",
    "tags": "tags",
    "key_ops": "allowed operations",
}
"""What is compared beside the public key, as a person calls it."""


def _changed(found: KeyVersion, expected: KeyEntry) -> list[str]:
    """Name what is not as the inventory records it; what it does not record is not compared."""

    def plain(name: str, value: Any) -> Any:
        return sorted(value) if name == "key_ops" else value or None

    return [
        text
        for name, text in _COMPARED.items()
        if name in expected and plain(name, getattr(found, name)) != plain(name, expected[name])
    ]


def _named(wanted: Sequence[Mapping[str, Any]]) -> str:
    return named([f"{row['name']}/{row['version'][:8]}" for row in wanted])


def _gone_findings(
    ctx: StepContext, gone: Sequence[Mapping[str, Any]], of: int
) -> Iterator[Finding]:
    """Tell what the backup lacks; a database that needs one of these keys stops at its switch.

    A backup that lacks every key is another one.
    """
    if gone:
        some = counted(
            len(gone), "key version of the inventory is", "key versions of the inventory are"
        )
        text = f"{some} not {looked_in(ctx)}: {_named(gone)}"
        why = why_gone(ctx, "deleted", "made")
        if len(gone) < of:
            yield warn("K06", text, why)
        elif ctx.plan.get("backup"):
            yield block("K06", text, why)
        else:
            yield block("K06", text, _not_of_this_hsm(ctx))


def _work_for_gone(
    ctx: StepContext, gone: Sequence[Mapping[str, Any]], inventory: Inventory
) -> Iterator[str]:
    """Yield what people do about missing keys, and who is known to use one."""
    some = counted(
        len(gone), "key version of the inventory is", "key versions of the inventory are"
    )
    yield f"key owner: check that no one needs them: {some} not {looked_in(ctx)}: {_named(gone)}"
    missing = {(str(row["name"]).lower(), str(row["version"])) for row in gone}
    for user in inventory.get("consumers") or ():
        name, version = place_of(str(user.get("used_uri") or user.get("key_uri")))
        if (name.lower(), version.lower()) in missing:
            yield f"key owner: {user['name']} uses the key {name}, which is not {looked_in(ctx)}"


def _not_of_this_hsm(ctx: StepContext) -> str:
    return command(
        "Not one of its keys is there: it may be the inventory of another HSM of this name. Then"
        " this check has no use: drengine skip {} {} --reason TEXT",
        ctx.run,
        ctx.step,
    )


def _extra_findings(extra: Sequence[tuple[str, str]], taken_at: str) -> Iterator[Finding]:
    """Name the keys that came back and that the inventory does not have."""
    if extra:
        names = named([f"{name}/{version[:8]}" for name, version in extra])
        some = counted(len(extra), "key version is", "key versions are")
        text = f"{some} not in the inventory of {taken_at}: {names}"
        yield warn("K06", text, "They were created after the inventory, so they can't be compared.")


def looked_in(ctx: StepContext) -> str:
    """Return where something of the inventory was looked for: an undeleted HSM has no backup."""
    return "in the backup" if ctx.plan.get("backup") else "on the HSM"


def why_gone(ctx: StepContext, removed: str, added: str) -> str:
    """Return what is known of the reason why a backup lacks what the inventory has."""
    if not ctx.plan.get("backup"):
        return f"They were {removed} after the inventory was taken."
    taken = str((ctx.plan.get("backup") or {}).get("taken_at") or "time unknown")
    if is_older_than_backup(ctx):
        return f"The backup ({taken}) is younger than the inventory: they were {removed} before it."
    return f"They were {added} after the backup ({taken}), or {removed} before it."


def _key_findings(rows: list[dict[str, Any]]) -> tuple[Finding, ...]:
    findings: list[Finding] = []
    rows = [row for row in rows if row["status"] != "missing"]
    present = [row for row in rows if row["status"] == "present"]
    if different := [row for row in rows if row["status"] == "different"]:
        some = counted(len(different), "key version has", "key versions have")
        text = f"{some} another public key: {_named(different)}"
        advice = "It is another HSM's backup: plan again with the right one."
        findings.append(block("K06", text, advice))
    if changed := [row for row in rows if row.get("changed")]:
        what = sorted({text for row in changed for text in row["changed"]})
        some = counted(len(changed), "key version differs", "key versions differ")
        text = f"{some} from the inventory in {', '.join(what)}"
        advice = "They were changed between backup and inventory: set them again where it matters."
        findings.append(warn("attributes", f"{text}: {_named(changed)}", advice))
    findings += _use_findings(rows)
    text = f"{len(present)} of {len(rows)} key versions are present"
    if unseen := sum(row["public_key_equal"] is None for row in present):
        text += f", {len(present) - unseen} with an equal public key and {unseen} without any"
    else:
        text += " with an equal public key"
    proved = sum(row["canary"] in PROVED_BY_USE for row in rows)
    findings.append(ok("K06", f"{text}; {proved} proved by use"))
    return tuple(findings)


def _use_findings(rows: Sequence[Mapping[str, Any]]) -> Iterator[Finding]:
    """Yield which keys did not do their work, and which cannot show it."""
    if failed := [row for row in rows if row["canary"] == "failed"]:
        some = counted(len(failed), "canary", "canaries")
        text = f"{some} failed: {_named(failed)}: {failed[0].get('why', '')}"
        advice = "They are not recovered: resume to try again, or plan with another backup."
        yield block("canaries", text, advice)
    unprovable = [row for row in rows if row["canary"] == "unprovable"]
    if unprovable:
        some = counted(len(unprovable), "key version")
        text = f"{some} cannot be proved by use: {_named(unprovable)}"
        yield warn("canaries", text, "Their public keys, if any, were compared.")


KEYS = ProveKeys(
    ActionSpec(
        name="proof.keys",
        title="Prove the keys against the inventory",
        parameters=(Parameter("uri", "data-plane URI of the target", type="string"),),
        repeat=Repeat.READ,
        settle_ms=300_000,
        expected_ms=30_000,
        recovers=True,
        needs=Needs(at_times=("target_hsm",)),
        reads=("backup.resolve", "inventory", "sqlmi.groups"),
        permissions=Permissions(
            inside_hsm=(
                "keys/read/action",
                "keys/wrap/action",
                "keys/unwrap/action",
                "keys/encrypt/action",
                "keys/decrypt/action",
                "keys/sign/action",
            )
        ),
        shortest_ms=0,
    )
)

ACTIONS: Final = (KEYS,)
