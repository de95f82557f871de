"""Tell which inaccessible databases have nothing to do with a compromised key.

An outage is unrelated only if Azure names another key as its cause, and it began before anyone
disabled a version. An instance's protector proves nothing: a database's log can need an older key.
A SQL Database server names no cause, so its outages are never unrelated.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from drengine.actions.action import StepContext
from drengine.actions.key_use.instances import read_keys_if_exists, short_name
from drengine.actions.key_use.users_of_lost_keys import RetiringVersions
from drengine.actions.shapes.retiring import KeyLink, Outage, PlannedRetirement
from drengine.common.azure_ids import is_same_id, is_same_uri
from drengine.common.gather import each
from drengine.estate.azure_resources import Database, InstanceKey
from drengine.estate.consumers.database_listing import require_complete
from drengine.estate.consumers.key_users import key_and_version

DISABLE_ACTION: Final = "key.disable"
UNRELATED: Final = "unrelated_outages"
"""The member of the plan, and of what `key.disable` records before its request, that lists them."""

_TDE: Final = "transparentdataencryption"


@dataclass(frozen=True, slots=True)
class Inaccessible:
    """Inaccessible databases as `instance/database`, by whether they may need the retiring key."""

    may_need_key: list[str]
    unrelated: list[str]


def _missing_key(database: Database) -> str:
    """Return the URI of the key that Azure names as the cause of an outage; empty if none."""
    return database.reason_key.lower() if database.reason_kind.lower() == _TDE else ""


def _names_other_key(retiring: RetiringVersions, uri: str) -> bool:
    """Whether a URI certainly names neither the retiring key nor a restored copy of it."""
    name, version = key_and_version(uri)
    if not name or version in retiring.versions:  # a restore keeps the ids of the versions
        return False
    if name != retiring.key.lower():
        return True
    return bool(version) and not retiring.hsm.holds(uri)


def _has_other_material(uri: str, links: Sequence[InstanceKey], retired: set[str]) -> bool:
    """Whether the retiring versions can't stand in for a key, as they could for an imported copy.

    Parameters:
        links: the keys that the instance has linked.
        retired: the thumbprints of the retiring versions that it has linked, or had.
    """
    if not retired:
        return True
    thumbprints = {link.thumbprint.upper() for link in links if is_same_uri(link.uri, uri)}
    if not thumbprints or "" in thumbprints | retired:
        return False
    return thumbprints.isdisjoint(retired)


async def find_outages_of_other_keys(
    ctx: StepContext,
    retiring: RetiringVersions,
    planned_rows: Sequence[KeyLink],
    instances: Iterable[str],
) -> list[Outage]:
    """Return the present outages of the instances that are shown to concern another key.

    `planned_rows` are the links to the retiring versions, which the run may have removed by now.
    """

    async def of_instance(instance: str) -> list[Outage]:
        by_key: dict[str, list[str]] = {}
        for database in require_complete(await ctx.cloud.sql.inaccessible(instance)):
            key = _missing_key(database)
            if _names_other_key(retiring, key):
                by_key.setdefault(key, []).append(database.name)
        if not by_key:
            return []
        links = await read_keys_if_exists(ctx.cloud, instance) or ()
        retired = {link.thumbprint.upper() for link in links if retiring.has(link.uri)}
        retired |= {
            row["thumbprint"] for row in planned_rows if is_same_id(row["instance"], instance)
        }
        return [
            {"instance": instance, "key": key, "databases": names}
            for key, names in sorted(by_key.items())
            if _has_other_material(key, links, retired)
        ]

    return [outage for outages in await each(of_instance, instances) for outage in outages]


def were_all_enabled(plan: PlannedRetirement) -> bool:
    """Whether the plan precedes every disabling. Otherwise no outage is known to be older."""
    return all(version["enabled"] for version in plan["versions"])


async def find_unrelated_outages(ctx: StepContext, instances: Iterable[str]) -> list[Outage]:
    """Return the outages that don't keep a compromised key enabled; none for any other key.

    Once a version is disabled, these are only the outages that the run had recorded before.
    """
    if not ctx.inputs.get("compromised"):
        return []
    plan = ctx.plan["retiring"]
    if not were_all_enabled(plan):
        return []
    retiring = RetiringVersions.of(ctx, plan)
    outages = await find_outages_of_other_keys(ctx, retiring, plan["rows"], instances)
    # Read after the outages: if the versions are still enabled now, those began before.
    versions = await ctx.cloud.hsm(retiring.hsm.uri).versions(retiring.key)
    enabled = {key.version for key in versions if key.enabled}
    if retiring.versions <= enabled:
        return outages
    return recorded_outages(ctx)


def recorded_outages(ctx: StepContext) -> list[Outage]:
    """Return the unrelated outages that were recorded before the first version was disabled.

    The plan's record counts if the run has none, as when someone disabled the versions manually.
    """
    disabling = ctx.by_action.get(DISABLE_ACTION)
    if disabling is not None and UNRELATED in disabling.before:
        return list(disabling.before[UNRELATED])
    return list(ctx.plan["retiring"].get(UNRELATED, ()))


async def find_inaccessible(
    ctx: StepContext, instances: Iterable[str], unrelated: Sequence[Outage]
) -> Inaccessible:
    """Return the instances' inaccessible databases.

    One of the `unrelated` outages stays unrelated only while Azure names the same key for it.
    """
    known = {
        (outage["instance"].lower(), name, outage["key"])
        for outage in unrelated
        for name in outage["databases"]
    }
    instances = list(instances)
    listings = await each(ctx.cloud.sql.inaccessible, instances)
    may_need_key = []
    of_other_keys = []
    for instance, databases in zip(instances, listings, strict=True):
        for database in require_complete(databases):
            name = f"{short_name(instance)}/{database.name}"
            if (instance.lower(), database.name, _missing_key(database)) in known:
                of_other_keys.append(name)
            else:
                may_need_key.append(name)
    return Inaccessible(sorted(may_need_key), sorted(of_other_keys))
