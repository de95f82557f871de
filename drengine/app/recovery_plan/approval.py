"""Sign a recovery plan with a review statement, and find out whether that still holds."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from drengine.app.kit.kit import Kit
from drengine.errors import InputError
from drengine.evidence.bundle.reviews import Review, read_review, why_not_trusted
from drengine.evidence.report.readiness import Todo
from drengine.kit.chain import why_words_outdated
from drengine.kit.signed import untrusted
from drengine.kit.version import OWNER
from drengine.model.canonical import canonical, parse_strict, sha256_hex
from drengine.model.times import utc_seconds
from drengine.trust.signatures import Signer, signed

HTML: Final = "recovery-plan.html"
SIGN: Final = "drengine recovery-plan --sign"

_FOLDER: Final = "plan-reviews"
_KIND: Final = "recovery-plan"


@dataclass(frozen=True, slots=True)
class Approval:
    """An owner's signature under the substance of a plan.

    Attributes:
        review_by: the last day on which it is valid, as YYYY-MM-DD.
        html: the SHA-256 of the page that was signed, an object of the kit.
        card_outdated: why the words on its card no longer suffice; empty if they do.
    """

    by: str
    at_ms: int
    review_by: str
    substance: Mapping[str, Any]
    html: str = ""
    card_outdated: str = ""

    def findings(self, substance: Mapping[str, Any], now_ms: int) -> list[Todo]:
        """Return in what way the signed plan and the card printed from it are out of date."""
        changed = [name for name, value in substance.items() if self.substance.get(name) != value]
        found, again = [], f"An owner reviews the plan, and runs: {SIGN}"
        if sections := ", ".join(name for name in changed if name != "card"):
            text = f"the signed recovery plan is out of date; changed since: {sections}"
            found.append(Todo("recovery-plan", text, again))
        if utc_seconds(now_ms)[:10] > self.review_by:
            text = f"the review of the recovery plan was due on {self.review_by}"
            found.append(Todo("recovery-plan-review", text, again))
        if self.card_outdated:
            text = f"the emergency card of the signed plan needs newer words: {self.card_outdated}"
            found.append(Todo("card", text, f"{again}   # then replace every printed copy"))
        return found


def owner_of(kit: Kit, keyid: str) -> str:
    """Return the name of the owner with a key.

    Raises:
        InputError: it is no owner's.
    """
    if name := kit.content.people.signer_in_role(keyid, OWNER):
        return name
    owners = ", ".join(one.name for one in kit.content.people.with_role(OWNER))
    raise InputError("only an owner can sign the recovery plan", hint=f"Ask one of: {owners}")


def put_approval(kit: Kit, approval: Approval, html: bytes, signer: Signer) -> None:
    """Sign the substance, attach the page, and queue all three for `Kit.flush`."""
    manifest = canonical({"kit": kit.id, "substance": approval.substance})
    review = Review(
        *(kit.put_object(manifest), _KIND, approval.by, OWNER, approval.review_by, approval.at_ms),
        attached=(HTML, kit.put_object(html)),
    )
    data = canonical(signed(review.to_bytes(), signer).to_json()) + b"\n"
    kit.put_file(f"{_FOLDER}/{sha256_hex(data)[:16]}.json", data)


def last_approval(kit: Kit) -> Approval | None:
    """Return the newest approval by someone who was an owner when they signed."""
    return max(_approvals(kit), key=lambda one: one.at_ms, default=None)


def _approvals(kit: Kit) -> Iterator[Approval]:
    for name in kit.names(_FOLDER):
        try:
            with untrusted():
                if (data := kit.unverified(name)) and (found := _verified(kit, data)):
                    kit.local.keep(name, data)
                    yield found
        except ValueError as error:
            kit.skip(name, str(error))


def _verified(kit: Kit, data: bytes) -> Approval | None:
    envelope, review = read_review(data)
    if why_not_trusted(envelope, review, kit.content.people.register, is_simulated=False):
        return None
    then = [one for one in kit.chain if one.at_ms <= review.at_ms][-1:] or kit.chain[:1]
    is_owner = then[0].content.people.signer_in_role(envelope.signatures[0].keyid, OWNER)
    if not is_owner or review.kind != _KIND or review.attached is None:
        raise ValueError("it isn't an owner's approval of a recovery plan")
    if (manifest := kit.get_object(review.manifest_sha256)) is None:
        return None
    if (doc := parse_strict(manifest.decode()))["kit"] != kit.id:
        raise ValueError("it belongs to another kit")
    substance, html = doc["substance"], review.attached[1]
    card_outdated = why_words_outdated(kit.chain, substance["card"]["words"])
    return Approval(review.by, review.at_ms, review.text, substance, html, card_outdated)
