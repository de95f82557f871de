"""Verify a sealed bundle against a trust folder, and list every problem.

`_verify` runs all checks in order, and the functions below it follow that order. Files that follow
from the plan and the journals are built again and compared. The notes name the files that can't be
built again, such as PDFs, corrective actions and the reports of another build. Keys inside the
bundle are never trusted.
"""

import json
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from drengine.common.canonical_json import digest, parse_canonical, parse_line, sha256_hex
from drengine.common.files import read_bounded
from drengine.common.installation import template_folder
from drengine.common.json_values import mapping, objects
from drengine.engine.journal.verify import Problem
from drengine.engine.state.run import SECOND_PERSON
from drengine.engine.trust.approvers import TrustedPublicKey
from drengine.engine.trust.check_approval import why_not_sealed, why_revoked
from drengine.engine.trust.dsse import MAX_ENVELOPE_BYTES, Envelope, parse_json, read_envelope
from drengine.engine.trust.trust_folder import ApproverRegister, Trust
from drengine.evidence.bundle.compare_facts import describe_other_build, is_this_build
from drengine.evidence.bundle.hsm_signature import signature_problem
from drengine.evidence.bundle.layout import (
    ACTIONS,
    APPROVERS,
    ATTACHED,
    ATTESTATION,
    BUNDLE,
    FORMAT,
    HSM_SIGNATURE,
    INVENTORY,
    MANIFEST,
    MAX_DOCUMENT_BYTES,
    MAX_FILE_BYTES,
    PAE,
    PDF_REPORTS,
    REVIEWS,
    SIGNATURE,
    STAMPS,
    SUMS,
    inputs_of,
    inventory_of_plan,
    is_checkpoint,
    is_outside_seal,
    manifest_of,
    manifest_row,
    predicate_of,
    statement_of,
)
from drengine.evidence.bundle.previous import history_problems
from drengine.evidence.bundle.reviews import CheckedReview, check_reviews
from drengine.evidence.bundle.seal import (
    MISSING,
    VERIFIER,
    LostDocuments,
    missing_note,
    read_missing,
)
from drengine.evidence.bundle.verify_approvals import BundleWatch
from drengine.evidence.bundle.verify_folder import MALFORMED_INPUT_ERRORS, FolderCheck
from drengine.evidence.bundle.verify_timestamps import StampCheck
from drengine.evidence.facts.types import EvidenceFacts
from drengine.evidence.report.render import README, bundle_readme, reports_beside
from drengine.evidence.text import utc


@dataclass(frozen=True, slots=True)
class BundleReport:
    """What a verification found.

    Attributes:
        problems: every failed check.
        notes: what could not be checked, and why.
        stamps: (file, time) of every time stamp that verifies.
        hsm_key: the recovered HSM's key that signed the manifest too, if one did.
        unanchored: records that no approver's signature and no time stamp covers.
        reviews: statements about the sealed bundle, oldest first.
        sealer: the person who has the key `sealed_by`; empty if the trust folder names no one.
        shortfalls: why the run's drill has failed. The sealer has stated this.
    """

    problems: tuple[Problem, ...]
    notes: tuple[str, ...]
    facts: EvidenceFacts | None
    sealed_by: str = ""
    signers: tuple[tuple[str, str, str, str], ...] = ()
    stamps: tuple[tuple[str, str], ...] = ()
    unanchored: tuple[str, ...] = ()
    manifest_sha256: str = ""
    sums_sha256: str = ""
    hsm_key: str = ""
    reviews: tuple[CheckedReview, ...] = ()
    sealer: str = ""
    shortfalls: tuple[str, ...] = ()

    @property
    def holds(self) -> bool:
        """Whether there are no problems."""
        return not self.problems


def is_bundle(path: Path) -> bool:
    """Whether a folder has an attestation or a manifest, and so claims to be a sealed bundle."""
    return any((path / name).exists() for name in (ATTESTATION, MANIFEST))


