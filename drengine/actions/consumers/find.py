"""Find the consumers of an HSM's keys other than managed instances.

A plan needs them to decide which ones a run switches, and a result must account for all of them.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, cast

from drengine.actions.action import DiscoverySpec, FactSpec, ReadAction, StepContext, Verified
from drengine.actions.consumers.server_databases import read_dropped
from drengine.actions.declared_loss import DECLARED, given_loss
from drengine.actions.key_use.key_users import find_users, gap_task, with_roles_of
from drengine.actions.lookup.inventory import inventory_if_any, read_inventory
from drengine.actions.lookup.lineage import hsm_of_key
from drengine.actions.lookup.target import instance_key_name, key_parts, kid_on, with_own_activation
from drengine.actions.lookup.target_keys import read_target_keys
from drengine.actions.rules.regions import EXCLUDED_REGIONS
from drengine.actions.shapes.consumer_facts import (
    ConsumerKeys,
    ConsumerLeft,
    ConsumersToSwitch,
    ConsumerToSwitch,
    PlannedRevalidations,
)
from drengine.actions.shapes.consumers import ManualSwitch, PlannedConsumers, SwitchedConsumer
from drengine.actions.shapes.recovery import PlannedChanges
from drengine.actions.task_outputs import task_outputs
from drengine.common.addresses import NamedKeyStore
from drengine.common.azure_ids import part_of_id, region_key
from drengine.common.errors import AzureError, InputError
from drengine.common.gather import each
from drengine.common.ids import RunId, child_id
from drengine.common.text import format_count, format_names
from drengine.engine.state.tasks import ManualTask
from drengine.estate.access.left_out import LeftOut
from drengine.estate.azure_resources import Consumer, HsmResource
from drengine.estate.consumers.gaps import load_gaps, store_causes
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.consumers.kinds import (
    DISK_SET,
    LISTED,
    SQL_SERVER,
    SWITCHED,
    as_consumer,
    change_command,
    is_revalidated,
    kind_of,
    lacks_hsm_in_region,
)
from drengine.estate.inventory import Inventory
from drengine.estate.recovery.follow_up import CONSUMERS
from drengine.runbook.types.catalogue import ActionSpec, Needs, Parameter, Repeat
from drengine.runbook.types.findings import ok
from drengine.runbook.types.known_inputs import as_names
from drengine.runbook.types.runbook import task_id


async def discover_consumers(ctx: StepContext) -> PlannedConsumers:
    """Find the consumers of an HSM's keys, except managed instances, and plan their switch.

    With an inventory and without the parameter `changes`, only its subscriptions and the session's
    are searched; the run searches the rest of the tenant later. With `changes`, only the consumers
    that it lists are switched, and nothing is searched if it lists none.

    A scope that can't be searched doesn't stop the plan.

    Raises:
        InputError: `first` has a name that no consumer has.
    """
    approved_ids = _ids_to_switch(ctx)
    if approved_ids is not None and not approved_ids:
        return {
            "switched": [],
            "after_region": [],
            "people": [],
            "subscriptions": [],
            "unread": [],
        }
    inventory_input = ctx.values.get("inventory")
    inventory = read_inventory(ctx.objects, inventory_input) if inventory_input else {}
    search = await find_users(
        ctx.cloud,
        ctx.where,
        str(ctx.values["hsm"]),
        inventory=inventory,
        quick=approved_ids is None,
        skipped=as_names(ctx.values.get("written_off")),
    )
    destination = await _describe_target(ctx)
    consumers = [*search.consumers, *await _already_on_target(ctx, destination, inventory, search)]
    left_out = LeftOut.of_plan(ctx.requested)
    consumers = [consumer for consumer in consumers if not left_out.has(consumer.id)]
    to_revalidate = list(filter(destination.can_revalidate, consumers))
    has_sql_servers = any(map(is_revalidated, consumers))
    only_verified = []
    if ctx.values.get("only_revalidate"):
        consumers = []
    elif ctx.values.get("only_sql_servers"):
        others = (consumer for consumer in consumers if consumer.type != SQL_SERVER)
        only_verified = list(filter(destination.can_switch, others))
        consumers = [consumer for consumer in consumers if consumer.type == SQL_SERVER]
    switched, after_region, manual_switches = [], [], []
    for consumer in consumers:
        is_approved = approved_ids is not None and consumer.id.lower() in approved_ids
        if destination.can_switch(consumer):
            if approved_ids is None or is_approved:
                switched.append(consumer)
        elif is_approved:  # the gate lists it because the run adds its region
            if not destination.is_on_target(consumer):
                after_region.append(consumer)
        elif destination.needs_people(consumer):
            manual_switch = describe_manual_switch(
                ctx, consumer, destination.target, destination.regions, destination.lost_region
            )
            manual_switches.append(manual_switch)
    first_names = [name.lower() for name in as_names(ctx.values.get("first"))]
    _refuse_unknown_names(first_names, [consumer.name for consumer in consumers])
    switches = _order_switches(switched, first_names)
    dropped = await each(lambda switch: read_dropped(ctx, inventory, as_consumer(switch)), switches)
    for switch, names in zip(switches, dropped, strict=True):
        if names:
            switch["dropped"] = names
    planned: PlannedConsumers = {
        "switched": switches,
        "after_region": _order_switches(after_region, first_names),
        "people": manual_switches,
        "exist": bool(consumers or to_revalidate),
        "has_disks": any(consumer.type == DISK_SET for consumer in switched),
        "has_sql_servers": has_sql_servers,
        "target_group": destination.resource_group,
        "lost_region": destination.lost_region or None,
        "subscriptions": list(search.subscriptions),
        "unread": list(search.unread),
    }
    if revalidated := [consumer for consumer in to_revalidate if consumer not in switched]:
        planned["revalidated"] = _order_switches(revalidated, ())
    if search.unread:
        planned["gap_causes"] = store_causes(search.unread)
    if ctx.values.get("only_sql_servers"):
        planned["only_verified"] = _order_switches(only_verified, ())
    return planned


@dataclass(frozen=True, slots=True)
class _SwitchTarget:
    """The HSM that will have the keys. It decides what a run can do for each consumer.

    Attributes:
        target: None if the plan names no target.
        keeps_name: whether the target has the source's name, and so the same key addresses.
        regions: short names of the target's regions; empty if they are not known.
        lost_region: empty if no region is lost.
        resource_group: that of the target; empty if it doesn't exist yet.
    """

    target: NamedKeyStore | None
    keeps_name: bool
    regions: set[str]
    lost_region: str
    resource_group: str

    def can_switch(self, consumer: Consumer) -> bool:
        """Whether a run can switch a consumer to the target.

        Its type must be supported, and its region must not be lost. If it needs an HSM in its own
        region, the target must be there.
        """
        if consumer.type not in SWITCHED:
            return False
        if _is_in_region(consumer, self.lost_region):
            return False
        return not lacks_hsm_in_region(consumer, self.regions)

    def can_revalidate(self, consumer: Consumer) -> bool:
        """Whether a consumer needs a revalidation, and has the target's address already."""
        is_reachable = not _is_in_region(consumer, self.lost_region)
        return is_revalidated(consumer) and self.is_on_target(consumer) and is_reachable

    def is_on_target(self, consumer: Consumer) -> bool:
        """Whether a consumer has the target's address already, so that there is nothing to send."""
        return self.target is not None and self.target.holds(consumer.key_uri)

    def needs_people(self, consumer: Consumer) -> bool:
        """Whether a consumer that the run can't switch needs a change to get its key.

        It needs none only if the target has the source's name, and is in a region that it can use.
        """
        return not self.keeps_name or lacks_hsm_in_region(consumer, self.regions)


