"""Say where the drill of each runbook begins: what strikes the lab, and the inputs of its plan."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final, cast

from drengine.clock import LabClock
from drengine.lab.spec import (
    ConsumerSpec,
    EstateSpec,
    GroupSpec,
    InstanceSpec,
    KeySpec,
    SubscriptionSpec,
    VaultSpec,
)
from drengine.model.inventory import Inventory
from drengine.model.times import utc_text

Values = Mapping[str, Any]
"""What the lab offers, named as the inputs of `mhsm-full-recovery` are."""

PROTECT_AGAIN: Final = "mhsm-protect-again"
FULL_RECOVERY: Final = "mhsm-full-recovery"
CLIENT_ADDRESS: Final = "203.0.113.10"
"""Where requests to a new lab come from, as its setting `client_address` has it."""


@dataclass(frozen=True, slots=True)
class Scene:
    """The lab before the plan is made, with its inventory taken.

    Attributes:
        home: the lab's home, for `drengine.lab.commands`.
        folder: where files of the drill may be written.
        values: what the lab offers.
        do: carries out one `drengine …` in the lab, to its end.
    """

    home: Path
    folder: Path
    values: Values
    do: Callable[..., None]


@dataclass(frozen=True, slots=True)
class Situation:
    """Where a drill begins.

    Attributes:
        about: the drill in a few words, for `drengine drill --help`.
        disaster: what strikes the HSM, as `drengine lab disaster` calls it; the databases then
            miss it before anything is planned. Empty where the HSM stays alive.
        happened: the same in words, after the name of the HSM.
        prepare: lets anything else happen in the lab before the plan is made, and returns further
            values for `inputs`.
        inputs: makes the inputs of the plan.
        text: makes what people deliver as a file or a note.
        estate: what the lab holds; the default where None.
        is_recovery: whether `mhsm-protect-again` can follow it.
        switches_consumers: whether the runbook has the input `switch_consumers`, which the drill
            then sets, as `recover` does at a terminal.
    """

    about: str
    disaster: str = ""
    happened: str = ""
    prepare: Callable[[Scene], Values] | None = None
    inputs: Callable[[Values], dict[str, Any]] = dict
    text: Callable[[Values], str] = lambda _: "played by the drill"
    estate: EstateSpec | None = None
    is_recovery: bool = False
    switches_consumers: bool = False


def _of_living_hsm(values: Values) -> dict[str, Any]:
    names = ("source_hsm", "sd_file", "container_url", "storage_identity")
    return {name: values[name] for name in names}


def _of_deleted(values: Values) -> dict[str, Any]:
    kept = {name: values[name] for name in ("inventory", "incident_at")}
    return {"hsm": values["source_hsm"], **kept}


def _of_wrong_restore(values: Values) -> dict[str, Any]:
    names = ("inventory", "incident_at", "container_url", "storage_identity")
    return {"hsm": values["source_hsm"], **{name: values[name] for name in names}}


def _extension(values: Values) -> dict[str, Any]:
    return {"hsm": values["source_hsm"], "region": values["location"]}


def _rehearsal(values: Values) -> dict[str, Any]:
    """Return the inputs for a copy beside the living HSM, in a group of its own."""
    return {
        **_without_incident(values),
        "target_hsm": "contoso--hsm-copy",
        "resource_group": f"{values['resource_group']}-rehearsal",
        "operator_addresses": [CLIENT_ADDRESS],
    }


def _practice(values: Values) -> dict[str, Any]:
    """Return the inputs for two small HSMs in a group of their own."""
    names = ("location", "container_url", "storage_identity")
    return {
        **{name: values[name] for name in names},
        "custodians": str(Path(values["sd_file"]).with_name("custodians.pem")),
        "source_hsm": "contoso--hsm-practice",
        "target_hsm": "contoso--hsm-practice2",
        "resource_group": f"{values['resource_group']}-rehearsal",
        "operator_addresses": [CLIENT_ADDRESS],
    }


def _lose_region(scene: Scene) -> Values:
    """Take away the region that holds the HSM and the primary of its failover group."""
    from drengine.lab import commands  # noqa: PLC0415 - loads cryptography, and help needs none

    region = str(commands.disaster(scene.home, "region-lost")["target"])
    return {"region": region, **surviving_storage(commands.status(scene.home)["storage"])}


def surviving_storage(storage: Values) -> Values:
    """Return the containers that a recovery reads and writes once the backups' region is lost."""
    end = f"blob.core.windows.net/{storage['container']}"
    second = storage["second_account"]
    written = {"target_container_url": f"https://{second}.{end}"} if second else {}
    return {"container_url": f"https://{storage['account']}-secondary.{end}", **written}


def _with_standby(scene: Scene) -> Values:
    """Give the living HSM a standby in another subscription."""
    from drengine.lab import commands  # noqa: PLC0415 - as above

    standby = str(commands.disaster(scene.home, "standby-apart")["target"])
    return {"standby_hsm": standby, "resource_group": scene.values["standby_group"]}


