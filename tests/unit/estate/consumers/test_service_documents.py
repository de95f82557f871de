"""Azure's own shapes of each service go through the readers and the diagnosis, key by key."""

from dataclasses import dataclass, field, replace
from itertools import product
from types import SimpleNamespace

import pytest
from support import service_documents as docs
from support.access_readings import NOW, healthy
from support.service_documents import GEO_HOST, GEO_KEY, MAIN_HOST, MYSQL, POSTGRES, SHAPES
from support.tenant_readings import WHERE, tenant_of
from support.vault_readings import DELETED, VAULT

from drengine.actions.access.read_access import describe_instance
from drengine.actions.access.read_vault import read_vault_consumers
from drengine.actions.vault_repair.diagnose_vault import has_auto_heal_deadline
from drengine.actions.vault_repair.plan_vault_repairs import find_approved, plan_repairs
from drengine.azure.consumers import (
    ArmConsumers,
    parse_consumer,
    parse_encryption_scope,
    parse_graph_row,
)
from drengine.azure.sql import parse_instance
from drengine.common.addresses import NamedKeyStore
from drengine.common.errors import AzureError
from drengine.estate.access.chain import CauseKind, Link, LinkState
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.reading import AccessReading, KeyRead, key_name
from drengine.estate.access.vault_reading import VaultRead, VaultResource
from drengine.estate.access.vault_unread import advise_on_unread_links
from drengine.estate.access.verdict import KeyStatus
from drengine.estate.azure_resources import KeyVersion
from drengine.estate.consumers.kinds import KINDS, as_consumer
from drengine.present.outages import list_outages
from drengine.present.reading import KeyUser, list_idle_keys, with_spare_keys
from drengine.protect.scan.findings import Level, list_findings
from drengine.runs.status.auto_heal import outage_summary

POLICY = {"keys": ["get", "list", "unwrapKey", "wrapKey"]}
THROTTLED = AzureError("429", status=429, transient=True)
NAMESPACES = (docs.EVENT_HUBS, docs.SERVICE_BUS)


@dataclass
class Tenant:
    """One resource, and the vaults `kv` and `geo`, in which its identities have a policy.

    Attributes:
        direct: what a direct read returns or raises, if that isn't `row`.
        identities: a principal -> what the read of its identity returns or raises instead.
        versions: `VAULT/KEY` -> how that key differs from a usable one.
    """

    row: dict
    direct: object = "the row"
    policies: dict = field(default_factory=lambda: {"kv": ["own"], "geo": ["geo"]})
    identities: dict = field(default_factory=dict)
    versions: dict = field(default_factory=dict)
    databases: object = ()

    def search(self):
        """Return the consumer as the search of a scan does."""
        match self.row["type"]:
            case docs.INSTANCE:
                return describe_instance(parse_instance(self.row), docs.MAIN_KEY)
            case docs.SCOPE:
                return parse_encryption_scope(SHAPES["account"].row, self.row)
            case docs.SERVER | docs.DISK_SET | docs.ACCOUNT:
                return parse_consumer(self.row, self.row["properties"].get("keyId", ""))
        return parse_graph_row(self.row, "azure.net")

    async def read(self, host=MAIN_HOST, known=None):
        """Return a vault's reading: that of a scan, or with `known` that of a run."""

        def respond(response):
            if isinstance(response, Exception):
                raise response
            return response

        async def find(*_, absent):
            assert "SubscriptionNotFound" not in absent
            return respond(self.row if self.direct == "the row" else self.direct)

        async def principal_of(identity):
            name = identity.rpartition("/")[2]
            return respond(self.identities.get(name, name))

        async def databases(_):
            return respond(self.databases)

        consumers = ArmConsumers(SimpleNamespace(find=find), None)
        cloud = SimpleNamespace(
            consumers=SimpleNamespace(read=consumers.read, databases=databases),
            sql=SimpleNamespace(inaccessible=databases),
            subscription=SimpleNamespace(principal_of=principal_of),
        )
        name, _, suffix = host.partition(".")
        found = [known or self.search()]
        accesses = await read_vault_consumers(cloud, WHERE, found, is_current=known is None)
        accesses = [access.in_store(NamedKeyStore(name, suffix)) for access in accesses]
        uris = [uri for access in accesses for uri in access.keys_to_read]
        policies = dict.fromkeys(self.policies[name], POLICY)
        vault = VaultResource(VAULT, name, "westeurope", docs.TENANT, policies=policies)
        return AccessReading(
            *(name, host, 1000 * NOW),
            consumers=tuple(accesses),
            keys=tuple(self._read_key(host, uri) for uri in uris),
            non_groups=("own", "geo", "system", "another"),
            vault=VaultRead(vault),
        )

    def _read_key(self, host, uri):
        name = key_name(uri)
        kid = f"https://{host}/keys/{name}/{docs.VERSION}"
        version = KeyVersion(name, docs.VERSION, kid, "RSA", (), enabled=True)
        version = replace(version, **self.versions.get(f"{host.partition('.')[0]}/{name}", {}))
        return KeyRead(uri, None, version, version, operations=("wrapKey", "unwrapKey"))