def verify_bundle(
    path: Path, trust: Trust, others: Sequence[Path] = (), *, takes_unsigned: bool = False
) -> BundleReport:
    """Verify a sealed bundle against a trust folder.

    Parameters:
        others: earlier bundles, to check the chain of bundles.
        takes_unsigned: accept unsigned decisions although the trust folder names approvers.
    """
    if path.is_symlink() or not path.is_dir():
        return BundleReport((Problem(str(path), "is not a folder of evidence"),), (), None)
    return _verify(path, trust, others, takes_unsigned=takes_unsigned, has_trust_folder=True)


def verify_without_trust(path: Path) -> BundleReport:
    """Verify as much of a bundle as can be verified without a trust folder.

    Decisions are checked against the register in the bundle. The sealing key is not checked,
    since nothing in a bundle can show whose it is.
    """
    if path.is_symlink() or not path.is_dir():
        return BundleReport((Problem(str(path), "is not a folder of evidence"),), (), None)
    try:
        doc = parse_json(read_bounded(path / APPROVERS, MAX_DOCUMENT_BYTES))
        register = ApproverRegister.from_json(doc)
    except (OSError, *MALFORMED_INPUT_ERRORS):
        register = ApproverRegister(())  # `_verify` reports a missing or damaged register
    trust = Trust(register, (), None, path)
    return _verify(path, trust, (), takes_unsigned=True, has_trust_folder=False)


def _verify(
    path: Path,
    trust: Trust,
    others: Sequence[Path],
    *,
    takes_unsigned: bool,
    has_trust_folder: bool,
) -> BundleReport:
    """Run every check of a bundle. A check is skipped if its input has been reported as bad.

    Parameters:
        others: earlier bundles, to check the chain of bundles.
        takes_unsigned: accept runs that had no trust folder, although `trust` has one.
        has_trust_folder: False if `trust` was taken from the bundle. The seal's signature is then
            not verified.
    """
    check = FolderCheck(path, BUNDLE, notes=[])
    stamps = StampCheck(check, trust.tsa)

    # 1. Compare the files with SHA256SUMS. Meanwhile read the journals once: verify their chains
    # and signed decisions, compute the facts, and compare `facts.json` and the report with them.
    check.list_files()
    with check.check_sums_in_background(is_outside_seal):
        manifest = _read_manifest(check)
        envelope = _read_seal(check)
        watch = _watch_records(check, stamps, trust.register, trusts_bundle=not has_trust_folder)
        without = _read_lost_documents(check)
        facts = check.check_journals()

    # 2. The seal is signed by a key of the trust folder.
    sealer_keyid = ""
    with _errors_as_problem(check, ATTESTATION):
        if envelope is not None:
            if has_trust_folder:
                sealer_keyid = _check_sealer(check, envelope, trust)
            elif len(envelope.signatures) != 1:
                count = len(envelope.signatures)
                check.problem(ATTESTATION, f"has {count} signatures, expected one")
            _check_openssl_files(check, envelope)
            if facts is None:
                _check_signed_digests(check, envelope)
    check.require_facts(facts)
    if watch is not None:
        check.notes += watch.notes
        for run, why in watch.order.expiry_problems():
            check.problem(run, why)

    # 3. The other files, the manifest and the signed statement follow from the plan and journals.
    with _errors_as_problem(check, MANIFEST):
        if facts is not None and watch is not None:
            _check_decision_files(check, watch)
            if not takes_unsigned:
                _refuse_unsigned_runs(check, watch)
            _check_register(check, watch, facts)
            _check_derived_files(check, watch, facts)
            _check_document_digests(check, watch)
            _check_rendered_files(check, facts, manifest, envelope)
            _check_corrective_actions(check, facts.run)
            merkle_root = watch.tree.root()
            if manifest is not None:
                _check_manifest_fields(check, facts, merkle_root, manifest)
                _check_manifest_rows(check, manifest)
            if envelope is not None:
                _check_statement(check, facts, merkle_root, manifest, envelope)
            _check_named_documents(check, watch, without)

    # 4. The time stamps are valid, and so was the sealing key when it sealed.
    with _errors_as_problem(check, STAMPS):
        stamps.run(watch)
        if sealer_keyid and watch is not None:
            (key,) = (key for key in trust.sealers if key.keyid == sealer_keyid)
            if why := _why_key_could_not_seal(key, stamps.sealed_ms, watch.newest_ms):
                sealer_keyid = ""
                check.problem(ATTESTATION, why)
            else:
                _note_unstamped_expiry(check, key, stamps.sealed_ms, watch.newest_ms)

    # 5. What was added after sealing: the recovered HSM's signature, and people's reviews.
    hsm_key = ""
    with _errors_as_problem(check, HSM_SIGNATURE):
        if HSM_SIGNATURE in check.files and watch is not None:
            hsm_key = _check_hsm_signature(check, watch)
    reviews: tuple[CheckedReview, ...] = ()
    with _errors_as_problem(check, REVIEWS):
        reviews = check_reviews(check, trust.register, manifest)

    # 6. The bundle continues the chain of earlier bundles.
    with _errors_as_problem(check, "the chain of bundles"):
        if manifest is not None and others:
            check.problems += history_problems(path, manifest, others, trust)
        elif manifest is not None:
            _note_unchecked_history(check, manifest)

    owner = trust.register.owner_of(sealer_keyid)
    sealer = owner[0].name if owner else ""
    return BundleReport(
        problems=tuple(check.problems),
        notes=tuple(check.notes),
        facts=facts,
        sealed_by=sealer_keyid,
        signers=tuple(watch.signers) if watch else (),
        stamps=tuple(stamps.stamps),
        unanchored=tuple(watch.uncovered_spans()) if watch else (),
        manifest_sha256=check.sums_sha256 and check.digest(MANIFEST),
        sums_sha256=check.sums_sha256,
        hsm_key=hsm_key,
        reviews=reviews,
        sealer=sealer,
        shortfalls=check.read_shortfalls(),
    )


