"""Add a version to a kit, or propose one that a second owner must sign."""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from typing import Final

from drengine.common.errors import GuardError, InputError, KitRefused
from drengine.common.times import utc_seconds
from drengine.engine.trust.signatures import Signer
from drengine.host.home import Home
from drengine.host.reporter import SILENT, Reporter
from drengine.host.sign_in import SignIn
from drengine.kit.config_file import load_config, save_config
from drengine.kit.format.chain import (
    SIGN_IT,
    HalfSigned,
    requires_two_owners,
    signatures_needed,
    why_not_after,
)
from drengine.kit.format.records import MAX_AHEAD_MS
from drengine.kit.format.signed import file_bytes
from drengine.kit.format.version import OWNER, Content, Version, sign_version
from drengine.kit.kit import Kit
from drengine.kit.known_kits import accept_kit, known_kits
from drengine.kit.local_copy import VERSIONS, signed_copy_name, stored_versions, version_name
from drengine.kit.remote import remote_storage

IF_OWNERS_HAVE_LEFT: Final = (
    "If too few owners are left, start a new kit with the same people and keys:"
    " drengine init --new-kit --kit NEW-ADDRESS"
)

_PROPOSALS: Final = "proposals"


@dataclass(frozen=True, slots=True)
class VersionProposal:
    """A version that one owner has signed, and that needs a second owner's signature."""

    by: str
    version: Version

    @property
    def id(self) -> str:
        """An id for exactly this content, so that the second owner signs what they have read."""
        return self.version.digest[:24]


@contextmanager
def create_kit(
    home: Home,
    address: str,
    content: Content,
    signer: Signer,
    sign_in: SignIn,
    reporter: Reporter = SILENT,
) -> Iterator[Kit]:
    """Write the first version into an existing folder or container, and open the kit.

    Raises:
        KitRefused: there is a kit already; nothing in it was changed.
        GuardError, InputError: the content is invalid, or the signer isn't one of its owners.
    """
    first = _sign(home.clock().now_ms(), None, content, signer)
    with closing(remote_storage(home, address, sign_in)) as storage:
        name = version_name(first)
        data = file_bytes(first.envelope)
        if any(storage.names(VERSIONS)) or not storage.create(name, data):
            raise KitRefused(
                f"there is already a kit at {address}; nothing in it was changed",
                hint="To use it, give its words with --words. A new kit needs another address.",
            )
        kit = Kit(home, address, None, storage, reporter, (first,))
        known = known_kits(home)
        kit.local.remember(kit.chain, address)
        accept_kit(known, kit, is_confirmed=True)
        yield kit


def publish(
    kit: Kit, change: Callable[[Content], Content], signer: Signer
) -> VersionProposal | None:
    """Apply a change to the kit's newest content, and sign it as a new version or a proposal.

    Returns a proposal if a second owner must sign. Returns None if the version was written, or if
    nothing has changed. If another owner was faster, the change is applied again to their version.
    A change of people or runbooks is added to the signer's open proposal.

    Raises:
        GuardError: the signer isn't an owner, or the change isn't allowed.
        KitRefused: an earlier version still waits for its second signature, or an invalid file has
            the new version's name.
    """
    while True:
        base = proposed_content(kit, require_owner(kit.content, signer.keyid))
        content = change(base)
        needs_two_owners = requires_two_owners(base, content) or requires_two_owners(
            kit.content, change(kit.content)
        )
        if not needs_two_owners:  # the change needn't wait for the signer's open proposal
            base = kit.content
            content = change(kit.content)
        if content == base == kit.content:
            return None
        extends_proposal = base != kit.content
        if extends_proposal or signatures_needed(kit.content, content) > 1:
            return propose(kit, content, signer)
        if _append(kit, _sign(kit.home.clock().now_ms(), kit.version, content, signer)):
            return None


