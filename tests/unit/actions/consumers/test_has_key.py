"""The reader gets from Azure what decides whether a consumer has its key."""

import asyncio
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.access_readings import GROUP
from support.fake_reads import context
from support.key_states import state_of

from drengine.actions.consumers.has_key import KeyStateReader
from drengine.actions.consumers.remedy import find_remedy
from drengine.azure.consumers import parse_graph_row
from drengine.common.addresses import NamedKeyStore
from drengine.common.errors import AzureError, NotAuthorized
from drengine.estate.access.verdict import VerdictReason
from drengine.estate.azure_resources import (
    Consumer,
    Database,
    Instance,
    KeyIdentity,
    KeyVersion,
    Protector,
    RoleAssignment,
)
from drengine.estate.consumers.kinds import (
    AKS_CLUSTER,
    COSMOS_ACCOUNT,
    DISK_SET,
    MANAGED_INSTANCE,
    MYSQL_SERVER,
    POSTGRES_SERVER,
    SQL_SERVER,
    STORAGE_ACCOUNT,
)
from drengine.estate.hsm.roles import CRYPTO_AUDITOR, CRYPTO_SERVICE_USER, find_key_operations

HOST = "target.managedhsm.azure.net"
KEY = f"https://{HOST}/keys/data"
DISKS = Consumer("/disks", DISK_SET, "disks", "rg", "westeurope", "s", f"{KEY}/1", ("own",))
INSTANCE = Instance("/mi", "mi", "rg", "westeurope", "Ready", "GP", "", ("own",))
FORBIDDEN = NotAuthorized("reading it answered 403", status=403, service_code="AuthorizationFailed")
CLOSED = {"defaultAction": "Deny", "bypass": "None"}


def role(principal: str, scope: str = "/keys/data", kind: str = CRYPTO_SERVICE_USER) -> Any:
    return RoleAssignment(principal, scope, kind, principal)


def version(name: str, *, enabled: bool = True) -> KeyVersion:
    return KeyVersion("data", name, f"{KEY}/{name}", "RSA-HSM", (), enabled, created=int(name))


@dataclass
class Azure:
    """One consumer and the target HSM. A read whose name is in `errors` fails."""

    consumer: Consumer | None = DISKS
    keys: list[KeyVersion] = field(default_factory=lambda: [version("1")])
    roles: list[RoleAssignment] = field(default_factory=lambda: [role("own")])
    hsm: dict[str, Any] = field(default_factory=dict)
    inventory: dict[str, Any] = field(default_factory=dict)
    operations: tuple[str, ...] = ("wrapKey", "unwrapKey")
    statuses: tuple[str, ...] = ()
    errors: dict[str, AzureError] = field(default_factory=dict)
    reads: list[str] = field(default_factory=list)

    def _respond(self, name: str, value: Any) -> Any:
        self.reads.append(name)
        if name in self.errors:
            raise self.errors[name]
        return value

    async def read(self, _: Consumer) -> Any:
        return self._respond("read", self.consumer)

    async def get(self, _: str) -> Any:
        return INSTANCE if self.consumer else None

    async def protector(self, _: str) -> Any:
        return self._respond("protector", Protector("row", "AzureKeyVault", f"{KEY}/1", "", False))

    async def databases(self, _: str) -> Any:
        rows = [Database(f"db{place}", status) for place, status in enumerate(self.statuses)]
        return self._respond("databases", rows)

    inaccessible = databases

    async def version(self, _: str, name: str) -> KeyVersion:
        return replace(version(name), key_ops=self.operations)

    async def purge_date(self, _: str) -> None:
        raise FORBIDDEN

    async def versions(self, _: str) -> Any:
        return self._respond("versions", self.keys)

    async def role_assignments(self, *keys: str) -> Any:
        scopes = ("/", "/keys", *(f"/keys/{key}" for key in keys))
        return self._respond("roles", [role for role in self.roles if role.scope in scopes])

    async def key_operations(self) -> Any:
        operations = {"wraps": {"wrap", "unwrap"}, "reads": set(), "signs": {"sign"}}
        operations |= {"unwraps": {"unwrap"}, "encrypts": {"encrypt", "decrypt"}}
        return self._respond("definitions", operations)

    async def all(self) -> Any:
        usual = {"network": {}, "public_access": "Enabled", "regions": (), "private_endpoints": ()}
        usual |= {"id": f"{GROUP}/target", "activation_status": "Active", "tags": {}}
        return [SimpleNamespace(name="target", location="westeurope", **usual | self.hsm)]

    def reader(self) -> KeyStateReader:
        cloud = SimpleNamespace(sql=self, consumers=self, hsms=self, hsm=lambda _: self)
        ctx = context(cloud, inventory=self.inventory)
        return KeyStateReader.of_step(ctx, no_groups=frozenset({"neighbour"}))

    def cause(self, known: Consumer | None = None) -> VerdictReason:
        return asyncio.run(self.reader().read_consumer(known or self.consumer or DISKS)).reason