def of_shape(name, **changes):
    return Tenant(SHAPES[name].row, SHAPES[name].direct or "the row", **changes)


def verdict_of(reading):
    (chain,) = diagnose(reading).chains
    return chain.verdict


def list_grants(reading):
    changes = plan_repairs(reading, diagnose(reading))["changes"]
    return [change.get("vault_policy") or change.get("vault_grant") for change in changes]


def list_ids(level, *readings):
    findings = list_findings(tenant_of(*readings))
    return {row.id for row in findings if row.level is level and row.rule != "no-purge-protection"}


def test_every_row_with_key_use_has_a_shape():
    rows = {name for name, kind in KINDS.items() if kind.key_use}
    assert {shape.row["type"].lower() for shape in SHAPES.values()} == rows


@pytest.mark.parametrize("name", SHAPES)
async def test_a_healthy_resource_works(name):
    assert verdict_of(await of_shape(name).read()).status is KeyStatus.WORKING


@pytest.mark.parametrize("name", SHAPES)
async def test_only_the_identity_that_uses_the_key_gets_its_policy_back(name):
    reading = await of_shape(name, policies={"kv": ["system", "another", "geo"]}).read()
    assert verdict_of(reading).lacks_key
    assert list_grants(reading) == ["own"]


@pytest.mark.parametrize("name", SHAPES)
@pytest.mark.parametrize("failing", ["direct", "databases", "identities"])
@pytest.mark.parametrize("is_enabled", [True, False])
async def test_a_failed_read_hides_no_disabled_key_and_invents_no_outage(name, failing, is_enabled):
    tenant = of_shape(name, versions={"kv/tde": {"enabled": is_enabled}})
    setattr(tenant, failing, {"own": THROTTLED} if failing == "identities" else THROTTLED)
    reading = await tenant.read()
    assert verdict_of(reading).lacks_key != is_enabled
    if reading.consumers[0].unread:
        assert not verdict_of(reading).has_key


async def test_a_stored_consumer_that_cannot_be_read_is_unknown_whatever_its_old_key_does():
    tenant = of_shape("MySQL", versions={"kv/tde": {"enabled": False}})
    tenant.direct = THROTTLED
    reading = await tenant.read(known=as_consumer(tenant.search().to_json()))
    assert verdict_of(reading).status is KeyStatus.UNKNOWN


@pytest.mark.parametrize("name", ["database", "Cosmos DB", "MySQL", "Event Hubs", "Service Bus"])
async def test_a_row_of_a_deleted_resource_or_of_a_removed_key_is_no_consumer(name):
    row = SHAPES[name].row
    assert (await Tenant(row, direct=None).read()).consumers == ()
    assert (await Tenant(row, direct={**row, "properties": {}}).read()).consumers == ()


async def test_a_run_keeps_both_keys_of_a_postgresql_server_whose_document_omits_them():
    row = SHAPES["PostgreSQL"].row
    tenant = Tenant(row, {**row, "properties": {"state": "Ready"}}, {"kv": ["own"], "geo": []})
    planned = as_consumer(parse_graph_row(row, GEO_HOST).to_json())
    assert list_grants(await tenant.read(GEO_HOST, planned)) == ["geo"]
    on_its_own = {"type": "SystemManaged"}
    tenant.direct = {**row, "properties": {"dataEncryption": on_its_own}}
    assert (await tenant.read(GEO_HOST, planned)).consumers == ()


