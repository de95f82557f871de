"""Mark a list of an instance's databases for which Azure has refused the inaccessible ones' list.

The ordinary list has each database's status, so a recovery can continue with it. But it has no
reasons, and may omit an inaccessible database, so it proves nothing before a destructive step.
"""

from collections.abc import Iterable, Sequence

from drengine.common.errors import AzureError
from drengine.estate.azure_resources import Database


class PartialListing(list[Database]):
    """Databases from the ordinary list alone. `refusal` is the error of the other list."""

    def __init__(self, databases: Iterable[Database], refusal: AzureError) -> None:
        super().__init__(databases)
        self.refusal = refusal


def find_refusal(databases: Sequence[Database]) -> AzureError | None:
    """Return why the result of `sql.databases` or `sql.inaccessible` may be incomplete, if so."""
    return databases.refusal if isinstance(databases, PartialListing) else None


def require_complete(databases: Sequence[Database]) -> Sequence[Database]:
    """Return a result of `sql.databases` or `sql.inaccessible` on which a loss may be decided.

    Raises:
        AzureError: Azure has refused the list of inaccessible databases.
    """
    if refusal := find_refusal(databases):
        raise refusal
    return databases


def describe_unchecked(instance: str, databases: Sequence[Database]) -> str:
    """Return a clause on what a listing of an instance doesn't show; empty if it is complete."""
    refusal = find_refusal(databases)
    if refusal is None:
        return ""
    return (
        f"it wasn't checked whether {instance} has further inaccessible databases, because Azure"
        f" refused their list ({refusal.service_code or refusal.status})"
    )
