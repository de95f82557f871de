"""Builds an estate: an active HSM with keys and roles, storage, SQL, and one backup.

It runs once per lab home, in the server's process, through the same functions as the
requests. A lab that was killed in the middle begins again; what is there is replaced.
"""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import NameOID

from drengine.errors import InternalError
from drengine.lab import entra, governance, private_access
from drengine.lab.arm import resource as hsms
from drengine.lab.arm import roles as arm_roles
from drengine.lab.arm import scope as arm_scope
from drengine.lab.arm import subscription as arm_subscription
from drengine.lab.arm import vault_estate
from drengine.lab.arm.regions import set_extended_regions
from drengine.lab.blob import domain as blob
from drengine.lab.blob.access import paired_region
from drengine.lab.consumers import estate as consumers
from drengine.lab.home import LabHome, LabIdentity, write_private
from drengine.lab.hsm import keystore, operations, roles, state
from drengine.lab.hsm.domain import new_domain, wrap_domain
from drengine.lab.service import Lab, resource_id
from drengine.lab.spec import (
    MAIN,
    STANDBY,
    ConsumerSpec,
    EstateSpec,
    InstanceSpec,
    KeySpec,
    SubscriptionSpec,
)
from drengine.lab.sql import estate as sql_estate
from drengine.lab.store import Tx
from drengine.lab.tls import certificate_builder, private_bytes

CUSTODIAN_BITS: Final = 2048
KEY_SPACING_MS: Final = 60_000
"""Versions of a key were made a minute apart, the newest a minute before the estate."""
KIT_CONTAINER: Final = "drengine-kit"
BACKUP_USER: Final = "7b127d3c-77bd-4e3e-bbe0-dbb8971fa7f8"


def register(lab: Lab, spec: EstateSpec) -> None:
    """Make subscription and operator known, so that the operator can sign in."""
    identity = LabHome(lab.home).identity()
    with lab.store.transaction() as tx:
        entra.register_app(tx, identity.client_id, identity.object_id, identity.client_secret)
        if tx.get(arm_scope.META, arm_scope.ESTATE) is None:
            _write_meta(tx, identity, spec)
        _add_scopes(tx, identity.subscription, spec)
        governance.register(tx, identity, spec, lab.settings)


def _add_scopes(tx: Tx, first: str, spec: EstateSpec) -> None:
    """Make the subscriptions and resource groups of an estate known."""
    for subscription in spec.subscriptions:
        arm_scope.add_subscription(tx, subscription)
    places = {
        (MAIN, spec.resource_group),
        (MAIN, f"{spec.resource_group}-rehearsal"),  # a copy's own
        (spec.storage_subscription, spec.resource_group),
    }
    for part in (spec, *spec.others):
        own = spec.resource_group if part is spec else part.source_hsm
        users: list[InstanceSpec | ConsumerSpec] = [*part.instances, *part.sql_servers]
        users += part.consumers
        places |= {(MAIN, own), *((one.subscription, one.resource_group or own) for one in users)}
    for account in spec.dns_zone_accounts:
        places.add((account.subscription, account.resource_group or spec.resource_group))
    places |= governance.resource_groups(spec)
    if STANDBY in {name.lower() for name, _ in places}:
        arm_scope.add_subscription(tx, SubscriptionSpec(STANDBY))
    places.add((spec.standby_subscription, arm_scope.STANDBY_GROUP))
    for name, group in sorted(places):
        arm_scope.add_groups(tx, [group], spec.location, arm_scope.subscription_id(first, name))


def _write_meta(tx: Tx, identity: LabIdentity, spec: EstateSpec) -> None:
    meta = {
        "subscription": identity.subscription,
        "resource_group": spec.resource_group,
        "location": spec.location,
        "source_hsm": spec.source_hsm,
        "required": spec.required,
        "custodians": spec.custodians,
        "storage_subscription": spec.storage_subscription,
        "standby_subscription": spec.standby_subscription,
        "built": False,
    }
    tx.put(arm_scope.META, arm_scope.ESTATE, meta)


