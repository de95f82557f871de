"""Store the starters and kit versions of a run, which any process may add to while it runs.

Only the process that holds a run can append to its journal, so both are stored as documents of the
root run. The engine copies them into a chain before it checks an approval or a signature there, and
verifiers read them from that chain.

A starter counts as having started the run, besides its initiator. In a fleet, the starters are the
run's planner, submitters and workers. With a kit, they are everyone who has driven the run, or
signed its requests or its journal copy.

`kit/run_versions` verifies each version of the kit before it is stored, and before it is used.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final

from drengine.common.canonical_json import JsonObject, canonical, digest, sha256_hex
from drengine.common.ids import RunId, root_of
from drengine.engine.journal.store import JournalStore
from drengine.engine.state.first_record import FirstRecord
from drengine.engine.state.records import KIT_VERSION, register_in, signed_payload
from drengine.engine.state.run import RunState

_STARTERS_PREFIX: Final = "starters-"
_VERSION_PREFIX: Final = "version-"


def stored_starters(store: JournalStore, run: RunId) -> frozenset[str]:
    """Return the stored names of those who count as having started a run, and can't approve it.

    A child run has those of its root run.
    """
    root = root_of(run)
    starters: set[str] = set()
    for document_name in store.documents(root):
        if document_name.startswith(_STARTERS_PREFIX):
            starters.update(store.get_document(root, document_name)["names"])
    return frozenset(starters)


def add_starters(store: JournalStore, run: RunId, names: Iterable[str]) -> None:
    """Store more names that count as having started a root run, and so can't approve it.

    Empty names are ignored. Names are never removed.
    """
    new_names = sorted(set(names) - {""} - stored_starters(store, run))
    if new_names:
        store.put_document(run, f"{_STARTERS_PREFIX}{digest(new_names)[:16]}", {"names": new_names})


def add_kit_version(store: JournalStore, run: RunId, number: int, envelope: JsonObject) -> None:
    """Store a verified version of the kit for a root run, unless the run has it already."""
    if _version_document_name(number) not in store.documents(run):
        store.put_document(run, _version_document_name(number), envelope)


def version_numbers(store: JournalStore, run: RunId, first_record: FirstRecord) -> list[int]:
    """Return the numbers of a run's kit versions in order; none if it doesn't follow a kit."""
    if KIT_VERSION not in first_record:
        return []
    names = [name for name in store.documents(root_of(run)) if name.startswith(_VERSION_PREFIX)]
    numbers = sorted(int(name.removeprefix(_VERSION_PREFIX)) for name in names)
    # A start that failed before record 0 may have left an older version.
    return [number for number in numbers if number >= first_record[KIT_VERSION]["number"]]


def stored_version(store: JournalStore, run: RunId, number: int) -> JsonObject:
    """Return the signed envelope of one of a run's kit versions."""
    return store.get_document(root_of(run), _version_document_name(number))


def current_register(store: JournalStore, run: RunId, first_record: FirstRecord) -> Any:
    """Return a run's trust folder as JSON, for display: it is not verified again."""
    if numbers := version_numbers(store, run, first_record):
        return register_in(stored_version(store, run, numbers[-1]))
    return store.get_document(root_of(run), "approvers")


def version_notes(store: JournalStore, state: RunState) -> Iterator[JsonObject]:
    """Yield the body of a note for each kit version that a run has stored but not yet recorded.

    Each note attaches the signed version, which this function stores as an object. The run's
    first version gets a note only when a second one follows, which can't be verified without it.
    """
    numbers = version_numbers(store, state.run, state.first_record)
    if len(numbers) <= 1:
        return
    for number in numbers:
        if number <= state.kit_version:
            continue
        envelope = stored_version(store, state.run, number)
        data = canonical(envelope) + b"\n"
        if number == numbers[0]:
            why = f"the run began with the people of version {number} of the kit"
        else:
            why = f"from now on, the people of version {number} of the kit may approve"
        keys = [key for person in register_in(envelope)["people"] for key in person["keys"]]
        yield {
            "why": why,
            KIT_VERSION: {"number": number, "digest": sha256_hex(signed_payload(envelope))},
            "revoked_keys": [key["keyid"] for key in keys if "revoked" in key],
            "attached": KIT_VERSION,
            "sha256": store.put_object(data),
            "size": len(data),
        }


def _version_document_name(number: int) -> str:
    return f"{_VERSION_PREFIX}{number:06}"
