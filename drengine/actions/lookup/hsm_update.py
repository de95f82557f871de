"""Check that an update of an HSM changed nothing but what it was meant to change.

Azure doesn't document what an update does to the properties that it leaves out. So the settings are
recorded with the intent of each update, and compared when its result is read back.
"""

import json
from abc import abstractmethod
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any, ClassVar, Final

from drengine.actions.action import Action, StepContext, Verified
from drengine.actions.lookup.target import target_hsm
from drengine.actions.task_outputs import task_outputs
from drengine.common.canonical_json import JsonObject
from drengine.engine.state.tasks import HSM_ADMINISTRATOR, ManualTask
from drengine.estate.azure_resources import HsmResource
from drengine.estate.recovery.read_tasks import tasks_in
from drengine.runbook.types.findings import warn
from drengine.runbook.types.runbook import task_id

FIREWALL: Final = "firewall"
PUBLIC_ACCESS: Final = "public network access"
PURGE_PROTECTION: Final = "purge protection"
REGIONS: Final = "regions"

_TAG_PREFIX: Final = "tag "
_OWN_TAG_PREFIX: Final = "drengine-"
"""Other steps and runs write these tags, and each checks its own."""


def settings_of(hsm: HsmResource) -> dict[str, Any]:
    """Return the settings of an HSM by their display names, in a form that can be compared."""
    tags = {name: value for name, value in hsm.tags.items() if not name.startswith(_OWN_TAG_PREFIX)}
    firewall = {name: _sort_if_list(value) for name, value in hsm.network.items() if value}
    return {
        FIREWALL: firewall,
        PUBLIC_ACCESS: hsm.public_access,
        PURGE_PROTECTION: hsm.purge_protection,
        REGIONS: sorted(hsm.regions),
        "identities": sorted(map(str.lower, hsm.identities)),
        "private endpoints": sorted(map(str.lower, hsm.private_endpoints)),
        "soft-delete retention": hsm.soft_delete_days,
        "SKU": hsm.sku,
        **{f"{_TAG_PREFIX}{name}": value for name, value in tags.items()},
    }


def _sort_if_list(value: Any) -> Any:
    return sorted(value, key=_format_setting) if isinstance(value, list) else value


def _format_setting(value: object) -> str:
    return json.dumps(value, sort_keys=True, ensure_ascii=False)


def side_effects(before: Mapping[str, Any], hsm: HsmResource, meant: Collection[str] = ()) -> str:
    """Describe the HSM's settings that differ from `before`; empty if none does.

    `meant` names the settings that the update was meant to change; they are ignored. So is a new
    tag, because Azure Policy adds tags to each resource that is written.
    """
    current = settings_of(hsm)
    changed = []
    for name, old in sorted(before.items()):
        if (
            name in meant
            or _format_setting(current.get(name)).lower() == _format_setting(old).lower()
        ):
            continue
        new = _format_setting(current[name]) if name in current else "missing"
        changed.append(f"{name} was {_format_setting(old)} and is {new}")
    return f"other settings of {hsm.name} changed: {'; '.join(changed)}" if changed else ""


class UpdateHsm(Action):
    """An action that updates the resource of an HSM.

    Attributes:
        meant: the settings that it is meant to change, as `settings_of` names them.
    """

    meant: ClassVar[tuple[str, ...]] = ()

    @abstractmethod
    async def hsm_to_update(self, ctx: StepContext) -> HsmResource | None:
        """Return the HSM that the action updates."""

    def meant_changes(self, ctx: StepContext) -> tuple[str, ...]:
        """Return the settings that the last request was meant to change."""
        del ctx
        return self.meant

    async def before(self, ctx: StepContext) -> JsonObject:
        """Record the HSM's settings, so that side effects of the update can be found later."""
        hsm = await self.hsm_to_update(ctx)
        return {"settings": settings_of(hsm)} if hsm else {}

    def report_side_effects(
        self, ctx: StepContext, hsm: HsmResource, verified: Verified
    ) -> Verified:
        """Return `verified`, with a warning and a manual task if the update had side effects.

        A side effect is a change to a setting that the action was not meant to change. The run
        continues: stopping would repair nothing, and databases may be waiting for a key.
        """
        before: Any = ctx.before.get("settings") or {}
        text = side_effects(before, hsm, self.meant_changes(ctx))
        if not text:
            return verified
        advice = "Set them back, unless someone changed them on purpose."
        task = ManualTask(
            task_id("side-effects", ctx.run, ctx.step),
            HSM_ADMINISTRATOR,
            f"during an update, {text}. {advice}",
            resource=hsm.id,
        )
        tasks = task_outputs(ctx, [*tasks_in(verified.outputs), task])
        return replace(
            verified,
            findings=(*verified.findings, warn("other-settings", text, advice)),
            outputs={**verified.outputs, **tasks},
        )


class UpdateTarget(UpdateHsm):
    """An action that updates the run's target HSM."""

    async def hsm_to_update(self, ctx: StepContext) -> HsmResource | None:
        """Return the target."""
        return await target_hsm(ctx)
