"""Verify the versions of the kit that are stored with a run, and add newer ones."""

from collections.abc import Iterable

from drengine.common.canonical_json import canonical
from drengine.common.errors import JournalDamaged
from drengine.common.ids import RunId, root_of
from drengine.engine.journal.store import JournalStore
from drengine.engine.run_documents import add_kit_version, stored_version, version_numbers
from drengine.engine.state.first_record import FirstRecord
from drengine.engine.state.records import KIT_VERSION
from drengine.kit.format.chain import Chain, why_not_after, why_not_next
from drengine.kit.format.members import share_holders
from drengine.kit.format.version import Version, read_version


def first_record_of(store: JournalStore, run: RunId) -> FirstRecord | None:
    """Return the body of a run's record 0; None if the run hasn't been created."""
    return store.first_record(run) if store.exists(run) else None


def versions_of(store: JournalStore, run: RunId) -> Chain:
    """Return the verified versions of the kit that are stored with a run, oldest first.

    The result is empty if the run doesn't exist or follows no kit.

    Raises:
        JournalDamaged: a version is missing, or the owners haven't signed it.
    """
    root = root_of(run)
    first_record = first_record_of(store, root)
    if first_record is None:
        return ()
    versions: Chain = ()
    for number in version_numbers(store, root, first_record):
        try:
            version = read_version(canonical(stored_version(store, root, number)))
        except ValueError as error:
            raise _unusable_version_error(root, number, str(error)) from None
        if why := why_not_next(first_record, versions, version):
            raise _unusable_version_error(root, number, why)
        versions = (*versions, version)
    if KIT_VERSION in first_record and not versions:
        raise JournalDamaged(f"run {root}: the version of the kit that it began with is missing")
    return versions


def custodian_names(store: JournalStore, run: RunId) -> tuple[str, ...]:
    """Return the custodians who hold a share, according to the run's newest version of its kit.

    The run must have been started with a kit. A share is a part of the security domain's key.
    """
    content = versions_of(store, run)[-1].content
    return tuple(sorted({holder.name for holder in share_holders(content.people, content.domain)}))


def add_newer_versions(store: JournalStore, run: RunId, chain: Iterable[Version]) -> None:
    """Store each version in `chain` that is the valid successor of a root run's newest version.

    Nothing is stored if the run follows no kit.
    """
    versions = versions_of(store, run)
    if not versions:
        return
    for version in chain:
        if not why_not_after(versions, version):
            add_kit_version(store, run, version.number, version.envelope.to_json())
            versions = (*versions, version)


def _unusable_version_error(run: RunId, number: int, why: str) -> JournalDamaged:
    return JournalDamaged(f"run {run}: its version {number} of the kit can't be used: {why}")
