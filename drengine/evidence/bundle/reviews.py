"""Add signed statements to a sealed bundle, and check them.

They are in `reviews/`, which the seal does not cover. Each names the digest of manifest.json,
so that it is about this bundle and no other. Its file is named by its own digest, so that
statements of several people can be copied together and none is listed twice.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from drengine.common.canonical_json import Json, canonical, parse_line, sha256_hex
from drengine.common.errors import DrError, InputError, InputFileError
from drengine.common.files import read_file, write_new
from drengine.common.system import CARRIED_MODE
from drengine.common.times import utc_ms, utc_text
from drengine.engine.trust.approvers import Approver, TrustedPublicKey
from drengine.engine.trust.check_approval import verify_with
from drengine.engine.trust.dsse import MAX_ENVELOPE_BYTES, Envelope, parse_json, read_envelope
from drengine.engine.trust.signatures import Signer, sign_envelope
from drengine.engine.trust.trust_folder import NAME, ApproverRegister, describe_invalid_name
from drengine.evidence.bundle.layout import (
    ATTESTATION,
    MANIFEST,
    MAX_DOCUMENT_BYTES,
    REVIEW_SUFFIX,
    REVIEWS,
    in_toto,
    is_review,
)
from drengine.evidence.bundle.seal import VERIFIER
from drengine.evidence.bundle.verify_folder import FolderCheck

REVIEW: Final = "urn:drengine:review:v1"
FINDING: Final = "finding"
_MAX_BYTES: Final = 100_000
_DIGEST_DIGITS: Final = 16
_LONGEST_NAME: Final = 100

UNKNOWN_KEY: Final = "the trust folder does not know its key, so that its signature was not checked"


@dataclass(frozen=True, slots=True)
class Review:
    """What one person says about a sealed bundle.

    Attributes:
        kind: `finding`, or what the attached file is.
        text: the finding; empty if a file is attached.
        attached: (name in the bundle, SHA-256) of the attached file, if there is one.
    """

    manifest_sha256: str
    kind: str
    by: str
    role: str
    text: str
    at_ms: int
    attached: tuple[str, str] | None = None

    def to_bytes(self) -> bytes:
        """Return the statement that is signed."""
        subjects = [(MANIFEST, self.manifest_sha256)]
        if self.attached:
            subjects.append(self.attached)
        predicate: dict[str, Json] = {
            "kind": self.kind,
            "by": self.by,
            "role": self.role,
            "text": self.text,
            "issued": utc_text(self.at_ms),
        }
        return in_toto(subjects, REVIEW, predicate)


@dataclass(frozen=True, slots=True)
class CheckedReview:
    """A statement in a bundle, and whether it is trusted.

    Attributes:
        why: why the trust folder doesn't vouch for the signer; empty if it does.
    """

    file: str
    review: Review
    keyid: str
    why: str = ""

    def to_json(self) -> dict[str, Json]:
        """Return the statement as a verification lists it."""
        review = self.review
        return {
            "file": self.file,
            "kind": review.kind,
            "by": review.by,
            "role": review.role,
            "text": review.text,
            "time": utc_text(review.at_ms),
            "key": self.keyid,
            "attached": review.attached[0] if review.attached else None,
            "trusted": not self.why,
            "why": self.why,
        }


def draft_review(bundle: Path, review: Review, attach: Path | None = None) -> tuple[Review, bytes]:
    """Bind a statement to a sealed bundle; return it with the content of the attached file.

    Parameters:
        review: the statement. The result has its `manifest_sha256` and `attached` filled in.
        attach: the file that the statement is about.

    Raises:
        InputError: the statement has no usable name or text.
        InputFileError: the folder is no sealed bundle, or the file cannot be read.
    """
    _require_valid_text(review)
    review = replace(review, manifest_sha256=_sealed_manifest_digest(bundle))
    if attach is None:
        return review, b""
    data = read_file(attach, "the file to attach", max_bytes=MAX_DOCUMENT_BYTES)
    sha256 = sha256_hex(data)
    plain_name = re.sub(r"[^A-Za-z0-9._-]", "-", attach.name)[-_LONGEST_NAME:]
    name = f"{REVIEWS}{sha256[:_DIGEST_DIGITS]}-{plain_name}"
    return replace(review, attached=(name, sha256)), data


def sign_review(bundle: Path, review: Review, attached: bytes, signer: Signer) -> str:
    """Sign what `draft_review` returned and write it next to the seal; return its name.

    Raises:
        InputFileError: the key does not sign, or a file cannot be written; none was left there.
    """
    envelope = sign_envelope(review.to_bytes(), signer)
    name = _name_of(envelope)
    line = canonical(envelope.to_json()) + b"\n"
    try:
        with _write_attachment(bundle, review, attached):
            write_new(bundle / name, line, "the statement", mode=CARRIED_MODE, make_folder=True)
    except BaseException:
        with suppress(OSError):
            (bundle / REVIEWS).rmdir()  # a bundle with an empty folder does not verify
        raise
    return name


def _require_valid_text(review: Review) -> None:
    """Raise `InputError` if the name is invalid, or the finding is empty, too long or not UTF-8."""
    if not NAME.fullmatch(review.by):
        raise InputError(
            f"--as {describe_invalid_name(review.by)}; nothing was signed",
            hint="Give the name that the trust folder has for the key.",
        )
    if review.kind == FINDING and not (review.text.strip() and review.role.strip()):
        raise InputError("a finding needs a text and a role; nothing was signed")
    try:
        size = len(review.to_bytes())
    except ValueError:
        raise InputError("the finding or the role is not in UTF-8; nothing was signed") from None
    if size > _MAX_BYTES:
        raise InputError(
            f"a finding has at most {_MAX_BYTES:,} bytes; nothing was signed",
            hint="Attach a long one as a file: 'drengine evidence attach'.",
        )


def _sealed_manifest_digest(bundle: Path) -> str:
    """Return the manifest's digest; raise `InputFileError` unless the seal names that digest."""
    hint = "Name the folder that 'drengine evidence seal' wrote."
    data = read_file(bundle / ATTESTATION, "the bundle's seal", max_bytes=MAX_ENVELOPE_BYTES)
    manifest = read_file(bundle / MANIFEST, "the manifest", max_bytes=MAX_DOCUMENT_BYTES)
    sha256 = sha256_hex(manifest)
    try:
        is_sealed = sha256.encode() in read_envelope(parse_line(data)).payload
    except ValueError as error:
        raise InputFileError(
            f"reading {bundle / ATTESTATION}: {error}; nothing was signed", hint=hint
        ) from None
    if not is_sealed:
        raise InputFileError(
            f"{bundle / MANIFEST} is not the one that was sealed; nothing was signed", hint=hint
        )
    return sha256


