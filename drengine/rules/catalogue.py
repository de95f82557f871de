"""List all rules by id."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from drengine.rules import (
    consumers,
    deleted,
    failover,
    going_back,
    hsm,
    inventory,
    key_access,
    manual_tasks,
    network,
    new_keys,
    placing,
    regions,
    rehearsal,
    retiring,
    roles,
    sql,
    standby,
    target,
    vaults,
)
from drengine.rules.contract import Rule

RULES: Final[Mapping[str, Rule]] = {
    rule.id: rule
    for rule in (
        *hsm.RULES,
        *target.RULES,
        *deleted.RULES,
        *going_back.FAILBACK_RULES,
        *inventory.RULES,
        *going_back.EARLIER_BACKUP_RULES,
        *key_access.RULES,
        *network.RULES,
        *manual_tasks.PIPELINE_RULES,
        *placing.RULES,
        *manual_tasks.FOLLOW_UP_RULES,
        *standby.REFRESH_RULES,
        *regions.RULES,
        *rehearsal.RULES,
        *retiring.RULES,
        *roles.RULES,
        *sql.RULES,
        *failover.RULES,
        *vaults.RULES,
        *new_keys.RULES,
        *consumers.SQL_SERVER_RULES,
        *standby.RULES,
        *consumers.RULES,
    )
}