@pytest.mark.parametrize(
    ("entry", "own_read", "state"),
    [
        ({}, "own", LinkState.OK),
        ({"principalId": docs.ZEROS}, "own", LinkState.OK),
        ({}, THROTTLED, LinkState.UNREAD),
        ({}, None, LinkState.BROKEN),
        ({"principalId": "own"}, "recreated", LinkState.BROKEN),
        ("not attached", "own", LinkState.BROKEN),
        ("not attached", THROTTLED, LinkState.BROKEN),
    ],
)
async def test_an_identity_is_broken_only_if_a_read_shows_that(entry, own_read, state):
    row = docs.namespace(docs.EVENT_HUBS)
    assigned = {} if entry == "not attached" else {docs.identity_id("own"): entry}
    row["identity"]["userAssignedIdentities"] = assigned
    (chain,) = diagnose(await Tenant(row, identities={"own": own_read}).read()).chains
    assert chain.links[Link.IDENTITY].state is state
    assert chain.verdict.lacks_key == (state is LinkState.BROKEN)


@pytest.mark.parametrize(
    ("identity", "status"),
    [({"type": "SystemAssigned"}, KeyStatus.UNKNOWN), (None, KeyStatus.NO_KEY)],
)
async def test_an_identity_without_its_object_id_is_unknown_and_none_is_broken(identity, status):
    row = {**SHAPES["disk set"].row, "identity": identity}
    assert verdict_of(await Tenant(row).read()).status is status


async def test_in_an_hsm_no_other_identity_stands_in_for_one_without_an_object_id():
    tenant = of_shape("Event Hubs that activates its identities", identities={"own": THROTTLED})
    (access,) = (await tenant.read()).consumers
    in_hsm = healthy()
    resource = replace(access.resource, key_uri=in_hsm.keys[0].uri, keys=())
    assert diagnose(replace(in_hsm, consumers=(replace(access, resource=resource),))).causes == ()


async def test_mysql_shows_another_tenant_in_the_entry_of_its_identity():
    row = docs.flexible_server(MYSQL)
    row["identity"]["userAssignedIdentities"] = docs.attached("own", tenantId="elsewhere")
    (cause,) = diagnose(await Tenant(row).read()).causes
    assert cause.kind is CauseKind.OTHER_TENANT


def break_key(tenant, fault, vault, principal):
    if fault == "disabled":
        tenant.versions[f"{vault}/tde"] = {"enabled": False}
    elif fault == "no policy":
        tenant.policies[vault] = list({"own", "geo"} - {principal})
    elif fault == "identity deleted":
        tenant.identities[principal] = None


FAULTS = ("", "disabled", "no policy", "identity deleted")


@pytest.mark.parametrize(("main", "geo"), list(product(FAULTS, FAULTS)))
@pytest.mark.parametrize("state", ["Ready", "Inaccessible"])
@pytest.mark.parametrize("kind", [POSTGRES, MYSQL])
async def test_an_outage_names_the_vault_of_each_lost_key_that_is_needed(kind, state, main, geo):
    tenant = Tenant(docs.flexible_server(kind, state, geo=GEO_KEY))
    break_key(tenant, main, "kv", "own")
    break_key(tenant, geo, "geo", "geo")
    in_main, in_geo = await tenant.read(), await tenant.read(GEO_HOST)

    # No source says that MySQL stops without its backup key.
    is_geo_needed = kind == POSTGRES or state == "Inaccessible"
    expected = {
        vault for vault, is_lost in (("kv", main), ("geo", geo and is_geo_needed)) if is_lost
    }
    outages = {outage.name for outage in list_outages(tenant_of(in_main, in_geo))}
    assert outages == (expected or ({"kv"} if state == "Inaccessible" else set()))
    if geo and not is_geo_needed:
        assert verdict_of(in_geo).status is KeyStatus.UNKNOWN
        assert diagnose(in_geo).possible_causes
    assert ("own" in list_grants(in_main)) == (main == "no policy")
    assert ("geo" in list_grants(in_geo)) == (geo == "no policy")
    assert "own" not in list_grants(in_geo)


async def test_two_keys_in_one_vault_each_get_the_role_of_their_own_identity():
    other = docs.MAIN_KEY.replace("tde", "backup")
    reading = await Tenant(docs.flexible_server(POSTGRES, geo=other)).read()
    assert list_grants(reading) == ["geo"]
    undeleted = list_grants(replace(reading, vault=VaultRead(deleted=DELETED)))
    assert sorted(undeleted[1:]) == [["geo", f"{VAULT}/keys/backup"], ["own", f"{VAULT}/keys/tde"]]