@pytest.mark.parametrize(
    ("azure", "cause"),
    [
        (Azure(), VerdictReason.PROVED),
        (Azure(None), VerdictReason.GONE),
        (Azure(operations=("wrapKey",)), VerdictReason.KEY_UNUSABLE),
        (Azure(replace(DISKS, identity=KeyIdentity(""))), VerdictReason.NO_IDENTITY),
        (Azure(replace(DISKS, key_uri=KEY.replace("target", "source"))), VerdictReason.ON_LOST_HSM),
        (Azure(replace(DISKS, key_uri=f"https://{HOST}")), VerdictReason.KEY_NOT_PROVED),
        (Azure(replace(DISKS, principals=())), VerdictReason.ROLE_NOT_PROVED),
        (Azure(replace(DISKS, principals=("chosen", "own"))), VerdictReason.NO_ROLE),
        (Azure(keys=[version("2")]), VerdictReason.KEY_UNUSABLE),
        (Azure(keys=[version("1", enabled=False), version("2")]), VerdictReason.KEY_UNUSABLE),
        (Azure(roles=[role("own", "/")]), VerdictReason.PROVED),
        (Azure(roles=[role("own", "/keys/other"), role("neighbour")]), VerdictReason.NO_ROLE),
        (Azure(roles=[role("own", kind=CRYPTO_AUDITOR)]), VerdictReason.NO_ROLE),
        (Azure(roles=[role("perhaps-a-group")]), VerdictReason.ROLE_NOT_PROVED),
        (Azure(roles=[role("own", kind="wraps")]), VerdictReason.PROVED),
        (Azure(roles=[role("own", kind="reads")]), VerdictReason.NO_ROLE),
        (Azure(roles=[role("own", kind="signs")]), VerdictReason.NO_ROLE),
        (Azure(roles=[role("own", kind="unwraps")]), VerdictReason.NO_ROLE),
        (Azure(replace(DISKS, location="northeurope")), VerdictReason.NO_REGION),
        (
            Azure(replace(DISKS, location="north"), hsm={"regions": ("north",)}),
            VerdictReason.PROVED,
        ),
        (Azure(replace(DISKS, location="northeurope", type=STORAGE_ACCOUNT)), VerdictReason.PROVED),
        (Azure(hsm={"network": CLOSED, "private_endpoints": ("/pe",)}), VerdictReason.FIREWALL),
        (
            Azure(hsm={"network": {"bypass": "None"}, "public_access": "Disabled"}),
            VerdictReason.FIREWALL,
        ),
        (Azure(hsm={"network": {**CLOSED, "bypass": "AzureServices"}}), VerdictReason.PROVED),
        (Azure(hsm={"network": {**CLOSED, "defaultAction": "Allow"}}), VerdictReason.PROVED),
        (
            Azure(roles=[role("own", kind="wraps")], errors={"definitions": FORBIDDEN}),
            VerdictReason.ROLE_NOT_PROVED,
        ),
        (Azure(errors={"read": FORBIDDEN}), VerdictReason.NO_PERMISSION),
        (Azure(errors={"read": AzureError("down", status=500)}), VerdictReason.UNREADABLE),
        (Azure(errors={"versions": FORBIDDEN}), VerdictReason.KEY_NOT_PROVED),
        (Azure(errors={"roles": FORBIDDEN}), VerdictReason.ROLE_NOT_PROVED),
    ],
)
def test_a_disk_encryption_set_needs_the_address_the_key_version_and_its_role(azure, cause):
    assert azure.cause() is cause