async def _describe_target(ctx: StepContext) -> _SwitchTarget:
    """Return the target HSM's name and regions, and the lost region, from the parameters."""
    name = str(ctx.values.get("target") or "")
    hsm = await ctx.cloud.hsms.find(name) if name else None
    regions = regions_of(hsm)
    if not regions and ctx.values.get("location"):  # the run has yet to create the target
        regions = {region_key(str(ctx.values["location"]))}
    declared = given_loss(ctx)
    return _SwitchTarget(
        target=NamedKeyStore(name, ctx.where.hsm_suffix) if name else None,
        keeps_name=name.lower() == str(ctx.values["hsm"]).lower(),
        regions=regions,
        lost_region=declared["region"] or region_key(str(ctx.values.get("lost_region") or "")),
        resource_group=hsm.resource_group if hsm else "",
    )


def _ids_to_switch(ctx: StepContext) -> set[str] | None:
    """Return the lower-case ids of the consumers that the parameter `changes` has the run change.

    The result is None without that parameter. Every consumer may be switched then.
    """
    changes: PlannedChanges | None = ctx.values.get("changes")
    if changes is None:
        return None
    return {
        str(change["id"]).lower() for change in changes["by_run"] if change["kind"] == "consumers"
    }


async def _already_on_target(
    ctx: StepContext, destination: _SwitchTarget, inventory: Inventory, users: KeyUsers
) -> list[Consumer]:
    """Return the inventory's consumers that already use the target: the run still verifies them.

    Only switchable consumers that the search of the source (`users`) didn't find are read. One that
    can't be read may use the target, so it is returned as it was recorded.
    """
    target = destination.target
    if target is None:
        return []

    async def read_if_on_target(recorded: Consumer) -> Consumer | None:
        try:
            current = await ctx.cloud.consumers.read(recorded)
        except AzureError:
            return recorded
        return current if current and target.holds(current.key_uri) else None

    on_source = {consumer.id.lower() for consumer in users.consumers}
    candidates = [
        consumer
        for consumer in map(as_consumer, inventory.get("consumers") or ())
        if consumer.type in SWITCHED and consumer.id.lower() not in on_source
    ]
    return list(filter(None, await each(read_if_on_target, candidates)))