def knows_reviews(bundle: Path) -> bool:
    """Whether the bundle's own `verify.py` accepts reviews; also true if it can't be read."""
    file = bundle / VERIFIER
    is_readable = file.is_file() and file.stat().st_size <= MAX_DOCUMENT_BYTES
    return not is_readable or REVIEWS.encode() in file.read_bytes()


def _name_of(envelope: Envelope) -> str:
    """Return the path of a signed review within the bundle, which is named by its digest."""
    return f"{REVIEWS}{sha256_hex(envelope.payload)[:_DIGEST_DIGITS]}{REVIEW_SUFFIX}"


@contextmanager
def _write_attachment(bundle: Path, review: Review, data: bytes) -> Iterator[None]:
    """Write the review's attached file, if it has one, and delete it again if the block fails."""
    if not review.attached:
        yield
        return
    file = bundle / review.attached[0]
    if file.is_file() and read_file(file, "the file", max_bytes=MAX_DOCUMENT_BYTES) == data:
        yield  # someone has already attached the same file
        return
    write_new(file, data, "the attached file", make_folder=True)
    try:
        yield
    except BaseException:
        file.unlink()
        raise


def read_review(data: bytes) -> tuple[Envelope, Review]:
    """Parse a review's file without checking its signature; raise `ValueError` if malformed."""
    envelope = read_envelope(parse_line(data))
    if len(envelope.signatures) != 1:
        raise ValueError(f"has {len(envelope.signatures)} signatures, expected one")
    doc = parse_json(envelope.payload)
    try:
        review = _parse_statement(doc)
    except KeyError, TypeError, AttributeError:
        raise ValueError("is not a statement about a sealed bundle") from None
    # This also checks the types and keys, because a statement has only one serialized form.
    if review.to_bytes() != envelope.payload:
        raise ValueError("is not a statement about a sealed bundle in its one form")
    return envelope, review


