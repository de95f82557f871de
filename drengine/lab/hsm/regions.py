"""An HSM in more than one region: the serving region, replication lag, and outages.

The global name is served by the region that is nearest to the caller and up; a regional
name (`uksouth.NAME.managedhsm.azure.net`) by its region only. Keys and role assignments
written in one region reach the others after the replication lag; until then the other regions
see the previous state. Security domain, settings and the phase of an HSM have no lag.
"""

from collections.abc import Iterator
from typing import Any, Final

from drengine.lab.azure_regions import region_key
from drengine.lab.http_messages import LabFault
from drengine.lab.settings import Settings
from drengine.lab.store import Tx

OUTAGE: Final = "lab.outage"
"""The regions that are down, each with the start of its outage and the `PARTS` that are `back`."""
SQL_PART: Final = "sql"
HSM_PART: Final = "hsm"
VAULT_PART: Final = "vault"
OTHER_PART: Final = "other"
PARTS: Final = (SQL_PART, HSM_PART, VAULT_PART, OTHER_PART)
"""The services of a region that can fail and return separately."""
LAG: Final = "hsm.lag"
"""Recent writes by kind and key of a document: the writing region and the previous states."""
REPLICATED: Final = frozenset({"hsm.key", "hsm.deletedkey", "hsm.role", "hsm.roledefinition"})
_ZONE: Final = ".managedhsm.azure.net"


def split_host(host: str) -> tuple[str, str]:
    """Return the HSM's name and the region of a host name, empty for the global name."""
    region, _, name = host.removesuffix(_ZONE).rpartition(".")
    return name, region


def is_down(tx: Tx, region: str, part: str = OTHER_PART) -> bool:
    """Return whether one of the `PARTS` of a region is down at the moment."""
    outage = tx.get(OUTAGE, region_key(region))
    return outage is not None and part not in outage.get("back", ())


def require_up(tx: Tx, region: str | None, part: str = OTHER_PART) -> None:
    """Raise a 503 if a region is given, and that part of it is down."""
    if region and is_down(tx, region, part):
        raise LabFault(503, "ServiceUnavailable", f"The region '{region}' is not available.")


def regions_of(hsm: dict[str, Any]) -> list[str]:
    """Return the regions of an HSM, the primary first."""
    return [hsm["location"], *hsm.get("regions", ())]


def serving_region(tx: Tx, host: str, caller_region: str = "") -> str | None:
    """Return the region that handles requests to a host name; None if no region can.

    A regional name is served only by its region. The global name is served by the caller's region
    if the HSM is there and it is up, otherwise by the first region that is up. For the global name
    of an HSM that doesn't exist, return an empty string.
    """
    name, region = split_host(host)
    hsm = tx.get("hsm", name)
    if hsm is None:
        return "" if not region else None
    candidates = regions_of(hsm)
    if region:
        candidates = [candidate for candidate in candidates if candidate == region]
    elif caller_region in candidates:
        candidates = [
            caller_region,
            *(candidate for candidate in candidates if candidate != caller_region),
        ]
    available = [candidate for candidate in candidates if not is_down(tx, candidate, HSM_PART)]
    return available[0] if available else None


def writing_region(tx: Tx, hsm: dict[str, Any]) -> str:
    """Return the region in which an HSM's jobs write: the first that is up, else the primary."""
    available = [region for region in regions_of(hsm) if not is_down(tx, region, HSM_PART)]
    return str(available[0] if available else hsm["location"])


class RegionTx(Tx):
    """A transaction as one region sees it: other regions' writes arrive after the lag."""

    def __init__(self, inner: Tx, region: str, lag_ms: int) -> None:
        super().__init__(inner._sql, inner.now_ms)  # noqa: SLF001 - the same connection
        self._inner = inner
        self._region = region
        self._lag_ms = lag_ms

    def get(self, kind: str, key: str) -> dict[str, Any] | None:
        """Return a document as this region sees it, without writes that haven't replicated yet."""
        if kind in REPLICATED:
            pending_write = self._first_pending_write(self._inner.get(LAG, f"{kind} {key}"))
            if pending_write is not None:
                before: dict[str, Any] | None = pending_write["before"]
                return before
        return self._inner.get(kind, key)

    def put(self, kind: str, key: str, doc: dict[str, Any]) -> None:
        """Write the document in this region, and record the state that the others still see."""
        self._record_write(kind, key)
        self._inner.put(kind, key, doc)

    def delete(self, kind: str, key: str) -> bool:
        """Remove the document in this region, and record the state that the others still see."""
        self._record_write(kind, key)
        return self._inner.delete(kind, key)

    def find(
        self, kind: str, prefix: str = "", *, after: str = "", limit: int = -1, having: str = ""
    ) -> Iterator[tuple[str, dict[str, Any]]]:
        """Yield the documents as this region knows them, ordered by key."""
        lagging_documents = self._lagging_documents(kind, prefix) if kind in REPLICATED else {}
        if not lagging_documents:
            yield from self._inner.find(kind, prefix, after=after, limit=limit, having=having)
            return
        documents = {**dict(self._inner.find(kind, prefix)), **lagging_documents}
        existing = [(key, doc) for key, doc in sorted(documents.items()) if doc is not None]
        page = [(key, doc) for key, doc in existing if key > after]
        yield from page if limit < 0 else page[:limit]

    def schedule(self, job: str, payload: dict[str, Any], due_ms: int) -> int:
        """Schedule a job; jobs are the same in every region."""
        return self._inner.schedule(job, payload, due_ms)

    def _lagging_documents(self, kind: str, prefix: str) -> dict[str, dict[str, Any] | None]:
        """Return the earlier state of each document that has a write on its way to this region.

        The state is None for a document that didn't exist before that write.
        """
        kind_prefix = f"{kind} "
        documents = {}
        for key, lag_record in self._inner.find(LAG, f"{kind_prefix}{prefix}"):
            pending_write = self._first_pending_write(lag_record)
            if pending_write is not None:
                documents[key.removeprefix(kind_prefix)] = pending_write["before"]
        return documents

    def _first_pending_write(self, lag_record: dict[str, Any] | None) -> dict[str, Any] | None:
        """Return the oldest write that hasn't reached this region yet, None if all have."""
        if lag_record is None or lag_record["region"] == self._region:
            return None
        replicated_until_ms = self.now_ms - self._lag_ms
        history = lag_record["history"]
        return next((write for write in history if write["at_ms"] > replicated_until_ms), None)

    def _record_write(self, kind: str, key: str) -> None:
        """Save a replicated document's state before a write, for other regions during the lag."""
        if kind not in REPLICATED:
            return
        lag_key = f"{kind} {key}"
        lag_record = self._inner.get(LAG, lag_key) or {"history": []}
        replicated_until_ms = self.now_ms - self._lag_ms
        pending_writes = [
            write for write in lag_record["history"] if write["at_ms"] > replicated_until_ms
        ]
        pending_writes.append({"at_ms": self.now_ms, "before": self._inner.get(kind, key)})
        self._inner.put(LAG, lag_key, {"region": self._region, "history": pending_writes})


def region_view(tx: Tx, hsm: dict[str, Any], region: str, settings: Settings) -> Tx:
    """Return a transaction in which other regions' writes appear only after the replication lag.

    For an HSM with only one region, return `tx` itself.
    """
    if not hsm.get("regions"):
        return tx
    return RegionTx(tx, region, int(settings.replication_lag * 1000))