def proposed_content(kit: Kit, owner: str) -> Content:
    """Return the content of an owner's open proposal, or else of the newest version."""
    for proposal in proposals(kit):
        if proposal.by == owner:
            return proposal.version.content
    return kit.content


def propose(kit: Kit, content: Content, signer: Signer) -> VersionProposal:
    """Sign content as the next version, and store it as a proposal for a second owner to sign.

    It replaces the signer's earlier proposal.

    Raises:
        GuardError, InputError: the signer isn't an owner, or the content is invalid.
        KitRefused: an earlier version still waits for its second signature, or the signer's
            earlier proposal is dated far ahead.
    """
    require_no_half_signed(kit)
    owner = require_owner(kit.content, signer.keyid)
    version = _sign(_next_proposal_ms(kit, owner), kit.version, content, signer)
    proposal = VersionProposal(owner, version)
    name = f"{_PROPOSALS}/{version.number:06}/{proposal.id}.json"
    kit.storage.create(name, file_bytes(version.envelope))
    return proposal


def proposals(kit: Kit, base: Version | None = None) -> list[VersionProposal]:
    """Return each owner's newest proposal for the version after `base`, by default the newest.

    A proposal that changes nothing is left out, so an owner can withdraw one that way.
    """
    base = base or kit.version
    newest = _newest_proposals(kit, base).values()
    return [proposal for proposal in newest if proposal.version.content != base.content]


def _next_proposal_ms(kit: Kit, owner: str) -> int:
    """Return a date that makes an owner's new proposal their newest, even on a slower clock."""
    now_ms = kit.home.clock().now_ms()
    earlier = _newest_proposals(kit, kit.version).get(owner)
    earlier_ms = earlier.version.at_ms if earlier else 0
    if earlier_ms > now_ms + MAX_AHEAD_MS:  # a removed key would count until that date
        raise KitRefused(
            f"your earlier proposal is dated {utc_seconds(earlier_ms)}, so it can't be replaced",
            hint="Check this machine's clock. If it is right, ask another owner to do this.",
        )
    return max(now_ms, earlier_ms + 1)


def _newest_proposals(kit: Kit, base: Version) -> dict[str, VersionProposal]:
    """Return owner -> their newest proposal for the version after `base`, even an empty one."""
    stored = stored_versions(kit.storage, f"{_PROPOSALS}/{base.number + 1:06}", kit.skip)
    newest_by_owner = {}
    for name in sorted(stored, key=lambda name: stored[name].at_ms):
        version = stored[name]
        owners = version.signed_by(base.content.people) if version.previous == base.digest else ()
        if owners:
            newest_by_owner[owners[0]] = VersionProposal(owners[0], version)
        else:
            kit.skip(name, "no owner has proposed it")
    return newest_by_owner


def half_signed_proposals(kit: Kit) -> list[VersionProposal]:
    """Return the version that lacks its second signature as a proposal, in a list of one or none.

    An earlier release let one owner sign a change of runbooks, which now needs two.
    """
    half_signed = kit.half_signed
    if half_signed is None:
        return []
    signers = half_signed.version.signed_by(half_signed.before[-1].content.people)
    return [VersionProposal(signers[0], half_signed.version)]


def content_before(kit: Kit, proposal: VersionProposal) -> Content:
    """Return the content of the version that a proposal is based on."""
    versions = (*kit.chain, *(kit.half_signed.before if kit.half_signed else ()))
    return next(
        version.content for version in versions if version.digest == proposal.version.previous
    )


def countersign(kit: Kit, proposal: VersionProposal, signer: Signer) -> None:
    """Add the second signature to a proposal or a half-signed version, so that it counts.

    Raises:
        GuardError: the signer isn't another owner, or the kit has changed meanwhile.
    """
    require_owner(kit.content, signer.keyid)
    if kit.half_signed and kit.half_signed.version.digest == proposal.version.digest:
        _complete_half_signed(kit, kit.half_signed, signer)
        return
    version = proposal.version.countersign(signer)
    if why := why_not_after(kit.chain, version):
        raise GuardError(f"the proposal wasn't accepted: {why}", hint="Ask another owner to sign.")
    if _append(kit, version):
        return
    is_signed_already = any(signed.digest == version.digest for signed in kit.chain)
    if not is_signed_already:
        raise GuardError(
            "another owner has changed the kit meanwhile, so this proposal is outdated",
            hint=f"{proposal.by} must propose it again: drengine people",
        )


