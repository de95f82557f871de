"""Sign the statement of an auditor's package, and compare a package with its statement."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Event
from typing import Any, Final, NamedTuple

from drengine.common.canonical_json import Json, canonical, parse_line, sha256_hex
from drengine.common.files import read_bounded
from drengine.common.installation import template_folder
from drengine.common.times import utc_ms
from drengine.engine.journal.verify import Problem
from drengine.engine.trust.check_approval import why_not_sealed, why_revoked
from drengine.engine.trust.dsse import read_envelope
from drengine.engine.trust.signatures import Signer, sign_envelope
from drengine.engine.trust.trust_folder import Trust
from drengine.evidence.bundle.folder import write_files
from drengine.evidence.bundle.incident import RunEvidence
from drengine.evidence.bundle.layout import ATTESTATION, MANIFEST, MAX_DOCUMENT_BYTES, SUMS, in_toto
from drengine.evidence.bundle.package_archive import (
    MAX_LIST_BYTES,
    SIGNATURES,
    STATEMENT,
    OpenPackage,
    write_archive,
)
from drengine.evidence.bundle.reviews import CheckedReview, check_reviews
from drengine.evidence.bundle.seal import VERIFIER
from drengine.evidence.bundle.verify_folder import FolderCheck, file_sha256
from drengine.evidence.event.result import Judgement, judge_incident, judge_run, list_geo_restores
from drengine.evidence.event.stored.earlier_figures import count_as_before
from drengine.evidence.facts.types import EvidenceFacts, ObjectiveFacts
from drengine.evidence.report.incident_timeline import summarize_incident
from drengine.evidence.report.run_paragraph import objectives_of

FORMAT: Final = "drengine/package/v1"
RECORD: Final = "record.html"
SIGNATURE: Final = f"{SIGNATURES}/{ATTESTATION}"
_ENVELOPE: Final = re.compile(r"signatures/(attestation|reviews/[0-9a-f]{16})\.dsse\.json")
_MAX_ENVELOPES_BYTES: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class SignedPackage:
    """A package of an event or a period, whose files are those that a trusted key has signed.

    Attributes:
        sha256: the statement's digest, which each sign-off names.
        signer: the person who has the key `keyid`; empty if the trust folder doesn't say.
        record: the content of `record.html`.
    """

    statement: Mapping[str, Any]
    sha256: str
    keyid: str
    signer: str
    sign_offs: Sequence[CheckedReview]
    ignored: Sequence[str]
    record: str

    def require_valid_key(self, trust: Trust, newest_ms: int) -> None:
        """Raise `ValueError` if the key is revoked, or had expired by the newest signed record."""
        (key,) = (key for key in trust.sealers if key.keyid == self.keyid)
        signed_ms = max(utc_ms(self.statement["issued"]), newest_ms)
        if why := why_revoked(key, ()) or key.why_invalid(signed_ms):
            raise ValueError(why)

    def to_json(self) -> dict[str, Any]:
        """Return who has signed what, and the sign-offs."""
        return {
            "issued": self.statement["issued"],
            "figures": self.statement["figures"],
            "key": self.keyid,
            "signer": self.signer or None,
            "sign_offs": [checked.to_json() for checked in self.sign_offs],
            "ignored": list(self.ignored),
        }


class ComputedResult(NamedTuple):
    """What the journals alone say about an incident or exercise."""

    main_run: EvidenceFacts
    judgement: Judgement
    objectives: Sequence[ObjectiveFacts]

    @property
    def figures(self) -> dict[str, Json]:
        """The figures in a package's statement. Later releases must still accept them."""
        keys, databases = self.judgement.key_count, self.judgement.databases
        objectives: dict[str, Json] = {
            objective.name: [objective.actual_ms, objective.target_ms, str(objective.reached)]
            for objective in self.objectives
        }
        return {
            "verdict": str(self.main_run.verdict),
            "is_protected": self.judgement.incident.is_protected,  # as it was sealed
            "consumers": [keys.with_key, keys.total] if keys else None,
            "databases": [databases.online, databases.total] if databases else None,
            **objectives,
        }

    def list_earlier_figures(self, runs: Sequence[EvidenceFacts]) -> dict[str, Json]:
        """Return the figures as releases without a roster computed them from these runs."""
        return self.figures | count_as_before(runs, self.judgement.standing.comparison)


def compute_result(runs: Sequence[EvidenceFacts], *, is_incident: bool) -> ComputedResult:
    """Judge runs by their evidence alone, the main run first."""
    if not is_incident:
        judgement, objectives = judge_run(runs[0], runs[1:]), objectives_of(runs[0])
        if judgement.rto and list_geo_restores(runs[1:]):  # they count for the recovery time
            objectives = tuple(judgement.rto if row is runs[0].rto else row for row in objectives)
        return ComputedResult(runs[0], judgement, objectives)
    judgement = judge_incident(runs)
    return ComputedResult(runs[0], judgement, (summarize_incident(runs).rto, runs[0].rpo))