@contextmanager
def _errors_as_problem(check: FolderCheck, place: str) -> Iterator[None]:
    """Report an error that an edited file causes in the block as a problem of `place`."""
    try:
        yield
    except MALFORMED_INPUT_ERRORS as error:
        check.problem(place, f"cannot be checked: {type(error).__name__} {error}")


# 1. Reading the bundle


def _read_manifest(check: FolderCheck) -> dict[str, Any] | None:
    """Return the parsed manifest; None, and a problem, if it is unreadable or of another format.

    A list of files that differs from the files here adds problems, but the manifest is returned.
    """
    data = check.document(MANIFEST)
    if data is None:
        return None
    try:
        manifest = parse_canonical(data.removesuffix(b"\n"))
    except ValueError as error:
        check.problem(MANIFEST, str(error))
        return None
    if manifest.get("format") != FORMAT:
        check.problem(MANIFEST, f"is not of format {FORMAT}")
        return None

    rows = manifest.get("files")
    if not isinstance(rows, list) or not all(isinstance(row, dict) for row in rows):
        check.problem(MANIFEST, "has no list of files")
    listed = Counter(str(row.get("path")) for row in objects(rows))
    for name in sorted(name for name, times in listed.items() if times > 1):
        check.problem(MANIFEST, f"lists {name[:80]!r} twice")
    present = {name for name in check.files if not is_outside_seal(name) and name != MANIFEST}
    for name in sorted(set(listed) - present):
        check.problem(MANIFEST, f"lists {name[:80]!r}, which is not a file here")
    for name in sorted(present - set(listed)):
        check.problem(name, f"is not listed in {MANIFEST}")
    return manifest


def _read_seal(check: FolderCheck) -> Envelope | None:
    """Return the attestation's envelope; None, and a problem, if it can't be read."""
    data = check.document(ATTESTATION)
    if data is None:
        return None
    try:
        return read_envelope(parse_line(data))
    except ValueError as error:
        check.problem(ATTESTATION, str(error))
        return None


