"""Warn a triage's approvers of repairs that also give access to a consumer which is left out."""

from collections.abc import Iterable, Iterator, Sequence

from drengine.common.azure_ids import is_among
from drengine.common.text import format_names
from drengine.estate.access.chain import AccessCause, GrantRole, Link
from drengine.estate.access.left_out import LeftOut
from drengine.estate.access.reading import ConsumerAccess, key_name
from drengine.estate.access.revocations import Revocation


def describe_regained_access(
    left_out: LeftOut, causes: Iterable[AccessCause], excluded: Sequence[ConsumerAccess]
) -> Iterator[str]:
    """Yield a sentence for each repair that a revoked or an excluded consumer shares."""
    for cause in (cause for cause in causes if cause.repair):
        names = [
            revocation.access.name
            for revocation in left_out.revocations
            if revocation.is_about(cause) or _shares_identity(cause, revocation, excluded)
        ]
        if names:
            yield f"this undoes the intended revocation of {format_names(names)}: {cause.text}"
        names = [name for name in left_out.excluded if _may_share(cause, name, excluded)]
        if names:
            subject = f"although left out, {format_names(names)}"
            yield f"{subject} may regain access by the repair of this: {cause.text}"


def _shares_identity(
    cause: AccessCause, revocation: Revocation, left_out: Iterable[ConsumerAccess]
) -> bool:
    """Whether a repair grants a role to the identity that a revoked consumer has now."""
    named = (
        access for access in left_out if access.resource.id.lower() == revocation.access.consumer
    )
    principals = (access.principal.lower() for access in named)
    return isinstance(cause.repair, GrantRole) and cause.repair.principal.lower() in principals


def _may_share(cause: AccessCause, name: str, excluded: Iterable[ConsumerAccess]) -> bool:
    """Whether a repair may serve a consumer. That can't be ruled out for an unread one."""
    named = [access for access in excluded if is_among(access.resource.id, [name])]
    if not named or any(access.unread for access in named) or cause.link is Link.NETWORK:
        return True
    if isinstance(cause.repair, GrantRole):
        return cause.repair.principal.lower() in (access.principal.lower() for access in named)
    keys = (key_name(uri).lower() for access in named for uri in access.needed_keys)
    return cause.subject.partition("/")[0].lower() in keys
