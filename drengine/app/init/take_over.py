"""Merge a trust folder and a custodians' register into a kit's people.

A folder may be outdated, and no one has signed it. So it never undoes a removal, and never lets a
new key sign as an owner or operator.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from drengine.ceremony.documents.fields import comparable
from drengine.ceremony.documents.register import Challenge, Enrolment, Proof, line_of
from drengine.ceremony.register.store import file_name_of, read_register
from drengine.files import read_file
from drengine.kit.people import custodians
from drengine.kit.version import OPERATOR, OWNER, People, has_end
from drengine.shell import command
from drengine.trust import passkeys
from drengine.trust.approvers import Approver, TrustedKey
from drengine.trust.enroll import read_roots
from drengine.trust.keys import public_text
from drengine.trust.register import Register, read_trust

Warn = Callable[[str], None]

_KIT_ROLES: Final = frozenset({OWNER, OPERATOR})


def with_trust(people: People, folder: Path, warn: Warn) -> People:
    """Return the people with a trust folder's approvers, sealers, addresses and TSA roots.

    A folder may be outdated, and no one has signed it. So it never undoes a removal, and never lets
    a new key sign as an owner or operator.
    """
    trust = read_trust(folder)
    approvers = {person.name.lower(): person for person in people.register.people}
    for incoming in trust.register.people:
        merged = _merge_person(people, incoming, warn)
        if merged.keys:
            approvers[incoming.name.lower()] = merged
    addresses = tuple(sorted({*people.register.addresses, *trust.register.addresses}))

    # A new sealer's key keeps the end date that the kit already has for it.
    ended_keys = [key for person in people.register.people for key in person.keys if has_end(key)]
    new_keyids = {key.keyid for key in trust.sealers} - {key.keyid for key in people.sealers}
    ended_sealers = [key for key in ended_keys if key.keyid in new_keyids]
    sealers = _merge_keys((*people.sealers, *trust.sealers, *ended_sealers))

    tsa = people.tsa
    if trust.tsa:
        known_digests = {root.sha256 for root in read_roots(tsa)} if tsa else set()
        roots = read_roots(public_text(read_file(trust.tsa, "the time-stamp roots")))
        tsa += "".join(root.pem for root in roots if root.sha256 not in known_digests)
    register = Register(tuple(approvers.values()), addresses)
    return replace(people, register=register, sealers=sealers, tsa=tsa)


def _is_removed(person: Approver | None) -> bool:
    return person is not None and not person.roles and all(map(has_end, person.keys))


def _merge_person(people: People, incoming: Approver, warn: Warn) -> Approver:
    """Merge a person from a trust folder with the kit's person of that name, if there is one.

    A person who is in the kit keeps their roles. A new person gets the folder's roles, except
    owner and operator. Each key and role that is left out causes a warning.
    """
    existing = people.named(incoming.name)
    allowed_roles = tuple(role for role in incoming.roles if role not in _KIT_ROLES)
    person = existing or replace(incoming, roles=allowed_roles, keys=())
    keys = []
    for key in incoming.keys:
        if why := _why_key_is_refused(people, existing, key):
            warn(f"A key of {incoming.name} was not taken over: {why}.")
        else:
            keys.append(key)
    if _is_removed(existing):
        if not _is_removed(incoming):
            warn(f"{person.name} was removed from the kit, and stays removed.")
    elif withheld := ",".join(sorted(set(incoming.roles) - set(person.roles))):
        give_roles = command("drengine people --role {}", f"{person.name}={withheld}")
        warn(f"Roles of {person.name} were not taken over. To give them: {give_roles}")
    accounts = tuple(dict.fromkeys((*person.accounts, *incoming.accounts)))
    return replace(person, keys=_merge_keys((*person.keys, *keys)), accounts=accounts)


def _why_key_is_refused(people: People, existing: Approver | None, key: TrustedKey) -> str:
    """Return why a person's key from a trust folder isn't merged; empty if it is.

    Parameters:
        existing: the person as the kit has them; None if they are new.
    """
    owner_and_key = people.register.owner_of(key.keyid)
    if owner_and_key:
        key_owner, _ = owner_and_key
        if key_owner is existing:
            return ""
        return f"it belongs to {key_owner.name}"
    if existing is None:  # a new person never gets the role of an owner or operator
        return ""
    if _is_removed(existing):
        return "they were removed, and must join again"
    # Passkeys and keys with an end date can approve, but can't sign as an owner or operator.
    can_sign = key.kind != passkeys.KIND and not has_end(key)
    if can_sign and _KIT_ROLES & set(existing.roles):
        return "an owner or operator changes their key with 'drengine join'"
    return ""


def _merge_keys(keys: Iterable[TrustedKey]) -> tuple[TrustedKey, ...]:
    """Return each key once, with the earliest end date and revocation among its copies."""

    def earliest(*times: int | None) -> int | None:
        return min((time_ms for time_ms in times if time_ms is not None), default=None)

    by_keyid: dict[str, TrustedKey] = {}
    for key in keys:
        first = by_keyid.get(key.keyid, key)
        by_keyid[key.keyid] = replace(
            first,
            not_after_ms=earliest(first.not_after_ms, key.not_after_ms),
            revoked_ms=earliest(first.revoked_ms, key.revoked_ms),
        )
    return tuple(by_keyid.values())


def with_register(people: People, folder: Path, earlier: Sequence[People], warn: Warn) -> People:
    """Return the people with the documents in a custodians' register.

    A custodian who was removed, or whose entry another signing key contests, is left out with a
    warning.

    Parameters:
        earlier: the people in each of the kit's versions.
    """
    register = read_register(folder)
    current_custodians = custodians(people)
    past_custodians = {
        (x5t, comparable(custodian.name))
        for earlier_people in earlier
        for x5t, custodian in custodians(earlier_people).items()
    }
    accepted_x5ts = set()
    for x5t in dict.fromkeys(enrolment.x5t_256 for enrolment in register.enrolments):
        enrolments = [enrolment for enrolment in register.enrolments if enrolment.x5t_256 == x5t]
        name = max(enrolments, key=lambda enrolment: enrolment.at_ms).name
        if x5t in current_custodians:
            enrolments.append(current_custodians[x5t])
        elif (x5t, comparable(name)) in past_custodians or _is_removed(people.named(name)):
            warn(f"{name} was removed from the kit, and stays removed.")
            continue
        newest_ms = max(enrolment.at_ms for enrolment in enrolments)
        if line_of(enrolments, at_ms=newest_ms).conflicting:
            warn(f"The entry of {name} was not taken over: another signing key contests it.")
        else:
            accepted_x5ts.add(x5t)

    documents: list[Enrolment | Proof | Challenge] = [
        *register.enrolments,
        *register.proofs,
        *register.challenges,
    ]
    files = {
        file_name_of(document): document.to_bytes().decode()
        for document in documents
        if document.x5t_256 in accepted_x5ts
    }
    return replace(people, custodians={**files, **people.custodians})
