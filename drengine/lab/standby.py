"""Give the source HSM a standby, as `mhsm-standby-build` leaves it."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any, Final

from drengine.lab.arm import resource as hsms
from drengine.lab.arm.scope import standby_group
from drengine.lab.recovered_elsewhere import link_keys, make_second_hsm
from drengine.lab.store import Tx

_STANDBY_SUFFIX: Final = "-standby"


def build_standby(tx: Tx, target: str) -> dict[str, Any]:
    """Create a standby as `mhsm-standby-build` leaves it, with its keys on every instance.

    The standby is named `target`, by default the source's name with `-standby`.
    """
    return _create_standby(tx, target)


def build_standby_apart(tx: Tx, target: str) -> dict[str, Any]:
    """Create a standby as `build_standby` does, but in the standby's subscription."""
    return _create_standby(tx, target, standby_group(tx))


def _create_standby(tx: Tx, target: str, group: str = "") -> dict[str, Any]:
    source, name = make_second_hsm(tx, target, _STANDBY_SUFFIX, group)
    link_keys(tx, source, name)
    tags = {
        "drengine-standby-of": source,
        "drengine-standby-refreshed": f"{datetime.fromtimestamp(tx.now_ms // 1000, UTC):%FT%TZ}",
        "drengine-standby-state": "ready",
    }
    for key, document in list(tx.find(hsms.HSM)):
        if document["resource"]["name"] == name:
            all_tags = {**(document["resource"].get("tags") or {}), **tags}
            tx.put(
                hsms.HSM, key, {**document, "resource": {**document["resource"], "tags": all_tags}}
            )
    return {"target": name}
