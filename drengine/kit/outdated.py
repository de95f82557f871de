"""Decide when the words of a version are outdated, so that cards must be printed again.

A machine that has only older words can be shown a kit without the later versions. That is
harmless if they only add people or change settings, but not if they take something away.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise

from drengine.kit.people import custodians
from drengine.kit.version import OWNER, People, Version, has_end, signing_keys


def why_outdated(versions: Sequence[Version]) -> str:
    """Return why the words of the first of these versions no longer suffice; empty if they do.

    A machine that has only older words can be shown a kit without the later versions. That is
    harmless if those versions only add people or change settings, but not if they take something
    away. Cards with outdated words must be printed again.
    """
    was_protected = False
    for before, after in pairwise(versions):
        people = after.content.people
        was_protected = was_protected or before.protects_runbooks
        if loss := next(losses(before.content.people, people), ""):
            return f"in version {after.number}, {loss}"
        if changes_owners(before, after):
            return f"in version {after.number}, the owners or their keys changed"
        if after.protects_runbooks and not was_protected and len(people.with_role(OWNER)) > 1:
            return f"since version {after.number}, a change of runbooks needs two signatures"
    return ""


def first_loss_after(versions: Sequence[Version], number: int) -> str:
    """Describe the first key or role that someone lost after version `number`; empty if none."""
    for before, after in pairwise(versions):
        loss = next(losses(before.content.people, after.content.people), "")
        if loss and after.number > number:
            return f"{loss} in version {after.number}"
    return ""


def changes_owners(before: Version, after: Version) -> bool:
    """Return whether the owners, or the keys with which they sign versions, differ."""
    return _owner_keys(before.content.people) != _owner_keys(after.content.people)


def losses(before: People, after: People) -> Iterator[str]:
    """Yield a description of each key and role that someone had before, and no longer has."""
    for person in before.register.people:
        later_person = after.named(person.name)
        if later_person is None or not set(person.keys) <= set(later_person.keys):
            yield f"{person.name} lost a key"
        for role in person.roles:
            if later_person is None or role not in later_person.roles:
                yield f"{person.name} lost the role {role}"
    later_custodians = custodians(after)
    for thumbprint, enrolment in custodians(before).items():
        if thumbprint not in later_custodians or later_custodians[thumbprint].key != enrolment.key:
            yield f"{enrolment.name} lost a custodian's key"
    if not set(before.job_keys) <= set(after.job_keys):
        yield "the daily job's key was replaced"
    if not set(before.sealers) <= set(after.sealers):
        yield "a key that seals evidence was ended"


def revives_a_key(before: People, after: People) -> bool:
    """Return whether a key that was retired or revoked in `before` has no end date in `after`."""
    return not _key_ids(before, is_ended=True).isdisjoint(_key_ids(after, is_ended=False))


def _key_ids(people: People, *, is_ended: bool) -> set[str]:
    personal_keys = (key for person in people.register.people for key in person.keys)
    return {key.keyid for key in (*personal_keys, *people.job_keys) if has_end(key) == is_ended}


def _owner_keys(people: People) -> set[tuple[str, str]]:
    owners = people.with_role(OWNER)
    return {(owner.name, key.keyid) for owner in owners for key in signing_keys(owner)}
