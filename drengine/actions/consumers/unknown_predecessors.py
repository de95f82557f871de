"""Find consumers that may be stranded on a predecessor that no inventory or journal here names.

A restore carries the role assignments from each HSM to the next. So the identity of a consumer
that was left behind several losses ago still has its role on the production HSM.
"""

from __future__ import annotations

from collections.abc import Collection

from drengine.actions.action import StepContext
from drengine.actions.key_use.key_users import with_roles_of
from drengine.actions.lookup.lineage import hsm_of_key
from drengine.actions.lookup.storage_facts import try_read
from drengine.model.key_users import KeyUsers


async def find_predecessor_gaps(
    ctx: StepContext, search: KeyUsers, counted: Collection[str]
) -> list[str]:
    """Describe each resource with a role on the production HSM, and its key on a missing HSM.

    Such a resource may be stranded on a predecessor that no inventory or journal here names: a
    restore carries the role assignments from each HSM to the next. But the missing HSM may also be
    in another subscription, so the resource counts as unknown, not as without a key.

    Parameters:
        counted: the ids, in lower case, of the consumers that the result already has.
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
    live_hsms, _ = await try_read(ctx.cloud.hsms.all())
    live_names = {hsm.name.lower() for hsm in live_hsms or ()}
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
    return sorted(gaps)
