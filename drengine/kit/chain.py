"""Decide which versions of a kit count, as in the root rotation of The Update Framework.

A chain grows from an *anchor*: what a machine has seen, or the version that words name. A later
version counts only if owners of the one before it have signed it. An earlier one counts because its
successor has its digest. Files count by their content, never by their names or where they are from.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final, TypeAlias

from drengine.ceremony.documents.spoken import compare_words
from drengine.errors import KitRefused
from drengine.kit.half_signed import SIGN_IT, HalfSigned
from drengine.kit.outdated import why_outdated
from drengine.kit.version import OWNER, Content, Version, read_version
from drengine.model.findings import counted

Chain: TypeAlias = tuple[Version, ...]
"""Consecutive verified versions, the newest last. It may start at any version.

Each has the kit's id in `kit_id`. The newest one's number is `chain[-1].number`, not the length.
"""

Skip: TypeAlias = Callable[[str, str], None]
"""Gets the name of a file that is not used, and the reason."""

# No message shows the words that the kit itself has: people would copy them from there.
ASK_AN_OWNER: Final = (
    "Ask an owner for the twelve words that 'drengine people' shows, and give them with --words."
)
_NOT_OF_THIS_KIT: Final = "it doesn't follow a version of this kit"


@dataclass(frozen=True, slots=True)
class Verified:
    """The result of `verify_chain`.

    Attributes:
        anchor: the newest version that was seen before, or else the one that the words name.
        unused: name -> why that version doesn't count.
        forks: the names among them that are validly signed, but on another branch.
        outdated: why newer words are needed before the chain is relied on; empty if they aren't.
    """

    chain: Chain
    anchor: Version
    unused: Mapping[str, str]
    forks: tuple[str, ...]
    outdated: str


def verify_chain(
    versions: Mapping[str, Version],
    *,
    seen: Chain = (),
    words: str = "",
    kit_id: str = "",
    by_earlier_rule: bool = False,
) -> Verified:
    """Return the longest chain through an anchor. At a fork, it ends or keeps the anchor's branch.

    Parameters:
        versions: name -> unverified version, from any number of sources.
        seen: a chain that was verified before. The result contains all of it.
        words: the anchor if nothing was seen. Otherwise they only choose a branch after `seen`.
        kit_id: used only if no version shows the id, because the first two are missing and an
            earlier release signed the others. Without it, that chain's id is empty.
        by_earlier_rule: the version with the words may be half-signed, because this machine has
            already accepted it.

    Raises:
        KitRefused: nothing was seen, and no valid version has these words.
    """
    candidates = list(versions.values())
    named = _named_chain(candidates, words, by_earlier_rule=by_earlier_rule)
    if not seen and not named:
        refused = with_words(candidates, words)
        if refused and (
            waiting := find_half_signed(_with_earlier(refused, candidates), candidates)
        ):
            raise KitRefused(waiting.describe(), hint=SIGN_IT)
        digests = [version.digest for version in candidates]
        mistake = compare_words(words, digests, accept_digits=True).describe_mistake()
        raise KitRefused(
            "no version of the kit has these words: they are mistyped, or the kit is older, forked"
            " or foreign",
            hint=f"{mistake} {ASK_AN_OWNER}".strip(),
        )
    chain = (*_with_earlier(seen[0], candidates), *seen[1:]) if seen else named
    chain = _with_all_signatures(chain, candidates)
    anchor, chosen = chain[-1], {version.digest for version in named}
    while len(successors := _successors(chain, candidates, chosen)) == 1:
        chain = (*chain, *successors)
    kit_id = _id_of(chain) or kit_id
    chain = tuple(replace(version, kit_id=kit_id) for version in chain)

    outdated = "" if seen else why_outdated(since(chain, anchor))
    if successors and not outdated:
        outdated = _why_fork_matters(chain[-1], candidates)
    unused, forks = _unused(chain, versions)
    return Verified(chain, anchor, unused, forks, outdated)


def signatures_needed(before: Content, after: Content, *, protects_runbooks: bool = True) -> int:
    """Return how many owners must sign a change."""
    is_protected = needs_two(before, after) if protects_runbooks else after.people != before.people
    return min(2, len(before.people.with_role(OWNER))) if is_protected else 1


def needs_two(before: Content, after: Content) -> bool:
    """Return whether people or runbooks differ, including which shipped runbooks are replaced."""
    if after.people != before.people or after.runbooks != before.runbooks:
        return True
    return set(after.config.runbooks) != set(before.config.runbooks)


def why_not_after(chain: Chain, version: Version, *, by_earlier_rule: bool = False) -> str:
    """Return why a version doesn't continue a chain, or can't be the first; empty if it does."""
    expected = (chain[-1].number + 1, chain[-1].digest) if chain else (1, "")
    if (version.number, version.previous) != expected:
        return _NOT_OF_THIS_KIT
    if version.kit_id and _id_of(chain) not in ("", version.kit_id):
        return "it has the id of another kit"
    before = chain[-1].content if chain else version.content
    # An owner can't end the rule by leaving it out, or by signing with an earlier release.
    links = (version,) if by_earlier_rule else (*chain, version)
    has_rule = any(link.protects_runbooks for link in links)
    needed = signatures_needed(before, version.content, protects_runbooks=has_rule)
    signers = version.signed_by(before.people)
    if len(signers) < needed:
        return f"it needs the signature of {counted(needed, 'owner')}, and has {len(signers)}"
    return version.content.people.problem()


def find_half_signed(chain: Chain, candidates: Collection[Version]) -> HalfSigned | None:
    """Return the first version in or after a chain that waits for a second signature.

    It is valid for an earlier release, which lets one owner change runbooks.
    """
    while successors := [
        version for version in candidates if not why_not_after(chain, version, by_earlier_rule=True)
    ]:
        chain = (*chain, successors[0])
    chain = _with_all_signatures(chain, candidates)
    for index, version in enumerate(chain[1:], start=1):
        before = chain[:index]
        if version.protects_runbooks or not why_not_after(before, version):
            continue
        if not why_not_after(before, version, by_earlier_rule=True):
            return HalfSigned(before, chain[index:])
    return None


def read_versions(files: Iterable[tuple[str, bytes]], skip: Skip) -> dict[str, Version]:
    """Return the versions in files by file name, unverified."""
    versions = {}
    for name, data in files:
        try:
            versions[name] = read_version(data)
        except ValueError as error:
            skip(name, f"it is not a version ({error})")
    return versions


def with_words(versions: Iterable[Version], words: str) -> Version | None:
    """Return the version whose words someone typed."""
    if not words:
        return None
    by_digest = {version.digest: version for version in reversed(list(versions))}
    return by_digest.get(compare_words(words, by_digest, accept_digits=True).digest)


def why_words_outdated(chain: Chain, words: str) -> str:
    """Return why an empty machine would need newer words than these; empty if it wouldn't."""
    named = with_words(chain, words)
    return why_outdated(since(chain, named)) if named else "their version no longer exists"