@pytest.mark.parametrize(
    ("used", "cause"), [("", VerdictReason.PROVED), (f"{KEY}/1", VerdictReason.KEY_UNUSABLE)]
)
def test_an_account_that_follows_the_newest_version_needs_the_one_that_it_reports(used, cause):
    account = replace(DISKS, type=STORAGE_ACCOUNT, key_uri=KEY, used_uri=used)
    assert Azure(account, keys=[version("2")]).cause() is cause


@pytest.mark.parametrize(
    ("status", "cause"),
    [("Inaccessible", VerdictReason.INACCESSIBLE), ("Paused", VerdictReason.HEALTHY)],
)
def test_a_sql_server_is_judged_by_its_databases(status, cause):
    server = replace(DISKS, type=SQL_SERVER)
    assert Azure(server, statuses=("Online", status), errors={"roles": FORBIDDEN}).cause() is cause


@pytest.mark.parametrize("kind", [SQL_SERVER, MANAGED_INSTANCE])
def test_sql_lacks_a_disabled_key_or_a_removed_role_before_a_database_is_inaccessible(kind):
    consumer = replace(DISKS, type=kind)
    assert Azure(consumer, keys=[version("1", enabled=False)]).cause() is VerdictReason.KEY_UNUSABLE
    assert Azure(consumer, roles=[]).cause() is VerdictReason.NO_ROLE


@pytest.mark.parametrize(
    ("is_older_enabled", "cause"),
    [(True, VerdictReason.HEALTHY), (False, VerdictReason.KEY_UNUSABLE)],
)
def test_a_sql_server_of_unknown_key_version_is_not_assumed_to_use_an_enabled_one(
    is_older_enabled, cause
):
    keys = [version("1", enabled=is_older_enabled), version("2", enabled=False)]
    azure = Azure(replace(DISKS, type=SQL_SERVER, key_uri=KEY), keys=keys)
    state = asyncio.run(azure.reader().read_consumer(azure.consumer))
    assert state.reason is cause


def test_the_roles_on_a_key_are_listed_under_the_name_that_the_hsm_shows():
    keys = [replace(version("1"), name="Data")]
    assert Azure(keys=keys, roles=[role("own", "/keys/Data")]).cause() is VerdictReason.PROVED


def test_an_hsm_that_cannot_be_read_from_here_does_not_put_a_healthy_instance_in_doubt():
    reader = Azure(errors={"versions": AzureError("no route")}).reader()
    assert asyncio.run(reader.read_instance(INSTANCE)).reason is VerdictReason.HEALTHY
    assert reader.errors == []


def remedy_command(azure: Azure) -> str:
    state = asyncio.run(azure.reader().read_consumer(azure.consumer))
    hsm = NamedKeyStore("target", "managedhsm.azure.net")
    return find_remedy(azure.consumer, state, hsm, "s").command


@pytest.mark.parametrize(
    ("key_uri", "used_uri", "enabled"),
    [(f"{KEY}/1", "", "1"), (KEY, f"{KEY}/1", "1"), (KEY, "", "2")],
)
def test_the_remedy_for_a_disabled_key_enables_the_version_in_use(key_uri, used_uri, enabled):
    account = replace(DISKS, type=STORAGE_ACCOUNT, key_uri=key_uri, used_uri=used_uri)
    azure = Azure(account, keys=[version("1", enabled=False), version("2", enabled=False)])
    assert remedy_command(azure) == (
        f"az keyvault key set-attributes --hsm-name target -n data --version {enabled}"
        " --enabled true"
    )


def test_an_instance_is_revalidated_without_writing_its_protector():
    azure = Azure(replace(DISKS, id="/mi", type=MANAGED_INSTANCE), roles=[], statuses=("Down",))
    assert remedy_command(azure).partition(" && ")[2] == (
        "az rest --method post --url"
        " '/mi/reevaluateInaccessibleDatabaseState?api-version=2025-01-01'"
    )


