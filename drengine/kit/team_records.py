"""Read the signed records of corrective actions, and of what people add to the record of a run.

`evidence/entries` says what they mean.
"""

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Final

from drengine.common.errors import KitUnavailable
from drengine.kit.format.records import KitRecord, RevokedKeyError, verify_record
from drengine.kit.kit import Kit

ACTIONS: Final = "actions"
ADDITIONS: Final = "additions"
_ANY_TIME_MS: Final = 10**14
"""These records bring their own order, so a clock that is ahead needn't hide them."""


def read_team_records(kit: Kit, unread: dict[str, str]) -> Iterator[KitRecord]:
    """Yield the records that operators have signed, and keep them on this machine.

    Parameters:
        unread: gets the name of each file that doesn't count, with the reason.
    """
    for name in (*kit.names(ACTIONS), *kit.names(ADDITIONS)):
        data = kit.read_unverified(name)
        if data is None:
            continue
        try:
            record = verify_record(
                name, data, kit.chain, _ANY_TIME_MS, by_job=False, with_revoked=True
            )
        except RevokedKeyError as error:  # the owners know, so it is not a bad file
            unread[name] = f"signed with {error}"
        except ValueError as error:
            unread[name] = str(error)
            kit.skip(name, str(error))
        else:
            kit.local.keep(name, data)
            yield record


def upload_team_records(kit: Kit, unread: Collection[str]) -> bool:
    """Upload the records that this machine has and the kit lacks; return whether it has all.

    These are the new ones, and any that someone has deleted from the kit, except the `unread`.
    """
    for folder in (ACTIONS, ADDITIONS) if kit.problem is None else ():
        with suppress(KitUnavailable):  # `flush` finds the outage
            valid = set(kit.local.files.names(folder)).difference(unread)
            unlisted = valid.difference(kit.storage.names(folder))
            for name in unlisted - kit.storage.archived_names():
                kit.put_file(name, kit.read_unverified(name) or b"")
    outbox = kit.local.outbox
    return not any((*outbox.names(ACTIONS), *outbox.names(ADDITIONS))) or kit.flush()
