"""What happens in the lab without drengine: changes by other teams, and losses."""

import shlex
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

from support.lab_keys import ask_arm_as, ask_hsm, make_key

from campaigns.estates.incidents import estate
from campaigns.estates.incidents.backups import SoundBackup, read_domain, read_sound_backups
from campaigns.estates.incidents.story import Story
from campaigns.estates.teams import Teams
from campaigns.estates.truth import Truth, Version, read_truth
from drengine.drills.timekeeper import SteppedClock
from drengine.estate.hsm.roles import CRYPTO_AUDITOR
from drengine.lab import commands
from drengine.lab.arm import network
from drengine.lab.arm import resource as hsms
from drengine.lab.arm import roles as azure_roles
from drengine.lab.blob.domain import ARM_ACCOUNTS, write_blob
from drengine.lab.clock import LabHomeClock
from drengine.lab.consumers import disk_sets
from drengine.lab.hsm import operations, roles
from drengine.lab.hsm.domain import new_domain
from drengine.lab.hsm.network import LAYOUT, RESOURCE, ZONES, linked_zone
from drengine.lab.settings import Settings
from drengine.lab.spec import MAIN, EstateSpec
from drengine.lab.sql import state as sql
from drengine.lab.store import Store, Tx

MINUTE_MS = 60_000
_DAY_MS = 24 * 60 * MINUTE_MS
_SQL_VERSION = "api-version=2023-08-01"
FORMER_ADMINISTRATOR = "0f0f0f0f-0000-4000-8000-000000000001"
NEW_AUDITOR = "0f0f0f0f-0000-4000-8000-000000000002"