async def test_azures_status_says_which_key_keeps_a_server_down():
    statuses = {"primaryEncryptionKeyStatus": "Valid", "geoBackupEncryptionKeyStatus": "Invalid"}
    tenant = Tenant(docs.flexible_server(POSTGRES, "Inaccessible", geo=GEO_KEY, **statuses))
    assert not verdict_of(await tenant.read()).is_outage
    assert verdict_of(await tenant.read(GEO_HOST)).is_outage

    still_ready = Tenant(docs.flexible_server(POSTGRES, geo=GEO_KEY, **statuses))
    assert verdict_of(await still_ready.read(GEO_HOST)).status is KeyStatus.UNKNOWN


async def test_without_that_status_the_advice_names_the_other_vault_first():
    tenant = Tenant(docs.flexible_server(POSTGRES, "Inaccessible", geo=GEO_KEY))
    (chain,) = diagnose(await tenant.read()).chains
    assert chain.healing_advice.index(GEO_HOST) < chain.healing_advice.index("heals")


async def test_a_server_that_is_down_may_be_on_an_earlier_version_of_a_rotated_key():
    for state, link in (("Ready", LinkState.OK), ("Inaccessible", LinkState.UNREAD)):
        row = docs.flexible_server(POSTGRES, state, primaryKeyURI=docs.VERSIONLESS)
        reading = await Tenant(row).read()
        rotated = replace(reading, keys=(replace(reading.keys[0], has_mixed_versions=True),))
        assert diagnose(rotated).chains[0].links[Link.KEY].state is link


def test_a_stopped_server_needs_each_key_with_its_own_identity_and_a_running_one_has_no_idle_key():
    def list_idle(state):
        server = parse_graph_row(docs.flexible_server(POSTGRES, state, geo=GEO_KEY), "azure.net")
        idle = list_idle_keys(KeyUser(server), WHERE)
        return [(row.key_uri, row.identity.principal) for row in idle]

    assert list_idle("Stopped") == [(docs.MAIN_KEY, "own"), (GEO_KEY, "geo")]
    assert list_idle("Ready") == []


@pytest.mark.parametrize("kind", NAMESPACES)
@pytest.mark.parametrize("enabled", list(product([True, False], repeat=3)))
async def test_a_namespace_is_down_only_without_all_its_keys_and_each_failed_one_is_named(
    kind, enabled
):
    keys = dict(zip(("a", "b", "c"), enabled, strict=True))
    versions = {f"kv/{key}": {"enabled": is_enabled} for key, is_enabled in keys.items()}
    reading = await Tenant(docs.namespace(kind, *keys), versions=versions).read()
    failed = {f"key-disabled:kv/{key}/{docs.VERSION}" for key in keys if not keys[key]}
    if any(enabled):
        assert verdict_of(reading).status is KeyStatus.WORKING
        assert list_ids(Level.WARNING, reading) == {f"{finding}/spare" for finding in failed}
        assert not diagnose(reading).has_work
    else:
        assert verdict_of(reading).lacks_key
        assert list_ids(Level.BROKEN, reading) == failed


@pytest.mark.parametrize("kind", NAMESPACES)
@pytest.mark.parametrize("failed", [(), ("kv",), ("geo",), ("kv", "geo")], ids=str)
async def test_a_namespace_with_keys_in_two_vaults_has_an_outage_only_if_both_fail(kind, failed):
    row = docs.namespace(kind, "a", "b")
    row["properties"]["encryption"]["keyVaultProperties"][1]["keyVaultUri"] = f"https://{GEO_HOST}"
    versions = {f"{vault}/{key}": {"enabled": False} for vault in failed for key in "ab"}
    azure = Tenant(row, policies={"kv": ["own"], "geo": ["own"]}, versions=versions)
    tenant = tenant_of(await azure.read(MAIN_HOST), await azure.read(GEO_HOST))
    tenant = replace(tenant, stores=with_spare_keys(tenant.stores))

    outages = {outage.store.name for outage in list_outages(tenant)}
    levels = [row.level for row in list_findings(tenant) if row.rule == CauseKind.KEY_DISABLED]
    assert outages == ({"kv", "geo"} if len(failed) == 2 else set())
    assert levels == [Level.BROKEN if outages else Level.WARNING] * len(failed)


