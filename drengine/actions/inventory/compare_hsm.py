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
    """Return manual tasks for the source's tags and identities that the target lacks.

    Only the names of tags are compared: a tag may have another value by now.
    """
    source = inventory_if_any(ctx).get("hsm") or {}
    removed = (ctx.plan.get("recovery") or {}).get("removed_tags") or ()
    tags = choose_tags(dict.fromkeys(removed), source.get("tags")).tags
    recorded = map(str, source.get("identities") or ())
    identities = [identity for identity in recorded if subscription_of_identity(identity)]
    if not tags and not identities:
        return []
    hsm = await target_hsm(ctx)
    if hsm is None:
        return []
    return [*_compare_tags(hsm, tags), *_compare_identities(hsm, identities)]


def _compare_tags(hsm: HsmResource, recorded: dict[str, str]) -> Iterator[Change]:
    present = {name.lower() for name in hsm.tags}
    if missing := [name for name in recorded if name.lower() not in present]:
        pairs = [f"{name}={recorded[name]}" for name in missing]
        add = command("az tag update --resource-id {} --operation Merge --tags {}", hsm.id, pairs)
        yield _manual_change(hsm, "tags", missing, add)


def _compare_identities(hsm: HsmResource, recorded: list[str]) -> Iterator[Change]:
    present = {identity.lower() for identity in hsm.identities}
    # Another identity replaces the source's: with both, the HSM might use either one for backups.
    if present < {identity.lower() for identity in recorded}:
        missing = [
            identity.rpartition("/")[2] for identity in recorded if identity.lower() not in present
        ]
        text = "az keyvault update-hsm --hsm-name {} -g {} --mi-user-assigned {}"
        attach = command(text, hsm.name, group_of(hsm.id), recorded)
        yield _manual_change(hsm, "identities", missing, attach)


def _manual_change(hsm: HsmResource, kind: str, names: list[str], remedy: str) -> Change:
    title = f"the {kind} of {hsm.name}"
    why = f"it lacks {named(names)}"
    return Change(f"{hsm.id}/{kind}", title, _TEAM, Next.PEOPLE, commands=(remedy,), why=why)
