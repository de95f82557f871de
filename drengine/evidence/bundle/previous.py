"""Check the chain of bundles: each names the one before it, and no open action disappears.

An earlier bundle is used only after its own seal was checked against the trust folder.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from drengine.common.canonical_json import parse_canonical, parse_line
from drengine.common.json_values import mapping, objects, text
from drengine.engine.journal.verify import Problem
from drengine.engine.trust.check_approval import why_not_sealed, why_revoked
from drengine.engine.trust.dsse import Envelope, parse_json, read_envelope
from drengine.engine.trust.trust_folder import Trust
from drengine.evidence.bundle.layout import (
    ACTIONS,
    ATTESTATION,
    BUNDLE,
    FORMAT,
    MANIFEST,
    PREDICATE,
    SUMS,
    is_outside_seal,
)
from drengine.evidence.bundle.verify_folder import FolderCheck
from drengine.evidence.bundle.verify_timestamps import StampCheck


@dataclass(frozen=True, slots=True)
class EarlierBundle:
    """An earlier sealed bundle that `read_earlier` has checked."""

    path: Path
    manifest: Mapping[str, Any]
    manifest_sha256: str
    actions: bytes

    @property
    def previous(self) -> object:
        """The manifest digest of this bundle's own predecessor; None if it names none."""
        return _previous_digest(self.manifest)


def _previous_digest(manifest: Mapping[str, Any]) -> Any:
    """Return the manifest digest of the previous bundle that a manifest names; else None."""
    previous = manifest.get("previous_bundle")
    return previous.get("manifest_sha256") if isinstance(previous, Mapping) else None


def read_earlier(path: Path, trust: Trust | None) -> EarlierBundle:
    """Read an earlier bundle, and check that its files are those that were sealed.

    Parameters:
        trust: the keys whose seals are accepted; None to skip the check of the signature.

    Raises:
        ValueError: the folder is not an intact bundle, or its seal is not trusted.
    """
    if path.is_symlink() or not path.is_dir():
        raise ValueError("is not a folder of evidence")
    check = FolderCheck(path, BUNDLE, notes=[])
    check.list_files()
    with check.check_sums_in_background(is_outside_seal):
        manifest_data, attestation, actions = (
            check.document(name) for name in (MANIFEST, ATTESTATION, ACTIONS)
        )
    if check.problems or manifest_data is None or attestation is None or actions is None:
        raise ValueError(str(check.problems[0]))
    manifest = parse_canonical(manifest_data.removesuffix(b"\n"))
    if manifest.get("format") != FORMAT:
        raise ValueError(f"{MANIFEST} is not of format {FORMAT}")
    envelope = read_envelope(parse_line(attestation))
    if _subjects(envelope) != {name: check.digest(name) for name in (MANIFEST, SUMS)}:
        raise ValueError(f"what is signed does not name its {MANIFEST} and {SUMS}")
    if trust is not None:
        why = _why_seal_not_trusted(check, envelope, trust)
        if why:
            raise ValueError(f"{ATTESTATION} {why}")
    return EarlierBundle(path, manifest, check.digest(MANIFEST), actions)


def _why_seal_not_trusted(check: FolderCheck, envelope: Envelope, trust: Trust) -> str:
    """Say why a seal isn't validly signed by a trusted key; empty if it is.

    A revoked key still counts if a valid time stamp over the seal predates the revocation.
    """
    if why := why_not_sealed(envelope, trust.sealers):
        return why
    (key,) = (key for key in trust.sealers if key.keyid == envelope.signatures[0].keyid)
    if key.revoked_ms is None:
        return ""
    stamping = StampCheck(check, trust.tsa)
    stamping.run(None)
    return why_revoked(key, stamping.sealed_ms)


def _subjects(envelope: Envelope) -> dict[str, str]:
    """Return name -> SHA-256 for the files that a seal signs; empty if it is malformed."""
    statement = parse_canonical(envelope.payload)
    rows = statement.get("subject")
    if statement.get("predicateType") != PREDICATE or not isinstance(rows, list):
        return {}
    try:
        return {str(row["name"]): str(row["digest"]["sha256"]) for row in rows}
    except KeyError, TypeError:
        return {}


def history_problems(
    path: Path, manifest: Mapping[str, Any], others: Sequence[Path], trust: Trust
) -> list[Problem]:
    """Return the problems between the bundle at `path` and the earlier bundles in `others`.

    It is a problem if one of `others` is not intact and trusted, if the bundle's predecessor is
    not among them, if one of them names the same predecessor (a fork), or if a corrective action
    that was open in the predecessor has disappeared.
    """
    problems: list[Problem] = []
    earlier_by_digest: dict[str, EarlierBundle] = {}
    for other in others:
        try:
            earlier = read_earlier(other, trust)
            earlier_by_digest[earlier.manifest_sha256] = earlier
        except (OSError, ValueError) as error:
            problems.append(Problem(str(other), f"is not a sealed bundle to compare with: {error}"))
    check = FolderCheck(path, BUNDLE, notes=[])
    check.list_files()
    previous = _previous_digest(manifest)
    if previous is None:
        where = ", ".join(str(other) for other in others)
        return [*problems, Problem(MANIFEST, f"names no bundle before it, but there is {where}")]
    if previous not in earlier_by_digest:
        reason = f"names a bundle before it ({str(previous)[:16]}) not given"
        problems.append(Problem(MANIFEST, reason))
    for earlier in earlier_by_digest.values():
        if earlier.manifest_sha256 != check.digest(MANIFEST) and earlier.previous == previous:
            reason = f"is a fork: {earlier.path} names the same bundle before it"
            problems.append(Problem(MANIFEST, reason))
    if previous in earlier_by_digest:
        problems += _dropped_action_problems(check, earlier_by_digest[previous])
    return problems


def open_actions(doc: Any) -> list[Mapping[str, Any]]:
    """Return the corrective actions that are not closed."""
    rows = objects(mapping(doc).get("actions"))
    return [row for row in rows if "id" in row and row.get("status") != "closed"]


def _identify(action: Mapping[str, Any]) -> tuple[str, str]:
    """Return an action's id and when it was opened, because two machines can give the same id."""
    opening, *_ = objects(action.get("history")) or [{}]
    return str(action.get("id")), text(opening.get("at"))


def _dropped_action_problems(check: FolderCheck, previous: EarlierBundle) -> list[Problem]:
    """Return a problem for each action that was open in the previous bundle and is absent now."""
    try:
        previous_doc = parse_json(previous.actions)
        current_doc = parse_json(check.document(ACTIONS) or b"")
    except ValueError as error:
        return [Problem(ACTIONS, f"cannot be compared with {previous.path}: {error}")]
    kept = set(map(_identify, objects(mapping(current_doc).get("actions"))))
    return [
        Problem(ACTIONS, f"lacks corrective action {name}, which was open in {previous.path}")
        for name, _ in sorted(set(map(_identify, open_actions(previous_doc))) - kept)
    ]
