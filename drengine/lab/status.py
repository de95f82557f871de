"""The status document of a lab: what a person or a program needs to work with it."""

from typing import Any

from drengine.lab.arm import resource as hsms
from drengine.lab.arm import scope, subscription
from drengine.lab.clock import LabHomeClock
from drengine.lab.consumers import estate as consumers
from drengine.lab.home import LabHome
from drengine.lab.rough_kinds import choose_kinds
from drengine.lab.settings import load_settings
from drengine.lab.spec import MAIN
from drengine.lab.sql import estate as sql_estate
from drengine.lab.store import Tx, reading


def describe(lab: LabHome) -> dict[str, Any]:
    """Return the lab's status document. It is read from files, so the lab need not be running."""
    identity = lab.identity()
    server = lab.server_document()
    clock = LabHomeClock(lab.clock)
    running = lab.is_running()
    settings = load_settings(lab.settings)
    with reading(lab.database, clock.now_ms()) as tx:
        meta = tx.get(scope.META, scope.ESTATE) or {}
        backup_identity = tx.get(subscription.IDENTITY, str(meta.get("identity", "")).lower()) or {}
        sql = sql_estate.describe(tx)
        source = _describe_source_hsm(tx, meta)
        subscriptions = scope.subscriptions(tx)
        standby_group = scope.standby_group(tx)
        other_consumers = consumers.describe(tx)
    storage = {
        name: meta.get(name)
        for name in ("account", "second_account", "container", "sas", "kit_container")
    }
    storage["subscription"] = scope.subscription_id(
        identity.subscription, meta.get("storage_subscription", MAIN)
    )
    return {
        "home": str(lab.root),
        "running": running,
        "pid": server.get("pid") if running else None,
        "proxy": lab.proxy(),
        "ca": str(lab.ca),
        "subscription": identity.subscription,
        "tenant": identity.tenant,
        "client_id": identity.client_id,
        "object_id": identity.object_id,
        "resource_group": meta.get("resource_group"),
        "standby_group": standby_group,
        "subscriptions": subscriptions,
        "source_hsm": source,
        "security_domain": _describe_security_domain(lab, meta),
        "storage": storage,
        "backup": {"folder": meta.get("folder")},
        "identity": {
            "id": backup_identity.get("id"),
            "principal_id": backup_identity.get("principalId"),
            "client_id": backup_identity.get("clientId"),
        },
        "console": server.get("console") if running else None,
        "clock": {"now_ms": clock.now_ms(), "speed": clock.speed, "skips_waits": clock.skips_waits},
        "rough": [kind.value for kind in choose_kinds(settings.rough, settings.rough_kinds)],
        **sql,
        "consumers": other_consumers,
    }


def _describe_source_hsm(tx: Tx, meta: dict[str, Any]) -> dict[str, Any]:
    """Return the source HSM's name, place and `state`: `there`, `deleted` (softly) or `purged`."""
    name = str(meta.get("source_hsm", ""))
    exists = any(
        document["resource"]["name"].lower() == name.lower() for _, document in tx.find(hsms.HSM)
    )
    is_deleted = tx.get(hsms.DELETED, name.lower()) is not None
    if exists:
        state = "there"
    elif is_deleted:
        state = "deleted"
    else:
        state = "purged"
    return {
        "name": meta.get("source_hsm"),
        "location": meta.get("location"),
        "subscription": meta.get("subscription"),
        "state": state,
    }


def _describe_security_domain(lab: LabHome, meta: dict[str, Any]) -> dict[str, Any]:
    """Return the paths of the security domain and of the custodians' files, and the quorum."""
    numbers = range(1, int(meta.get("custodians", 0)) + 1)
    folder = lab.custodians
    return {
        "file": str(folder / f"{meta.get('source_hsm')}.security-domain.json"),
        "certificates": [str(folder / f"custodian-{number}.cer") for number in numbers],
        "keys": [str(folder / f"custodian-{number}.key") for number in numbers],
        "required": meta.get("required"),
    }
