"""Check the restore of a lost HSM's last backup into its standby.

The restore itself is that of a refresh. The lost HSM can't be read, so the standby is compared with
the inventory, and with the keys that it had before.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import FactSpec, StepContext
from drengine.actions.hsm.failback import key_versions
from drengine.actions.hsm.prove_keys import KEYS, ProveKeys
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.target import target_hsm, used_keys
from drengine.model.backup_folders import folder_time_ms
from drengine.model.catalogue import Needs
from drengine.model.findings import Finding, block, counted, named, ok, warn
from drengine.model.standby import Standby, standby_of
from drengine.model.times import instant_ms, utc_seconds

Places = Collection[tuple[str, str]]
"""Key versions, each by name and version."""

_RULE: Final = "refreshed-keys"


async def observe_catch_up(ctx: StepContext) -> dict[str, Any]:
    """The age of the standby's keys, and which of them the backup would take away.

    The keys are read, too: a refresh that couldn't write the tag leaves newer keys than it says.
    """
    hsm, taken_ms = await target_hsm(ctx), folder_time_ms(ctx.plan["backup"]["folder"]) or 0
    standby = (standby_of(hsm) if hsm else None) or Standby("", "", "")
    facts = {
        "standby": ctx.target.name,
        "source": ctx.source.name,
        "exists": hsm is not None,
        "standby_of": standby.source,
        "state": standby.state,
        "refreshed_at": standby.refreshed_at,
        "backup_at": utc_seconds(taken_ms),
    }
    if standby.source.lower() != ctx.source.name.lower():
        return facts
    there = await key_versions(ctx.cloud.hsm(ctx.target.uri))
    created_ms = {place: 1000 * (key.created or 0) for place, key in there.items()}
    inventory = inventory_if_any(ctx)
    listed = {(key["name"], key["version"]) for key in inventory.get("keys") or ()}
    listed_ms = instant_ms(inventory.get("taken_at")) or 0
    return {
        **facts,
        "younger": _shown([place for place, ms in created_ms.items() if ms > taken_ms]),
        "deleted": _shown([one for one in there.keys() - listed if created_ms[one] < listed_ms]),
    }


def _shown(places: Places) -> list[str]:
    return sorted("/".join(place) for place in places)


def needed_versions(ctx: StepContext, there: Places) -> list[str]:
    """Return the versions on the standby that, by the inventory, the lost HSM's users need."""
    inventory = inventory_if_any(ctx)
    uris = [
        *((one.get("protector") or {}).get("uri") for one in inventory.get("instances") or ()),
        *(one.get("used_uri") or one.get("key_uri") for one in inventory.get("consumers") or ()),
    ]
    used = used_keys(ctx.source, (str(uri).lower() for uri in uris if uri))
    return _shown([(name, at) for name, at in there if (name.lower(), at.lower()) in used])


def caught_up(ctx: StepContext, there: Places, lacking: Sequence[str]) -> Iterator[Finding]:
    """Yield whether the standby can serve at least what it could before the restore.

    Parameters:
        lacking: versions of the inventory that are older than the backup, and are not there.
    """
    name, before = ctx.target.name, dict[str, Any](ctx.before)
    older = "Plan again with an older backup, or take over with the keys that the standby had."
    if not there:
        yield block(_RULE, f"{name} has no key: the backup is of an empty HSM", older)
        return
    if gone := sorted({*before.get("needed", ())} - {*_shown(there)}):
        text = f"the backup lacks key versions that are in use, and that {name} had: {named(gone)}"
        yield block(_RULE, text, older)
        return
    if lacking:
        text = f"the backup lacks {counted(len(lacking), 'key version')} of the inventory"
        yield warn(_RULE, f"{text}: {named(lacking)}", "Check that nothing needs them.")
    elif len(there) < before.get("count", 0):
        text = f"{name} has fewer key versions than before; the others are in the restore point"
        yield warn(_RULE, text, "Check before the takeover that nothing needs them.")
    had = f" ({before['count']} before)" if "count" in before else ""
    taken = utc_seconds(folder_time_ms(str(ctx.values["folder"])) or 0)
    text = f"{name} has {counted(len(there), 'key version')}{had}"
    yield ok(_RULE, f"{text}: those of the backup of {ctx.source.name} at {taken}")


# It has a name of its own because it proves no recovery: nothing uses these keys yet.
PROVE_KEYS: Final = ProveKeys(
    replace(
        KEYS.spec,
        name="standby.prove_keys",
        title="Prove the standby's new keys",
        recovers=False,
        needs=Needs(at_times=("target_hsm",)),
        reads=("backup.resolve", "inventory", "sqlmi.groups"),
    )
)

ACTIONS: Final = (PROVE_KEYS,)

FACTS: Final = (
    FactSpec(
        "catch-up",
        observe_catch_up,
        needs=Needs(("target_hsm", "resource_group", "source_hsm", "backup.resolve")),
        reads=("inventory",),
    ),
)
