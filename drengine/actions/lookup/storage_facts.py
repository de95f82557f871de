"""Read how the HSM reaches the storage of its backups, and whether that will do."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Final, TypeVar

from drengine.actions.action import FactSpec, StepContext
from drengine.actions.lookup.storage import (
    RIGHTS,
    is_minted,
    is_shut_out,
    is_signed_by_account_key,
    sas_facts,
    sas_problems,
    storage_of,
    writable,
)
from drengine.actions.lookup.target import subscription_of_identity
from drengine.errors import AzureError
from drengine.model.backup_folders import account_of, is_secondary
from drengine.model.catalogue import Needs
from drengine.model.cloud import StorageAccount, StorageTarget
from drengine.model.secret import Secret
from drengine.model.times import HOUR_MS

T = TypeVar("T")

_RECOVERY_MS: Final = 3_600_000
"""How long a SAS must still be valid when it is checked."""


async def try_read(read: Awaitable[T]) -> tuple[T | None, str]:
    """Await a read. Return its result and "", or None and the message of its `AzureError`.

    A person who may create an HSM need not be allowed to read the resources around it. And a read
    that only leads to a warning must not block a recovery while its service is down.
    """
    try:
        return await read, ""
    except AzureError as error:
        return None, error.message


async def observe_storage_access(ctx: StepContext) -> dict[str, Any]:
    """Return how the HSM authenticates to the container, and any problems with that.

    The facts have the rights and times of a given SAS, but never the SAS itself. If the run
    generates its SAS, one is generated and tried now. Its times are left out, because the next
    process generates another, and its rights are the most that any use gets.
    """
    target = await storage_of(ctx)
    if is_minted(ctx):
        problems = [] if target.sas is None else await _try_sas(ctx, target, target.sas)
        return {"by": "delegation", "rights": "".join(sorted(RIGHTS)), "problems": problems}
    if target.sas is None:
        return await _identity_access(ctx)
    facts = sas_facts(target.sas)
    problems = sas_problems(facts, RIGHTS, ctx.now_ms, _RECOVERY_MS)
    if not problems:
        problems = await _try_sas(ctx, target, target.sas)
    return {"by": "sas", **facts, "problems": problems}


async def _try_sas(ctx: StepContext, target: StorageTarget, sas: Secret) -> list[str]:
    """Try a SAS. Return why the storage refuses it, naming the account's policy if that may be why.

    Not every refusal of a given SAS counts: it may come from something between this machine and the
    storage.
    """
    account = await backup_account(ctx)
    facts = sas_facts(sas)
    if account and not account.shared_keys and is_signed_by_account_key(sas):
        text = "it is signed with an account key, and the storage account doesn't allow shared key"
        return [f"{text} access (allowSharedKeyAccess is false)"]
    limit_ms = account.sas_lasts_ms if account else None
    lasts_ms = (facts["expires_ms"] or 0) - (facts["starts_ms"] or ctx.now_ms)
    is_too_long = limit_ms is not None and lasts_ms > limit_ms
    any_counts = is_minted(ctx) or is_too_long
    refusal = await ctx.cloud.storage.refusal_of_sas(target, any_counts=any_counts)
    if not refusal:
        return []
    if limit_ms is not None and is_too_long:
        hours = f"{limit_ms / HOUR_MS:g} hours, and this one is for {lasts_ms / HOUR_MS:g}"
        return [f"the storage account takes no SAS for more than {hours}: {refusal}"]
    subject = "a SAS that your sign-in makes" if is_minted(ctx) else "its signature"
    return [f"the storage does not take {subject}: {refusal}"]


async def backup_account(ctx: StepContext) -> StorageAccount | None:
    """Return the container's storage account; None if it isn't found or can't be read."""
    name = account_of(str(ctx.inputs["container_url"]))
    account, _ = await try_read(ctx.cloud.subscription.storage_account(name))
    return account


async def observe_container(ctx: StepContext) -> dict[str, Any]:
    """Return what would keep a backup from being written to the container."""
    ctx = writable(ctx)
    url = str(ctx.inputs["container_url"]).rstrip("/")
    account = await backup_account(ctx)
    try:
        holds = await ctx.cloud.storage.holds(url)
    except AzureError as error:
        if not await is_shut_out(ctx.cloud, url, error):
            raise
        holds = ()
    if is_secondary(url):
        return {"read_only": url}
    is_account_immutable = account is not None and account.immutable
    facts = {
        "immutable": is_account_immutable or "immutability-policy" in holds,
        "legal_hold": "legal-hold" in holds,
    }
    if "immutable-versions" in holds:
        facts["immutable_versions"] = True
    return facts


async def observe_storage_role(ctx: StepContext) -> dict[str, Any]:
    """Return whether the new HSM's identity may write to the container, and passes its firewall.

    `writes` is None if that is not known, or if no identity is used.
    """
    identity = str(ctx.inputs.get("storage_identity") or "")
    write_ctx = writable(ctx)
    account = await backup_account(write_ctx)
    if write_ctx is not ctx:  # the HSM must also reach the account that it restores from
        source_account = await backup_account(ctx)
        if source_account and source_account.shuts_out:
            account = source_account
    # An approval is bound to these facts, so optional members are only added if they matter.
    account_facts: dict[str, Any] | None = None
    if account:
        account_facts = {"id": account.id, "shuts_out": account.shuts_out}
        if account.in_perimeter:
            account_facts["in_perimeter"] = True
    if write_ctx.inputs.get("storage_sas") or identity_facts(identity)["problems"]:
        if account is not None and (account.shuts_out or account.in_perimeter):
            return {"writes": None, "account": account_facts}
        return {"writes": None}
    url = str(write_ctx.inputs["container_url"]).rstrip("/")
    writes, _ = await try_read(_may_write(write_ctx, identity, url))
    return {"writes": writes, "account": account_facts}


async def _may_write(ctx: StepContext, identity: str, container_url: str) -> bool:
    principal = await ctx.cloud.subscription.principal_of(identity)
    if not principal:
        return False
    return await ctx.cloud.subscription.may_write_blobs(str(principal), container_url)


async def _identity_access(ctx: StepContext) -> dict[str, Any]:
    """Return the facts of the input `storage_identity`. If unreadable, it counts as existing."""
    facts = identity_facts(str(ctx.inputs.get("storage_identity") or ""))
    if facts["problems"]:
        return facts
    identity = facts["identity"]
    principal, unread = await try_read(ctx.cloud.subscription.principal_of(identity))
    return {**facts, "exists": principal is not None or bool(unread), "unread": unread}


def identity_facts(identity: str) -> dict[str, Any]:
    """Return an identity's facts, with a problem unless the id is of a user-assigned identity."""
    facts: dict[str, Any] = {"by": "identity", "identity": identity, "problems": []}
    if not identity:
        facts["problems"] = ["neither storage_identity nor storage_sas was given"]
    elif subscription_of_identity(identity) is None:
        facts["problems"] = [f"{identity} is not the id of a user-assigned identity"]
    return facts


FACTS: Final = (
    FactSpec(
        "storage-access",
        observe_storage_access,
        needs=Needs(("container_url",)),
        reads=("storage_identity", "storage_sas"),
    ),
    FactSpec(
        "storage-container",
        observe_container,
        needs=Needs(("container_url",)),
        reads=("storage_sas", "target_container_url"),
    ),
    FactSpec(
        "storage-role",
        observe_storage_role,
        needs=Needs(("container_url",)),
        reads=("storage_identity", "storage_sas", "target_container_url"),
    ),
)
