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
    """Compare every key version with the inventory, and use every canary.

    Without an inventory, it uses the newest version of each key and the versions that databases
    need.
    """

    async def verify(self, ctx: StepContext) -> Verified:
        """Read all versions, compare public keys, use the canaries."""
        data = ctx.cloud.hsm(str(ctx.values["uri"]))
        inventory = inventory_if_any(ctx)
        if not inventory:
            return await _prove_without_inventory(ctx, data)
        keys = {(key.name, key.version): key for key in await data.keys()}
        canaries = {
            (canary["name"], canary["version"]): canary
            for canary in inventory.get("canaries") or ()
        }
        used = used_versions(inventory["keys"], inventory.get("instances") or ())

        async def prove(expected: KeyEntry) -> dict[str, Any]:
            version_id = (str(expected["name"]), str(expected["version"]))
            key = keys.get(version_id)
            row = _compare_key(expected, key)
            if key is None:
                return row
            if version_id not in used:
                return {**row, "canary": BY_PUBLIC_KEY}
            try:
                canary = canaries.get(version_id)
                outcome, why = await use_canary(data, key, expected, canary, ctx.now_ms)
            except AzureError as error:
                outcome, why = outcome_of_refusal(error, key, ctx.now_ms)
            return {**row, "canary": outcome, "why": why}

        rows = await each(prove, inventory["keys"], at_once=_AT_ONCE)
        missing = [row for row in rows if row["status"] == "missing"]
        rows = [_without_empty_fields(row) for row in sorted(rows, key=_problems_first)]
        taken_at = inventory.get("taken_at", "")
        evidence: dict[str, Any] = {
            "keys": rows,
            "inventory": {"sha256": given_inventory(ctx)["sha256"], "taken_at": taken_at},
        }
        if is_older_than_backup(ctx):
            rows = [row for row in rows if row["status"] != "missing"]
            evidence |= {"keys": rows, "gone": missing}
        recorded = {(str(key["name"]), str(key["version"])) for key in inventory["keys"]}
        findings = (
            *_missing_key_findings(ctx, missing, len(inventory["keys"])),
            *_extra_key_findings(sorted(keys.keys() - recorded), str(taken_at)),
            *_key_findings(rows),
        )
        outputs = {WORK_LEFT: [*_missing_key_tasks(ctx, missing, inventory)]} if missing else {}
        return Verified(findings, outputs, evidence)

    def manual(self, ctx: StepContext) -> str:
        return f"az keyvault key list-versions --hsm-name {ctx.target.name} -n KEY"


async def _prove_without_inventory(ctx: StepContext, data: HsmData) -> Verified:
    """Prove the keys only by using them, because there is no inventory to compare with."""
    keys = {(key.name, key.version): key for key in await data.keys()}
    members = [member for group in ctx.plan.get("groups") or () for member in group["members"]]
    linked: list[InstanceEntry] = [{"protector": member.get("protector")} for member in members]
    used = used_versions(map(key_entry, keys.values()), linked) & keys.keys()

    async def prove(version_id: tuple[str, str]) -> dict[str, Any]:
        key = keys[version_id]
        row = {"name": key.name, "version": key.version, "kty": key.kty, "status": "present"}
        try:
            canary = await make_canary(data, key, token_bytes, ctx.now_ms)
            outcome, why = await use_canary(data, key, key_entry(key), canary, ctx.now_ms)
        except AzureError as error:
            outcome, why = outcome_of_refusal(error, key, ctx.now_ms)
        return {**row, "public_key_equal": None, "canary": outcome, "why": why}

    rows = await each(prove, sorted(used), at_once=_AT_ONCE)
    key_count = counted(len(keys), "key version is", "key versions are")
    text = f"{key_count} there; without an inventory, missing keys can't be detected"
    findings = (warn("K06", text, "Take one now: drengine inventory"), *_use_findings(rows))
    evidence = {"keys": [_without_empty_fields(row) for row in rows], "without_inventory": True}
    return Verified(findings, evidence=evidence)


