"""What happens in the lab without drengine: changes by other teams, and losses."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from support.lab_keys import ask_arm_as, ask_hsm

from campaigns.estates.incidents import estate
from campaigns.estates.incidents.story import Story
from campaigns.estates.teams import Teams
from campaigns.estates.truth import Truth, read_truth
from drengine.drills.timekeeper import SteppedClock
from drengine.lab import commands
from drengine.lab.clock import LabHomeClock
from drengine.lab.consumers import disk_sets
from drengine.lab.hsm import roles
from drengine.lab.spec import MAIN, STANDBY
from drengine.lab.sql import state as sql
from drengine.lab.store import Store, Tx

MINUTE_MS = 60_000
_DAY_MS = 24 * 60 * MINUTE_MS
_SQL_VERSION = "api-version=2023-08-01"


class Azure:
    """The lab of one story."""

    def __init__(self, story: Story, home: Path, stack: ExitStack) -> None:
        self.home, self.spec, self.settings = (
            home,
            estate.estate_of(story),
            estate.settings_of(story),
        )
        self._story = story
        stack.callback(lambda: (home / "identity.json").exists() and commands.down(home))
        self.lab = commands.up(
            home, estate=self.spec, speed=0, settings=self.settings, ends_with_caller=True
        )
        self.clock = SteppedClock(self.lab)
        subscriptions = [MAIN, STANDBY, *(one.name for one in self.spec.subscriptions)]
        self.teams = Teams(home, subscriptions)
        if "standby" in story:
            commands.disaster(home, "standby-apart")

    def truth(self) -> Truth:
        return read_truth(self.home)

    def serving_hsm(self) -> str:
        """Return the HSM whose keys most running consumers use."""
        users = [user for user in self.truth().users if not user.is_stopped]
        users = [user for user in users if user.has_key] or users
        hsms = Counter(hsm for user in users for hsm, _, _ in user.needs)
        return hsms.most_common(1)[0][0] if hsms else self.spec.source_hsm

    def wait(self, minutes: int) -> None:
        self.clock.move(self.clock.now_ms() + minutes * MINUTE_MS)

    def skip_days(self, days: int) -> None:
        """Let days pass. Instances check their keys only in the first hour, to save time."""
        until_ms = self.clock.now_ms() + days * _DAY_MS
        self.wait(minutes=60)
        LabHomeClock(self.home / "clock.json").set(now_ms=until_ms)
        self.wait(minutes=1)

    def rotate_key(self) -> None:
        """Create a new version, to which managed instances then switch by themselves."""
        path = f"keys/{estate.TDE}/create"
        ask_hsm(self.home, self.spec.source_hsm, "POST", path, {"kty": "RSA-HSM"})
        with self._changing() as tx:
            for key, instance in list(tx.find(sql.INSTANCES)):
                instance["protector"]["auto_rotation"] = True
                sql.store(tx, key, instance | {"rotation_check_ms": 0})
        self.wait(minutes=30)

    def add_instance(self) -> None:
        place = "workloads" if "subscriptions" in self._story else MAIN
        commands.disaster(self.home, "instance-added", f"{place}/{estate.TO_ADD}")

    def stop_instance(self) -> None:
        self._post(f"{self._instance(estate.TO_STOP)['id']}/stop")
        self.wait(minutes=10)

    def remove_disks(self) -> None:
        """Delete a disk encryption set. As in Azure, its role on the HSM stays behind."""
        with self._changing() as tx:
            for key, document in list(tx.find(disk_sets.KIND)):
                if document["name"] == estate.TO_REMOVE:
                    tx.delete(disk_sets.KIND, key)

    def force_failover(self) -> None:
        secondary = self._instance(estate.SECONDARY)
        provider = secondary["id"].partition("/managedInstances/")[0]
        group = (
            f"{provider}/locations/{secondary['location']}/instanceFailoverGroups/{estate.GROUP}"
        )
        self._post(f"{group}/forceFailoverAllowDataLoss")
        self.wait(minutes=1)

    def lose(self, loss: str) -> None:
        """Let one of `story.LOSSES` strike the HSM that serves."""
        hsm = self.serving_hsm()
        if loss == "region-lost":
            commands.disaster(self.home, loss)
        elif loss == "key-disabled":
            self._disable_key(hsm)
        elif loss == "access-revoked":
            self._revoke_roles(hsm)
        else:
            commands.disaster(self.home, f"hsm-{loss}", hsm)

    def _disable_key(self, hsm: str) -> None:
        users = (user for user in self.truth().users if user.has_key and not user.is_stopped)
        in_use = {version for user in users for version in user.needs if version[0] == hsm}
        name = self._story.chance("disabled key").choice(sorted({key for _, key, _ in in_use}))
        for _, key, version in in_use:
            if key == name:
                disabled = {"attributes": {"enabled": False}}
                ask_hsm(self.home, hsm, "PATCH", f"keys/{key}/{version}", disabled)

    def _revoke_roles(self, hsm: str) -> None:
        principals = {user.principal for user in self.truth().users}
        with self._changing() as tx:
            for key, assignment in list(roles.assignments(tx, hsm)):
                if assignment["principal"] in principals:
                    tx.delete(roles.ASSIGNMENT, key)

    def _instance(self, name: str) -> sql.Doc:
        with self._changing() as tx:
            return next(doc for _, doc in tx.find(sql.INSTANCES) if doc["name"] == name)

    def _post(self, path: str) -> None:
        ask_arm_as(self.home, self.teams.principal, "POST", f"{path}?{_SQL_VERSION}")

    @contextmanager
    def _changing(self) -> Iterator[Tx]:
        with closing(Store(self.home / "lab.db", self.clock.now_ms)) as store:
            store.history_ms = self.settings["graph_lag"] * 1000
            with store.transaction() as tx:
                yield tx
