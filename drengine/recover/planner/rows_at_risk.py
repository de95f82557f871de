"""List the consumers that a loss affects, with their databases, for the screen of options."""

from collections.abc import Iterable, Iterator

from drengine.actions.key_use.instances import short_name
from drengine.actions.key_use.keys_in_use import instances_by_hsm
from drengine.actions.shapes.plan import Discovered
from drengine.estate.access.verdict import ConsumerVerdict, HasKey, KeyStatus
from drengine.estate.consumers.database_status import is_inaccessible, is_online
from drengine.estate.inventory import Inventory
from drengine.estate.recovery.rows import Health, ResourceRow
from drengine.recover.planner.consumers_at_risk import label_of
from drengine.recover.planner.find_options import RecoverySituation
from drengine.recover.planner.lost_region import find_local_backups
from drengine.recover.planner.options import TRIAGE


def list_rows_at_risk(
    situation: RecoverySituation,
    discovery: Discovered,
    inventory: Inventory,
    inaccessible: Iterable[str],
) -> list[ResourceRow]:
    """Return a row for each affected consumer. Stopped instances are listed with the options.

    Parameters:
        inaccessible: the databases, as `instance/name`, that a check found without their key.
    """
    statuses = _find_databases(discovery, inventory)
    affected = _find_instances(situation, inventory)
    for path in inaccessible:
        instance, _, database = path.partition("/")
        statuses.setdefault(instance, {})[database] = "Inaccessible"
        affected.add(instance)
    written_off = list_written_off(situation, discovery)
    local_only = find_local_backups(situation.documents) if written_off else ()
    rows = []
    for name in written_off:
        remedy = _describe_remedy(
            name, written_off, discovery, has_geo_backup=name.lower() not in local_only
        )
        databases = tuple(statuses.get(name, ()))
        # Its own state keeps an instance out of a row that counts the databases of others.
        state = "lost, databases unknown" if inventory and name not in statuses else "lost"
        rows.append(ResourceRow((name,), databases, Health.DOWN, state, remedy))
    verdicts = {
        chain.consumer.name: chain.verdict
        for chain in situation.azure.diagnosis.chains
        if chain.verdict.counts_databases_apart
    }
    for name in sorted(affected.difference(written_off)):
        status_of = statuses.get(name, {})
        down = tuple(database for database in status_of if is_inaccessible(status_of[database]))
        others = tuple(database for database in status_of if database not in down)
        if down:
            rows.append(ResourceRow((name,), down, Health.DOWN, "inaccessible"))
        if others or not down:
            is_serving = bool(others) and all(is_online(status_of[database]) for database in others)
            state = _describe_key_access(verdicts.get(name), is_serving=is_serving)
            rows.append(ResourceRow((name,), others, Health.AT_RISK, state))
    return [*rows, *_list_other_consumers(situation)]


def _describe_key_access(verdict: ConsumerVerdict | None, *, is_serving: bool) -> str:
    """Return the state of an instance's databases that aren't inaccessible.

    Parameters:
        verdict: None if its HSM is lost, so that no chain was read.
    """
    if (
        verdict is None
        or verdict.reaches_key is HasKey.NO
        or verdict.status is KeyStatus.CACHED_KEY
    ):
        return "online, on a cached key" if is_serving else "no access to the key"
    if verdict.reaches_key is HasKey.UNKNOWN:
        return "online, key access not confirmed" if is_serving else "key access not confirmed"
    return "online" if is_serving else "has access to the key"


def list_written_off(situation: RecoverySituation, discovery: Discovered) -> list[str]:
    """Return the instances that the planned option writes off.

    A plan searches the lost region itself, so it may have more than the operator was asked about.
    """
    planned = discovery["lost"]["instances"] if "lost" in discovery else ()
    return sorted({*situation.expected.at_risk.written_off, *map(short_name, planned)})


def _find_databases(discovery: Discovered, inventory: Inventory) -> dict[str, dict[str, str]]:
    """Return instance -> database -> status. One that is only recorded has no status."""
    statuses = {
        instance["name"]: {database["name"]: "" for database in instance.get("databases") or ()}
        for instance in inventory.get("instances") or ()
    }
    for group in discovery.get("groups") or ():
        for member in group["members"]:
            if not member.get("unread"):
                statuses[member["name"]] = {
                    database["name"]: database["status"] for database in member["databases"]
                }
    return statuses


def _find_instances(situation: RecoverySituation, inventory: Inventory) -> set[str]:
    """Return the running instances that can't reach their key."""
    azure, lost, at_risk = situation.azure, situation.proposal.lost, situation.expected.at_risk
    if situation.chosen.runbook == TRIAGE or situation.chosen.only_fails_over:  # the HSM works
        names = {*lost.locked_out, *lost.instances_without_key}
    else:
        by_hsm = instances_by_hsm(azure.users, inventory, azure.where.hsm_suffix)
        names = {instance.name for instance in by_hsm.get(lost.name.lower(), ())}
    return names.difference(at_risk.stopped)


def _describe_remedy(
    name: str, written_off: Iterable[str], discovery: Discovered, *, has_geo_backup: bool
) -> str:
    """Return how the databases of a written-off instance can be brought online."""
    alone = "needs a geo-restore" if has_geo_backup else "offline until its region returns"
    for group in discovery.get("groups") or ():
        members = {member["name"] for member in group["members"]}
        if name in members and members.difference(written_off):
            return "has a failover partner"
        if name in members and not group["failover_group"]:
            return alone
    return f"{alone}, unless it has a failover partner"


def _list_other_consumers(situation: RecoverySituation) -> Iterator[ResourceRow]:
    if situation.chosen.only_fails_over:
        hsm = situation.proposal.lost
        yield ResourceRow((hsm.name,), (), Health.AT_RISK, "only its other region is left")
        return
    if situation.chosen.runbook != TRIAGE:  # a triage shows their chains
        for consumer in situation.consumers:
            yield ResourceRow((label_of(consumer),), (), Health.AT_RISK, "no access to the key")