@pytest.mark.parametrize("roles", [[], [role("perhaps-a-group")]])
def test_a_sql_server_gets_its_role_back_before_it_is_revalidated(roles):
    azure = Azure(replace(DISKS, type=SQL_SERVER), statuses=("Inaccessible",), roles=roles)
    grant, revalidate = remedy_command(azure).split(" && ")
    assert grant.startswith("az keyvault role assignment create --hsm-name target")
    assert revalidate.startswith("az sql server tde-key revalidate")


@pytest.mark.parametrize(
    ("state", "cause"),
    [
        ("Ready", VerdictReason.PROVED),
        ("Inaccessible", VerdictReason.INACCESSIBLE),
        ("Stopped", VerdictReason.STOPPED),
    ],
)
def test_a_flexible_server_is_judged_by_the_state_that_azure_shows(state, cause):
    row = {
        "id": "/pg",
        "type": POSTGRES_SERVER,
        "name": "pg",
        "resourceGroup": "rg",
        "subscriptionId": "s",
        "identity": {"principalId": "own"},
        "properties": {"state": state, "dataEncryption": {"primaryKeyURI": f"{KEY}/1"}},
    }
    server = parse_graph_row(row, HOST)
    assert Azure(server).cause(server) is cause


def test_a_row_of_resource_graph_counts_only_if_the_direct_read_fails():
    row = found(POSTGRES_SERVER, dataEncryption={"primaryKeyURI": f"{KEY}/1"})
    disabled = [version("1", enabled=False)]
    assert Azure(None, disabled).cause(row) is VerdictReason.GONE
    assert (
        Azure(None, disabled, errors={"read": FORBIDDEN}).cause(row) is VerdictReason.KEY_UNUSABLE
    )


def found(kind: str, **properties: Any) -> Consumer:
    """Return a resource without an identity, as a search shows it."""
    place = {"id": "/it", "name": "it", "resourceGroup": "rg", "subscriptionId": "s"}
    return parse_graph_row({**place, "type": kind, "properties": properties}, HOST)


@pytest.mark.parametrize(
    ("status", "principal", "cause"),
    [
        (
            "Access to your account is currently revoked because",
            "cosmos",
            VerdictReason.INACCESSIBLE,
        ),
        (
            "Access to the configured customer managed key confirmed.",
            "cosmos",
            VerdictReason.PROVED,
        ),
        ("", "cosmos", VerdictReason.ROLE_NOT_PROVED),
        ("", "neighbour", VerdictReason.NO_ROLE),
    ],
)
def test_a_cosmos_account_with_the_shared_identity_is_judged_by_its_status(
    status, principal, cause
):
    properties = {"defaultIdentity": "FirstPartyIdentity", "customerManagedKeyStatus": status}
    account = found(COSMOS_ACCOUNT, keyVaultKeyUri=KEY, **properties)
    assert Azure(account, roles=[role(principal)]).cause(account) is cause


def test_an_availability_test_is_no_consumer():
    probe = found("microsoft.insights/webtests", RequestUrl=f"https://{HOST}/")
    assert not asyncio.run(Azure().reader().read_consumer(probe)).is_counted


def test_a_cluster_may_encrypt_through_a_private_endpoint():
    cluster, roles = replace(DISKS, type=AKS_CLUSTER), [role("own", kind="encrypts")]
    private = {"network": CLOSED, "private_endpoints": ("/pe",)}
    assert Azure(cluster, roles=roles, hsm=private).cause() is VerdictReason.PROVED
    assert (
        Azure(cluster, roles=roles, hsm={"network": CLOSED}).cause()
        is VerdictReason.ACCESS_NOT_PROVED
    )