def regions_of(hsm: HsmResource | None) -> set[str]:
    """Return the short names of an HSM's regions; none if the HSM is not known."""
    return {region_key(hsm.location), *hsm.regions} if hsm else set()


def _refuse_unknown_names(first: Sequence[str], names: Sequence[str]) -> None:
    """Refuse a name in `first` that no consumer has: its dependents would be switched too early.

    Raises:
        InputError: there is such a name.
    """
    if unknown := set(first) - {name.lower() for name in names}:
        raise InputError(
            f"first names {', '.join(sorted(unknown))}, and no consumer has that name; nothing was"
            " sent",
            hint=f"There are: {format_names(sorted(names)) or 'none'}",
        )


def _order_switches(switched: Iterable[Consumer], first: Sequence[str]) -> list[SwitchedConsumer]:
    """Return the consumers for the plan, in the order of their switch and with unique names.

    Those named in `first` come first, in that order, then those tagged as first, then the others by
    type and id. A name that occurs twice gets the resource group as a suffix.
    """

    def sort_key(consumer: Consumer) -> tuple[int, bool, int, str]:
        name = consumer.name.lower()
        position = first.index(name) if name in first else len(first)
        type_position = (*SWITCHED, consumer.type).index(consumer.type)  # other types come last
        return position, not consumer.first, type_position, consumer.id.lower()

    name_counts = Counter(consumer.name.lower() for consumer in switched)
    used_names: set[str] = set()
    ordered: list[SwitchedConsumer] = []
    for consumer in sorted(switched, key=sort_key):
        name = consumer.name
        if name_counts[name.lower()] > 1:
            name += f"-{consumer.resource_group}"
        # A child run's id has a hyphen for each other character, as in a database's name.
        while child_id(RunId(""), name.lower()) in used_names:
            name += "-2"
        used_names.add(child_id(RunId(""), name.lower()))
        row: SwitchedConsumer = {
            **cast("SwitchedConsumer", consumer.to_json()),
            "principals": list(consumer.principals),
            "linked": list(consumer.linked),
            "name": name,
            "keys": [instance_key_name(consumer.key_uri)],
            "first": consumer.first or consumer.name.lower() in first,
        }
        if is_revalidated(consumer):
            row["is_revalidated"] = True
        ordered.append(row)
    return ordered


def describe_manual_switch(
    ctx: StepContext,
    consumer: Consumer,
    target: NamedKeyStore | None,
    regions: set[str],
    lost_region: str = "",
) -> ManualSwitch:
    """Describe a consumer that the run doesn't switch: why not, and the command for a person.

    If it already has the target's key address and only lacks the HSM in its region, the command is
    about adding that region instead. Without a `target`, the command has a placeholder.
    """
    kind = kind_of(consumer.type)
    kid = key_on(consumer.key_uri, target.host if target else "TARGET")
    row: ManualSwitch = {
        "id": consumer.id,
        "name": consumer.name,
        "kind": kind.title,
        "why": _why_not_switched(consumer, regions, lost_region),
        "source": kind.page,
        "command": switch_command(consumer, kid, ctx.where.subscription, regions),
    }
    if target and target.holds(consumer.key_uri) and lacks_hsm_in_region(consumer, regions):
        return {**row, "advice": "it needs no switch", "command": region_command(consumer)}
    return row