def _watch_records(
    check: FolderCheck, stamps: StampCheck, register: ApproverRegister, *, trusts_bundle: bool
) -> BundleWatch | None:
    """Make `check` pass every record to a new `BundleWatch`; None if the plan can't be read."""
    records_to_check = stamps.records_to_check()
    plan = check.plan
    if plan is None:
        return None  # `check` has reported why
    watch = BundleWatch(
        plan,
        register,
        records_to_check,
        _read_run_register(check),
        load=lambda sha256: check.document(f"{ATTACHED}{sha256}", MAX_ENVELOPE_BYTES),
        trusts_bundle=trusts_bundle,
    )
    check.watch = watch.take
    return watch


def _read_run_register(check: FolderCheck) -> tuple[str, ApproverRegister] | None:
    """Return the digest and the content of the bundle's register; None if absent or unreadable."""
    try:
        doc = check.optional_document(APPROVERS)
        return None if doc is None else (digest(doc), ApproverRegister.from_json(doc))
    except MALFORMED_INPUT_ERRORS as error:
        check.problem(APPROVERS, f"cannot be read: {error}")
        return None


def _read_lost_documents(check: FolderCheck) -> LostDocuments:
    """Return the documents that `missing.json` declares as lost, and set `check.lost` to them.

    The result is empty if there is no such file, or it is invalid, which is a problem.
    """
    if MISSING not in check.files:
        return LostDocuments()
    try:
        without = read_missing(check.document(MISSING, MAX_ENVELOPE_BYTES) or b"")
    except ValueError as error:
        check.problem(MISSING, str(error))
        return LostDocuments()
    check.lost = without.digests
    return without


# 2. The seal


def _check_sealer(check: FolderCheck, envelope: Envelope, trust: Trust) -> str:
    """Return the id of the trusted key that signed the seal; empty, and a problem, if none did."""
    if why := why_not_sealed(envelope, trust.sealers):
        check.problem(ATTESTATION, why)
        return ""
    return envelope.signatures[0].keyid


def _check_openssl_files(check: FolderCheck, envelope: Envelope) -> None:
    """Check that the copies for openssl have the seal's signed bytes and its signature."""
    signed_bytes = check.document(PAE)
    if signed_bytes is not None and signed_bytes != envelope.covered:
        check.problem(PAE, "is not what was signed")
    signature = check.document(SIGNATURE)
    if signature is not None and signature != envelope.signatures[0].sig:
        check.problem(SIGNATURE, "is not the signature of the attestation")


def _check_signed_digests(check: FolderCheck, envelope: Envelope) -> None:
    """Check that the seal's statement contains the digests of manifest.json and SHA256SUMS.

    This is the fallback if no facts could be computed, so that the statement can't be rebuilt.
    """
    for name in (MANIFEST, SUMS):
        if name in check.files and check.digest(name).encode() not in envelope.payload:
            check.problem(name, "is not the one that was signed")


# 3. The files that follow from the plan and the journals


def _check_decision_files(check: FolderCheck, watch: BundleWatch) -> None:
    """Check that `approvals/` has exactly the signed decisions of the journals."""
    present = {name for name in check.files if name.startswith("approvals/")}
    for name in sorted(watch.envelopes.keys() - present):
        check.problem(name, "is missing: the journal holds this signed decision")
    for name in sorted(present - watch.envelopes.keys()):
        check.problem(name, "is a decision that the journals do not hold")
    for name in sorted(present & watch.envelopes.keys()):
        if check.digest(name) != watch.envelopes[name]:
            check.problem(name, "is not the signed decision that the journal holds")
    if watch.unsigned:
        check.notes.append(f"{watch.unsigned} decisions are not signed.")


def _refuse_unsigned_runs(check: FolderCheck, watch: BundleWatch) -> None:
    """Report each run with unsigned decisions that someone in the trust folder could have signed.

    Anyone with a role counts, whichever roles the bundle's gates name: a forger would change those.
    """
    for run, requests in sorted(watch.unregistered.items()):
        takes_anyone = any(map(_takes_person_without_role, requests))
        if any(person.roles or takes_anyone for person in watch.register.people):
            check.problem(
                run,
                "its approvals aren't signed, but your trust folder lists an approver. If it was a"
                " practice, or ran without a kit, verify with --unsigned-decisions",
            )