@pytest.mark.parametrize(
    ("before", "cause"),
    [
        (["group"], VerdictReason.PROVED),
        (["group", "removed-group"], VerdictReason.ROLE_NOT_PROVED),
        (["group", "own"], VerdictReason.ROLE_NOT_PROVED),
        (["neighbour"], VerdictReason.ROLE_NOT_PROVED),
    ],
)
def test_a_role_through_a_group_is_shown_by_the_assignments_from_before_the_loss(before, cause):
    inventory = {"consumers": [DISKS.to_json()], "roles": [role(name).to_json() for name in before]}
    assert Azure(roles=[role("group")], inventory=inventory).cause() is cause


@pytest.mark.parametrize(
    ("principal", "cause"),
    [("deleted-identity", VerdictReason.MENTION), ("own", VerdictReason.PROVED)],
)
def test_only_its_own_role_shows_that_a_resource_which_names_a_key_has_it(principal, cause):
    workflow, roles = replace(DISKS, type="microsoft.logic/workflows"), [role(principal)]
    inventory = {"consumers": [workflow.to_json()], "roles": [roles[0].to_json()]}
    assert Azure(workflow, roles=roles, inventory=inventory).cause() is cause


@pytest.mark.parametrize(
    ("state", "cause"),
    [("Succeeded", VerdictReason.PROVED), ("Failed", VerdictReason.ROLE_NOT_PROVED)],
)
def test_a_switch_that_azure_accepted_shows_a_role_through_a_group(state, cause):
    planned = replace(DISKS, key_uri=DISKS.key_uri.replace("target", "source"))
    assert Azure(replace(DISKS, state=state), roles=[role("group")]).cause(planned) is cause


def test_data_actions_are_matched_with_their_wildcards():
    prefix = "Microsoft.KeyVault/managedHsm/keys/"
    assert find_key_operations([f"{prefix}unwrap/action", f"{prefix}read/action"]) == {"unwrap"}
    assert find_key_operations([f"{prefix}*"]) >= {"wrap", "unwrap"}


@pytest.mark.parametrize(
    ("kind", "cause", "words"),
    [
        (DISK_SET, VerdictReason.NO_REGION, "drengine explain mhsm-failback"),
        (DISK_SET, VerdictReason.FIREWALL, "--bypass AzureServices"),
        (MYSQL_SERVER, VerdictReason.INACCESSIBLE, "portal"),
        (COSMOS_ACCOUNT, VerdictReason.INACCESSIBLE, "customerManagedKeyStatus"),
    ],
)
def test_the_remedy_names_what_removes_the_cause(kind, cause, words):
    hsm = NamedKeyStore("target", "managedhsm.azure.net")
    remedy = find_remedy(replace(DISKS, type=kind), state_of(cause, ""), hsm, "s")
    assert words in f"{remedy.advice}: {remedy.command}"


def test_an_instance_lacks_its_key_unless_its_inaccessible_databases_await_reseeding():
    reader = Azure(statuses=("Inaccessible",)).reader()
    assert asyncio.run(reader.read_instance(INSTANCE)).reason is VerdictReason.INACCESSIBLE
    assert asyncio.run(reader.read_instance(INSTANCE, "", {"db0"}.__contains__)).has_key


def test_an_instance_can_be_read_by_its_id():
    known = replace(DISKS, type=MANAGED_INSTANCE)
    assert (Azure().cause(known), Azure(None).cause(known)) == (
        VerdictReason.HEALTHY,
        VerdictReason.GONE,
    )


def test_a_stopped_instance_that_cannot_be_read_does_not_count():
    reader = Azure(errors={"protector": AzureError("stopped", status=409)}).reader()
    assert not asyncio.run(reader.read_instance(replace(INSTANCE, state="Stopped"))).is_counted


def test_a_key_and_its_roles_are_read_once_for_all_its_consumers():
    azure = Azure()
    reader = azure.reader()

    async def read_three() -> None:
        await asyncio.gather(*(reader.read_consumer(DISKS) for _ in range(3)))

    asyncio.run(read_three())
    assert (azure.reads.count("versions"), azure.reads.count("roles")) == (1, 1)


def test_a_server_without_its_key_and_its_role_gets_both_before_it_is_revalidated():
    server = replace(DISKS, type=SQL_SERVER)
    azure = Azure(server, keys=[version("1", enabled=False)], roles=[], statuses=("Inaccessible",))
    commands = [line.split()[1:3] for line in remedy_command(azure).split(" && ")]
    assert commands == [["keyvault", "key"], ["keyvault", "role"], ["sql", "server"]]


