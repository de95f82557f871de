"""Compare the tags and identities of the serving HSM with those that its source had."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from drengine.actions.action import StepContext
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.target import subscription_of_identity, target_hsm
from drengine.model.cloud import HsmResource
from drengine.model.findings import named
from drengine.model.ids import group_of
from drengine.model.resources import Change, Next
from drengine.model.tags import choose_tags
from drengine.shell import command

_TEAM: Final = "HSM administrator"


async def tag_and_identity_changes(ctx: StepContext) -> list[Change]:
    """Return the tags and identities that the HSM lacks. A tag may have another value by now."""
    source = inventory_if_any(ctx).get("hsm") or {}
    removed = (ctx.plan.get("recovery") or {}).get("removed_tags") or ()
    tags = choose_tags(dict.fromkeys(removed), source.get("tags")).tags
    recorded = map(str, source.get("identities") or ())
    identities = [one for one in recorded if subscription_of_identity(one)]
    if not (tags or identities) or (hsm := await target_hsm(ctx)) is None:
        return []
    return [*_tags(hsm, tags), *_identities(hsm, identities)]


def _tags(hsm: HsmResource, recorded: dict[str, str]) -> Iterator[Change]:
    present = {name.lower() for name in hsm.tags}
    if missing := [name for name in recorded if name.lower() not in present]:
        pairs = [f"{name}={recorded[name]}" for name in missing]
        add = command("az tag update --resource-id {} --operation Merge --tags {}", hsm.id, pairs)
        yield _lacking(hsm, "tags", missing, add)


def _identities(hsm: HsmResource, recorded: list[str]) -> Iterator[Change]:
    present = {one.lower() for one in hsm.identities}
    # Another identity replaces the source's: with both, the HSM might use either one for backups.
    if present < {one.lower() for one in recorded}:
        missing = [one.rpartition("/")[2] for one in recorded if one.lower() not in present]
        text = "az keyvault update-hsm --hsm-name {} -g {} --mi-user-assigned {}"
        attach = command(text, hsm.name, group_of(hsm.id), recorded)
        yield _lacking(hsm, "identities", missing, attach)


def _lacking(hsm: HsmResource, what: str, names: list[str], remedy: str) -> Change:
    title, why = f"the {what} of {hsm.name}", f"it lacks {named(names)}"
    return Change(f"{hsm.id}/{what}", title, _TEAM, Next.PEOPLE, commands=(remedy,), why=why)