async def test_a_policy_that_an_earlier_release_planned_without_list_stays_approved():
    reading = await of_shape("Event Hubs", policies={"kv": []}).read()
    (change,) = plan_repairs(reading, diagnose(reading))["changes"]
    assert find_approved([change], change) == {"vault_policy": "own", "permissions": POLICY["keys"]}
    assert find_approved([{"vault_policy": "own"}], change) == {"vault_policy": "own"}
    assert find_approved([{"vault_policy": "another"}], change) is None


@pytest.mark.parametrize(("lacking", "has_deadline"), [(["geo"], False), (["own", "geo"], True)])
async def test_a_repair_has_a_deadline_only_if_sql_may_lack_its_key(lacking, has_deadline):
    policies = {"kv": list({"own", "geo"} - {*lacking})}
    of_sql = await of_shape("server", policies=policies).read()
    other = await Tenant(docs.flexible_server(POSTGRES, geo=docs.VERSIONLESS)).read()
    both = replace(of_sql, consumers=of_sql.consumers + other.consumers, keys=other.keys)
    assert not has_auto_heal_deadline(diagnose(await of_shape("MySQL").read()))
    discovery = {"key_vault": {"has_deadline": has_auto_heal_deadline(diagnose(both))}}
    assert (outage_summary([], discovery, is_assumed=False) == {}) == has_deadline


async def test_cosmos_db_on_its_shared_identity_gets_azures_reason_and_a_grant_for_people():
    properties = {"defaultIdentity": "FirstPartyIdentity", "customerManagedKeyStatus": docs.REVOKED}
    row = SHAPES["Cosmos DB"].row
    reading = await Tenant({**row, "properties": row["properties"] | properties}).read()
    diagnosis = diagnose(reading)
    (chain,) = diagnosis.chains
    assert (
        chain.links[Link.ROLE].state is LinkState.UNREAD
    )  # although its own identity has a policy
    assert "because the key is gone" in chain.healing_advice
    (advice,) = advise_on_unread_links(reading, diagnosis, "me")
    assert "OBJECT_ID" in advice


@pytest.mark.parametrize(
    ("kind", "is_outage"),
    [("Microsoft.Compute/snapshots", False), ("Microsoft.ContainerService/managedClusters", True)],
)
async def test_an_expired_key_is_only_a_warning_for_a_mention(kind, is_outage):
    row = docs.document(kind, None, keyUrl=docs.MAIN_KEY)
    reading = await Tenant(row, versions={"kv/tde": {"exp": NOW - 1}}).read()
    assert bool(list_outages(tenant_of(reading))) == is_outage
    assert list_ids(Level.BROKEN if is_outage else Level.WARNING, reading)


@pytest.mark.parametrize(
    ("name", "has_newer", "expected"),
    [
        ("MySQL", True, "switch app to the newer version bbbbbbbb."),
        ("MySQL", False, "rotate it, and switch app to the new version."),
        ("instance", True, "switch app to the newer version bbbbbbbb (automatic"),
        ("Event Hubs", False, "or rotate it."),
    ],
)
async def test_advice_for_an_expiring_version_says_who_must_be_switched(name, has_newer, expected):
    reading = await of_shape(name, versions={"kv/tde": {"exp": NOW + 86_400}}).read()
    (key,) = reading.keys
    if has_newer:
        key = replace(key, newest=replace(key.version, version="b" * 32, exp=None))
    findings = list_findings(tenant_of(replace(reading, keys=(key,))))
    assert [expected in row.advice for row in findings if "--expires" in row.command] == [True]


def test_a_scope_reports_its_own_key_version_and_not_that_of_its_account():
    key = {"keyUri": f"https://{MAIN_HOST}/keys/other"}
    scope = docs.document(docs.SCOPE, None, keyVaultProperties=key)
    assert parse_encryption_scope(SHAPES["account"].row, scope).used_uri == ""


def test_a_row_of_a_storage_account_shows_which_identity_uses_its_key():
    row = SHAPES["account"].row
    user = {"identity": {"userAssignedIdentity": docs.identity_id("user")}}
    identity = {**row["identity"], "userAssignedIdentities": docs.attached("user")}
    encryption = row["properties"]["encryption"] | user
    row = {**row, "identity": identity, "properties": {"encryption": encryption}}
    assert parse_graph_row(row, MAIN_HOST).identity.principal == "user"
