"""Record an HSM's settings, and restore them: no source says that a backup contains them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import StepContext
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.azure.ports import HsmData
from drengine.errors import AzureError, NotAuthorized
from drengine.model.canonical import JsonObject
from drengine.model.key_users import Notes, note_failure
from drengine.model.resources import Change, Next
from drengine.shell import command

_SETTING_NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9]*")


async def read_settings(data: HsmData, notes: Notes) -> dict[str, str] | None:
    """Return the settings for an inventory; None if they can't be read."""
    try:
        return dict(await data.settings())
    except NotAuthorized:
        # Only an administrator may read them. A daily warning would push owners to give that role
        # to the scheduled check; mhsm-protect-again reports that they were not recorded.
        return None
    except AzureError as error:
        note_failure(notes, "the HSM's settings are not recorded", "hsm_settings", error)
        return None


async def setting_changes(ctx: StepContext) -> list[Change]:
    """Compare the recorded HSM settings with those of the production HSM.

    They are restored separately, because no source says that a backup contains them.
    """
    settings = inventory_if_any(ctx).get("hsm_settings")
    if not isinstance(settings, Mapping):
        return []
    recorded = {
        name: value
        for name, value in settings.items()
        if _SETTING_NAME.fullmatch(name) and value in ("true", "false")
    }
    if not recorded:
        return []
    wanted = {name: _new_setting(ctx, name, value) for name, value in sorted(recorded.items())}
    try:
        current = await ctx.cloud.hsm(ctx.target.uri).settings()
    except AzureError as error:
        if error.transient:
            raise
        why = f"it can't be read: {error.message}"
        return [replace(change, next=Next.PEOPLE, why=why) for change in wanted.values()]
    return [
        _compare_setting(change, recorded[name], current.get(name))
        for name, change in wanted.items()
    ]


def _new_setting(ctx: StepContext, name: str, value: str) -> Change:
    hsm = ctx.target
    update = "az keyvault setting update --hsm-name {} -n {} --value {}"
    return Change(
        f"https://{hsm.host}/settings/{name}",
        f"the HSM setting {name}={value}",
        "HSM administrator",
        Next.PUT,
        body={"name": name, "value": value},
        commands=(command(update, hsm.name, name, value),),
    )


def _compare_setting(change: Change, recorded: str, current: str | None) -> Change:
    if current == recorded:
        return replace(change, next=Next.NOTHING)
    if current == "false":  # the default of a new HSM; any other value is somebody's decision
        return change
    why = "the HSM has no such setting" if current is None else f"it is {current} now"
    return replace(change, next=Next.PEOPLE, why=why)


async def send_setting(ctx: StepContext, request: JsonObject) -> None:
    """Change one setting of the production HSM."""
    body: Any = request["body"]
    await ctx.cloud.hsm(ctx.target.uri).put_setting(body["name"], body["value"])