def _without_empty_fields(row: dict[str, Any]) -> dict[str, Any]:
    """Leave the empty optional fields out of a row: thousands of rows go into one record."""
    return {
        name: content
        for name, content in row.items()
        if content or name not in ("why", "changed", "disabled")
    }


def _problems_first(row: Mapping[str, Any]) -> tuple[bool, str, str]:
    """Return a sort key that puts the rows with a problem first, and then orders by name."""
    has_problem = row["status"] != "present" or row["canary"] == "failed" or row.get("changed")
    return not has_problem, str(row["name"]), str(row["version"])


def _compare_key(expected: KeyEntry, key: KeyVersion | None) -> dict[str, Any]:
    """Return the evidence row that compares a key version with its record in the inventory.

    `key` is None if the HSM lacks the version. `public_key_equal` stays None if there is no public
    key to compare.
    """
    row: dict[str, Any] = {
        "name": expected["name"],
        "version": expected["version"],
        "kty": expected["kty"],
        "public_key_equal": None,
        "canary": "none",
        "why": "",
    }
    if key is None:
        return {**row, "status": "missing", "why": "not on the target"}
    if recorded := expected.get("public_sha256"):
        row["public_key_equal"] = public_digest(key) == recorded
    elif any(expected.get(part) for part in _PUBLIC_PARTS):
        row["public_key_equal"] = all(
            getattr(key, part) == (expected.get(part) or "") for part in _PUBLIC_PARTS
        )
    row["changed"] = _changed_attributes(key, expected)
    row["status"] = "different" if row["public_key_equal"] is False else "present"
    return row


_PUBLIC_PARTS: Final = ("n", "e", "crv", "x", "y")

_COMPARED_ATTRIBUTES: Final[Mapping[Literal["enabled", "nbf", "exp", "tags", "key_ops"], str]] = {
    "enabled": "state (enabled or disabled)",
    "nbf": "activation date",
    "exp": "expiry",
    "tags": "tags",
    "key_ops": "allowed operations",
}
"""The attributes that are compared besides the public key, with their names in messages."""


def _changed_attributes(key: KeyVersion, expected: KeyEntry) -> list[str]:
    """Return the attributes that differ from the inventory; unrecorded ones are not compared."""

    def normalize(name: str, attribute: Any) -> Any:
        if name == "key_ops":
            return sorted(attribute)
        return attribute or None

    return [
        label
        for name, label in _COMPARED_ATTRIBUTES.items()
        if name in expected
        and normalize(name, getattr(key, name)) != normalize(name, expected[name])
    ]


def _format_versions(rows: Sequence[Mapping[str, Any]]) -> str:
    return named([f"{row['name']}/{row['version'][:8]}" for row in rows])


def _describe_missing_keys(ctx: StepContext, missing: Sequence[Mapping[str, Any]]) -> str:
    subject = counted(
        len(missing), "key version of the inventory is", "key versions of the inventory are"
    )
    return f"{subject} not {looked_in(ctx)}: {_format_versions(missing)}"


def _missing_key_findings(
    ctx: StepContext, missing: Sequence[Mapping[str, Any]], recorded_count: int
) -> Iterator[Finding]:
    """Report the key versions of the inventory that the HSM lacks; block if it lacks them all."""
    if not missing:
        return
    text = _describe_missing_keys(ctx, missing)
    why = why_gone(ctx, "deleted", "made")
    if len(missing) < recorded_count:
        # A database that needs one of these keys stops later, at its switch.
        yield warn("K06", text, why)
    elif ctx.plan.get("backup"):
        # A backup that lacks every key is the wrong backup.
        yield block("K06", text, why)
    else:
        yield block("K06", text, _wrong_inventory_advice(ctx))


def _missing_key_tasks(
    ctx: StepContext, missing: Sequence[Mapping[str, Any]], inventory: Inventory
) -> Iterator[str]:
    """Yield a manual task for the missing keys, and one for each consumer that uses such a key."""
    yield f"key owner: check that no one needs them: {_describe_missing_keys(ctx, missing)}"
    missing_ids = {(str(row["name"]).lower(), str(row["version"])) for row in missing}
    for consumer in inventory.get("consumers") or ():
        name, version = place_of(str(consumer.get("used_uri") or consumer.get("key_uri")))
        if (name.lower(), version.lower()) in missing_ids:
            yield (
                f"key owner: {consumer['name']} uses the key {name}, which is not {looked_in(ctx)}"
            )


