"""Check that an update of an HSM changed nothing but what it was meant to change.

Azure doesn't document what an update does to the properties that it leaves out. So the settings are
recorded with the intent of each update, and compared when its result is read back.
"""

from __future__ import annotations

import json
from abc import abstractmethod
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any, ClassVar, Final

from drengine.actions.action import Action, StepContext, Verified
from drengine.actions.lookup.target import target_hsm
from drengine.model.canonical import JsonObject
from drengine.model.cloud import HsmResource
from drengine.model.findings import warn
from drengine.model.run import WORK_LEFT

FIREWALL: Final = "firewall"
PUBLIC_ACCESS: Final = "public network access"
PURGE_PROTECTION: Final = "purge protection"
REGIONS: Final = "regions"

_TAG: Final = "tag "
_OWN_TAGS: Final = "drengine-"
"""Other steps and runs write these tags, and each checks its own."""


def settings_of(hsm: HsmResource) -> dict[str, Any]:
    """Return the settings of an HSM by their names for people, in a form that can be compared."""
    tags = {name: value for name, value in hsm.tags.items() if not name.startswith(_OWN_TAGS)}
    return {
        FIREWALL: {name: _ordered(value) for name, value in hsm.network.items() if value},
        PUBLIC_ACCESS: hsm.public_access,
        PURGE_PROTECTION: hsm.purge_protection,
        REGIONS: sorted(hsm.regions),
        "identities": sorted(one.lower() for one in hsm.identities),
        "private endpoints": sorted(one.lower() for one in hsm.private_endpoints),
        "soft-delete retention": hsm.soft_delete_days,
        "SKU": hsm.sku,
        **{f"{_TAG}{name}": value for name, value in tags.items()},
    }


def _ordered(value: Any) -> Any:
    return sorted(value, key=_shown) if isinstance(value, list) else value


def _shown(value: object) -> str:
    return json.dumps(value, sort_keys=True, ensure_ascii=False)


def side_effects(before: Mapping[str, Any], hsm: HsmResource, meant: Collection[str] = ()) -> str:
    """Return which settings differ from those before an update; empty if none does.

    A new tag is no difference, because Azure Policy adds tags to each resource that is written.
    """
    now = settings_of(hsm)
    changed = [
        f"{name} was {_shown(was)} and is {_shown(now[name]) if name in now else 'missing'}"
        for name, was in sorted(before.items())
        if name not in meant and _shown(now.get(name)).lower() != _shown(was).lower()
    ]
    return f"other settings of {hsm.name} changed: {'; '.join(changed)}" if changed else ""


class UpdateHsm(Action):
    """An action that updates the resource of an HSM.

    Attributes:
        meant: the settings that it is meant to change, as `settings_of` names them.
    """

    meant: ClassVar[tuple[str, ...]] = ()

    @abstractmethod
    async def updated(self, ctx: StepContext) -> HsmResource | None:
        """Return the HSM that the action updates."""

    async def before(self, ctx: StepContext) -> JsonObject:
        """Record the HSM's settings."""
        hsm = await self.updated(ctx)
        return {"settings": settings_of(hsm)} if hsm else {}

    def compared(self, ctx: StepContext, hsm: HsmResource, verified: Verified) -> Verified:
        """Add a warning and a manual task if other settings changed, too.

        The run continues: stopping would repair nothing, and databases may be waiting for a key.
        """
        before: Any = ctx.before.get("settings") or {}
        if not (text := side_effects(before, hsm, self.meant)):
            return verified
        advice = "Set them back, unless someone changed them on purpose."
        tasks: Any = verified.outputs.get(WORK_LEFT) or ()
        return replace(
            verified,
            findings=(*verified.findings, warn("other-settings", text, advice)),
            outputs={
                **verified.outputs,
                WORK_LEFT: [*tasks, f"HSM administrator: during an update, {text}. {advice}"],
            },
        )


class UpdateTarget(UpdateHsm):
    """An action that updates the run's target HSM."""

    async def updated(self, ctx: StepContext) -> HsmResource | None:
        """Return the target."""
        return await target_hsm(ctx)