def is_built(lab: Lab) -> bool:
    """Return whether the estate of this lab home is complete."""
    with lab.store.transaction() as tx:
        meta = tx.get(arm_scope.META, arm_scope.ESTATE)
    return bool(meta and meta["built"])


def build(lab: Lab, spec: EstateSpec) -> None:
    """Build the estate."""
    identity = LabHome(lab.home).identity()
    _make_rsa_keys(lab, spec)
    wrapping = [lab.keys.take(CUSTODIAN_BITS) for _ in range(spec.custodians)]
    folder = LabHome(lab.home).custodians
    certificates = _write_custodians(folder, wrapping)
    domain = new_domain()
    file = wrap_domain(domain, certificates, spec.required)
    (folder / f"{spec.source_hsm}.security-domain.json").write_text(file)
    with lab.store.transaction() as tx:
        principal = _build_storage(tx, identity, spec)
        parts = (spec, *spec.others)
        hsm, *_ = made = [_build_hsm(tx, identity, part) for part in parts]
        for part, one in zip(parts, made, strict=True):
            state.set_domain(tx, one, domain)
            state.store(tx, one)
            _build_keys(lab, tx, part)
            _assign_roles(tx, identity, part, principal)
            if part.second_region:
                _extend_hsm(tx, one["arm_id"], part.second_region)
        consumers.build(tx, identity.subscription, identity.tenant, spec)
        _build_dns_zone_accounts(tx, identity.subscription, spec)
        group_id = hsm["arm_id"].partition("/providers/")[0]
        users = sql_estate.principal_ids(identity.subscription, spec)
        who = {"operators": [identity.object_id], "instances": users}
        vault_estate.build(lab, tx, spec, group_id, who)
    for part in spec.others:
        sql_estate.build(lab, replace(part, resource_group=part.source_hsm))
        _take_backup(lab, part)
    sql_estate.build(lab, spec)
    with lab.store.transaction() as tx:
        _build_network(lab, tx, spec, hsm["arm_id"])
        governance.build(tx, identity, spec, lab.settings, principal)
    backup = _take_backup(lab, spec)
    with lab.store.transaction() as tx:
        meta = tx.get(arm_scope.META, arm_scope.ESTATE) or {}
        sas = blob.make_sas(tx, spec.storage_account, spec.container)
        meta |= {
            "built": True,
            "folder": backup,
            "sas": sas,
            "account": spec.storage_account,
            "second_account": spec.second_storage_account,
            "container": spec.container,
            "kit_container": KIT_CONTAINER if spec.second_storage_account else None,
            "identity": identity_id(identity.subscription, spec),
        }
        tx.put(arm_scope.META, arm_scope.ESTATE, meta)


def _build_network(lab: Lab, tx: Tx, spec: EstateSpec, hsm_id: str) -> None:
    if spec.connectivity_subscription:
        first = arm_scope.subscription_of(hsm_id)
        connectivity = arm_scope.subscription_id(first, spec.connectivity_subscription)
        dns = (
            arm_scope.subscription_id(first, spec.dns_subscription) if spec.dns_subscription else ""
        )
        private_access.build_hub_and_spoke(tx, hsm_id, connectivity, dns)
    elif lab.settings.source_network == "private":
        private_access.close_hsm(tx, hsm_id, lab.settings.client_address)


def identity_id(subscription: str, spec: EstateSpec) -> str:
    """Return the resource id of the estate's user-assigned identity."""
    kind = "Microsoft.ManagedIdentity/userAssignedIdentities"
    return resource_id(subscription, spec.resource_group, kind, spec.identity)


def _make_rsa_keys(lab: Lab, spec: EstateSpec) -> None:
    """Make all RSA keys at once, on all threads of the pool."""
    needed: dict[int, int] = {}
    for key in (*spec.keys * spec.hsms, *(key for vault in spec.vaults for key in vault.keys)):
        if key.kty == "RSA-HSM":
            needed[key.size] = needed.get(key.size, 0) + key.versions
    if most := spec.distinct_materials * spec.hsms:
        needed = {size: min(count, most) for size, count in needed.items()}
    sizes = [CUSTODIAN_BITS] * spec.custodians
    lab.keys.fill([*sizes, *(size for size, count in needed.items() for _ in range(count))])


