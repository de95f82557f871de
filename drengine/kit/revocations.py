"""Read which losses of access the kit's operators have accepted as intended."""

from collections.abc import Callable, Iterator
from typing import Final

from drengine.common.canonical_json import as_record
from drengine.estate.access.revocations import (
    Revocation,
    RevokedAccess,
    Standing,
    judge_revoked,
    list_revoked,
)
from drengine.estate.inventory import Inventory
from drengine.kit.format.records import KitRecord
from drengine.kit.format.version import OPERATOR
from drengine.kit.inventories import last_checked_inventory, newest_inventory
from drengine.kit.kit import Kit

ACCEPTED: Final = "accepted"
"""The kit's folder of acceptances."""

REVOKES: Final = "revokes"
"""The member of an acceptance that lists its `RevokedAccess`. Earlier releases didn't write it."""

_LOSSES: Final = ("lost-role ", "lost-keys ")


def ending_key(access: RevokedAccess) -> str:
    """Return the key of the acceptance that a consumer has its access again on purpose."""
    return f"returned-access {access.id}"


def read_revocations(
    kit: Kit, read_inventory: Callable[[], Inventory] = Inventory
) -> list[Revocation]:
    """Return the revocations that haven't been ended, one for each consumer and cause.

    Only one that `is_in_force` silences an alarm, and only for its own cause. Whether access has
    returned is as the newest daily check found it, unless `read_inventory` returns a later one.
    """
    records = list(kit.parse_records(ACCEPTED, _parse_acceptance))
    if not any(revoked or record.body["key"].startswith(_LOSSES) for record, revoked in records):
        return []
    inventory = read_inventory() or last_checked_inventory(kit)
    inventory = inventory or newest_inventory(kit, kit.config.hsm_name)
    operators = {person.name for person in kit.content.people.with_role(OPERATOR)}
    accepted_keys = {record.body["key"] for record, _ in records if record.by in operators}
    revocations = [
        revocation
        for record, revoked in records
        for revocation in _judge_acceptance(kit, record, revoked, inventory, record.by in operators)
        if ending_key(revocation.access) not in accepted_keys
    ]
    chosen: dict[tuple[str, str], Revocation] = {}
    for revocation in sorted(revocations, key=lambda other: [*Standing].index(other.standing)):
        chosen.setdefault((revocation.access.consumer, revocation.access.cause), revocation)
    return [chosen[key] for key in sorted(chosen)]


def _parse_acceptance(record: KitRecord) -> tuple[KitRecord, list[RevokedAccess]]:
    if not isinstance(record.body["key"], str):
        raise TypeError("its key is no text")
    return record, [as_record(row, RevokedAccess) for row in record.body.get(REVOKES, ())]


def _judge_acceptance(
    kit: Kit, record: KitRecord, revoked: list[RevokedAccess], inventory: Inventory, is_valid: bool
) -> Iterator[Revocation]:
    """Yield an acceptance's revocations. It `is_valid` if its signer is still an operator."""
    note = str(record.body.get("note", ""))
    if REVOKES not in record.body:
        for access in list_revoked(record.body["key"], inventory, kit.config.consumers):
            yield Revocation(access, record.by, record.at_ms, note, Standing.EARLIER_RELEASE)
    for access in revoked:
        standing = judge_revoked(access, inventory, kit.config.consumers)
        if standing is Standing.IN_FORCE and not is_valid:
            standing = Standing.SIGNER_LEFT
        if standing:
            yield Revocation(access, record.by, record.at_ms, note, standing)


def read_revoked(kit: Kit) -> dict[str, list[RevokedAccess]]:
    """Return the key of each acceptance -> what it revokes, to carry that to a new kit."""
    records = kit.parse_records(ACCEPTED, _parse_acceptance)
    return {record.body["key"]: revoked for record, revoked in records if REVOKES in record.body}