def _parse_statement(doc: Any) -> Review:
    """Parse a review's in-toto statement, whose subjects are the manifest and any attachment."""
    predicate = doc["predicate"]
    subjects = [(str(row["name"]), str(row["digest"]["sha256"])) for row in doc["subject"]]
    return Review(
        manifest_sha256=subjects[0][1] if subjects else "",
        kind=str(predicate["kind"]),
        by=str(predicate["by"]),
        role=str(predicate["role"]),
        text=str(predicate["text"]),
        at_ms=utc_ms(predicate["issued"]),
        attached=subjects[1] if len(subjects) > 1 else None,
    )


def check_reviews(
    check: FolderCheck, register: ApproverRegister, manifest: Mapping[str, Any] | None
) -> tuple[CheckedReview, ...]:
    """Check every signed review in `reviews/`, and return the well-formed ones, oldest first.

    An invalid review, and an attachment without a valid review, are added to `check` as problems.
    A key that the trust folder lacks or has revoked is no problem of the bundle, since anyone may
    add a review: such a review is returned with the reason why it isn't trusted.
    """
    is_simulated = bool(
        manifest and manifest.get("lab") is True and manifest.get("class") == "drill"
    )
    review_files = [name for name in sorted(check.files) if is_review(name)]
    statement_files = [name for name in review_files if name.endswith(REVIEW_SUFFIX)]
    reviews = []
    attached = set()
    for name in statement_files:
        data = check.document(name, MAX_ENVELOPE_BYTES)
        try:
            envelope, review = read_review(data or b"")
            _require_about_this_bundle(check, name, envelope, review)
            why = why_not_trusted(envelope, review, register, is_simulated=is_simulated)
        except ValueError as error:
            check.problem(name, str(error))
            continue
        if review.attached:
            attached.add(review.attached[0])
        reviews.append(CheckedReview(name, review, envelope.signatures[0].keyid, why))
    for name in review_files:
        if not name.endswith(REVIEW_SUFFIX) and name not in attached:
            check.problem(
                name, "is an attachment without a valid statement; attach it again, or delete it"
            )
    return tuple(sorted(reviews, key=lambda checked: (checked.review.at_ms, checked.file)))


def _require_about_this_bundle(
    check: FolderCheck, name: str, envelope: Envelope, review: Review
) -> None:
    """Raise `ValueError` unless a statement fits its file name, this bundle and its attachment."""
    if name != _name_of(envelope):
        raise ValueError("is not the statement that was written under this name")
    if review.manifest_sha256 != check.digest(MANIFEST):
        raise ValueError("is about another bundle: it names another manifest.json")
    if (review.kind == FINDING) != (review.attached is None):
        raise ValueError(f"is of kind {review.kind[:20]!r}, which does not fit what it is about")
    if review.attached is None:
        return
    file, sha256 = review.attached
    if not is_review(file) or file.endswith(REVIEW_SUFFIX):
        raise ValueError(f"is about {file[:80]!r}, which is not an attached file")
    if check.digest(file) != sha256:
        state = "is not the one that was attached" if file in check.files else "is missing"
        raise ValueError(f"is about {file}, which {state}")


def why_not_trusted(
    envelope: Envelope, review: Review, register: ApproverRegister, *, is_simulated: bool
) -> str:
    """Say why the trust folder does not vouch for a statement; empty if it does.

    Raises:
        ValueError: the key is known, but the signature is invalid or the key is someone else's.
    """
    (signature,) = envelope.signatures
    owner = register.owner_of(signature.keyid)
    if owner is None:
        return UNKNOWN_KEY
    person, key = owner
    try:
        verifies = verify_with(key, signature.sig, envelope.covered)
    except DrError as error:
        return f"its signature could not be checked: {error.message}"
    if not verifies:
        raise ValueError(f"its signature is not {person.name}'s: it does not verify")
    if review.by != person.name:
        raise ValueError(f"names {review.by[:40]!r}, but the key is {person.name}'s")
    return _why_not_counted(person, key, review.at_ms, is_simulated=is_simulated)


def _why_not_counted(
    person: Approver, key: TrustedPublicKey, at_ms: int, *, is_simulated: bool
) -> str:
    """Say why a correctly signed review is not trusted; empty if it is.

    Parameters:
        at_ms: when the review says that it was signed. The key must have been valid then.
        is_simulated: the bundle is of a drill in a lab. Only there do simulated people count.
    """
    if key.revoked_ms is not None:  # a thief of the key can write any time into a statement
        when = utc_text(key.revoked_ms)
        return f"the key was revoked at {when}, and nothing shows that it signed before"
    if person.simulated and not is_simulated:
        return f"{person.name} is simulated by drills; this is not a drill in a lab"
    return key.why_invalid(at_ms)