def switch_command(
    consumer: Consumer, kid: str, subscription: str, regions: Collection[str]
) -> str:
    """Return the command that switches a consumer to `kid`, a key of an HSM in `regions`.

    If that HSM can never be in the consumer's region, Azure would refuse the switch. The command
    then shows how to fail back.
    """
    if lacks_hsm_in_region(consumer, regions) and consumer.location in EXCLUDED_REGIONS:
        return region_command(consumer)
    return change_command(consumer, kid, subscription)


def advise_region(consumer: Consumer, hsm: str) -> str:
    """Return how a consumer gets an HSM in its own region, which the HSM `hsm` isn't in."""
    if consumer.location in EXCLUDED_REGIONS:
        return (
            f"move the keys to an HSM in {consumer.location} with mhsm-failback, because Azure's"
            " documents say that no HSM can be extended to that region"
        )
    return (
        f"add the region {consumer.location} to {hsm} (mhsm-protect-again does that if the lost HSM"
        " had it, and otherwise mhsm-region-extend)"
    )


def region_command(consumer: Consumer) -> str:
    """Return the command that shows the runbook of `advise_region`."""
    if consumer.location in EXCLUDED_REGIONS:
        return "drengine explain mhsm-failback"
    return "drengine explain mhsm-region-extend"


def _why_not_switched(consumer: Consumer, regions: set[str], lost_region: str) -> str:
    """Return why a run doesn't switch a consumer: a lost region, no HSM there, or its type."""
    needs_region = lacks_hsm_in_region(consumer, regions)
    if _is_in_region(consumer, lost_region):
        why = f"it must wait until the lost region {consumer.location} is available again"
        return f"{why}; then {advise_region(consumer, 'the HSM')}" if needs_region else why
    if needs_region:
        return f"it needs an HSM in {consumer.location}, so {advise_region(consumer, 'the HSM')}"
    kind = kind_of(consumer.type)
    return f"after a loss: {kind.switch} ({kind.why})"


def _is_in_region(consumer: Consumer, region: str) -> bool:
    return bool(region) and consumer.location == region


def key_on(uri: str, host: str) -> str:
    """Return the URI of the same key and version on `host`; `/keys/KEY` if `uri` names no key."""
    try:
        return kid_on(uri, host)
    except InputError:
        return f"https://{host}/keys/KEY"


async def observe_planned_consumers(ctx: StepContext) -> ConsumersToSwitch:
    """List the consumers that the plan switches, in order, and those that it leaves to people."""
    planned = ctx.plan["consumers"]
    switched: list[ConsumerToSwitch] = [
        {
            "name": consumer["name"],
            "kind": kind_of(consumer["type"]).title,
            "location": consumer["location"],
            "first": consumer["first"],
            "key": consumer["key_uri"],
            "after_loss": kind_of(consumer["type"]).switch.value,
        }
        for consumer in planned["switched"]
    ]
    people: list[ConsumerLeft] = [
        {"name": consumer["name"], "kind": consumer["kind"], "why": consumer["why"]}
        for consumer in planned["people"]
    ]
    return {
        "target": ctx.target.name,
        "switched": switched,
        "people": people,
        "unread": planned["unread"],
    }


async def observe_planned_revalidations(ctx: StepContext) -> PlannedRevalidations:
    """List the consumers that the plan revalidates; none if it didn't search for consumers."""
    planned = ctx.plan.get("consumers")
    rows = [*planned["switched"], *planned.get("revalidated", ())] if planned else []
    return {"servers": [row["name"] for row in rows if is_revalidated(as_consumer(row))]}


