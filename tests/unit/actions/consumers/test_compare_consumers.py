"""After a recovery, each consumer and each setting counts only if it was read as right."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, target

from drengine.actions.consumers.find import LIST_MANUAL_SWITCHES, discover_consumers
from drengine.actions.follow_up.restore_resources import KINDS
from drengine.actions.inventory.read_settings import read_settings
from drengine.actions.key_use.key_users import gap_task
from drengine.common.errors import AzureError, NotAuthorized
from drengine.estate.azure_resources import Consumer, Database, KeyVersion, RoleAssignment
from drengine.estate.consumers.key_users import KeyUsers, ListedResource
from drengine.estate.consumers.kinds import DISK_SET, SQL_SERVER, STORAGE_ACCOUNT
from drengine.estate.hsm.roles import CRYPTO_SERVICE_USER
from drengine.estate.recovery.missing_resources import Change, Next

OLD, NEW, OTHER = (f"https://{n}.managedhsm.azure.net/keys/k/v" for n in ("source", "target", "x"))
COSMOS = "microsoft.documentdb/databaseaccounts"
ARM = "AllowKeyManagementOperationsThroughARM"


def consumer(name: str, kind: str, kid: str = OLD, location: str = "northeurope") -> Consumer:
    place = f"/subscriptions/s/resourceGroups/rg/providers/{kind}/{name}"
    return Consumer(place, kind, name, "rg", location, "s", kid, ("p",))


class Tenant:
    """Consumers as they are now, and the settings of the HSM that serves."""

    def __init__(self, *now: Consumer) -> None:
        self.now = {one.id: one for one in now}
        self.consumers = self.sql = self.hsms = self
        self.unread: tuple[str, ...] = ()
        self.linked: list[str] = []
        self.status = "Online"
        self.with_role = ["p"]
        self.error: AzureError | None = None
        self.values: dict[str, str] | AzureError = {}
        self.sent: list[tuple[str, str]] = []

    async def subscriptions(self) -> list[str]:
        return ["s"]

    async def using(self, host: str, *_: Any) -> KeyUsers:
        found = tuple(one for one in self.now.values() if host in one.key_uri)
        listed = tuple(
            ListedResource(seen.id, seen.name, seen.key_uri, seen.principals)
            for seen in self.now.values()
        )
        return KeyUsers(found, ("s",), self.unread, resources=listed)

    async def instances(self, _: str) -> list[Any]:
        return []

    async def all(self) -> list[Any]:
        return [target(activation_status="Active")]

    async def read(self, one: Consumer) -> Consumer | None:
        if self.error:
            raise self.error
        return self.now.get(one.id)

    async def databases(self, _: str) -> list[Database]:
        return [Database("shop", self.status)]

    async def key_names(self) -> list[str]:
        return ["k"]

    async def version(self, *_: str) -> None:
        """Leave the operations unread."""

    async def versions(self, _: str) -> list[KeyVersion]:
        return [KeyVersion("k", "v", NEW, "RSA-HSM", (), enabled=True)]

    async def role_assignments(self, *_: str) -> list[RoleAssignment]:
        return [RoleAssignment(name, "/", CRYPTO_SERVICE_USER, name) for name in self.with_role]

    async def keys(self, _: str) -> list[Any]:
        return [SimpleNamespace(uri=uri) for uri in self.linked]

    def hsm(self, uri: str) -> Any:
        assert uri.startswith("https://target.")
        return self

    async def settings(self) -> dict[str, str]:
        if isinstance(self.values, AzureError):
            raise self.values
        return self.values

    async def put_setting(self, name: str, value: str) -> None:
        self.sent.append((name, value))

    start_auto_rotation = put_setting


def compared(kind: str, tenant: Tenant, *recorded: Consumer, **more: Any) -> list[Change]:
    inventory = {"consumers": [one.to_json() for one in recorded], **more.pop("inventory", {})}
    ctx = context(tenant, inventory=inventory, **more)
    return list(asyncio.run(KINDS[kind].compare(ctx)))  # type: ignore[arg-type]


def send(kind: str, tenant: Tenant, change: Change) -> None:
    request: Any = {"id": change.id, "body": change.body}
    asyncio.run(KINDS[kind].send(context(tenant), request))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("kind", "now", "expected", "why"),
    [
        (DISK_SET, NEW, Next.NOTHING, ""),
        (DISK_SET, OLD, Next.PUT, ""),
        (STORAGE_ACCOUNT, OTHER, Next.PEOPLE, f"it uses {OTHER} now"),
        (STORAGE_ACCOUNT, None, Next.PEOPLE, "it no longer exists"),
        (COSMOS, NEW, Next.NOTHING, ""),
        (COSMOS, OLD, Next.PEOPLE, "after a loss: no ("),
        (COSMOS, OTHER, Next.PEOPLE, "the search doesn't show it among the consumers of target"),
    ],
)
def test_a_recorded_consumer_is_right_only_with_a_key_of_the_serving_hsm(kind, now, expected, why):
    tenant = Tenant(consumer("one", kind, now)) if now else Tenant()

    (change,) = compared("consumers", tenant, consumer("one", kind))

    assert (change.next, change.why[: len(why) or None]) == (expected, why)


def test_a_consumer_that_only_the_search_knows_has_its_command_and_permission():
    disks = consumer("disks", DISK_SET)

    (change,) = compared("consumers", Tenant(disks))

    assert change.commands[0].startswith("az disk-encryption-set update -g rg ")
    assert change.commands[0].endswith(f"-n disks --key-url {NEW}")
    assert change.permissions == ((disks.id, "Microsoft.Compute/diskEncryptionSets/write"),)


def test_disks_in_another_region_and_a_failed_search_are_left_to_people():
    tenant = Tenant(consumer("far", DISK_SET, location="westeurope"))
    tenant.unread = ("Resource Graph answered 403",)

    far, gap = compared("consumers", tenant)

    assert (far.next, gap.next) == (Next.PEOPLE, Next.PEOPLE)
    assert far.why.startswith("it needs an HSM in westeurope")
    assert gap.why == "not searched: Resource Graph answered 403"
    assert gap.task == gap_task("Resource Graph answered 403")


def test_disks_in_a_region_that_can_be_added_get_the_command_that_plans_that():
    (far,) = compared("consumers", Tenant(consumer("far", DISK_SET, location="uksouth")))

    assert far.commands[0].startswith("drengine plan mhsm-region-extend ")
    assert "--input region=uksouth" in far.commands[0]


def test_a_scope_that_the_plan_could_not_search_has_the_task_that_a_later_search_leaves():
    gap = "Resource Graph answered 403"
    ctx = context(None)
    ctx = replace(ctx, plan={**ctx.plan, "consumers": {"people": [], "unread": [gap]}})
    outputs = asyncio.run(LIST_MANUAL_SWITCHES.verify(ctx)).outputs
    assert outputs["work_left"] == [gap_task(gap, "its subject").sentence]


def test_after_an_undelete_nothing_is_switched():
    both = consumer("disks", DISK_SET, NEW), consumer("orders", COSMOS, NEW)

    found = compared("consumers", Tenant(*both), *both, inputs={"source_hsm": "target"})

    assert [one.next for one in found] == [Next.NOTHING] * 2


def test_a_server_that_is_inaccessible_after_a_late_undelete_is_revalidated():
    server = consumer("srv", SQL_SERVER, NEW)
    tenant = Tenant(server)
    tenant.status = "Inaccessible"

    (change,) = compared("consumers", tenant, server, inputs={"source_hsm": "target"})

    assert change.next is Next.PUT
    assert change.commands == ("az sql server tde-key revalidate -g rg --subscription s -s srv",)
    assert [action.split("/")[-2] for _, action in change.permissions] == ["revalidate"]


@pytest.mark.parametrize("with_role", [[], ["perhaps-a-group"]])
def test_the_right_address_is_not_enough_without_a_role_that_is_known(with_role):
    disks = consumer("disks", DISK_SET, NEW)
    tenant = Tenant(disks)
    tenant.with_role = with_role

    (change,) = compared("consumers", tenant, disks)

    assert change.next is Next.PEOPLE
    assert change.commands[0].startswith("az keyvault role assignment create --hsm-name target")


def test_a_consumer_that_the_operator_may_not_read_is_reported_as_a_missing_permission():
    tenant = Tenant(consumer("disks", DISK_SET))
    tenant.error = NotAuthorized(
        "reading disks answered 403", status=403, service_code="AuthorizationFailed"
    )

    (change,) = compared("consumers", tenant)

    assert (change.next, "permission" in change.why) == (Next.PEOPLE, True)


@pytest.mark.parametrize(("region", "expected"), [("westeurope", Next.LATER), ("x", Next.PEOPLE)])
def test_disks_wait_for_their_region_if_the_run_adds_it(region, expected):
    tenant = Tenant(consumer("far", DISK_SET, location="westeurope"))

    (change,) = compared("consumers", tenant, plan={"second_region": {"region": region}})

    assert change.next is expected


@pytest.mark.parametrize(("region", "expected"), [("uksouth", Next.LATER), ("", Next.PEOPLE)])
def test_disks_with_the_right_address_wait_only_for_their_region(region, expected):
    disks = consumer("disks", DISK_SET, NEW, "uksouth")

    (change,) = compared(
        "consumers", Tenant(disks), disks, plan={"second_region": {"region": region}}
    )

    assert (change.next, change.permissions) == (expected, ())
    assert NEW not in " ".join(change.commands)


def test_the_commands_that_switch_a_server_end_with_its_revalidation():
    (change,) = compared("consumers", Tenant(consumer("srv", SQL_SERVER)))

    last = " && ".join(change.commands).split(" && ")[-1]

    assert last == "az sql server tde-key revalidate -g rg -s srv"


def test_a_server_with_a_protector_elsewhere_needs_only_its_older_keys():
    tenant, recorded = Tenant(consumer("srv", SQL_SERVER, OTHER)), consumer("srv", SQL_SERVER)

    (lacking,) = compared("consumers", tenant, recorded)
    tenant.linked = [OLD, NEW]
    (linked,) = compared("consumers", tenant, recorded)

    assert (lacking.next, linked.next) == (Next.PUT, Next.NOTHING)
    assert lacking.commands == (
        f"az sql server key create -g rg --subscription s -s srv --kid {NEW}",
    )


def test_only_the_consumers_that_the_gate_lists_are_switched():
    listed, other = consumer("listed", DISK_SET), consumer("other", DISK_SET)

    def switched(*by_run: Consumer) -> list[str]:
        changes = {"by_run": [{"kind": "consumers", "id": one.id} for one in by_run]}
        values = {"hsm": "source", "target": "target", "changes": changes}
        plan = asyncio.run(discover_consumers(context(Tenant(listed, other), values=values)))
        return [one["name"] for one in plan["switched"]]

    assert (switched(listed), switched()) == (["listed"], [])


@pytest.mark.parametrize(
    ("now", "rotates", "expected"),
    [
        (OLD, True, Next.LATER),
        (NEW, False, Next.PUT),
        (NEW, True, Next.NOTHING),
        (OTHER, False, Next.PEOPLE),
    ],
)
def test_a_server_rotates_again_only_after_its_switch(now, rotates, expected):
    server, fixed = consumer("srv", SQL_SERVER), consumer("fixed", SQL_SERVER)
    tenant = Tenant(replace(server, key_uri=now, auto_rotation=rotates), fixed)

    (change,) = compared("server-rotation", tenant, replace(server, auto_rotation=True), fixed)

    assert change.next is expected
    if expected is Next.PUT:
        send("server-rotation", tenant, change)
        assert tenant.sent == [(server.id, "target_k_v")]


@pytest.mark.parametrize(
    ("recorded", "now", "expected"),
    [
        ("true", {ARM: "false"}, Next.PUT),
        ("true", {ARM: "true"}, Next.NOTHING),
        ("false", {ARM: "false"}, Next.NOTHING),
        ("false", {ARM: "true"}, Next.PEOPLE),
        ("true", {}, Next.PEOPLE),
        ("true", NotAuthorized("403"), Next.PEOPLE),
    ],
)
def test_a_setting_is_changed_only_from_its_default(recorded, now, expected):
    tenant = Tenant()
    tenant.values = now

    (change,) = compared("hsm-settings", tenant, inventory={"hsm_settings": {ARM: recorded}})
    send("hsm-settings", tenant, change)

    assert (change.next, tenant.sent) == (expected, [(ARM, recorded)])
    assert change.commands == (
        f"az keyvault setting update --hsm-name target -n {ARM} --value {recorded}",
    )


@pytest.mark.parametrize("given", [None, ["true"], {"../keys/k": "true"}, {ARM: {"a": 1}}])
def test_unrecorded_or_malformed_settings_change_nothing(given):
    assert compared("hsm-settings", Tenant(), inventory={"hsm_settings": given}) == []


@pytest.mark.parametrize(("error", "lines"), [(NotAuthorized("403"), 0), (AzureError("500"), 1)])
def test_unreadable_settings_fail_no_inventory(error, lines):
    tenant: Any = Tenant()
    tenant.values = error
    reported: dict[str, str] = {}

    assert asyncio.run(read_settings(tenant, reported)) is None
    assert len(reported) == lines


@pytest.mark.parametrize(("with_role", "expected"), [(["p"], [Next.PEOPLE]), ([], [])])
def test_disks_with_a_role_here_and_an_unknown_hsm_keep_the_estate_unprotected(with_role, expected):
    tenant = Tenant(consumer("disks", DISK_SET, OTHER))
    tenant.with_role = with_role
    assert [change.next for change in compared("consumers", tenant)] == expected


@pytest.mark.parametrize(
    ("status", "expected"), [("Online", Next.NOTHING), ("Suspect", Next.PEOPLE)]
)
def test_a_switched_consumer_counts_although_no_inventory_records_it(status, expected):
    tenant = Tenant(consumer("shop", SQL_SERVER, NEW))
    tenant.status = status

    assert [change.next for change in compared("consumers", tenant)] == [expected]