def _lose_with_standby(scene: Scene) -> Values:
    """Purge the HSM, which had a standby."""
    from drengine.lab import commands  # noqa: PLC0415 - as above

    found = _with_standby(scene)
    lost_at = utc_text(LabClock(scene.home / "clock.json").now_ms())  # the standby came first
    commands.disaster(scene.home, "purge")
    return {**found, "incident_at": lost_at}


def _lose_with_stale_standby(scene: Scene) -> Values:
    """Purge the HSM, whose last backup is newer than the keys of its standby."""
    from drengine.lab import commands  # noqa: PLC0415 - as above

    found, plan = _with_standby(scene), str(scene.folder / "backup.json")
    given = [f"--input={name}={value}" for name, value in _of_living_hsm(scene.values).items()]
    scene.do("plan", "mhsm-backup-readiness", "--no-kit", "--class", "drill", *given, "--out", plan)
    scene.do("run", plan)
    lost_at = utc_text(LabClock(scene.home / "clock.json").now_ms())
    commands.disaster(scene.home, "purge")
    return {**found, "incident_at": lost_at}


def _standby(values: Values) -> dict[str, Any]:
    """Return the inputs for a standby in another region and another subscription."""
    kept = {name: value for name, value in _rehearsal(values).items() if name in _OF_STANDBY}
    group = {"resource_group": values["standby_group"]}
    return {**kept, **group, "standby_hsm": "contoso--hsm-standby", "against": "region"}


_OF_STANDBY: Final = (
    *("source_hsm", "resource_group", "location", "inventory"),
    *("sd_file", "container_url", "storage_identity"),
)


def _takeover(values: Values) -> dict[str, Any]:
    names = ("source_hsm", "standby_hsm", "resource_group", "inventory", "incident_at")
    return {name: values[name] for name in names}


def _refresh(values: Values) -> dict[str, Any]:
    names = ("source_hsm", "standby_hsm", "resource_group", "container_url", "storage_identity")
    return {name: values[name] for name in names}


_VAULTS: Final = ("contoso--we", "contoso--ne")
_PAIR: Final = {
    "first_vault": _VAULTS[0],
    "second_vault": _VAULTS[1],
    "failover_group": "contoso-fog",
}


def _estate_of_vaults(*, is_copied: bool) -> EstateSpec:
    """Return an estate whose failover group has its keys in a Key Vault, or in two."""
    primary = InstanceSpec(
        "sqlmi-a", "westeurope", ("orders", "payments"), "tde-2025", vault=_VAULTS[0]
    )
    return EstateSpec(
        groups=(GroupSpec(_PAIR["failover_group"], primary, "sqlmi-b", "northeurope"),),
        vaults=(
            VaultSpec(_VAULTS[0], "westeurope", (KeySpec("tde-2025", versions=2),)),
            VaultSpec(_VAULTS[1], "northeurope", copy_of=_VAULTS[0] if is_copied else ""),
        ),
    )


_HOME: Final = "westeurope"
_CONSUMERS: Final = EstateSpec(
    groups=(
        GroupSpec(
            "contoso-fog",
            InstanceSpec("sqlmi-a", _HOME, ("orders",), "sqlmi-tde"),
            "sqlmi-b",
            _HOME,  # disks take only an HSM of their own region
        ),
    ),
    disk_encryption_sets=(
        ConsumerSpec("disks-apps", _HOME, "app-wrap"),
        ConsumerSpec("disks-domain-controllers", _HOME, "app-wrap"),
    ),
    storage_accounts=(ConsumerSpec("contoso-files", _HOME, "app-wrap"),),
    sql_servers=(InstanceSpec("contoso-shop", _HOME, ("shop",), "app-wrap"),),
)


def _in_two_subscriptions() -> EstateSpec:
    """Return the default estate with a secondary and the lone instance in another subscription."""
    estate, other = EstateSpec(), SubscriptionSpec("contoso-workloads")
    return replace(
        estate,
        subscriptions=(other,),
        groups=tuple(replace(one, secondary_subscription=other.name) for one in estate.groups),
        standalone=tuple(replace(one, subscription=other.name) for one in estate.standalone),
    )


def _move_instances(scene: Scene) -> Values:
    """Let the HSM have been recovered beside the old one, with the instances on it already."""
    from drengine.lab import commands  # noqa: PLC0415 - only a drill needs the lab

    return {"target_hsm": str(commands.disaster(scene.home, "recovered-elsewhere")["target"])}


def _of_consumers(values: Values) -> dict[str, Any]:
    names = ("source_hsm", "target_hsm", "resource_group", "inventory")
    return {**{name: values[name] for name in names}, "first": ["disks-domain-controllers"]}


def _old_versions(values: Values) -> dict[str, Any]:
    """Return the inputs that retire all versions but the newest of the key that has most."""
    versions: dict[str, list[str]] = {}
    for key in sorted(_inventory(values)["keys"], key=lambda one: one["created"] or 0):
        versions.setdefault(key["name"], []).append(key["version"])
    name = max(versions, key=lambda one: len(versions[one]))
    return {"hsm": values["source_hsm"], "key": name, "versions": versions[name][:-1]}


