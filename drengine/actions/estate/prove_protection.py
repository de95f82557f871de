"""Check whether the estate is as safe as its inventory says that it was before the loss."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import ReadAction, StepContext, Verified
from drengine.actions.closing import BACK_UP_SERVING, INVENTORY_OF_SERVING, why_not_current
from drengine.actions.consumers.remedy import IF_REFUSED
from drengine.actions.estate.put_back import KINDS, survey
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.errors import AzureError
from drengine.model.catalogue import ActionSpec, Needs, Repeat
from drengine.model.findings import counted, named, ok, warn
from drengine.model.follow_up import FAILOVER_GROUPS, item_id
from drengine.model.gather import each
from drengine.model.key_state import Cause, count_with_key
from drengine.model.known_inputs import given_object
from drengine.model.resources import Change, ConsumerChange, Next, one_line
from drengine.model.run import WORK_LEFT, StepStatus
from drengine.shell import command

_RULE: Final = "protected"
_ADMINISTRATOR: Final = "HSM administrator"
_LISTED: Final = 200
"""So many items are listed; a journal record has no room for thousands."""


def _for_people(title: str, why: str, *commands: str) -> Change:
    return Change("", title, _ADMINISTRATOR, Next.PEOPLE, commands=commands, why=why)


async def _compared(ctx: StepContext, kind: str) -> list[tuple[str, Change]]:
    try:
        found = await survey(ctx, kind)
        why = "; ".join(found.obstacles)
        changes = [replace(one, why=one.why or why) for one in found.changes]
    except AzureError as error:
        if error.transient:
            raise
        changes = [_for_people(KINDS[kind].title, f"can't be read: {error.message}")]
    return [(kind, one) for one in changes]


def _databases(compared: Sequence[tuple[str, Change]]) -> dict[str, int]:
    """Count the databases; one needs no change only if it is online."""
    found = [one for kind, one in compared if kind == FAILOVER_GROUPS and "/databases/" in one.id]
    return {"online": sum(one.next is Next.NOTHING for one in found), "total": len(found)}


def _count_consumers(compared: Sequence[tuple[str, Change]]) -> dict[str, int]:
    """Count the running consumers, managed instances included, and those that have their key."""
    states = (change.state for _, change in compared if isinstance(change, ConsumerChange))
    with_key, total = count_with_key(states)
    return {"with_key": with_key, "total": total}


def _is_stopped(change: Change) -> bool:
    return isinstance(change, ConsumerChange) and change.state.cause is Cause.STOPPED


def _describe(change: Change) -> str:
    """Return what is missing and why; for a consumer, also what would help."""
    remarks = [change.why]
    if isinstance(change, ConsumerChange):
        # A switch that this run has tried in vain has no command left, and isn't advised again.
        has_failed = change.state.cause is Cause.ON_LOST_HSM and not change.commands
        remarks = [change.why or change.state.reason, IF_REFUSED if has_failed else change.advice]
    why = "; ".join(filter(None, remarks))
    if "(" in why:  # such as around the second command for a stopped instance
        return f"{change.title}: {why}"
    return f"{change.title} ({why})" if why else change.title


def _task(change: Change) -> str:
    parts = (change.team, f"restore {_describe(change)}", one_line([change]))
    return ": ".join(filter(None, parts))


async def _missing_records(ctx: StepContext, earlier_backup: str) -> list[tuple[str, Change]]:
    """Return the backup and the inventory, unless their steps have them. No one can waive these."""
    found = []
    for kind, action, output in (
        ("backup", BACK_UP_SERVING, "folder"),
        ("inventory", INVENTORY_OF_SERVING, "sha256"),
    ):
        step = ctx.by_action.get(action.spec.name)
        outputs = step.outputs if step and step.status is StepStatus.SUCCEEDED else {}
        taken = str(outputs.get(output) or "")
        why = str(outputs.get("problem") or ("" if taken else "none was taken"))
        if kind == "backup" and not why:  # a seeding can have taken days since
            why = await why_not_current(ctx, taken, is_own=taken != earlier_backup)
        if why:
            title = f"a new {kind} of {ctx.target.name}"
            found.append((kind, _for_people(title, why, action.manual(ctx))))
    return found


def _whole_comparison(why: str) -> Change:
    return _for_people("a comparison with the earlier estate", why)


def whole_comparison_as_done() -> tuple[str, Change]:
    """Return the item that is missing without an inventory, for when one has turned up since."""
    return "inventory", replace(_whole_comparison(""), next=Next.NOTHING)


def unrecorded(ctx: StepContext) -> tuple[list[tuple[str, Change]], list[str]]:
    """Return what can't be compared: the items that count as missing, and sentences on the rest."""
    if not (inventory := inventory_if_any(ctx)):
        why = "no inventory from before the loss was found, so compare it with your own records"
        return [("inventory", _whole_comparison(why))], []
    missing, not_checked = [], []
    for name, kind in KINDS.items():
        if not kind.member or inventory.get(kind.member) is not None:
            continue
        # An inventory has null where it could not read, and no such member if it is older.
        if kind.member in inventory and not kind.is_often_unread:
            why = "the inventory could not read them, so compare them with your own records"
            missing.append((name, _for_people(f"a comparison of {kind.title}", why)))
        else:
            not_checked.append(f"The inventory doesn't record {kind.title}.")
    return missing, not_checked


