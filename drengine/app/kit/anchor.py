"""Verify the versions of a kit that is being opened, from the kit and from `drengine.lock`.

Neither source is trusted. The anchor is what this machine has seen, else typed words, else the
`fingerprint` in `drengine.yaml`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from itertools import pairwise

from drengine.app.kit.kit import Anchor, Kit
from drengine.app.kit.local_copy import VERSIONS, related_chain, stored_versions
from drengine.app.kit.lock import REWRITE_LOCK, Lock, lock_path, read_lock
from drengine.app.kit.options import KitOptions
from drengine.errors import KitRefused, KitUnavailable
from drengine.kit.chain import (
    ASK_AN_OWNER,
    Chain,
    HalfSigned,
    Verified,
    find_half_signed,
    since,
    verify_chain,
    with_words,
)
from drengine.kit.changes import changes_owners, describe_changes, revives_a_key, why_outdated
from drengine.kit.records import CHECKS, kit_id_in
from drengine.kit.version import Version
from drengine.model.times import utc_seconds


def verify_kit(kit: Kit, options: KitOptions, *, is_unattended: bool) -> None:
    """Set the kit's chain and anchor. Before, `kit.chain` is what this machine remembers, if any.

    Raises:
        KitRefused, KitUnavailable: the kit itself can't be used. If `kit.chain` isn't empty then,
            it is verified, and a command can continue with it.
    """
    remembered, lock = kit.chain, read_lock(lock_path(kit.file.path if kit.file else None))
    stored, outage = _read_stored(kit)
    versions = {**stored, **lock.versions}
    if options.words and stored and not remembered:
        options = replace(options, words=options.corrected(options.words, versions.values()))
    try:
        verified = _find_anchor(kit, versions, options, outage)
        if verified.outdated and kit.anchor is not Anchor.SEEN:
            if is_unattended:
                verified = _until_owners_change(kit, verified)
            else:
                verified = _ask_for_newer_words(kit, versions, options, verified)
        kit.chain = _with_kit_id(kit, verified.chain, lock)
        kit.note_half_signed(versions)
        _note_unused(lock, verified, kit.half_signed)
    finally:
        _report_lock(kit, lock)
    if outage:
        raise outage
    kit.check_stored(stored, verified)
    try:
        _require_version(kit, options.words, "that the words name")
        if kit.file:
            _require_version(kit, kit.file.config.fingerprint, f"that {kit.file.path} names")
    except (KitRefused, KitUnavailable):
        if kit.anchor is not Anchor.SEEN:  # the words and the file contradict each other
            kit.chain, kit.anchor = remembered, Anchor.SEEN
        raise


def report_anchor(kit: Kit) -> None:
    """On a machine's first use of a kit, show the newest version and what changed since the words.

    Such a machine can't notice that later versions were withheld, but a person may.
    """
    if kit.anchor is Anchor.SEEN or kit.anchor_version is None:
        return
    newest, named = kit.version, kit.anchor_version
    signed_on = utc_seconds(newest.at_ms)[:10]
    lines = [f"The newest version that was found is {newest.number}, signed on {signed_on}."]
    if named.number < newest.number:
        lines.append(f"The words are those of version {named.number}. Changed since:")
        lines += [f"  {change}" for change in describe_changes(named.content, newest.content)]
    kit.reporter.notice("\n".join(lines))


def remember_chain(kit: Kit) -> None:
    """Keep the verified versions, also those of the lock while the kit is down."""
    # Had it remembered outdated words, the next command would follow the versions after them.
    chain = () if kit.unconfirmed else kit.chain
    is_first_use = kit.anchor is not Anchor.SEEN
    is_at_address = kit.problem is None or (
        is_first_use and isinstance(kit.problem, KitUnavailable)
    )
    kit.local.remember(chain, kit.address if is_at_address else "")


def _read_stored(kit: Kit) -> tuple[dict[str, Version], KitUnavailable | None]:
    try:
        return stored_versions(kit.storage, VERSIONS, kit.skip), None
    except KitUnavailable as outage:
        return {}, outage


def _find_anchor(
    kit: Kit, versions: Mapping[str, Version], options: KitOptions, outage: KitUnavailable | None
) -> Verified:
    """Return the chain from the best anchor, and ask for words if there is none."""
    waiting = find_half_signed(kit.chain, versions.values()) if kit.chain else None
    if with_words(versions.values(), options.words) and not _is_among(waiting, options.words):
        return _from_words(kit, versions, options.words, Anchor.WORDS)
    if kit.chain:
        return verify_chain(versions, seen=kit.chain)
    fingerprint = kit.file.config.fingerprint if kit.file and not options.words else ""
    if with_words(versions.values(), fingerprint):
        return _from_words(kit, versions, fingerprint, Anchor.FINGERPRINT)
    if outage:  # what the lock lacks may well be in the kit
        raise outage
    can_ask = bool(versions and options.ask_words and not options.words)
    if not can_ask and (archived := kit.archived_versions()):
        raise archived
    if not versions:
        hint = "Check the address, and that a share is mounted."
        raise KitUnavailable(f"there is no kit at {kit.address}", hint=hint)
    if options.words:
        return _from_words(kit, versions, options.words, Anchor.WORDS)
    if options.ask_words:
        if archived := kit.archived_versions():  # the words may name one of them
            kit.reporter.warning(f"⚠ {archived.message}. {archived.hint}")
        words = options.corrected(options.ask_words(), versions.values())
        return _from_words(kit, versions, words, Anchor.WORDS)
    why = "this machine hasn't used the kit before"
    if kit.file:
        why += f", and the kit lacks the version that {kit.file.path} names"
    raise KitRefused(why, hint=ASK_AN_OWNER)


def _ask_for_newer_words(
    kit: Kit, versions: Mapping[str, Version], options: KitOptions, verified: Verified
) -> Verified:
    """Return the chain from words that aren't outdated.

    Raises:
        KitRefused: there is no one to ask, or the answer is outdated too.
    """
    if options.ask_words:
        kit.reporter.warning(f"⚠ Newer words are needed: {verified.outdated}.")
        words = options.corrected(options.ask_words(), versions.values())
        verified = _from_words(kit, versions, words, Anchor.WORDS)
    if verified.outdated:
        whose = "these are" if kit.anchor is Anchor.WORDS else "the fingerprint has"
        text = f"{whose} the words of version {verified.anchor.number}, and newer ones are needed"
        raise KitRefused(f"{text}: {verified.outdated}", hint=ASK_AN_OWNER)
    return verified


def _from_words(kit: Kit, versions: Mapping[str, Version], words: str, anchor: Anchor) -> Verified:
    """Return the chain that words name. What this machine has seen of that kit takes precedence."""
    verified = verify_chain(versions, words=words)
    is_typed = anchor is Anchor.WORDS
    if is_typed and verified.outdated and kit.file:
        verified = _with_fingerprint(verified, versions, kit.file.config.fingerprint)
    named = _with_kit_id(kit, verified.chain, None)
    if seen := related_chain(kit.home, named):
        # Whoever edits the fingerprint must not be able to choose a branch.
        continued = verify_chain(versions, seen=seen, words=words if is_typed else "")
        if not (is_typed and _may_skip_gap(kit, continued.chain, named)):
            kit.anchor = Anchor.SEEN
            return continued
    kit.anchor, kit.anchor_version = anchor, verified.anchor
    return verified


def _with_fingerprint(typed: Verified, versions: Mapping[str, Version], words: str) -> Verified:
    """Let a checkout that names a later version of the same chain stand in for a newer card."""
    if with_words(since(typed.chain, typed.anchor), words) is None:
        return typed
    return replace(typed, outdated=verify_chain(versions, words=words).outdated)


def _may_skip_gap(kit: Kit, seen: Chain, named: Chain) -> bool:
    """Return whether typed words may move this machine past versions that no longer exist.

    Anyone can sign a version that claims a kit's id, so this needs the kit's known address too.
    """
    if not kit.chain or kit.id != seen[-1].kit_id or named[0].number <= seen[-1].number + 1:
        return False
    if named[-1].kit_id != kit.id:
        return False
    return not revives_a_key(seen[-1].content.people, named[-1].content.people)


def _until_owners_change(kit: Kit, verified: Verified) -> Verified:
    """Return the part of a chain that a job follows when there is no one to ask for newer words.

    It follows the loss of a key or role, because stopping would keep a revoked key valid.
    """
    last = verified.chain[-1]
    for before, after in pairwise(since(verified.chain, verified.anchor)):
        if changes_owners(before, after):
            last = before
            break
    kit.unconfirmed = verified.chain[-1].number - last.number
    chain = tuple(version for version in verified.chain if version.number <= last.number)
    is_only_forked = not why_outdated(since(verified.chain, verified.anchor))
    return replace(verified, chain=chain, outdated=verified.outdated if is_only_forked else "")


def _with_kit_id(kit: Kit, chain: Chain, lock: Lock | None) -> Chain:
    """Return a chain with its id, which an earlier release's later versions don't show.

    Raises:
        KitRefused: nothing shows it, not even the lock.
    """
    if chain[-1].kit_id:
        return chain
    kit_id = _id_in_records(kit, chain[-1])
    if lock and not kit_id:
        kit_id = lock.kit_id if chain[-1] in lock.versions.values() else ""
        if not kit_id:
            raise KitRefused(
                "the kit's first versions are missing, and none of its records shows its id",
                hint="Have an owner run 'drengine people', which puts the versions back.",
            )
    return tuple(replace(version, kit_id=kit_id) for version in chain)


def _id_in_records(kit: Kit, newest: Version) -> str:
    """Return the id in a record that a current key signed; empty if the kit has none.

    An operator's key may also be used in another kit, so it counts only for this HSM's inventories.
    """
    people = newest.content.people
    inventories = f"inventories/{newest.content.config.hsm_name.lower()}"
    try:
        for folder, by_job in ((CHECKS, True), (inventories, True), (inventories, False)):
            for name in kit.storage.names(folder):
                data = kit.storage.read(name) or b""
                if kit_id := kit_id_in(name, data, people, by_job=by_job):
                    return kit_id
    except KitUnavailable:
        pass  # the caller reports the outage
    return ""


def _is_among(waiting: HalfSigned | None, words: str) -> bool:
    """Return whether words name a half-signed version, or one that waits behind it."""
    return waiting is not None and with_words(waiting.versions, words) is not None


def _note_unused(lock: Lock, verified: Verified, waiting: HalfSigned | None) -> None:
    for name, version in lock.versions.items():
        if waiting and version in waiting.versions:
            continue
        if name in verified.unused and not lock.problem:
            fault = "is forked" if name in verified.forks else "has a version that isn't used"
            lock.problem = f"{fault} (version {version.number}: {verified.unused[name]})"


def _report_lock(kit: Kit, lock: Lock) -> None:
    if kit.file is None:
        return  # a lock in the current folder may then be that of another estate
    kit.lock = lock
    if lock.problem:
        kit.reporter.warning(
            f"⚠ {lock.path} {lock.problem}. Only verified versions are used.\n  {REWRITE_LOCK}"
        )


def _require_version(kit: Kit, words: str, named_by: str) -> None:
    """Refuse a kit that lacks a version, unless that may be one of its deleted earlier ones."""
    if (
        not words
        or kit.unconfirmed
        or with_words(kit.chain, words)
        or _is_among(kit.half_signed, words)
    ):
        return
    if archived := kit.archived_versions():
        raise archived
    first = kit.chain[0].number
    if first == 1:
        raise KitRefused(
            f"the kit is older, forked or foreign: it lacks the version {named_by}",
            hint="Check the address, the words, and that the checkout is up to date.",
        )
    kit.reporter.warning(
        f"⚠ The kit lacks the version {named_by}. It may be a deleted one before version {first},"
        f" or a withheld one after version {kit.version.number}: ask an owner."
    )