async def observe_consumer_keys(ctx: StepContext) -> ConsumerKeys:
    """Check that the target HSM has a usable copy of the key of each consumer to be switched.

    `missing` maps each key and its problem to the names of its consumers. It is also empty if the
    target doesn't exist or isn't active, or if the operator may not list its keys (`unlisted`).
    """
    to_switch = ctx.plan["consumers"]["switched"]
    hsm = await with_own_activation(ctx, await ctx.cloud.hsms.find(ctx.target.name))
    facts: ConsumerKeys = {
        "target": ctx.target.name,
        "is_source": ctx.target.host == ctx.source.host,
        "activation": hsm.activation_status if hsm else "",
        "purge_protection": bool(hsm and hsm.purge_protection),
        "consumers": len(to_switch),
        "missing": {},
    }
    if hsm is None or hsm.activation_status != "Active":
        return facts
    uris = [str(consumer.get("used_uri") or consumer["key_uri"]) for consumer in to_switch]
    keys = await read_target_keys(ctx, uris)
    lacking: dict[str, list[str]] = {}
    for consumer, uri in zip(to_switch, uris, strict=True):
        kid = kid_on(uri, ctx.target.host)
        if keys.versions is not None and not keys.versions.get(key_parts(kid)[0].lower()):
            problem = "is not on the target"
        else:
            problem = keys.problem(kid)
        if problem:
            missing_key = f"{'/'.join(key_parts(kid))} {problem}"
            lacking.setdefault(missing_key, []).append(str(consumer["name"]))
    if keys.versions is None:
        facts["unlisted"] = True
    return {**facts, "missing": lacking}


class ListManualSwitches(ReadAction):
    """List a manual task, with its command, for each consumer that the run doesn't switch."""

    async def verify(self, ctx: StepContext) -> Verified:
        """Output the tasks, and one for each unsearched scope unless `searched_again` is set."""
        manual_switches = ctx.plan["consumers"]["people"]
        tasks = [
            ManualTask(
                task_id("switch-consumer", row["id"], row["command"]),
                f"owner of {row['name']}",
                f"{row.get('advice', 'switch it')}; {row['why']}",
                row["command"],
                kinds=(CONSUMERS,),
                resource=row["id"],
            )
            for row in manual_switches
        ]
        if not ctx.values.get("searched_again"):
            tasks += map(gap_task, load_gaps(ctx.plan["consumers"], "unread"))
        text = f"{format_count(len(tasks), 'is', 'are')} left to switch manually"
        return Verified((ok("consumers", text),), task_outputs(ctx, tasks))

    def manual(self, ctx: StepContext) -> str:
        """Return the commands of all manual switches."""
        return "\n".join(str(consumer["command"]) for consumer in ctx.plan["consumers"]["people"])


@dataclass(frozen=True, slots=True)
class KnownConsumers:
    """The consumers that a result accounts for, other than managed instances, sorted by id.

    Attributes:
        readable: the consumers whose key `KeyStateReader.read_consumer` can judge.
        unseen: recorded consumers that only a search can show, and that no search has shown.
        search: the search of the target HSM; empty if none was needed.
    """

    readable: list[Consumer]
    unseen: list[Consumer]
    search: KeyUsers


def recorded_consumers(ctx: StepContext) -> list[Consumer]:
    """Return the consumers of the run's inventory."""
    return [as_consumer(document) for document in inventory_if_any(ctx).get("consumers") or ()]


async def list_known_consumers(
    ctx: StepContext, on_lost: KeyUsers, planned: Iterable[Consumer] = ()
) -> KnownConsumers:
    """Return the consumers of the inventory, the plan and a search of the lost HSM (`on_lost`).

    That search no longer finds the consumers that have been switched. If such a consumer can't be
    read directly, the target HSM is searched for it.
    """
    from_search = {consumer.id.lower(): consumer for consumer in on_lost.consumers}
    recorded = {consumer.id.lower(): consumer for consumer in (*planned, *recorded_consumers(ctx))}
    unseen_ids = {
        consumer_id
        for consumer_id, consumer in recorded.items()
        if consumer_id not in from_search and consumer.type not in LISTED
    }

    # What an earlier run has switched still counts, even if no inventory records it.
    switched_ids = {
        resource.id.lower() for resource in on_lost.resources if ctx.target.holds(resource.key_uri)
    }
    switched_ids -= {*recorded, *from_search, *(instance.id.lower() for instance in on_lost.listed)}
    wanted_ids = unseen_ids | switched_ids

    search = KeyUsers((), ())
    if wanted_ids and on_lost.host != ctx.target.host:
        subscriptions = {recorded[consumer_id].subscription.lower() for consumer_id in unseen_ids}
        subscriptions |= {part_of_id(consumer_id, "subscriptions") for consumer_id in switched_ids}
        search = await ctx.cloud.consumers.using(ctx.target.host, sorted(subscriptions))
        on_target = {consumer.id.lower(): consumer for consumer in search.consumers}
        from_search |= {
            consumer_id: on_target[consumer_id] for consumer_id in wanted_ids & on_target.keys()
        }
        unseen_ids -= on_target.keys()

    by_id = recorded | from_search
    return KnownConsumers(
        readable=[by_id[consumer_id] for consumer_id in sorted(by_id.keys() - unseen_ids)],
        unseen=[by_id[consumer_id] for consumer_id in sorted(unseen_ids)],
        search=search,
    )


