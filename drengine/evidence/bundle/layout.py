"""Name the files of a sealed bundle, and make those that follow from the plan and the journals.

The same journals must give the same bytes, because a verifier makes these files again and
compares them. Only signatures and time stamps differ.
"""

from __future__ import annotations

import mimetypes
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from drengine.evidence.bundle.merkle import Tree, content_of
from drengine.model.canonical import Json, JsonObject, canonical, sha256_hex
from drengine.model.excerpts import documents_of
from drengine.model.facts import EvidenceFacts, ObjectiveFacts
from drengine.model.ids import RunId, run_file_name
from drengine.model.kit_version import is_version_note
from drengine.model.plan import Plan, PlanPart
from drengine.model.records import Record
from drengine.model.records import RecordType as R
from drengine.trust.dsse import STATEMENT

FORMAT: Final = "drengine/evidence-bundle/v1"
PREDICATE: Final = "urn:drengine:dr-run:v1"
MAX_FILE_BYTES: Final = 1 << 30
MAX_DOCUMENT_BYTES: Final = 64 << 20

MANIFEST: Final = "manifest.json"
ATTESTATION: Final = "attestation.dsse.json"
STAMPS: Final = "stamps.json"
PAE: Final = "openssl/attestation.pae"
SIGNATURE: Final = "openssl/engine.sig"
APPROVERS: Final = "inputs/approvers.json"
ACTIONS: Final = "actions.json"
INVENTORY: Final = "artifacts/keys/inventory.before.json"
HSM_SIGNATURE: Final = "hsm-signature.json"
REVIEWS: Final = "reviews/"
REVIEW_SUFFIX: Final = ".dsse.json"
_REVIEW: Final = re.compile(
    r"reviews/[0-9a-f]{16}(?:\.dsse\.json|-[A-Za-z0-9._-]{1,100})", re.ASCII
)
_STAMP: Final = re.compile(r"attestation(?:\.[0-9]{1,2})?\.tsr", re.ASCII)
_MEDIA: Final = {
    ".jsonl": "application/jsonl",
    ".json": "application/json",
    ".yaml": "application/yaml",
    ".tsr": "application/timestamp-reply",
    ".html": "text/html",
    ".md": "text/markdown",
    ".py": "text/x-python",
    ".xml": "application/xml",
    ".svg": "image/svg+xml",
    ".pdf": "application/pdf",
    ".txt": "text/plain",
}
_ROLES: Final = {
    "journals": "journal",
    "approvals": "approval",
    "inputs": "input",
    "artifacts": "artifact",
    "checkpoints": "checkpoint",
    "reports": "report",
}


# <run>/
#   README.txt               what this is, and six commands that check it
#   manifest.json            every file with digest, size and role; heads; Merkle root
#   SHA256SUMS               every file, manifest.json among them
#   attestation.dsse.json    in-toto statement over manifest.json and SHA256SUMS, signed
#   attestation*.tsr         time stamps over it, if there are any; stamps.json lists them
#   hsm-signature.json       the recovered HSM's signature over manifest.json, if there is one
#   reviews/                 statements about the sealed bundle, each signed
#   openssl/                 the signed bytes and the signature as openssl reads them
#   journals/ approvals/ inputs/ artifacts/ checkpoints/ reports/
#   facts.json actions.json verify.py
@dataclass(frozen=True, slots=True)
class Layout:
    """Where a folder of evidence keeps what is checked against the journals."""

    plan: str
    facts: str
    report: str
    approvers: str
    actions: str


FOLDER: Final = Layout("plan.json", "facts.json", "report.html", "approvers.json", ACTIONS)
BUNDLE: Final = Layout("inputs/plan.json", "facts.json", "reports/report.html", APPROVERS, ACTIONS)


def is_outside(name: str) -> bool:
    """Whether a file is next to what is sealed: signatures, stamps, reviews, nothing else."""
    fixed = (SUMS, ATTESTATION, STAMPS, PAE, SIGNATURE, HSM_SIGNATURE)
    return name in fixed or is_stamp(name) or is_review(name)


def is_review(name: str) -> bool:
    """Whether this is the name of a statement about the bundle, or of a file attached with one."""
    return _REVIEW.fullmatch(name) is not None


def is_stamp(name: str) -> bool:
    """Whether this is the name of a time stamp over the attestation."""
    return _STAMP.fullmatch(name) is not None


def merkle_root(journals: Iterable[tuple[str, Iterable[bytes]]]) -> str:
    """Return the root over every record of every journal, journals in order of run ids."""
    tree = Tree()
    for _, lines in sorted(journals, key=lambda pair: pair[0]):
        for line in lines:
            tree.add(content_of(line))
    return tree.root()


def manifest_of(
    facts: EvidenceFacts,
    root: str,
    files: Mapping[str, bytes],
    previous: JsonObject | None,
    sealed_by: str,
) -> bytes:
    """Return manifest.json for the files of a bundle, itself and what is outside left out.

    Parameters:
        sealed_by: the build that seals, and so renders the reports.
    """
    listed: list[Json] = [
        row_of(name, sha256_hex(files[name]), len(files[name])) for name in sorted(files)
    ]
    doc: dict[str, Json] = {"format": FORMAT, **_identity(facts, root), "files": listed}
    doc["previous_bundle"] = previous
    doc["sealed_by"] = sealed_by
    return canonical(doc) + b"\n"