def _build_storage(tx: Tx, identity: LabIdentity, spec: EstateSpec) -> str:
    kind = "Microsoft.Storage/storageAccounts"
    subscription = arm_scope.subscription_id(identity.subscription, spec.storage_subscription)
    places = {
        spec.second_storage_account: (paired_region(spec.location), "Standard_LRS"),
        spec.storage_account: (spec.location, spec.storage_sku),
    }
    accounts = []
    for name in filter(None, places):
        (region, sku), group = places[name], spec.resource_group
        accounts.append(resource_id(subscription, group, kind, name))
        blob.create_account(tx, accounts[-1], region, sku=sku, private=spec.private_storage)
        blob.create_container(tx, name, spec.container)
    if spec.second_storage_account:
        blob.create_container(tx, spec.second_storage_account, KIT_CONTAINER)
    arm_id = identity_id(identity.subscription, spec)
    found = tx.get(arm_subscription.IDENTITY, arm_id.lower())
    principal = found["principalId"] if found else str(uuid.uuid4())
    document = {
        "id": arm_id,
        "name": spec.identity,
        "location": spec.location,
        "tenantId": identity.tenant,
        "principalId": principal,
        "clientId": str(uuid.uuid4()),
    }
    tx.put(arm_subscription.IDENTITY, arm_id.lower(), document)
    for account in accounts:
        for who in (principal, identity.object_id):
            arm_roles.assign_blobs(tx, account, who)
    return str(principal)


def _build_dns_zone_accounts(tx: Tx, first: str, spec: EstateSpec) -> None:
    for account in spec.dns_zone_accounts:
        subscription = arm_scope.subscription_id(first, account.subscription)
        group = account.resource_group or spec.resource_group
        arm_id = resource_id(subscription, group, "Microsoft.Storage/storageAccounts", account.name)
        blob.create_account(tx, arm_id, account.location, sku="Standard_LRS")
        document = tx.require(blob.ARM_ACCOUNTS, arm_id.lower(), LookupError(arm_id))
        tx.put(blob.ARM_ACCOUNTS, arm_id.lower(), {**document, "dns_zone": "z24"})


def _build_hsm(tx: Tx, identity: LabIdentity, spec: EstateSpec) -> dict[str, Any]:
    group = spec.resource_group
    arm_id = resource_id(identity.subscription, group, hsms.PROVIDER, spec.source_hsm)
    body = {
        "location": spec.location,
        "tags": dict(spec.tags),
        "identity": {
            "type": "UserAssigned",
            "userAssignedIdentities": {identity_id(identity.subscription, spec): {}},
        },
        "properties": {
            "initialAdminObjectIds": governance.administrators(identity, spec),
            "softDeleteRetentionInDays": 90,
            "enablePurgeProtection": spec.purge_protection,
        },
    }
    resource = hsms.new_resource(body, arm_id, identity.tenant)
    hsms.purge(tx, spec.source_hsm.lower())
    document = hsms.create(
        tx, resource, who=identity.object_id, reachable_ms=tx.now_ms, ready_ms=tx.now_ms
    )
    tx.put(hsms.HSM, arm_id.lower(), {**document, "state": "Succeeded"})
    hsm = tx.get(state.HSM, spec.source_hsm.lower()) or {}
    hsm["phase"] = state.ACTIVE
    hsm["pending"] = {"status": "Success", "status_details": "The resource is active."}
    return hsm


def _extend_hsm(tx: Tx, hsm_id: str, region: str) -> None:
    document = tx.require(hsms.HSM, hsm_id.lower(), LookupError(hsm_id))
    set_extended_regions(tx, document, [region])
    tx.put(hsms.HSM, hsm_id.lower(), document)


