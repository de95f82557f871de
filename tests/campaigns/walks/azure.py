"""The lab of a walk, and what happens in it without drengine."""

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from support.lab_keys import ask_arm_as

from campaigns.walks.reads import Reads
from campaigns.walks.route import (
    AZURE_FAILS_OVER,
    FAILOVER,
    FAULTS_OF_READS,
    HSM,
    REPAIR,
    SEEDING_DATABASE,
    THROTTLED,
    THROTTLED_READS,
    UNTHROTTLED,
    Event,
    Route,
    estate_of,
)
from campaigns.walks.state import LabState, read_state
from drengine.common.errors import DrError
from drengine.drills.timekeeper import SteppedClock
from drengine.lab import commands
from drengine.lab.arm import resource as hsms
from drengine.lab.arm import vaults
from drengine.lab.hsm import keystore, regions, roles, vault_access
from drengine.lab.hsm import state as stores
from drengine.lab.sql import state as sql
from drengine.lab.store import Store, Tx, reading

_GRAPH_LAG_SECONDS = 60
_SETTINGS = {
    "omit": ("lost_region_lists", "omit"),
    "hang": ("lost_region_reads", "hang"),
    "catch-up": ("lost_region_replication", "CATCH_UP"),
}
_GRACE_MINUTES = 60
_FORCED = "forceFailoverAllowDataLoss"
_NO_CHANGE = (None, "entra.token", "lab.clock", "proxy.refused")
_REPAIRED_KINDS = (keystore.KEY, roles.ASSIGNMENT, vault_access.VAULT, vault_access.ASSIGNMENT)


class Azure:
    """A running lab whose clock moves only when the walk says so."""

    def __init__(self, route: Route, home: Path, stack: ExitStack) -> None:
        self.home, self.spec = home, estate_of(route)
        self.do_reads_hang = "hang" in route.traits
        settings: dict[str, object] = {"graph_lag": _GRAPH_LAG_SECONDS}
        settings |= dict(_SETTINGS[trait] for trait in route.traits if trait in _SETTINGS)
        stack.callback(lambda: (home / "identity.json").exists() and commands.down(home))
        self.lab = commands.up(
            home, estate=self.spec, speed=0, settings=settings, ends_with_caller=True
        )
        self.clock = SteppedClock(self.lab)
        with self._changing() as tx:
            self._healthy = {kind: dict(tx.find(kind)) for kind in _REPAIRED_KINDS}
        if "automatic" in route.traits:
            commands.disaster(home, "policy-automatic")
        if "seeding" in route.traits:
            commands.disaster(home, "database-seeding", SEEDING_DATABASE)

    def read_state(self, reader: str = "") -> LabState:
        """Return the state for an account; by default, the one that the lab was built with."""
        with reading(self.home / "lab.db", 2**62) as tx:  # a new role or link counts at once
            return read_state(tx, reader or self.lab["object_id"])

    def count_requests(self) -> int:
        with reading(self.home / "lab.db", 0) as tx:
            return max((call["seq"] for call in tx.last_calls(1)), default=0)

    def list_changes(self, after: int) -> list[str]:
        """Return what requests have changed since `count_requests` returned `after`."""
        calls = commands.log(self.home, after)
        changes = (call for call in calls if call["method"] and call["effect"] not in _NO_CHANGE)
        return [f"{call['effect']} {call['target']}" for call in changes]

    def list_reads(self, after: int, principal: str) -> Reads:
        return Reads.of_log(commands.log(self.home, after), principal)

    def has_forced_failover(self, after: int) -> bool:
        calls = (call for call in commands.log(self.home, after) if call["status"] < 300)
        return any(call["path"].endswith(f"/{_FORCED}") for call in calls)

    def wait(self, minutes: int) -> None:
        self.clock.move(self.clock.now_ms() + minutes * 60_000)

    def cause(self, event: Event) -> str:
        """Let an event happen; return why it couldn't, or nothing."""
        if event.kind == REPAIR:
            return self._repair(event.target)
        if event.kind == FAILOVER:
            return self._fail_over()
        if event.kind in (THROTTLED, UNTHROTTLED):
            self._throttle(event.target)
            return ""
        if event.kind == AZURE_FAILS_OVER:
            self.wait(_GRACE_MINUTES)
        try:
            commands.disaster(self.home, event.kind, event.target)
        except DrError as error:  # such as a key that is deleted already
            return error.message
        return ""

    def _throttle(self, target: str) -> None:
        """Fail these `THROTTLED_READS` from now on, and no others."""
        commands.clear_faults(self.home)
        reads, _, fault = target.partition(":")
        if reads:
            fault = fault or FAULTS_OF_READS[reads][0]
            rule = {"method": "GET|POST", "path": THROTTLED_READS[reads]}
            if fault.startswith("throttled"):
                rule["retry_after"] = "60"  # a shorter wait would be spent in real time
            commands.add_fault(self.home, name=fault, count=0, **rule)

    def _repair(self, store: str) -> str:
        """Undelete a store, and put back its keys and permissions. No database is revalidated."""
        if store in self.read_state().silent_stores:
            return f"{store} doesn't respond"
        stored = store if store == HSM else vaults.stored_name(store)
        with self._changing() as tx:
            hsms.recover(tx, store)
            if tx.delete(vaults.DELETED, store):
                stores.store(tx, {**(tx.get(stores.HSM, stored) or {}), "phase": stores.ACTIVE})
            for kind, documents in self._healthy.items():
                for key, document in documents.items():
                    place = f"{key} {document.get('scope', '')}".lower()
                    if key.startswith(f"{stored}/") or f"/vaults/{store}" in place:
                        tx.delete(keystore.DELETED_KEY, key)
                        tx.put(kind, key, document)
        return ""

    def _fail_over(self) -> str:
        """Make the secondary the primary; by force if the primary doesn't respond."""
        with self._changing() as tx:
            group = next((group for _, group in tx.find(sql.GROUPS)), None)
            if group is None:
                return "there is no failover group"
            primary, secondary = (
                sql.instance(tx, group[role]) for role in ("primary", "secondary")
            )
            is_forced = regions.is_down(tx, primary["location"], regions.SQL_PART)
        provider = secondary["id"].partition("/managedInstances/")[0]
        path = (
            f"{provider}/locations/{secondary['location']}/instanceFailoverGroups/{group['name']}"
        )
        action = _FORCED if is_forced else "failover"
        try:
            ask_arm_as(self.home, "", "POST", f"{path}/{action}?api-version=2023-08-01")
        except AssertionError as refusal:
            return str(refusal)
        return ""

    @contextmanager
    def _changing(self) -> Iterator[Tx]:
        with closing(Store(self.home / "lab.db", self.clock.now_ms)) as store:
            store.history_ms = _GRAPH_LAG_SECONDS * 1000
            with store.transaction() as tx:
                yield tx