def row_of(name: str, sha256: str, size: int) -> dict[str, Json]:
    """Return what the manifest says of a file."""
    return {
        "path": name,
        "sha256": sha256,
        "size": size,
        "media": _media_of(name),
        "role": role_of(name),
        "redacted": name == REDACTED,
    }


def _identity(facts: EvidenceFacts, root: str) -> dict[str, Json]:
    return {
        "run": facts.run,
        "class": facts.run_class,
        "lab": facts.is_lab,
        "status": facts.status,
        "plan": facts.plan_digest,
        "journals": [
            {"run": run.run, "records": run.records, "sha256": run.head_sha256}
            for run in sorted(facts.runs, key=lambda each: each.run)
        ],
        "merkle_root": root,
        "tool": dict(facts.tool),
    }


def _media_of(name: str) -> str:
    """Return the media type of a file by its name."""
    suffix = f".{name.rpartition('.')[2]}"
    known = _MEDIA.get(suffix)
    return known or mimetypes.types_map.get(suffix, "application/octet-stream")


def role_of(name: str) -> str:
    """Return what a file is in the bundle."""
    return _ROLES.get(name.partition("/")[0], name.rpartition("/")[2].partition(".")[0].lower())


def predicate_of(facts: EvidenceFacts, root: str, previous: JsonObject | None) -> dict[str, Json]:
    """Return what a bundle's statement says about the run."""
    return {
        **_identity(facts, root),
        "verdict": str(facts.verdict),
        "rto": _objective(facts.rto),
        "rpo": _objective(facts.rpo),
        "criteria": {each.id: str(each.holds) for each in facts.criteria},
        "previous_bundle": previous,
    }


def _objective(objective: ObjectiveFacts) -> dict[str, Json]:
    return {
        "target_ms": objective.target_ms,
        "actual_ms": objective.actual_ms,
        "reached": str(objective.reached),
        "simulated": objective.is_simulated,
    }


def statement_of(digests: tuple[str, str], predicate: JsonObject) -> bytes:
    """Return the in-toto statement that is signed, over manifest.json and SHA256SUMS."""
    return in_toto(zip((MANIFEST, SUMS), digests, strict=True), PREDICATE, predicate)


def in_toto(subjects: Iterable[tuple[str, str]], kind: str, predicate: JsonObject) -> bytes:
    """Return an in-toto statement about files, each with its name and SHA-256."""
    return canonical(
        {
            "_type": STATEMENT,
            "subject": [{"name": name, "digest": {"sha256": sha256}} for name, sha256 in subjects],
            "predicateType": kind,
            "predicate": dict(predicate),
        }
    )


def approvals_of(records: Iterable[Record]) -> dict[str, bytes]:
    """Return file name -> signed decision for every one in a chain."""
    out = {}
    for record in records:
        envelope = record.body.get("envelope")
        if isinstance(envelope, Mapping) and record.type in SIGNED:
            out[approval_name(record)] = canonical(envelope) + b"\n"
    return out


SIGNED: Final = (R.GATE_APPROVED, R.GATE_REJECTED, R.GATE_VOIDED, R.DELIVERY_ACCEPTED)
"""Records that may hold a signed decision."""


def approval_name(record: Record) -> str:
    """Return the file name of the signed decision in a record."""
    stem = run_file_name(RunId(record.run)).removesuffix(".jsonl")
    person = re.sub(r"[^A-Za-z0-9._-]", "-", record.actor.rpartition(":")[2]).lstrip(".-") or "x"
    return f"approvals/{stem}.{record.seq}.{person}.dsse.json"


def redacted_inputs(inputs: JsonObject) -> dict[str, Any]:
    """Return inputs without machine paths: a file is named by its digest alone."""
    out: dict[str, Any] = {}
    for name, value in inputs.items():
        if isinstance(value, Mapping) and value.keys() == {"path", "sha256", "size"}:
            shown = {"redacted": True, "sha256": value["sha256"], "size": value["size"]}
            out[name] = shown
        elif isinstance(value, str) and value.partition(":")[0] in _REFERENCES:
            out[name] = {"redacted": True, "reference": value.partition(":")[0]}
        else:
            out[name] = value
    return out


_REFERENCES: Final = ("env", "file", "fd", "prompt", "mint")

SUMS: Final = "SHA256SUMS"
MAX_SUMS_BYTES: Final = 32 << 20
"""As long as the list of as many files as are verified, with the longest names, can be."""

_PART: Final = r"[A-Za-z0-9_~][A-Za-z0-9._~-]*"
_NAME: Final = re.compile(rf"{_PART}(?:/{_PART})*", re.ASCII)
_LINE: Final = re.compile(r"([0-9a-f]{64})  ([^\n\r\\]+)", re.ASCII)
_MAX_NAME: Final = 240