def _build_keys(lab: Lab, tx: Tx, spec: EstateSpec) -> None:
    used: dict[int, list[bytes]] = {}
    hsm = spec.source_hsm.lower()
    for key in spec.keys:
        versions = []
        for number in range(key.versions):
            made_ms = tx.now_ms - (key.versions - number) * KEY_SPACING_MS
            material = _material(lab, spec, key, used)
            versions.append(keystore.new_version(key.kty, material, made_ms))
        # not by add_version, which counts the keys that are there: 5,000 times is slow
        tx.put(
            keystore.KEY, keystore.key_id(hsm, key.name), {"name": key.name, "versions": versions}
        )


def _material(lab: Lab, spec: EstateSpec, key: KeySpec, used: dict[int, list[bytes]]) -> bytes:
    """Return fresh material, or what was used before where the estate repeats it."""
    most = spec.distinct_materials
    if not most or key.kty != "RSA-HSM":
        return keystore.generate_material(lab, key.kty, key.size, key.crv)
    made = used.setdefault(key.size, [])
    if len(made) < most:
        made.append(keystore.generate_material(lab, key.kty, key.size, key.crv))
        return made[-1]
    made.append(made.pop(0))
    return made[-1]


def _assign_roles(tx: Tx, identity: LabIdentity, spec: EstateSpec, principal: str) -> None:
    hsm = spec.source_hsm.lower()
    extra = str(uuid.uuid5(uuid.UUID(identity.tenant), "second administrator"))
    assignments = [
        (identity.object_id, roles.CRYPTO_USER, "/keys"),
        (extra, roles.ADMINISTRATOR, "/"),
        (principal, BACKUP_USER, "/"),
    ]
    users = [
        *sql_estate.principal_ids(identity.subscription, spec),
        *consumers.principal_ids(identity.subscription, spec),
    ]
    assignments += [(one, roles.SERVICE_ENCRYPTION_USER, "/keys") for one in users]
    for who, definition, scope in assignments:
        roles.assign(tx, hsm, principal_id=who, definition=definition, scope=scope, immediate=True)


def _take_backup(lab: Lab, spec: EstateSpec) -> str:
    """Take a full backup with the code that requests use, without waiting for its time."""
    uri = f"https://{spec.storage_account}.blob.core.windows.net/{spec.container}"
    with lab.store.transaction() as tx:
        hsm = tx.get(state.HSM, spec.source_hsm.lower()) or {}
        folder = operations.folder_name(spec.source_hsm, tx.now_ms, lab.settings)
        storage = operations.storage_of({"storageResourceUri": uri, "useManagedIdentity": True})
        job, payload = operations.begin(
            tx, lab.settings, hsm, "backup", verb="backup", storage=storage, folder=folder
        )
    operations.run(lab, payload)
    with lab.store.transaction() as tx:
        ended = tx.get(operations.JOB_DOC, f"{spec.source_hsm.lower()}/backup/{job['jobId']}")
    if ended is None or ended["status"] != "Succeeded":
        raise InternalError(f"building the estate: its backup ended as {ended}.")
    return folder


VALID_DAYS: Final = 3650


def _write_custodians(folder: Path, private_keys: Sequence[bytes]) -> list[x509.Certificate]:
    """Write each custodian's key and certificate, and all certificates; return these."""
    folder.mkdir(mode=0o700, exist_ok=True)
    certificates = []
    for number, der in enumerate(private_keys, start=1):
        key = serialization.load_der_private_key(der, None, unsafe_skip_rsa_key_validation=True)
        if not isinstance(key, rsa.RSAPrivateKey):
            raise TypeError("a custodian's key is an RSA key")
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"Lab custodian {number}")])
        builder = certificate_builder(name, name, VALID_DAYS).public_key(key.public_key())
        certificate = builder.sign(key, hashes.SHA256())
        write_private(folder / f"custodian-{number}.key", private_bytes(key))
        public = certificate.public_bytes(serialization.Encoding.PEM)
        (folder / f"custodian-{number}.cer").write_bytes(public)
        certificates.append(certificate)
    pem = serialization.Encoding.PEM
    bundle = b"".join(certificate.public_bytes(pem) for certificate in certificates)
    (folder / "custodians.pem").write_bytes(bundle)
    return certificates