def require_owner(content: Content, keyid: str) -> str:
    """Return the name of the owner who has a key.

    Raises:
        GuardError: the key isn't an owner's.
    """
    if name := content.people.signer_in_role(keyid, OWNER):
        return name
    owner_names = ", ".join(owner.name for owner in content.people.with_role(OWNER))
    raise GuardError(
        "only an owner can change the kit, and your key isn't an owner's; nothing was changed",
        hint=f"Ask an owner: {owner_names}. If you are one, and have replaced your key, have it"
        f" admitted first: drengine people\n{IF_OWNERS_HAVE_LEFT}",
    )


def update_file(kit: Kit) -> bool:
    """Rewrite `drengine.yaml` from the newest version, and return whether the file has changed.

    Unsigned edits in the file are preserved. Without a file, nothing is written.
    """
    if kit.file is None:
        return False
    config = replace(kit.config, kit=kit.file.config.kit, **kit.edits)
    has_changed = save_config(kit.file.path, config)
    kit.file = load_config(kit.file.path)
    return has_changed


def _sign(at_ms: int, previous: Version | None, content: Content, signer: Signer) -> Version:
    """Sign the version after `previous`. Refuse invalid content, and a signer who is no owner."""
    if why := content.people.why_invalid():
        raise GuardError(f"{why}; nothing was changed", hint="'drengine people' lists the people.")
    require_owner(previous.content if previous else content, signer.keyid)
    try:
        return sign_version(previous, content, at_ms, signer)
    except ValueError as error:
        raise InputError(f"the new version is invalid: {error}; nothing was changed") from None


def _complete_half_signed(kit: Kit, half_signed: HalfSigned, signer: Signer) -> None:
    """Add the second signature to a version that is already in the kit, and upload that copy.

    The later versions that it has blocked are then verified and used too.

    Raises:
        GuardError: the version still isn't valid, as when the signer isn't another owner.
    """
    version = half_signed.version.countersign(signer)
    if why := why_not_after(half_signed.before, version):
        hint = f"Ask another owner of version {half_signed.before[-1].number} to sign."
        raise GuardError(f"version {version.number} wasn't signed: {why}", hint=hint)
    kit.storage.create(signed_copy_name(version), file_bytes(version.envelope))
    kit.follow({later.digest: later for later in (version, *half_signed.versions[1:])})
    kit.follow_versions()


def require_no_half_signed(kit: Kit) -> None:
    """Raise `KitRefused` if the kit has newer versions that wait for a second signature.

    A new version would get a number that is already taken, and so fork the kit.
    """
    if kit.half_signed and kit.is_held_back:
        raise KitRefused(f"nothing was changed: {kit.half_signed.describe()}", hint=SIGN_IT)


def _append(kit: Kit, version: Version) -> bool:
    """Write a version and read the chain again; return False if another version has its number.

    Raises:
        KitRefused: an earlier version waits for its second signature, or an invalid file has this
            version's name.
        KitUnavailable: the kit is down, or that file may be archived.
    """
    require_no_half_signed(kit)
    name = version_name(version)
    is_ours = kit.storage.create(name, file_bytes(version.envelope))
    kit.follow_versions()
    if kit.version.number < version.number:
        if archive_error := kit.archive_error():
            raise archive_error
        require_no_half_signed(kit)
        raise KitRefused(
            f"{name} exists in the kit, but isn't a valid version; it wasn't overwritten",
            hint="Find out who wrote it, remove it, and repeat the command.",
        )
    return is_ours