def write_signed_archive(
    out: Path,
    files: Mapping[str, Path],
    pages: Mapping[str, bytes],
    claims: Mapping[str, object],
    signer: Signer,
) -> None:
    """Write a package of these files and pages, with `verify.py` and the signed statement."""
    with TemporaryDirectory(prefix="drengine-package-") as drafts:
        listed = {**files, VERIFIER: template_folder() / VERIFIER}
        listed |= _write_drafts(Path(drafts, "pages"), pages)
        listed |= _write_drafts(Path(drafts, "statement"), sign_statement(listed, claims, signer))
        # Whoever lists the archive sees the record first.
        names = sorted(listed, key=lambda name: ("/" in name, not name.startswith("record."), name))
        write_archive(out, {name: listed[name] for name in names})


def _write_drafts(folder: Path, contents: Mapping[str, bytes]) -> dict[str, Path]:
    write_files(folder, contents)
    return {name: folder / name for name in contents}


def sign_statement(
    files: Mapping[str, Path], claims: Mapping[str, object], signer: Signer
) -> dict[str, bytes]:
    """Return name -> content for the statement about these files, and for its signature."""
    digests = {name: file_sha256(file, Event()) for name, file in files.items()}
    statement = canonical({"format": FORMAT, **claims, "files": digests}) + b"\n"
    envelope = sign_envelope(_build_payload(statement), signer)
    return {STATEMENT: statement, SIGNATURE: canonical(envelope.to_json()) + b"\n"}


def _build_payload(statement: bytes) -> bytes:
    return in_toto([(MANIFEST, sha256_hex(statement))], "urn:drengine:package:v1", {})


def read_statement(files: Mapping[str, Path], trust: Trust | None) -> tuple[Any, str]:
    """Return the statement, and the id of its signer's key. Without `trust`, any key is accepted.

    Raises:
        ValueError: it is missing, too large, changed, or not signed by a trusted key.
    """
    if not {STATEMENT, SIGNATURE} <= files.keys():
        raise ValueError(f"lacks {STATEMENT} or {SIGNATURE}")
    size_bytes = sum(files[name].stat().st_size for name in filter(_ENVELOPE.fullmatch, files))
    if size_bytes > _MAX_ENVELOPES_BYTES or files[STATEMENT].stat().st_size > MAX_LIST_BYTES:
        raise ValueError(f"the files in {SIGNATURES}/ are too large")
    envelope = read_envelope(parse_line(files[SIGNATURE].read_bytes()))
    why = why_not_sealed(envelope, trust.sealers) if trust else ""
    statement = files[STATEMENT].read_bytes()
    if why or envelope.payload != _build_payload(statement):
        raise ValueError(why or f"{STATEMENT} is not the statement that was signed")
    return parse_line(statement), envelope.signatures[0].keyid


def check_signatures(package: OpenPackage, trust: Trust) -> SignedPackage | list[Problem]:
    """Check the signatures and each file's digest. No other file may be parsed before this.

    Raises:
        ValueError: see `read_statement`.
    """
    folder, files, ignored = package
    statement, keyid = read_statement(files, trust)
    signatures = FolderCheck(folder / SIGNATURES)
    signatures.list_files()
    sign_offs = check_reviews(signatures, trust.register, statement)
    names = {person.name for person in trust.register.people}
    for checked in sign_offs:
        if checked.review.by in names and not trust.register.owner_of(checked.keyid):
            signatures.problem(
                checked.file, f"isn't signed with a trusted key of {checked.review.by}"
            )
    if problems := [*compare_files(files, statement["files"]), *signatures.problems]:
        return problems
    owner = trust.register.owner_of(keyid)
    signer = owner[0].name if owner else ""
    record = read_bounded(files[RECORD], MAX_DOCUMENT_BYTES).decode()
    sha256 = signatures.digest(MANIFEST)
    return SignedPackage(statement, sha256, keyid, signer, sign_offs, ignored, record)


def require_listed_evidence(files: Mapping[str, Path], listed: Iterable[RunEvidence]) -> None:
    """Raise `ValueError` unless a package has exactly the evidence that its statement lists."""
    present = {name for name in files if name.endswith(f"/{SUMS}")}
    if {f"{row.folder}/{SUMS}" for row in listed} != present:
        raise ValueError("its list of runs differs from its bundles")


def compare_files(files: Mapping[str, Path], digests: Mapping[str, str]) -> Iterator[Problem]:
    """Yield each file that was removed, changed or added after the package was signed."""
    for name, sha256 in digests.items():
        if name not in files:
            yield Problem(name, "is missing")
        elif file_sha256(files[name], Event()) != sha256:
            yield Problem(name, "was changed after the package was signed")
    for name in sorted(files.keys() - {*digests, STATEMENT}):
        if not _ENVELOPE.fullmatch(name):
            yield Problem(name, "was added after the package was signed")
