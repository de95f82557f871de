"""Check whether a living HSM can go back to an earlier backup, and what it loses by that."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs
from drengine.model.findings import Finding, Findings, block, counted, named, ok, warn
from drengine.rules.contract import BACKUPS, DOCS, Rule, RuleContext, rule_of
from drengine.rules.hsm import backup_fits
from drengine.rules.key_users import users_of_lost_keys
from drengine.shell import command

_REGIONS: Final = f"{DOCS}key-vault/managed-hsm/multi-region-replication"


def can_restore_earlier_backup(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The HSM is active, and its earlier backup is as it was when the plan was made."""
    return tuple(_earlier_hsm_findings(facts["earlier"], ctx)) + _earlier_backup_findings(
        facts, ctx
    )


def _earlier_hsm_findings(hsm: JsonObject, ctx: RuleContext) -> Iterator[Finding]:
    """Block if the HSM isn't active, and warn if it has a second region."""
    rule, name = "earlier-backup", hsm["name"]
    if hsm["soft_deleted"]:
        advice = "drengine plan mhsm-recover-deleted --class {} --input hsm={}"
        yield block(
            rule, f"{name} is deleted: recover it first", command(advice, ctx.run_class, name)
        )
    elif why := hsm.get("unknown"):
        text = f"whether {name} exists is not known: {why}"
        yield block(rule, text, "Check its name, and plan again once it can be read.")
    elif hsm["activation"] != "Active":
        state = f"is {hsm['activation']}" if hsm["exists"] else "does not exist"
        text = f"{name} {state}: there is nothing to take back to an earlier backup"
        yield block(rule, text, "Restore its keys into a new HSM: drengine recover")
    if hsm["regions"]:
        text = (
            f"{name} was extended to {', '.join(hsm['regions'])}: no document says what a restore"
            " does with two regions"
        )
        yield warn(rule, text, "Wait six minutes after it before anything uses a key.")


def _earlier_backup_findings(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Apply the rule H04 to the earlier backup, with the target as its own source."""
    as_own_source = replace(ctx, inputs={**ctx.inputs, "source_hsm": ctx.inputs["target_hsm"]})
    return tuple(
        replace(finding, rule="earlier-backup") for finding in backup_fits(facts, as_own_source)
    )


def keys_lost(facts: JsonObject, ctx: RuleContext) -> Findings:
    """A restore replaces all keys: those that the earlier backup lacks are gone."""
    del ctx
    users = facts["earlier-users"]
    return (*users_of_lost_keys("keys-lost", users), *_lost_key_findings(facts["earlier"], users))


def _lost_key_findings(hsm: JsonObject, users: JsonObject) -> Iterator[Finding]:
    """Yield which key versions the restore would remove, and which it would bring back."""
    rule, name = "keys-lost", hsm["name"]
    if "would_be_lost" not in hsm:
        why = hsm.get("unread") or "it is not active"
        text = f"what {name} holds now, and would lose, is not known: {why}"
        yield warn(
            rule, text, "Before you approve, ask someone who may list its keys to check them."
        )
        return
    lost, returning = hsm["would_be_lost"], hsm["would_come_back"]
    if keys := hsm["lost_protectors"]:
        text = f"databases are protected now by keys that would be lost: {named(keys)}"
        advice = (
            "Point their instances at another key first, then plan again: drengine explain"
            " sqlmi-repoint"
        )
        yield block(rule, text, advice)
    if lost:
        text = f"{len(lost)} of {hsm['keys_now']} key versions WOULD BE LOST: {named(lost)}"
        advice = "The run backs them up first. A whole key can be restored from that backup alone."
        if partly := users["partly_lost"]:
            advice += (
                f" The lost versions of {named(partly)} can't: Azure restores a single key only"
                " after it was purged, so only a full restore of that backup recovers them."
            )
        yield warn(rule, text, advice)
    if hsm["keys_then"] is None:
        if keys := hsm["unsure_protectors"]:
            text = (
                "databases are protected now by keys of which nothing tells whether the backup has"
                f" them: {named(keys)}"
            )
            yield warn(rule, text, "Without them the databases go down.")
        text = "there is no inventory: only keys that are younger than the backup are known to go"
        key_count = hsm["keys_before_restore"]
        if key_count is not None:
            text += f". Before that restore there were {key_count} keys"
        yield warn(rule, text, "Plan with the last inventory from before the restore.")
        return
    count = counted(len(returning), "key version comes", "key versions come")
    text = f"{count} back, {hsm['keys_then']} are there then"
    yield ok(rule, text if lost else f"no key version would be lost; {text}")


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        "earlier-backup",
        "The production HSM can go back to its earlier backup",
        ("earlier", "backup-folder", "external-keys"),
        f"{BACKUPS}; {_REGIONS}",
        can_restore_earlier_backup,
        needs_inputs=Needs(("target_hsm", "backup.resolve")),
        reads=("inventory.inspect", "source_hsm"),
    ),
    rule_of(
        "keys-lost",
        "No key that is in use is lost by going back",
        ("earlier", "earlier-users"),
        f"{BACKUPS}: a restore replaces all keys",
        keys_lost,
    ),
)