def since(chain: Chain, first: Version) -> Chain:
    """Return the part of a chain that starts with one of its versions."""
    return tuple(version for version in chain if version.number >= first.number)


def _id_of(chain: Chain) -> str:
    return next((version.kit_id for version in chain if version.kit_id), "")


def _named_chain(candidates: Collection[Version], words: str, *, by_earlier_rule: bool) -> Chain:
    """Return the chain that ends with the version that has these words; empty if there is none."""
    named = with_words(candidates, words)
    if named is None:
        return ()
    # Words prove a version by themselves. Its signatures are still checked where that is possible.
    chain = _with_all_signatures(_with_earlier(named, candidates), candidates)
    if named.number == 1 or any(version.digest == named.previous for version in candidates):
        return (
            () if why_not_after(chain[:-1], chain[-1], by_earlier_rule=by_earlier_rule) else chain
        )
    return () if named.content.people.problem() else chain


def _with_earlier(last: Version, candidates: Collection[Version]) -> Chain:
    """Return a version after as many of its predecessors as there are without a gap."""
    chain: Chain = ()
    while True:
        predecessor = tuple(other for other in candidates if other.digest == last.previous)[:1]
        # A digest doesn't cover the signatures, so one copy of a version may lack them.
        copies = [last, *(other for other in candidates if other.digest == last.digest)]
        # A half-signed version is no gap: the digest in its successor proves it.
        valid = (
            copy for copy in copies if not why_not_after(predecessor, copy, by_earlier_rule=True)
        )
        signed = next(valid, None)
        chain = (signed or last, *chain)
        if signed is None or not predecessor:
            return chain
        last = predecessor[0]


def _with_all_signatures(chain: Chain, candidates: Collection[Version]) -> Chain:
    """Return a chain in which a copy with enough signatures replaces each version without them."""
    links = list(chain)
    for index, link in enumerate(chain):
        copies = [copy for copy in candidates if copy.digest == link.digest and copy != link]
        if copies and why_not_after(chain[:index], link):
            valid = (copy for copy in copies if not why_not_after(chain[:index], copy))
            links[index] = next(valid, link)
    return tuple(links)


def _successors(chain: Chain, candidates: Collection[Version], chosen: set[str]) -> list[Version]:
    """Return the different valid versions after a chain; only the chosen one, if there is one."""
    valid = {version.digest: version for version in candidates if not why_not_after(chain, version)}
    return [valid[digest] for digest in chosen.intersection(valid) or valid]


def _why_fork_matters(last: Version, candidates: Collection[Version]) -> str:
    """Return why a chain can't simply end at a fork: that would let a fork undo a removal."""
    later = (version for version in candidates if version.number > last.number)
    if any(why_outdated((last, version)) for version in later):
        return f"the kit is forked after version {last.number}, and its branches differ in people"
    return ""


def _unused(
    chain: Chain, versions: Mapping[str, Version]
) -> tuple[dict[str, str], tuple[str, ...]]:
    """Return why each version outside a chain doesn't count, and which of them are forks."""
    unused, forks = {}, []
    links = {version.number: version for version in chain}
    for name, version in versions.items():
        link = links.get(version.number)
        if link and link.envelope == version.envelope:
            continue
        is_start = link is chain[0] and link.digest == version.digest
        if is_start or version.number < chain[0].number:
            continue  # without its predecessor, nothing can be said about it
        before = tuple(earlier for earlier in chain if earlier.number < version.number)
        if why := why_not_after(before, version):
            unused[name] = why
        elif not before:
            unused[name] = _NOT_OF_THIS_KIT
        elif link is None or link.digest != version.digest:
            unused[name] = f"it is one of two different versions {version.number}"
            forks.append(name)
    return unused, tuple(forks)