def _takes_person_without_role(request: Mapping[str, Any]) -> bool:
    exceptions = (request.get(SECOND_PERSON), request.get("break_glass"))
    return not request.get("roles") or True in exceptions


def _check_register(check: FolderCheck, watch: BundleWatch, facts: EvidenceFacts) -> None:
    """Check the bundle's register against record 0, and note if the approvers have changed."""
    if not facts.approvers:
        return
    if APPROVERS not in check.files:
        check.problem(APPROVERS, "is missing")
    elif watch.run_register is not None and watch.run_register[0] != facts.approvers:
        check.problem(APPROVERS, "is not the register that record 0 names")
    elif watch.newest_version is not None:
        check.notes.append(
            "Owners changed the kit during the run, up to version"
            f" {watch.newest_version.number}. Each decision was checked with the roles of the"
            " version that was recorded before it, and by the trust folder's keys."
        )
    elif watch.run_register is not None and watch.register.digest != facts.approvers:
        changed = "; ".join(_approver_changes(watch.run_register[1], watch.register))
        check.notes.append(
            "The trust folder's approvers are not exactly those of the run"
            f" ({changed or 'other people or keys'}). Decisions were checked with the roles and"
            " accounts that the run began with, and by the trust folder's keys."
        )


def _approver_changes(at_start: ApproverRegister, current: ApproverRegister) -> Iterator[str]:
    """Say who has other roles or accounts now than when the run started."""
    people = {person.name: person for person in current.people}
    for old in at_start.people:
        new = people.get(old.name, old)
        for attribute, had, has in (
            ("roles", old.roles, new.roles),
            ("accounts", old.accounts, new.accounts),
        ):
            if set(had) != set(has):
                before = ", ".join(sorted(had)) or "none"
                after = ", ".join(sorted(has)) or "none"
                yield f"{old.name}: {attribute} {before}, now {after}"


_REPORTS: Final = ("report.md", "timeline.svg", "oscal-ar.json", "junit.xml")
_RENDERED: Final = (README, VERIFIER, *(f"reports/{name}" for name in _REPORTS))
_EARLIER_REPORT: Final = "reports/executive.html"
"""Only the bundles of earlier builds have it."""


def _check_derived_files(check: FolderCheck, watch: BundleWatch, facts: EvidenceFacts) -> None:
    """Check that the bundle has exactly the files that its plan and journals lead to.

    Missing and unexpected files are problems, and so are inputs and step evidence with other
    content. A document that the bundle declares as lost may be absent.
    """
    digests = {name: sha256_hex(data) for name, data in inputs_of(watch.plan, facts).items()}
    digests |= watch.artifacts
    digests = {name: sha256 for name, sha256 in digests.items() if not _is_lost(check, name)}
    required = {*digests, *_RENDERED, ACTIONS}

    optional = {*PDF_REPORTS, MISSING, _EARLIER_REPORT}
    optional.update(f"{ATTACHED}{sha256}" for sha256 in watch.attached if sha256)
    if inventory_of_plan(watch.plan):
        optional.add(INVENTORY)
    if facts.approvers:
        optional.add(APPROVERS)

    for name in sorted(required - check.files.keys()):
        check.problem(name, "is missing: every sealed bundle has it")
    for name in sorted(check.files.keys() - required - optional):
        if not _has_own_check(check, name):
            check.problem(name, "is not a file that a sealed bundle has")
    for name in sorted(digests.keys() & check.files.keys()):
        if check.digest(name) != digests[name]:
            check.problem(name, "doesn't match the plan and the journals")


def _is_lost(check: FolderCheck, name: str) -> bool:
    """Whether a file is absent, and the bundle declares it as lost."""
    return name.removeprefix(ATTACHED) in check.lost and name not in check.files