class Azure:
    """The lab of one story.

    Attributes:
        domain: the estate's security domain.
        neighbor_hsm: the name of another HSM, of which only files are left.
    """

    def __init__(
        self,
        story: Story,
        home: Path,
        stack: ExitStack,
        spec: EstateSpec | None = None,
        **settings: object,
    ) -> None:
        self.home, self.spec, self.settings = (
            home,
            spec or estate.estate_of(story),
            estate.settings_of(story) | settings,
        )
        self._story = story
        stack.callback(lambda: (home / "identity.json").exists() and commands.down(home))
        self.lab = commands.up(
            home, estate=self.spec, speed=0, settings=self.settings, ends_with_caller=True
        )
        self.clock = SteppedClock(self.lab)
        self.teams = Teams(home, estate.list_subscriptions(self.spec))
        self.is_region_lost = False
        self.domain = read_domain(home, self.spec.source_hsm)
        self.neighbor_hsm = f"{self.spec.source_hsm}-dev"
        self.container_url, self.second_container_url = (
            f"https://{account}.blob.core.windows.net/{self.spec.container}"
            for account in (self.spec.storage_account, self.spec.second_storage_account)
        )
        if "roles-changed" in story:
            self._assign(self.spec.source_hsm, FORMER_ADMINISTRATOR, roles.ADMINISTRATOR)
        if "standby" in story:
            commands.disaster(home, "standby-apart")

    def truth(self) -> Truth:
        return read_truth(self.home)

    def list_backups(self) -> list[SoundBackup]:
        return read_sound_backups(self.home, self.domain)

    def serving_hsm(self) -> str:
        """Return the HSM whose keys most running consumers use."""
        users = [user for user in self.truth().users if not user.is_stopped]
        users = [user for user in users if user.has_key] or users
        hsms = Counter(hsm for user in users for hsm, _, _ in user.needs)
        return hsms.most_common(1)[0][0] if hsms else self.spec.source_hsm

    def list_hsms(self) -> dict[str, str]:
        """Return the resource id of each HSM that exists, by its name."""
        with self._changing() as tx:
            resources = [document["resource"] for _, document in tx.find(hsms.HSM)]
        return {resource["name"]: resource["id"] for resource in resources}

    def describe_disconnected_endpoints(self) -> list[dict[str, str]]:
        """Return what the network team knows of each, by the placeholders of printed commands."""
        with self._changing() as tx:
            endpoints = [
                endpoint
                for endpoint in network.all_endpoints(tx)
                if "Disconnected" in str(network.render_endpoint_properties(tx, endpoint))
            ]
            zones = [
                doc["id"] for _, doc in tx.find(RESOURCE) if doc["type"].endswith("privateDnsZones")
            ]
        zone_by_group = {zone.split("/")[4]: zone for zone in zones}  # each hub has its own
        return [
            {
                "OLD_ID": endpoint["id"],
                "SUBSCRIPTION": endpoint["id"].split("/")[2],
                "GROUP": endpoint["id"].split("/")[4],
                "NAME": endpoint["name"],
                "REGION": endpoint["location"],
                "SUBNET_ID": endpoint["properties"]["subnet"]["id"],
                "TAGS": shlex.join(map("=".join, (endpoint.get("tags") or {}).items())) or "''",
                "ZONE_ID": zone_by_group.get(endpoint["id"].split("/")[4], zones[0]),
            }
            for endpoint in endpoints
        ]

    def describe_operators_network(self) -> dict[str, str]:
        """Return what the network team knows of it, by the placeholders of printed commands."""
        with self._changing() as tx:
            layout = tx.get(*LAYOUT) or {}
            if not (vnet := layout.get("network")):
                return {}
            zone = linked_zone(tx, vnet, ZONES["managedhsm.azure.net"])
        return {
            "SUBSCRIPTION": layout["subscription"],
            "GROUP": vnet.split("/")[4],
            "REGION": layout["region"],
            "SUBNET_ID": f"{vnet}/subnets/endpoints",
            "ZONE_ID": str(zone),
        }

    def add_job_identity(self, local_role: Mapping[str, Any]) -> dict[str, str]:
        """Create an identity with the daily job's documented roles; return its sign-in."""
        job = Teams(self.home, estate.list_subscriptions(self.spec), ["Reader"])
        blob_roles = {
            self.spec.storage_account: "Storage Blob Data Reader",
            self.spec.second_storage_account: "Storage Blob Data Contributor",
        }
        with self._changing() as tx:
            for _, account in list(tx.find(ARM_ACCOUNTS)):
                if account["name"] in blob_roles:
                    azure_roles.assign(
                        tx, blob_roles[account["name"]], job.principal, account["id"]
                    )
        path = f"providers/Microsoft.Authorization/roleDefinitions/{local_role['name']}"
        permissions = [{"dataActions": local_role["dataActions"]}]
        properties = {"roleName": local_role["roleName"], "permissions": permissions}
        # After a recovery without a kit, other HSMs are left over, and some can't be used.
        for hsm in [self.serving_hsm()] if "no-kit" in self._story else self.list_hsms():
            ask_hsm(self.home, hsm, "PUT", path, {"properties": properties})
            self._assign(hsm, job.principal, local_role["name"])
            if "standby" in self._story:
                self._assign(hsm, job.principal, CRYPTO_AUDITOR)
        return job.sign_in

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

    def create_key(self, name: str = estate.CREATED_LATER) -> tuple[str, str]:
        """Let an application create a key on the production HSM; return key and version."""
        key_id = make_key(self.home, self.serving_hsm(), name)
        return name, key_id.rpartition("/")[2]

    def back_up(self) -> None:
        """Take a backup, as the nightly job of a team without a kit does."""
        storage = {"storageResourceUri": self.container_url, "useManagedIdentity": True}
        ask_hsm(self.home, self.spec.source_hsm, "POST", "backup", storage)
        self.wait(minutes=2)

    def add_useless_backups(self) -> None:
        """Write the beginning of a backup, and a whole one of an HSM with a similar name."""
        spec, now_ms = self.spec, self.clock.now_ms()
        own, foreign = (
            operations.folder_name(hsm, now_ms, Settings())
            for hsm in (spec.source_hsm, self.neighbor_hsm)
        )
        with self._changing() as tx:
            contents = operations.snapshot(tx, spec.source_hsm)
            sealed = operations.seal_backup(
                contents, new_domain(), hsm=self.neighbor_hsm, created_ms=now_ms
            )
            blobs = {f"{foreign}/{name}": data for name, data in sealed.items()}
            blobs[f"{own}/keys-0000.bin"] = bytes(500)
            for name, data in blobs.items():
                write_blob(tx, spec.storage_account, spec.container, name, data)

    def interrupt_key_briefly(self) -> None:
        """Disable a key until the databases notice, and enable it within the auto-heal window."""
        versions = self._choose_key_in_use(self.spec.source_hsm)
        self._set_enabled(versions, is_enabled=False)
        self.wait(minutes=12)
        self._set_enabled(versions, is_enabled=True)
        self.wait(minutes=60)

    def delete_key(self, name: str = estate.UNUSED) -> None:
        ask_hsm(self.home, self.spec.source_hsm, "DELETE", f"keys/{name}")

    def change_roles(self) -> None:
        self._revoke_roles(self.spec.source_hsm, {FORMER_ADMINISTRATOR})
        self._assign(self.spec.source_hsm, NEW_AUDITOR, CRYPTO_AUDITOR)

    def add_instance(self) -> None:
        place = "workloads" if "subscriptions" in self._story else MAIN
        commands.disaster(self.home, "instance-added", f"{place}/{estate.TO_ADD}")

    def stop_instance(self) -> None:
        self._post(f"{self._instance(estate.TO_STOP)['id']}/stop")
        self.wait(minutes=10)

    def start_instance(self) -> None:
        self._post(f"{self._instance(estate.TO_STOP)['id']}/start")
        self.wait(minutes=30)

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
            self.is_region_lost = True
        elif loss == "purged" and "pipeline" in self._story:
            kinds = ("hsm-replaced", "hsm-replaced-no-roles", "hsm-replaced-inactive")
            commands.disaster(self.home, self._story.chance("pipeline").choice(kinds), hsm)
        elif loss == "key-disabled":
            self._set_enabled(self._choose_key_in_use(hsm), is_enabled=False)
        elif loss == "access-revoked":
            self._revoke_roles(hsm, {user.principal for user in self.truth().users})
        else:
            commands.disaster(self.home, f"hsm-{loss}", hsm)

    def end_outage(self) -> None:
        commands.disaster(self.home, "region-back")
        self.is_region_lost = False

    def _choose_key_in_use(self, hsm: str) -> list[Version]:
        users = (user for user in self.truth().users if user.has_key and not user.is_stopped)
        in_use = {version for user in users for version in user.needs if version[0] == hsm}
        name = self._story.chance("disabled key").choice(sorted({key for _, key, _ in in_use}))
        return [version for version in in_use if version[1] == name]

    def _set_enabled(self, versions: list[Version], *, is_enabled: bool) -> None:
        body = {"attributes": {"enabled": is_enabled}}
        for hsm, key, version in versions:
            ask_hsm(self.home, hsm, "PATCH", f"keys/{key}/{version}", body)

    def _assign(self, hsm: str, principal: str, role: str) -> None:
        with self._changing() as tx:
            roles.assign(tx, hsm, principal_id=principal, definition=role, immediate=True)

    def _revoke_roles(self, hsm: str, principals: set[str]) -> None:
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