# A name must mean the same file on every system: no `..`, no backslash, no control character, and
# nothing that two file systems could write differently.
def is_safe_name(name: str) -> bool:
    """Whether `name` is a relative path that means the same file everywhere."""
    return len(name) <= _MAX_NAME and _NAME.fullmatch(name) is not None


def write_sums(digests: Mapping[str, str]) -> bytes:
    """Return the list for name -> SHA-256, in order of names."""
    return "".join(f"{digests[name]}  {name}\n" for name in sorted(digests)).encode("ascii")


def read_sums(data: bytes) -> dict[str, str]:
    """Return name -> SHA-256."""
    try:
        text = data.decode("ascii")
    except UnicodeDecodeError:
        raise ValueError("it has bytes that are not ASCII") from None
    found: dict[str, str] = {}
    lower: set[str] = set()
    for number, line in enumerate(text.removesuffix("\n").split("\n"), 1):
        match = _LINE.fullmatch(line)
        if match is None or not is_safe_name(match[2]) or match[2] == SUMS:
            raise ValueError(f"line {number} is not `<sha256>  <name>` with a plain name")
        if match[2].lower() in lower:
            raise ValueError(f"line {number} names {match[2]!r} a second time")
        lower.add(match[2].lower())
        found[match[2]] = match[1]
    if write_sums(found) != data:
        raise ValueError("its lines are not in order of names, or its end is not one newline")
    return found


REDACTED: Final = "inputs/inputs.redacted.json"
ENVIRONMENT: Final = "inputs/environment.json"
FINGERPRINTS: Final = "artifacts/sd/fingerprints.json"
KEYS_AFTER: Final = "artifacts/keys/inventory.after.json"
ATTACHED: Final = "artifacts/attached/"
PAGES: Final = frozenset({"reports/report.pdf", "reports/executive.pdf"})
"""Printed pages: not made by every seal, and not made again by a verification."""

_CHECKPOINT: Final = re.compile(r"checkpoints/[0-9]{2,3}\.(?:json|tsr)", re.ASCII)


def inputs_of(plan: Plan, facts: EvidenceFacts) -> dict[str, bytes]:
    """Return the runbooks, the inputs without machine paths, and what the run was made with."""
    texts = _runbooks(plan.root)
    files = {f"inputs/{name}.yaml": text.encode() for name, text in texts.items()}
    files[REDACTED] = canonical(redacted_inputs(plan.root.inputs)) + b"\n"
    files[ENVIRONMENT] = canonical(_environment(facts)) + b"\n"
    domain = plan.root.discovery.get("domain")
    if isinstance(domain, Mapping):
        files[FINGERPRINTS] = canonical(domain) + b"\n"
    return files


def _runbooks(part: PlanPart) -> dict[str, str]:
    out = {part.runbook_name: part.runbook_text}
    for child in part.children.values():
        out |= _runbooks(child)
    return out


def _environment(facts: EvidenceFacts) -> dict[str, object]:
    return {
        "schema": "drengine/environment/v1",
        "cloud": dict(facts.cloud),
        "tool": dict(facts.tool),
        "initiator": facts.initiator,
        "openings": {run.run: run.openings for run in facts.runs},
    }


def probes_of(record: Record) -> dict[str, bytes]:
    """Return what a step read back, where the record is of one that succeeded."""
    evidence = record.body.get("evidence")
    if record.type is not R.STEP_SUCCEEDED or not isinstance(evidence, Mapping):
        return {}
    stem = run_file_name(RunId(record.run)).removesuffix(".jsonl")
    name = f"artifacts/probes/{stem}.{record.seq}.{record.body.get('step')}.json"
    after = {KEYS_AFTER} if "keys" in evidence else set()
    return dict.fromkeys({name, *after}, canonical(evidence) + b"\n")


def rows_of(record: Record) -> dict[str, str]:
    """Return file name -> SHA-256 of each document that a record shows only the first rows of.

    A version of the kit counts as one, because the facts name its people.
    """
    if is_version_note(record):
        return {f"{ATTACHED}{attached_of(record)}": attached_of(record)}
    shown = {name: record.body[name] for name in ("evidence", "facts") if name in record.body}
    return {f"{ATTACHED}{sha256}": sha256 for sha256 in documents_of(shown)} if shown else {}


def attached_of(record: Record) -> str:
    """Return the SHA-256 of a document that a record names and that is kept next to the chain."""
    body, named = record.body, None
    if record.type is R.NOTE and "attached" in body:
        named = body.get("sha256")
    elif record.type is R.STEP_MARKED:
        named = body.get("evidence")
    return named if isinstance(named, str) else ""


def inventory_of_plan(plan: Plan) -> str:
    """Return the SHA-256 of the inventory from before, as the plan names it; empty without one."""
    inventory = plan.root.inputs.get("inventory")
    named = inventory.get("sha256") if isinstance(inventory, Mapping) else None
    return named if isinstance(named, str) else ""


def is_checkpoint(name: str) -> bool:
    """Whether this is the name of a checkpoint or of the stamp over one."""
    return _CHECKPOINT.fullmatch(name) is not None