def _has_own_check(check: FolderCheck, name: str) -> bool:
    """Whether another check covers the file, as for journals, decisions, the seal and stamps."""
    if name.endswith(".tsr") and is_checkpoint(name):
        return f"{name.removesuffix('.tsr')}.json" in check.files
    if name in (MANIFEST, BUNDLE.plan, BUNDLE.facts, BUNDLE.report):
        return True
    return (
        name.startswith(("journals/", "approvals/")) or is_checkpoint(name) or is_outside_seal(name)
    )


def _check_document_digests(check: FolderCheck, watch: BundleWatch) -> None:
    """Check the content of each document that the plan or a record names by its SHA-256."""
    named = {INVENTORY: inventory_of_plan(watch.plan)}
    named |= {f"{ATTACHED}{sha256}": sha256 for sha256 in watch.attached}
    for name in sorted(named.keys() & check.files.keys()):
        if check.digest(name) != named[name]:
            check.problem(name, "does not have the digest that the plan or a record names")


def _check_rendered_files(
    check: FolderCheck,
    facts: EvidenceFacts,
    manifest: Mapping[str, Any] | None,
    envelope: Envelope | None,
) -> None:
    """Render the README, `verify.py` and the additional reports again, and compare them.

    If another build rendered them, only a note is added. It is a problem if the report and the
    manifest name different builds. PDFs are never compared.
    """
    keyid = envelope.signatures[0].keyid if envelope is not None else ""
    sealing_build = str(manifest.get("sealed_by", "")) if manifest else ""
    rendering_build = check.rendered_by or ""
    if check.rendered_by is not None and rendering_build != sealing_build:
        check.problem(
            BUNDLE.report,
            f"says that drengine {rendering_build[:40]} made it; manifest.json says that"
            f" {sealing_build[:40] or 'no build'} sealed it",
        )
    if not is_this_build(rendering_build):
        names = ", ".join([*_RENDERED, *({_EARLIER_REPORT} & check.files.keys())])
        check.notes.append(f"{describe_other_build(rendering_build)}: not compared were {names}.")
        return
    if _EARLIER_REPORT in check.files:  # it would pass without being compared
        check.problem(_EARLIER_REPORT, "is not a file that a sealed bundle has")
    actions = check.optional_document(ACTIONS)
    reports = reports_beside(facts, actions)
    rendered = {
        README: bundle_readme(facts, keyid, actions).encode(),
        VERIFIER: (template_folder() / VERIFIER).read_bytes(),
        **{f"reports/{name}": data for name, data in reports.items()},
    }
    for name, data in rendered.items():
        if name == README and not keyid:
            continue  # it names the sealing key, which is unknown without a readable seal
        if name in check.files and check.digest(name) != sha256_hex(data):
            check.problem(name, "doesn't match the journals")
    if pdfs := sorted(PDF_REPORTS & check.files.keys()):
        check.notes.append(
            f"The content of PDF files isn't checked against the journals: {', '.join(pdfs)}."
        )


def _check_corrective_actions(check: FolderCheck, run: str) -> None:
    """Check only the format of `actions.json`, since no journal contains corrective actions."""
    data = check.document(ACTIONS) if ACTIONS in check.files else None
    if data is None:
        return
    try:
        doc = parse_json(data)
    except ValueError as error:
        check.problem(ACTIONS, str(error))
        return
    rows = doc.get("actions", []) if isinstance(doc, dict) else None
    has_valid_rows = isinstance(rows, list) and all(
        isinstance(row, dict) and isinstance(row.get("id"), str) for row in rows
    )
    if not has_valid_rows or doc.keys() - {"schema", "run", "actions", "reviews", "tests"}:
        check.problem(ACTIONS, "is not a list of corrective actions")
    elif doc.get("schema") != "drengine/actions/v1" or doc.get("run", run) != run:
        check.problem(ACTIONS, "is of another kind or run")
    elif rows or "protection" in mapping(doc.get("tests")):
        check.notes.append(f"{ACTIONS} is the sealer's statement: no journal contains it.")