def _live_logs(values: Values) -> str:
    """Return what a DBA reads of the logs: each needs the protector of its instance."""
    return "\n".join(
        f"{instance['name']}/{database['name']}|{instance['protector']['thumbprint']}"
        for instance in _inventory(values)["instances"]
        for database in instance["databases"]
    )


def _inventory(values: Values) -> Inventory:
    return cast("Inventory", json.loads(Path(values["inventory"]).read_bytes()))


def _recovered_elsewhere(scene: Scene) -> Values:
    """Let the HSM have been recovered in another region, and take the inventory of the new one."""
    from drengine.lab import commands  # noqa: PLC0415 - only a drill needs the lab

    values, inventory = scene.values, str(scene.folder / "present.json")
    present = str(commands.disaster(scene.home, "recovered-elsewhere")["target"])
    scene.do(
        *("inventory", "--hsm", present, "--out", inventory),
        *("--sd-file", values["sd_file"], "--container-url", values["container_url"]),
    )
    location = commands.status(scene.home)["source_hsm"]["location"]
    changed = {"source_hsm": present, "target_hsm": values["source_hsm"]}
    return {**changed, "location": location, "inventory": inventory}


def _without_incident(values: Values) -> dict[str, Any]:
    return {name: value for name, value in values.items() if name != "incident_at"}


SITUATIONS: Final[dict[str, Situation]] = {
    FULL_RECOVERY: Situation(
        "the HSM was purged: rebuild it (the default)",
        "purge",
        "is deleted and purged",
        estate=_in_two_subscriptions(),
        is_recovery=True,
        switches_consumers=True,
    ),
    "mhsm-recover-deleted": Situation(
        "the HSM was deleted: bring it back",
        "soft-delete",
        "is deleted",
        inputs=_of_deleted,
        is_recovery=True,
        switches_consumers=True,
    ),
    "mhsm-region-failover": Situation(
        "a region is lost: rebuild the HSM elsewhere, and fail over",
        prepare=_lose_region,
        is_recovery=True,
        switches_consumers=True,
    ),
    "mhsm-rollback-restore": Situation(
        "a restore brought wrong keys: go back to before it",
        "wrong-restore",
        "got the keys of another backup",
        inputs=_of_wrong_restore,
        is_recovery=True,
    ),
    "mhsm-failback": Situation(
        "the old region is back: return to its HSM",
        prepare=_recovered_elsewhere,
        inputs=_without_incident,
        is_recovery=True,
    ),
    "mhsm-standby-build": Situation("a living HSM gets a standby", inputs=_standby),
    "mhsm-standby-takeover": Situation(
        "an HSM with a standby was purged: switch to the standby",
        prepare=_lose_with_standby,
        inputs=_takeover,
        is_recovery=True,
        switches_consumers=True,
    ),
    "mhsm-standby-catch-up": Situation(
        "an HSM was purged: its standby gets the newest backup",
        prepare=_lose_with_stale_standby,
        inputs=lambda values: {**_refresh(values), **_takeover(values)},
    ),
    "tde-inaccessible-triage": Situation(
        "databases lost their key: find out why, and give it back",
        "access-revoked",
        "no longer lets an instance use its keys",
        inputs=_of_deleted,
        is_recovery=True,
    ),
    "consumers-repoint": Situation(
        "disks and storage follow to a recovered HSM",
        prepare=_move_instances,
        inputs=_of_consumers,
        estate=_CONSUMERS,
    ),
    "mhsm-region-extend": Situation("a living HSM gets a second region", inputs=_extension),
    "mhsm-practice": Situation("make a small HSM, lose it, and recover it", inputs=_practice),
    "mhsm-rehearsal": Situation("recover a living HSM into a copy", inputs=_rehearsal),
    "mhsm-standby-refresh": Situation(
        "the standby of a living HSM gets its new keys", prepare=_with_standby, inputs=_refresh
    ),
    "mhsm-backup-readiness": Situation(
        "the daily check of backup and inventory", inputs=_of_living_hsm
    ),
    "key-retirement": Situation(
        "retire the old versions of a key", inputs=_old_versions, text=_live_logs
    ),
    "keyvault-pair-clone": Situation(
        "copy the keys of one Key Vault into a second",
        inputs=lambda _: dict(_PAIR),
        estate=_estate_of_vaults(is_copied=False),
    ),
    "keyvault-pair-rotate": Situation(
        "rotate the key that two Key Vaults hold",
        inputs=lambda _: {**_PAIR, "new_key": "tde-2026"},
        estate=_estate_of_vaults(is_copied=True),
    ),
}
"""Runbook -> its situation. A runbook without one has no drill."""


def list_drills() -> str:
    """Return a line for each drill, for the command's help."""
    width = max(map(len, SITUATIONS))
    return "\n".join(f"  {name:{width}}  {each.about}" for name, each in SITUATIONS.items())