async def find_predecessor_gaps(
    ctx: StepContext, search: KeyUsers, counted: Collection[str], predecessors: Collection[str] = ()
) -> list[str]:
    """Describe each resource with a role on the production HSM whose key is on an unlisted HSM.

    Such a resource may still use an HSM from an earlier loss that no inventory or journal here
    names: a restore carries the role assignments from each HSM to the next. But the unlisted HSM
    may also be in another subscription, so the resource counts as unknown, not as without a key.
    So does one that uses one of `predecessors` whose name is listed.

    Parameters:
        search: a search for the lost HSM's consumers, with every resource that it has read.
        counted: the ids, in lower case, of the consumers that the caller already reports.
    """
    suffix = ctx.where.hsm_suffix
    known_hsms = {"", ctx.target.name.lower(), hsm_of_key(f"https://{search.host}", suffix)}
    candidates = [
        resource
        for resource in search.resources
        if resource.id.lower() not in counted
        and hsm_of_key(resource.key_uri, suffix) not in known_hsms
    ]
    if not candidates:
        return []
    live_names = {hsm.name.lower() for hsm in (await ctx.cloud.hsms.listing()).entries}
    if search.roles is None:
        search = await with_roles_of(ctx, ctx.target, search)
    with_role = {role.principal.lower() for role in search.roles or ()}

    gaps = set()
    for resource in candidates:
        hsm = hsm_of_key(resource.key_uri, suffix)
        has_role = any(principal.lower() in with_role for principal in resource.principals)
        if has_role and hsm not in live_names:
            gaps.add(
                f"{resource.name} uses the HSM {hsm}, which was not found, and has a role on"
                f" {ctx.target.name}; an earlier recovery may have left it without its key"
            )
        elif hsm in live_names and hsm in predecessors:  # a pipeline may have created it again
            gaps.add(f"{resource.name} still uses the replaced HSM {hsm}, which may lack its key")
    return sorted(gaps)


LIST_MANUAL_SWITCHES: Final = ListManualSwitches(
    ActionSpec(
        name="consumer.name_left",
        title="Name the consumers that people switch",
        parameters=(
            Parameter(
                "searched_again",
                "true if a later search names what the plan's search could not read",
                required=False,
                type="bool",
            ),
        ),
        repeat=Repeat.READ,
        expected_ms=1_000,
        recovers=True,
        needs=Needs(("consumers.of",)),
    )
)

ACTIONS: Final = (LIST_MANUAL_SWITCHES,)

FACTS: Final = (
    FactSpec(
        "planned-consumers", observe_planned_consumers, needs=Needs(("target_hsm", "consumers.of"))
    ),
    FactSpec("planned-revalidations", observe_planned_revalidations, reads=("consumers.of",)),
    FactSpec(
        "consumer-keys",
        observe_consumer_keys,
        needs=Needs(("source_hsm", "target_hsm", "consumers.of")),
    ),
)

DISCOVERIES: Final = (
    DiscoverySpec(
        "consumers.of",
        discover_consumers,
        (
            Parameter("hsm", "the HSM whose keys are used", type="string"),
            Parameter(
                "target", "the HSM that is to be used instead", required=False, type="string"
            ),
            Parameter("location", "region of a target that is new", required=False, type="string"),
            Parameter(
                "lost_region",
                "a lost region, whose consumers are not switched",
                required=False,
                type="string",
            ),
            DECLARED,
            Parameter("inventory", "which consumers there were", required=False, type="object"),
            Parameter(
                "first",
                "names of those that are switched first",
                required=False,
                type="string_list",
            ),
            Parameter(
                "written_off", "instances that are not asked", required=False, type="string_list"
            ),
            Parameter(
                "only_sql_servers",
                "true to leave out all consumers but SQL Database servers",
                required=False,
                type="bool",
            ),
            Parameter(
                "only_revalidate",
                "true to switch and verify no consumer, and list only those to revalidate",
                required=False,
                type="bool",
            ),
            Parameter(
                "changes",
                "result of estate.changes: only the consumers that it lists are switched",
                required=False,
                type="object",
            ),
        ),
    ),
)
