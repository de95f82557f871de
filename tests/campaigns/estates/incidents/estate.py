"""Describe the estate of a story to the lab."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from campaigns.estates.generate import HOME, PARTNER
from campaigns.estates.incidents.story import Story
from drengine.lab.spec import (
    DISABLED,
    LEGACY,
    MAIN,
    OPERATOR,
    STANDBY,
    ConsumerSpec,
    DnsZoneAccountSpec,
    EstateSpec,
    GroupSpec,
    InstanceSpec,
    KeySpec,
    LockSpec,
    RoleSpec,
    SubscriptionSpec,
)

TDE, WRAP, UNUSED, CREATED_LATER = "tde", "wrap", "old-app", "orders"
VANISHING, AFTER_INTRUSION = "ledger", "invoices"
TO_STOP, TO_REMOVE, TO_ADD = "mi-nightly", "disks-old", "mi-new"
PRIMARY, SECONDARY, GROUP = "mi-west", "mi-north", "fog"
REQUIRED_TAG = "cost-center"

_WRITES = {
    "instance": "Microsoft.Sql/managedInstances/encryptionProtector/*/action,"
    "Microsoft.Sql/managedInstances/encryptionProtector/write",
    "disks": "Microsoft.Compute/diskEncryptionSets/write",
    "storage-account": "Microsoft.Storage/storageAccounts/write",
    "sql-server": "Microsoft.Sql/servers/*/write,Microsoft.Sql/servers/*/action",
    "locks": "Microsoft.Authorization/locks/write",
    "private": "Microsoft.Network/privateEndpoints/write",
}
"""What the operator may lack, by the ingredient for which it is needed."""


def estate_of(story: Story) -> EstateSpec:
    """Return the estate as it is when `init` runs."""

    def place(name: str) -> str:
        is_apart = "subscriptions" in story and story.chance(name).random() < 0.7
        return "workloads" if is_apart else MAIN

    def key(name: str) -> str:
        return story.chance(f"key of {name}").choice((WRAP, WRAP, TDE))

    def instance(name: str, key: str = TDE) -> InstanceSpec:
        return InstanceSpec(name, HOME, ("app",), key, subscription=place(name))

    def consumer(name: str, location: str = HOME) -> ConsumerSpec:
        return ConsumerSpec(name, location, key(name), subscription=place(name))

    def given(*parts: tuple[Any, ...]) -> tuple[Any, ...]:
        """Return the last member of each part whose ingredients the story has."""
        return tuple(part for *names, part in parts if all(name in story for name in names))

    group = GroupSpec(GROUP, instance(PRIMARY), SECONDARY, PARTNER, place(PRIMARY))
    sandbox = InstanceSpec("mi-sandbox", HOME, (), "", stopped=True)
    spec = EstateSpec(
        keys=(KeySpec(TDE, versions=2), KeySpec(WRAP), *given(("key-deleted", KeySpec(UNUSED)))),
        purge_protection=True,
        groups=given(("failover-group", group)),
        standalone=given(
            ("instance", instance("mi-alone")),
            ("consumer-stopped", instance(TO_STOP)),
            ("bystanders", sandbox),
            # It outlives the region, so the new HSM has a consumer that can go back.
            ("going-back", replace(instance("mi-remote"), location=PARTNER)),
            # Where no HSM may be public, a company needs a hub in a second region. The lab builds
            # one in each region that has an instance.
            ("private", "policies", replace(sandbox, name="mi-tools", location=PARTNER)),
        ),
        disk_encryption_sets=given(
            ("disks", consumer("disks")),
            ("disks", "second-region", consumer("disks-north", PARTNER)),
            ("consumer-removed", consumer(TO_REMOVE)),
        ),
        storage_accounts=given(("storage-account", consumer("contoso-files"))),
        sql_servers=given(("sql-server", instance("shop", key("shop")))),
        dns_zone_accounts=given(("bystanders", DnsZoneAccountSpec("web-assets", HOME, "web"))),
        subscriptions=given(
            ("subscriptions", SubscriptionSpec("workloads")),
            ("private", SubscriptionSpec("connectivity")),
            ("bystanders", SubscriptionSpec("legacy", kind=LEGACY)),
            ("bystanders", SubscriptionSpec("retired", kind=DISABLED)),
        ),
        connectivity_subscription="connectivity" if "private" in story else "",
        second_region=PARTNER if "second-region" in story else "",
        locks=given(("locks", LockSpec("hsm")), ("locks", LockSpec("backups"))),
        log_workspace="log-security" if "locks" in story else "",
        tags={REQUIRED_TAG: "4711"} if "policies" in story else {},
    )
    if "documented-roles" not in story:
        return spec
    backups = "backup-container" if "narrow-roles" in story else "backups"
    roles = tuple(
        RoleSpec(role, OPERATOR, scope) for role, scope in _list_operator_roles(spec, backups)
    )
    return replace(spec, roles=roles)


def list_subscriptions(spec: EstateSpec) -> list[str]:
    return [MAIN, STANDBY, *(subscription.name for subscription in spec.subscriptions)]


def _list_operator_roles(spec: EstateSpec, backups: str) -> Iterator[tuple[str, str]]:
    """Yield each role that docs/reference/permissions.md requires and its scope, but no optional one."""
    for name in list_subscriptions(spec):
        yield "Reader", f"/{name}"
        if name in (MAIN, STANDBY):
            yield "Managed HSM contributor", f"/{name}"
        if name in (MAIN, "workloads"):
            yield "SQL Managed Instance Contributor", f"/{name}"
            yield "SQL Server Contributor", f"/{name}"
            yield "Storage Account Contributor", f"/{name}"
            yield "Disk Encryption Set Operator for Managed Disks", f"/{name}"
    yield "Managed Identity Operator", "identity"
    yield "Storage Blob Data Reader", backups
    yield "Storage Blob Data Contributor", "kit"
    yield "Managed HSM Administrator", "hsm"
    yield "Managed HSM Crypto User", "hsm"


def settings_of(story: Story) -> dict[str, Any]:
    """Return the lab's settings: policies, permissions, and what Azure leaves open."""
    has_policies, is_private = "policies" in story, "private" in story
    return {
        "rough": story.seed if story.is_rough else None,
        "rough_kinds": story.stored_kinds,
        "graph_lag": story.chance("graph").choice((0, 60, 600)),
        "activity_log_lag": story.chance("log").choice((0, 1200)),
        "storage_without_old_key": story.chance("storage").choice(("accept", "refuse")),
        "sql_is_trusted_service": not is_private,
        "policy_denies_open_hsms": has_policies and is_private,
        "policy_denies_purgeable_hsms": has_policies,
        "policy_requires_tag": REQUIRED_TAG if has_policies else "",
        "operator_lacks": _choose_missing(story) if "missing-permission" in story else "",
    }


def _choose_missing(story: Story) -> str:
    needed = [actions for name, actions in _WRITES.items() if name in story]
    return story.chance("permission").choice(needed or [_WRITES["instance"]])