def _wrong_inventory_advice(ctx: StepContext) -> str:
    return command(
        "Not one of its keys is there: it may be the inventory of another HSM of this name. Then"
        " this check has no use: drengine skip {} {} --reason TEXT",
        ctx.run,
        ctx.step,
    )


def _extra_key_findings(extra: Sequence[tuple[str, str]], taken_at: str) -> Iterator[Finding]:
    """Warn about the key versions that the HSM has and the inventory doesn't."""
    if extra:
        names = named([f"{name}/{version[:8]}" for name, version in extra])
        subject = counted(len(extra), "key version is", "key versions are")
        text = f"{subject} not in the inventory of {taken_at}: {names}"
        yield warn("K06", text, "They were created after the inventory, so they can't be compared.")


def looked_in(ctx: StepContext) -> str:
    """Return where keys and roles came from, for a message. An undeleted HSM has no backup."""
    return "in the backup" if ctx.plan.get("backup") else "on the HSM"


def why_gone(ctx: StepContext, removed: str, added: str) -> str:
    """Explain why keys or roles of the inventory are missing.

    `removed` and `added` are the verbs for the sentence, such as "deleted" and "made".
    """
    if not ctx.plan.get("backup"):
        return f"They were {removed} after the inventory was taken."
    taken = str((ctx.plan.get("backup") or {}).get("taken_at") or "time unknown")
    if is_older_than_backup(ctx):
        return f"The backup ({taken}) is younger than the inventory: they were {removed} before it."
    return f"They were {added} after the backup ({taken}), or {removed} before it."


def _key_findings(rows: list[dict[str, Any]]) -> tuple[Finding, ...]:
    """Report the key versions that differ from the inventory or don't work, then a summary."""
    findings: list[Finding] = []
    rows = [row for row in rows if row["status"] != "missing"]
    present = [row for row in rows if row["status"] == "present"]
    if different := [row for row in rows if row["status"] == "different"]:
        subject = counted(len(different), "key version has", "key versions have")
        text = f"{subject} another public key: {_format_versions(different)}"
        advice = "It is another HSM's backup: plan again with the right one."
        findings.append(block("K06", text, advice))
    if changed := [row for row in rows if row.get("changed")]:
        attributes = sorted({text for row in changed for text in row["changed"]})
        subject = counted(len(changed), "key version differs", "key versions differ")
        text = f"{subject} from the inventory in {', '.join(attributes)}"
        advice = "They were changed between backup and inventory: set them again where it matters."
        findings.append(warn("attributes", f"{text}: {_format_versions(changed)}", advice))
    findings += _use_findings(rows)
    text = f"{len(present)} of {len(rows)} key versions are present"
    if uncompared := sum(row["public_key_equal"] is None for row in present):
        text += (
            f", {len(present) - uncompared} with an equal public key and {uncompared} without any"
        )
    else:
        text += " with an equal public key"
    proved = sum(row["canary"] in PROVED_BY_USE for row in rows)
    findings.append(ok("K06", f"{text}; {proved} proved by use"))
    return tuple(findings)


def _use_findings(rows: Sequence[Mapping[str, Any]]) -> Iterator[Finding]:
    """Report the keys whose canary failed, and those that can't be proved by using them."""
    if failed := [row for row in rows if row["canary"] == "failed"]:
        subject = counted(len(failed), "canary", "canaries")
        text = f"{subject} failed: {_format_versions(failed)}: {failed[0].get('why', '')}"
        advice = "They are not recovered: resume to try again, or plan with another backup."
        yield block("canaries", text, advice)
    unprovable = [row for row in rows if row["canary"] == "unprovable"]
    if unprovable:
        subject = counted(len(unprovable), "key version")
        text = f"{subject} cannot be proved by use: {_format_versions(unprovable)}"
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
