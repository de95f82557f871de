"""Plan which of its source's identities and diagnostic settings a new HSM gets."""

from typing import Any, Final

from drengine.actions.action import DiscoverySpec, FactSpec, StepContext
from drengine.actions.follow_up.restore_resources import survey
from drengine.actions.hsm.create import CREATE, retention_in
from drengine.actions.lookup.inventory import read_inventory
from drengine.actions.lookup.storage import try_read
from drengine.actions.lookup.target import subscription_of_identity
from drengine.actions.shapes.placement import LikeSource
from drengine.common.gather import each
from drengine.estate.azure_permissions import find_missing_actions
from drengine.estate.hsm.settings import DiagnosticSetting
from drengine.estate.recovery.missing_resources import join_commands
from drengine.runbook.types.catalogue import Parameter


async def discover_like_source(ctx: StepContext) -> LikeSource:
    """Plan which of the source's identities a new HSM gets, and its soft-delete retention."""
    values: Any = ctx.values
    inventory = read_inventory(ctx.objects, values["inventory"]) if values.get("inventory") else {}
    recorded = (inventory.get("hsm") or {}).get("identities")
    identities: dict[str, str] = {}
    if isinstance(recorded, list):
        identities = {str(identity).lower(): str(identity) for identity in recorded}
    storage_identity = str(values.get("identity") or "").lower()
    others = [
        identity for lowered, identity in sorted(identities.items()) if lowered != storage_identity
    ]

    async def obstacle(identity: str) -> str:
        # A backup request names no identity, so only a combination that has worked is repeated.
        if storage_identity and storage_identity not in identities:
            return "storage_identity replaces it, and the HSM might use either one for backups"
        return await _identity_obstacle(ctx, identity)

    reasons = dict(zip(others, await each(obstacle, others), strict=True))
    return {
        "identities": [identity for identity, why in reasons.items() if not why],
        "left_out": [{"id": identity, "why": why} for identity, why in reasons.items() if why],
        "retention": retention_in(inventory),
        "has_diagnostics": bool(inventory.get(DiagnosticSetting.MEMBER)),
    }


async def _identity_obstacle(ctx: StepContext, identity: str) -> str:
    """Return why Azure might refuse to create an HSM with an identity; empty if it won't."""
    if subscription_of_identity(identity) is None:
        return "that is not the id of a user-assigned identity"
    principal, read_error = await try_read(ctx.cloud.subscription.principal_of(identity))
    if principal is None:
        return f"it can't be read: {read_error}" if read_error else "it no longer exists"
    permissions, read_error = await try_read(ctx.cloud.subscription.permissions(identity))
    if permissions is None:
        return f"your permissions on it can't be read: {read_error}"
    missing = find_missing_actions(permissions, CREATE.spec.permissions.identity)
    return f"{missing[0]} is missing on it" if missing else ""


async def observe_diagnostics(ctx: StepContext) -> dict[str, Any]:
    """List the recorded diagnostic settings that the HSM lacks, with their commands.

    A setting has a `why` if the run can't create it, such as for lack of a permission.
    """
    missing = (await survey(ctx, "diagnostics")).missing
    settings = [
        {"title": change.title, "why": change.why, "commands": join_commands([change])}
        for change in missing
    ]
    return {"missing": settings, **ctx.signed.unsigned_parties(missing)}


FACTS: Final = (
    FactSpec(
        "planned-diagnostics",
        observe_diagnostics,
        reads=("estate.changes", "hsm.network", "recovery.inspect"),
    ),
)

DISCOVERIES: Final = (
    DiscoverySpec(
        "hsm.like_source",
        discover_like_source,
        (
            Parameter("inventory", "the source's inventory", required=False, type="object"),
            Parameter(
                "identity", "the one that reaches the storage", required=False, type="string"
            ),
        ),
    ),
)
