"""Account for every managed instance after a recovery: does it have its key?"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from drengine.actions.action import StepContext
from drengine.actions.consumers.has_key import KeyStateReader
from drengine.actions.consumers.remedy import find_remedy
from drengine.actions.estate.plan_reseed import is_still_written_off
from drengine.actions.key_use.instances import SECONDARY, short_name
from drengine.actions.key_use.stopped_instances import instance_as_consumer
from drengine.actions.lookup.predecessors import lost_hsms
from drengine.actions.lookup.target import kid_on
from drengine.actions.sql.compare_settings import (
    PROTECTOR_PATH,
    TEAM,
    added_instances,
    group_members,
    of_each_instance,
    recorded_groups,
    set_protector_command,
)
from drengine.actions.sql.lost_copies import link_command
from drengine.model.ids import is_same_id
from drengine.model.inventory import InstanceEntry
from drengine.model.key_state import Cause, KeyState
from drengine.model.resources import Change, ConsumerChange, Next


async def serving_key_changes(ctx: StepContext) -> list[Change]:
    """Check that each instance that used a lost or the production HSM has its key from the latter.

    Raises:
        AzureError: transient; the network or throttling kept an instance from being read.
    """
    reader = KeyStateReader.of_step(ctx, *lost_hsms(ctx))
    compare = partial(_compare_protector, reader)
    changes = await of_each_instance(ctx, "TDE protector", compare, await added_instances(ctx))
    reader.raise_if_passing()
    return changes


async def _compare_protector(
    reader: KeyStateReader, ctx: StepContext, recorded: InstanceEntry
) -> list[Change]:
    """Return the state of an instance's TDE protector; nothing if it was on an unrelated HSM."""
    protector = recorded.get("protector")
    uri = str(protector.get("uri")) if isinstance(protector, dict) else ""
    if not any(hsm.holds(uri) for hsm in (*lost_hsms(ctx), ctx.target)):
        return []
    instance = str(recorded["id"])
    title = f"the TDE protector of {short_name(instance)}"
    if await is_still_written_off(ctx, instance):
        # No command reaches it, and Azure shows only its last known state. The comparison of the
        # failover groups lists the instance itself, with its remedy.
        lost = KeyState(Cause.ON_LOST_HSM, "the recovery wrote the instance off")
        return [ConsumerChange(instance + PROTECTOR_PATH, title, TEAM, Next.NOTHING, state=lost)]
    groups = [group for group in recorded_groups(ctx, instance) if group.get("role") != SECONDARY]
    was_secondary = any(is_same_id(str(group.get("secondary")), instance) for group in groups)
    state = await reader.read_instance_by_id(instance, lambda _database: was_secondary)

    change = ConsumerChange(instance + PROTECTOR_PATH, title, TEAM, Next.NOTHING, state=state)
    # The comparison of the failover groups lists each inaccessible database, with its remedy.
    if state.has_key or state.cause is Cause.INACCESSIBLE:
        return [change]
    if state.cause in (Cause.STOPPED, Cause.KEY_UNUSABLE, Cause.NO_ROLE):
        principals = tuple(recorded.get("principals") or ())
        consumer = replace(instance_as_consumer(instance, uri), principals=principals)
        remedy = find_remedy(consumer, state, ctx.target, ctx.where.subscription)
        task = replace(change, next=Next.PEOPLE, why=state.reason, advice=remedy.advice)
        return [replace(task, commands=(remedy.command,))]
    if state.cause not in (Cause.ON_LOST_HSM, Cause.ELSEWHERE):
        return [replace(change, next=Next.PEOPLE, why=state.reason)]
    # On a source HSM that still exists, the key may have been rotated since the inventory.
    kid = kid_on(state.key_uri if ctx.source.holds(state.key_uri) else uri, ctx.target.host)
    links = [link_command(member, kid) for member in group_members(ctx, instance)]
    commands = (*links, set_protector_command(instance, kid, rotates=False))
    return [replace(change, next=Next.PEOPLE, why=state.reason, commands=commands)]