def _entry(kind: str, change: Change, acceptable: Collection[str]) -> dict[str, str]:
    item = item_id(kind, change)
    entry = {"kind": kind, "what": _describe(change), "command": one_line([change])}
    return {**entry, "id": item if item in acceptable else ""}


class ProveProtection(ReadAction):
    """Read every recorded resource again. What is missing is a manual task, and no failure."""

    async def verify(self, ctx: StepContext) -> Verified:
        recovery: Any = ctx.plan["recovery"]
        by_kind = await each(lambda kind: _compared(ctx, kind), KINDS)
        compared = [one for some in by_kind for one in some]
        lacking = [(kind, one) for kind, one in compared if one.next is not Next.NOTHING]
        unknown, not_checked = unrecorded(ctx)
        # A consumer that is stopped on purpose stays a task, and doesn't count against the result.
        stopped = [change for _, change in lacking if _is_stopped(change)]
        not_checked += [f"{change.title}, because it is stopped." for change in stopped]
        lacking = [(kind, change) for kind, change in lacking if not _is_stopped(change)] + unknown
        items = {item_id(*one) for one in lacking}
        approved: Any = given_object(ctx.plan, "changes").get("accepted") or ()
        accepted = {one["id"]: one for one in approved if one["id"] in items}
        lacking = [one for one in lacking if item_id(*one) not in accepted]
        lacking = [*await _missing_records(ctx, recovery["backup"]), *lacking]
        if more := len(lacking[_LISTED:]):
            rest = _for_people(counted(more, "further item"), "the next run lists them")
            lacking[_LISTED:] = [("more", rest)]
        missing = [_entry(kind, change, items) for kind, change in lacking]
        tasks = [_task(change) for change in (*(change for _, change in lacking), *stopped)]
        outputs = {
            "protected": not missing,
            "missing": missing,
            "accepted": [*accepted.values()],
            "not_checked": not_checked,
            # The recovery's own tasks about these kinds leave the checklist.
            "compared": [*dict.fromkeys(kind for kind, one in compared if one.id)],
            "databases": _databases(compared),
            "consumers": _count_consumers(compared),
            "recovery": recovery["run"],
            "incident_at": recovery["incident_at"],
            WORK_LEFT: tasks,
        }
        if not missing:
            text = f"{ctx.target.name} is protected as before"
            text += f", except for {counted(len(accepted), 'accepted item')}" if accepted else ""
            return Verified((ok(_RULE, text),), outputs)
        text = f"not protected; missing: {named([change.title for _, change in lacking])}"
        return Verified((warn(_RULE, text, "The manual tasks have the commands."),), outputs)

    def manual(self, ctx: StepContext) -> str:
        return command(
            "drengine inventory --hsm {} --out now.json   # and compare", ctx.target.name
        )


PROVE_PROTECTION: Final = ProveProtection(
    ActionSpec(
        name="proof.protection",
        title="Compare the estate with its inventory",
        outputs=(
            "protected",
            "missing",
            "accepted",
            "not_checked",
            "compared",
            "databases",
            "consumers",
            "recovery",
            "incident_at",
        ),
        repeat=Repeat.READ,
        settle_ms=300_000,
        expected_ms=30_000,
        needs=Needs(("recovery.inspect", "target_hsm")),
        reads=(
            "container_url",
            "estate.changes",
            "hsm.network",
            "inventory",
            "storage_sas",
            "target_container_url",
        ),
    )
)

ACTIONS: Final = (PROVE_PROTECTION,)
