"""Change the people of a kit. Each function returns new people, which owners then sign.

Keys are retired, never deleted, so that the trust folder still verifies earlier evidence.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from drengine.ceremony.documents.fields import comparable
from drengine.ceremony.documents.register import Enrolment, parse_enrolment
from drengine.ceremony.register.store import ENROLMENT_PREFIX, file_name_of
from drengine.errors import InputError
from drengine.kit.join_request import Custody, JoinRequest
from drengine.kit.version import OPERATOR, OWNER, People, has_end, signing_keys
from drengine.runbook.suggest import did_you_mean, shown
from drengine.trust.approvers import Approver, TrustedKey


def _entries(people: People) -> dict[str, Enrolment]:
    files = people.custodians.items()
    return {
        name: parse_enrolment(text.encode())
        for name, text in files
        if name.startswith(ENROLMENT_PREFIX)
    }


def custodians(people: People) -> dict[str, Enrolment]:
    """Return the newest register entry of each certificate, by its thumbprint."""
    return {one.x5t_256: one for one in sorted(_entries(people).values(), key=lambda e: e.at_ms)}


def share_holders(people: People, domain: Mapping[str, Any]) -> list[Enrolment]:
    """Return the newest register entry of each certificate that has a share of a domain."""
    listed = domain.get("custodians", ())
    return [entry for entry in custodians(people).values() if entry.is_among(listed)]


def is_admitted(people: People, request: JoinRequest) -> bool:
    """Return whether owners have signed every key that a request brings."""
    person = people.named(request.name)
    if person is None or all(key.keyid != request.key.keyid for key in signing_keys(person)):
        return False
    if request.custody is None:
        return True
    entry = custodians(people).get(request.custody.enrolment.x5t_256)
    return entry is not None and entry.key == request.custody.enrolment.key


def admit(people: People, request: JoinRequest, now_ms: int) -> People:
    """Add a request's keys, but none of its roles. A key replaces the person's one of that kind.

    Raises:
        InputError: the key is another person's, or was retired.
    """
    person = people.named(request.name) or Approver(request.name, (), ())
    if known := people.register.owner_of(request.key.keyid):
        if known[0] is not person or has_end(known[1]):
            why = "was retired" if known[0] is person else f"belongs to {known[0].name}"
            raise InputError(
                f"the key of {request.name} {why}; nothing was changed",
                hint="They need a new one: drengine join --new-key",
            )
    else:
        old = (
            _retired(key, now_ms) if key.kind == request.key.kind else key for key in person.keys
        )
        person = replace(person, keys=(*old, request.key))
    person = replace(person, accounts=tuple(dict.fromkeys((*person.accounts, *request.accounts))))
    if request.contact:
        people = replace(people, contacts={**people.contacts, person.name: request.contact})
    if request.custody:
        people = _enrolled(people, request.custody)
    return _with_person(people, person, now_ms)


def _enrolled(people: People, custody: Custody) -> People:
    new = custody.enrolment
    current = custodians(people).get(new.x5t_256)
    # Entries with different signing keys would contest each other. The owners keep the register.
    if current and current.key != new.key:
        people = _without_certificates(people, {new.x5t_256})
    added = {file_name_of(one): one.to_bytes().decode() for one in (new, custody.proof)}
    return replace(people, custodians={**people.custodians, **added})


def _without_certificates(people: People, thumbprints: set[str]) -> People:
    gone = {name for name, one in _entries(people).items() if one.x5t_256 in thumbprints}
    kept = {name: text for name, text in people.custodians.items() if name not in gone}
    return replace(people, custodians=kept)


def change_roles(
    people: People, name: str, now_ms: int, *, add: Iterable[str] = (), drop: Iterable[str] = ()
) -> People:
    """Give a person roles, and take others away.

    Raises:
        InputError: there is no such person, or they have no key for a role.
    """
    person = people.named(name)
    if person is None or all(key.refuses(now_ms + 1) for key in person.keys):
        raise unknown_person(people, name)
    roles = {*person.roles, *add} - {*drop}
    if roles & {OWNER, OPERATOR} and not signing_keys(person):
        raise InputError(
            f"{person.name} has only a passkey or a key with an end date, and neither can sign as"
            " an owner or operator; nothing was changed",
            hint="They need a key file: drengine join",
        )
    if roles == {*person.roles}:
        return people
    return _with_person(people, replace(person, roles=tuple(sorted(roles))), now_ms)


def remove(people: People, name: str, now_ms: int, *, is_compromised: bool = False) -> People:
    """Take away a person's roles and register entries, and end their keys.

    Parameters:
        is_compromised: revoke the keys, which also voids their seals that have no time stamp.

    Raises:
        InputError: there is no such person.
    """
    held = {x for x, one in custodians(people).items() if comparable(one.name) == comparable(name)}
    if (person := people.named(name)) is None and not held:
        raise unknown_person(people, name)
    people = _without_certificates(people, held)
    if person is None:
        return people
    keys = [_retired(key, now_ms) for key in person.keys]
    if is_compromised:
        keys = [replace(key, revoked_ms=key.revoked_ms or now_ms) for key in keys]
    contacts = {who: text for who, text in people.contacts.items() if who != person.name}
    person = replace(person, roles=(), keys=tuple(keys))
    return _with_person(replace(people, contacts=contacts), person, now_ms)


def _retired(key: TrustedKey, now_ms: int) -> TrustedKey:
    return replace(key, not_after_ms=min(key.not_after_ms or now_ms, now_ms))


def _with_person(people: People, person: Approver, now_ms: int) -> People:
    """Return the people with a new or changed person. An operator's key file seals evidence."""
    before = people.named(person.name)
    sealers = {key.keyid: key for key in people.sealers}
    for key in person.keys:
        if key.kind == "p256" and OPERATOR in person.roles and not has_end(key):
            sealers[key.keyid] = key
        elif key.keyid in sealers and (has_end(key) or (before and OPERATOR in before.roles)):
            old = _retired(sealers[key.keyid], now_ms)
            sealers[key.keyid] = replace(old, revoked_ms=old.revoked_ms or key.revoked_ms)
    everyone = {**{one.name: one for one in people.register.people}, person.name: person}
    register = replace(people.register, people=tuple(everyone.values()))
    return replace(people, register=register, sealers=tuple(sealers.values()))


def unknown_person(people: People, name: str) -> InputError:
    """Return the error for a name that no current person has, with a similar one if any."""
    names = [one.name for one in people.register.people if one is not people.named(name)]
    return InputError(
        f"{shown(name)} isn't one of the kit's people{did_you_mean(name, names)}",
        hint="A person first runs 'drengine join', and is then admitted with their code.",
    )