@pytest.mark.parametrize(
    ("had_role", "cause"), [(False, VerdictReason.MENTION), (True, VerdictReason.NO_ROLE)]
)
def test_a_resource_of_an_unknown_type_lacks_its_key_only_if_it_has_lost_a_role(had_role, cause):
    app = replace(DISKS, type="microsoft.logic/workflows", identity=KeyIdentity(principal="own"))
    roles = [{"principal": "own", "scope": "/keys/data", "role": CRYPTO_SERVICE_USER}]
    inventory = {"consumers": [app.to_json()], "roles": roles if had_role else []}
    assert Azure(app, roles=[], inventory=inventory).cause() is cause


def test_a_resource_of_an_unknown_type_counts_if_its_key_is_unread_or_its_identity_is_new():
    app = replace(DISKS, type="microsoft.synapse/workspaces", identity=KeyIdentity(principal="own"))
    assert (
        Azure(app, roles=[], errors={"versions": FORBIDDEN}).cause() is VerdictReason.KEY_NOT_PROVED
    )
    renewed = replace(app, principals=("new",), identity=KeyIdentity(principal="new"))
    roles = [{"principal": "own", "scope": "/keys/data", "role": CRYPTO_SERVICE_USER}]
    inventory = {"consumers": [app.to_json()], "roles": roles}
    assert Azure(renewed, inventory=inventory).cause() is not VerdictReason.MENTION


@pytest.mark.parametrize(
    "facts",
    [
        {"roles": [], "errors": {"versions": FORBIDDEN}},
        {"roles": [], "keys": [version("1", enabled=False)]},
        {"errors": {"roles": FORBIDDEN}},
    ],
    ids=["its key is unread", "its key is disabled", "the roles are unread"],
)
def test_no_remedy_grants_a_role_to_a_resource_that_may_only_name_the_key(facts):
    app = replace(DISKS, type="microsoft.logic/workflows", identity=KeyIdentity(principal="own"))
    assert "role assignment create" not in remedy_command(Azure(app, **facts))


def test_a_sql_server_on_a_cached_key_lacks_it_behind_a_closed_firewall():
    azure = Azure(replace(DISKS, type=SQL_SERVER), statuses=("Online",), hsm={"network": CLOSED})
    assert azure.cause() is VerdictReason.FIREWALL


def test_an_unread_key_does_not_hide_that_the_identity_has_no_role_of_its_own():
    azure = Azure(roles=[role("perhaps-a-group")], errors={"versions": FORBIDDEN})
    assert azure.cause() is VerdictReason.ROLE_NOT_PROVED


@pytest.mark.parametrize("errors", [{}, {"versions": FORBIDDEN}])
def test_an_inaccessible_server_whose_key_is_unread_may_need_more_than_a_revalidation(errors):
    azure = Azure(replace(DISKS, type=SQL_SERVER), statuses=("Inaccessible",), errors=errors)
    state = asyncio.run(azure.reader().read_consumer(azure.consumer))
    assert ("couldn't be checked" in state.text) is bool(errors)


@pytest.mark.parametrize("kind", [SQL_SERVER, MANAGED_INSTANCE])
def test_unread_databases_do_not_hide_a_disabled_key(kind):
    azure = Azure(replace(DISKS, type=kind), errors={"databases": FORBIDDEN})
    assert azure.cause() is VerdictReason.NO_PERMISSION
    azure.keys = [version("1", enabled=False)]
    assert azure.cause() is VerdictReason.KEY_UNUSABLE


@pytest.mark.parametrize("unread", [(), ("versions",), ("roles",)])
def test_a_state_says_when_only_its_databases_show_the_key(unread):
    reader = Azure(errors=dict.fromkeys(unread, FORBIDDEN)).reader()
    state = asyncio.run(reader.read_instance(INSTANCE))
    assert (state.has_key, state.rests_on_databases) == (True, bool(unread))