_FIRST_KEYS: Final = frozenset({
    *("class", "files", "format", "journals", "lab", "merkle_root", "plan", "previous_bundle"),
    *("run", "sealed_by", "status", "tool"),
})
"""The keys of the first release's manifests. Any other is newer, and a bundle may lack it."""

_FIRST_CLAIMS: Final = (_FIRST_KEYS - {"files", "format", "sealed_by"}) | {
    *("criteria", "rpo", "rto", "verdict")
}
"""The keys of the first release's signed statements."""


def _check_manifest_fields(
    check: FolderCheck, facts: EvidenceFacts, merkle_root: str, manifest: Mapping[str, Any]
) -> None:
    """Build the manifest again, and compare everything but its list of files."""
    previous = manifest.get("previous_bundle")
    sealing_build = str(manifest.get("sealed_by", ""))
    expected = parse_canonical(manifest_of(facts, merkle_root, {}, previous, sealing_build)[:-1])
    if not is_this_build(check.rendered_by):
        expected = {key: expected[key] for key in expected if key in {*manifest, *_FIRST_KEYS}}
    for key in expected.keys() - {"files"}:
        if manifest.get(key) != expected[key]:
            check.problem(MANIFEST, f"{key} doesn't match the journals")
    if is_this_build(check.rendered_by) and manifest.keys() != expected.keys():
        check.problem(MANIFEST, "has other keys than a manifest has")


def _check_manifest_rows(check: FolderCheck, manifest: Mapping[str, Any]) -> None:
    """Compare each entry in the manifest's list with its file."""
    for row in objects(manifest.get("files")):
        name = str(row.get("path"))
        if name not in check.files:
            continue
        expected = manifest_row(name, check.digest(name), check.files[name].stat().st_size)
        if not is_this_build(check.rendered_by):
            del expected["media"], expected["role"]  # another build may name these differently
        for key in expected:
            if row.get(key) != expected[key]:
                check.problem(MANIFEST, f"{key} of {name} is not what the file has")


def _check_statement(
    check: FolderCheck,
    facts: EvidenceFacts,
    merkle_root: str,
    manifest: Mapping[str, Any] | None,
    envelope: Envelope,
) -> None:
    """Build the statement again, and compare it with the one that the seal signs."""
    if MANIFEST not in check.files or SUMS not in check.files:
        return
    previous = manifest.get("previous_bundle") if manifest else None
    digests = (check.digest(MANIFEST), check.digest(SUMS))
    predicate = predicate_of(facts, merkle_root, previous, check.optional_document(ACTIONS))
    expected = statement_of(digests, predicate)
    if expected == envelope.payload:
        return
    exactly = is_this_build(check.rendered_by)
    if why := _statement_difference(expected, envelope.payload, exactly=exactly):
        check.problem(ATTESTATION, why)


def _statement_difference(expected_bytes: bytes, signed_bytes: bytes, *, exactly: bool) -> str:
    """Say how two statements with different bytes differ; empty if the difference is accepted.

    Unless `exactly` is set, claims that only one of the two builds knows are ignored.
    """
    try:
        stated = parse_json(signed_bytes)
        expected = parse_json(expected_bytes)
    except ValueError as error:
        return f"its statement {error}"
    if not isinstance(stated, dict) or stated.keys() != expected.keys():
        return "its statement has other keys than one of drengine"
    for key in ("_type", "predicateType"):
        if stated[key] != expected[key]:
            return f"its statement has another {key}"
    if stated["subject"] != expected["subject"]:
        return "what is signed names other digests of manifest.json and SHA256SUMS"
    claims, expected_claims = stated["predicate"], expected["predicate"]
    if not exactly and isinstance(claims, dict):
        expected_claims = {
            key: expected_claims[key] for key in expected_claims if key in {*claims, *_FIRST_CLAIMS}
        }
        if all(claims.get(key) == expected_claims[key] for key in expected_claims):
            return ""
    wrong = [
        key
        for key in expected_claims
        if not isinstance(claims, dict) or claims.get(key) != expected_claims[key]
    ]
    details = ", ".join(f"{key} {json.dumps(expected_claims[key])[:80]}" for key in wrong)
    return f"what is signed doesn't match the journals: {details or 'its form'}"


