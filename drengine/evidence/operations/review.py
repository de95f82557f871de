"""Add a signed finding or attachment to a sealed bundle."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from drengine.common.errors import InputError
from drengine.engine.trust.signatures import Signer
from drengine.evidence.bundle.reviews import Review, draft_review, knows_reviews, sign_review
from drengine.host.home import Home


@dataclass(frozen=True, slots=True)
class ReviewRequest:
    """A statement about a bundle.

    Attributes:
        kind: `finding`, or the kind of the attached `file`.
        by: the signer's name in trust folders.
    """

    kind: str
    by: str
    role: str = ""
    text: str = ""
    file: Path | None = None


@dataclass(frozen=True, slots=True)
class AddedReview:
    """A statement that was signed.

    Attributes:
        file: its path inside the bundle.
        has_old_verifier: the bundle's own `verify.py` predates reviews, and now refuses the bundle.
    """

    file: str
    keyid: str
    has_old_verifier: bool


def add_review(
    home: Home, bundle: Path, request: ReviewRequest, open_signer: Callable[[], Signer | None]
) -> AddedReview:
    """Sign a finding or an attachment, and add it to a sealed bundle; the seal stays valid.

    Parameters:
        open_signer: called after the request was checked, because it may ask for a passphrase.

    Raises:
        InputError: the request is invalid, the folder is not a sealed bundle, or there is no
            signer.
    """
    unsigned = Review(
        manifest_sha256="",
        at_ms=home.clock().now_ms(),
        kind=request.kind,
        by=request.by,
        role=request.role,
        text=request.text,
    )
    review, content = draft_review(bundle, unsigned, request.file)
    signer = open_signer()
    if signer is None:
        raise InputError(
            "no key to sign with was given; nothing was signed",
            hint="Give --key FILE, --ssh-key FILE or --certificate FILE with --certificate-key.",
        )
    file = sign_review(bundle, review, content, signer)
    return AddedReview(file, signer.keyid, has_old_verifier=not knows_reviews(bundle))
