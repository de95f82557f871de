"""Seal and verify a bundle without documents that the run names and that are lost.

Such a bundle proves less. It is sealed only if someone states who does so and why, and every
verification repeats it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from drengine.errors import InputError, JournalError
from drengine.evidence.bundle.layout import attached_of, inventory_of_plan, rows_of
from drengine.journal.store import JournalStore
from drengine.model.canonical import canonical, parse_canonical
from drengine.model.plan import Plan
from drengine.model.records import Record

MISSING: Final = "missing.json"
SCHEMA: Final = "drengine/missing/v1"


@dataclass(frozen=True, slots=True)
class Without:
    """The digests of lost documents that a bundle is sealed without, who declared that, and why.

    Such a bundle proves less, so every verification repeats the declaration.
    """

    digests: tuple[str, ...] = ()
    by: str = ""
    reason: str = ""


NOTHING: Final = Without()
"""A bundle that lacks nothing."""


def named_documents(plan: Plan, records: Mapping[str, Sequence[Record]]) -> dict[str, str]:
    """Return SHA-256 -> description for each document that the plan or a record names."""
    named = {inventory_of_plan(plan): "the inventory from before, which the plan names"}
    for run in sorted(records):
        for record in records[run]:
            for sha256 in (attached_of(record), *rows_of(record).values()):
                named.setdefault(sha256, f"the document that record {record.seq} of {run} names")
    named.pop("", None)
    return named


def read_documents(
    store: JournalStore, run: str, named: Mapping[str, str], without: Without
) -> dict[str, bytes]:
    """Return SHA-256 -> content for each named document that the store has.

    Raises:
        InputError: `without` doesn't list exactly the documents that are absent or damaged.
    """
    documents, lost = {}, {}
    for sha256, description in named.items():
        try:
            if store.has_object(sha256):
                documents[sha256] = store.get_object(sha256)
            else:
                lost[sha256] = f"{description} ({sha256}) is not in this home"
        except JournalError:
            lost[sha256] = f"{description} ({sha256}) is damaged in this home"
    if not_lost := [sha256 for sha256 in without.digests if sha256 not in lost]:
        raise InputError(
            f"sealing {run}: {', '.join(not_lost)} is not a document that this run names and that"
            " is missing here; nothing was sealed",
            hint="--without takes a complete SHA-256: the same command without it names them.",
        )
    if undeclared := [sha256 for sha256 in lost if sha256 not in without.digests]:
        options = "".join(f"--without {sha256} " for sha256 in lost)
        reasons = "; ".join(lost[sha256] for sha256 in undeclared)
        first = undeclared[0]
        raise InputError(
            f"sealing {run}: {reasons}; nothing was sealed",
            hint="Copy the file into the home folder, as"
            f" objects/{first[:2]}/{first}. If it is lost for good, give the same command"
            f" with {options}--reason TEXT",
        )
    return documents


def missing_file(named: Mapping[str, str], without: Without) -> dict[str, bytes]:
    """Return name -> content for `missing.json`; no file if no document is lost."""
    if not without.digests:
        return {}
    rows = [{"sha256": sha256, "what": named[sha256]} for sha256 in sorted({*without.digests})]
    doc = {"schema": SCHEMA, "documents": rows, "by": without.by, "reason": without.reason}
    return {MISSING: canonical(doc) + b"\n"}


def read_missing(data: bytes) -> Without:
    """Parse `missing.json`; raise `ValueError` unless it has documents, a name and a reason."""
    doc: Any = parse_canonical(data.removesuffix(b"\n"))
    try:
        digests = tuple(str(row["sha256"]) for row in doc["documents"])
        without = Without(digests, str(doc["by"]), str(doc["reason"]))
    except (KeyError, TypeError):
        raise ValueError("does not say what is missing") from None
    if doc["schema"] != SCHEMA or not (without.digests and without.by and without.reason.strip()):
        raise ValueError("does not say what is missing, who sealed it so, and why")
    return without


def missing_note(without: Without, named: Collection[str]) -> str:
    """Return the note that tells a verifier which documents are lost, who said so and why."""
    return (
        f"SEALED WITHOUT {len(without.digests)} document(s) that the run names"
        f" ({', '.join(sorted(named))}), by {without.by}: {without.reason}"
    )