def _check_named_documents(check: FolderCheck, watch: BundleWatch, without: LostDocuments) -> None:
    """Report each absent document that the plan or a record names by its SHA-256.

    A document that the bundle declares as lost gets a note instead.
    """
    named = {f"{ATTACHED}{sha256}": sha256 for sha256 in watch.attached if sha256}
    named |= {name: sha256 for name, sha256 in watch.artifacts.items() if name.startswith(ATTACHED)}
    if inventory := inventory_of_plan(watch.plan):
        named[INVENTORY] = inventory
    absent = {name: sha256 for name, sha256 in named.items() if name not in check.files}
    for sha256 in sorted({*without.digests} - {*absent.values()}):
        check.problem(MISSING, f"names {sha256[:64]}, which is not missing here")
    # The first versions had no `+` in their name, and sealed without declaring lost documents.
    must_declare = not check.rendered_by or "+" in check.rendered_by
    for name in sorted(name for name in absent if absent[name] not in without.digests):
        if must_declare:
            check.problem(name, "is missing: the plan or a record names it")
        else:
            check.notes.append(f"{name} is missing, though the plan or a record names it.")
    if without.digests:
        declared = [name for name in absent if absent[name] in without.digests]
        check.notes.insert(0, missing_note(without, declared))


# 4. to 6. The time of sealing, later additions, and earlier bundles


def _why_key_could_not_seal(
    key: TrustedPublicKey, stamped_ms: Sequence[int], newest_ms: int
) -> str:
    """Say why the sealing key was revoked or not valid when it sealed; empty if it was valid.

    A revoked key counts only if one of the seal's time stamps, `stamped_ms`, predates the
    revocation. The key's period of validity is checked at `newest_ms`, the newest record's time.
    """
    if why := why_revoked(key, stamped_ms):
        return why
    if why := replace(key, revoked_ms=None).why_invalid(newest_ms):
        return f"is sealed at {utc(newest_ms)} or later, but {why}"
    return ""


def _note_unstamped_expiry(
    check: FolderCheck, key: TrustedPublicKey, stamped_ms: Sequence[int], newest_ms: int
) -> None:
    """Add a note if the sealing key expires, and no time stamp shows that it sealed before."""
    if key.not_after_ms is None or any(at_ms <= key.not_after_ms for at_ms in stamped_ms):
        return
    check.notes.append(
        f"The sealing key is valid until {utc(key.not_after_ms)}. No time stamp shows that"
        " it sealed before; it was checked at the time of the newest record,"
        f" {utc(newest_ms)}."
    )


def _check_hsm_signature(check: FolderCheck, watch: BundleWatch) -> str:
    """Verify the recovered HSM's signature of the manifest; return the key, `hsm/name/version`.

    If the signature is invalid or the inventory is missing, add a problem and return "".
    """
    data = check.document(HSM_SIGNATURE)
    inventory = check.document(INVENTORY, MAX_FILE_BYTES)
    if data is None or inventory is None:
        return ""
    why, key = signature_problem(data, watch.plan, inventory, check.digest(MANIFEST))
    if why:
        check.problem(HSM_SIGNATURE, why)
        return ""
    return key


def _note_unchecked_history(check: FolderCheck, manifest: Mapping[str, Any]) -> None:
    """Add a note if the manifest names a previous bundle, which the caller didn't provide."""
    previous = manifest.get("previous_bundle")
    if previous is None:
        return
    run = previous.get("run") if isinstance(previous, Mapping) else None
    check.notes.append(
        f"The bundle before this one, of run {run}, was not given (--history): whether"
        " this one follows from it, and whether it drops a corrective action, was not"
        " checked."
    )
