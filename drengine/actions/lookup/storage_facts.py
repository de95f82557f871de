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
    """Return what is read, or why it is not known.

    A person who may create an HSM need not be allowed to read what surrounds it, and a service that
    only warns must not hold up a recovery while it does not answer.
    """
    try:
        return await read, ""
    except AzureError as error:
        return None, error.message


async def observe_storage_access(ctx: StepContext) -> dict[str, Any]:
    """How the HSM reaches the container, and whether that will do.

    The SAS itself stays where it is; what it says of its rights and times does not. One that is
    made when it is needed is made and tried now, to see that it can be; its times are no facts,
    because the next process makes another. Its rights are the most that any use is given.
    """
    target = await storage_of(ctx)
    if is_minted(ctx):
        problems = [] if target.sas is None else await _refusals(ctx, target, target.sas)
        return {"by": "delegation", "rights": "".join(sorted(RIGHTS)), "problems": problems}
    if target.sas is None:
        return await _identity_access(ctx)
    facts = sas_facts(target.sas)
    problems = sas_problems(facts, RIGHTS, ctx.now_ms, _RECOVERY_MS)
    if not problems:
        problems = await _refusals(ctx, target, target.sas)
    return {"by": "sas", **facts, "problems": problems}


async def _refusals(ctx: StepContext, target: StorageTarget, sas: Secret) -> list[str]:
    """Try a SAS; say why the storage does not take it, and whether its account's policy may be why.

    A SAS that was given may be refused because of what is between this machine and the storage.
    """
    account, facts = await backup_account(ctx), sas_facts(sas)
    if account and not account.shared_keys and is_signed_by_account_key(sas):
        text = "it is signed with an account key, and the storage account doesn't allow shared key"
        return [f"{text} access (allowSharedKeyAccess is false)"]
    longest = account.sas_lasts_ms if account else None
    lasts = (facts["expires_ms"] or 0) - (facts["starts_ms"] or ctx.now_ms)
    is_long = longest is not None and lasts > longest
    refusal = await ctx.cloud.storage.refusal_of_sas(target, any_counts=is_minted(ctx) or is_long)
    if not refusal:
        return []
    if longest is not None and is_long:
        hours = f"{longest / HOUR_MS:g} hours, and this one is for {lasts / HOUR_MS:g}"
        return [f"the storage account takes no SAS for more than {hours}: {refusal}"]
    what = "a SAS that your sign-in makes" if is_minted(ctx) else "its signature"
    return [f"the storage does not take {what}: {refusal}"]


async def backup_account(ctx: StepContext) -> StorageAccount | None:
    """Return the account of the container; None where it is of no subscription that is read."""
    name = account_of(str(ctx.inputs["container_url"]))
    account, _ = await try_read(ctx.cloud.subscription.storage_account(name))
    return account


async def observe_container(ctx: StepContext) -> dict[str, Any]:
    """Can anything be backed up to the container?"""
    ctx = writable(ctx)
    url, account = str(ctx.inputs["container_url"]).rstrip("/"), await backup_account(ctx)
    try:
        holds = await ctx.cloud.storage.holds(url)
    except AzureError as error:
        if not await is_shut_out(ctx.cloud, url, error):
            raise
        holds = ()
    if is_secondary(url):
        return {"read_only": url}
    by_account = account is not None and account.immutable
    return {
        "immutable": by_account or "immutability-policy" in holds,
        "legal_hold": "legal-hold" in holds,
        **({"immutable_versions": True} if "immutable-versions" in holds else {}),
    }


async def observe_storage_role(ctx: StepContext) -> dict[str, Any]:
    """May the identity of the new HSM write to the container, and does the firewall let it in?"""
    identity = str(ctx.inputs.get("storage_identity") or "")
    source, ctx = ctx, writable(ctx)
    account = await backup_account(ctx)
    if source is not ctx and (read := await backup_account(source)) and read.shuts_out:
        account = read
    # an approval is bound to these facts: a part is only added where it tells something
    inside = {"in_perimeter": True} if account and account.in_perimeter else {}
    shown = {"id": account.id, "shuts_out": account.shuts_out, **inside} if account else None
    if ctx.inputs.get("storage_sas") or identity_facts(identity)["problems"]:
        is_closed = account is not None and (account.shuts_out or account.in_perimeter)
        return {"writes": None, **({"account": shown} if is_closed else {})}
    url = str(ctx.inputs["container_url"]).rstrip("/")
    writes, _ = await try_read(_may_write(ctx, identity, url))
    return {"writes": writes, "account": shown}


async def _may_write(ctx: StepContext, identity: str, container_url: str) -> bool:
    principal = await ctx.cloud.subscription.principal_of(identity)
    return bool(principal) and await ctx.cloud.subscription.may_write_blobs(
        str(principal), container_url
    )


async def _identity_access(ctx: StepContext) -> dict[str, Any]:
    """Return the facts of an identity, and whether it exists."""
    facts = identity_facts(str(ctx.inputs.get("storage_identity") or ""))
    if facts["problems"]:
        return facts
    identity = facts["identity"]
    principal, unread = await try_read(ctx.cloud.subscription.principal_of(identity))
    return {**facts, "exists": principal is not None or bool(unread), "unread": unread}


def identity_facts(identity: str) -> dict[str, Any]:
    """Say whether an id is one of a user-assigned identity, in any subscription."""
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
