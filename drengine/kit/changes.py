"""Describe every difference between two versions, for the owner who is asked to sign."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping

from drengine.kit.people import custodians
from drengine.kit.version import Content, People
from drengine.model.canonical import sha256_hex
from drengine.model.times import utc_seconds
from drengine.trust.approvers import TrustedKey


def describe_changes(before: Content, after: Content) -> list[str]:
    """Describe every difference between two versions, for the owner who is asked to sign.

    Each subject gets one line for what it loses (-) and one for what it gains (+).
    """
    old_facts = list(_facts(before))
    new_facts = list(_facts(after))
    changes: dict[tuple[str, str], list[str]] = {}
    comparisons = (("-", old_facts, set(new_facts)), ("+", new_facts, set(old_facts)))
    for sign, facts, other_facts in comparisons:
        for subject, fact in facts:
            if (subject, fact) not in other_facts:
                changes.setdefault((subject, sign), []).append(" ".join(fact.split()))
    by_subject = sorted(changes, key=lambda subject_and_sign: subject_and_sign[0])
    return [
        f"{sign} {subject}: {', '.join(changes[subject, sign])}" for subject, sign in by_subject
    ]


def _facts(content: Content) -> Iterator[tuple[str, str]]:
    """Yield everything that a version states, as pairs of a subject and a fact about it."""
    yield from _people_facts(content.people)
    for name, value in content.config.signed_part().items():
        yield f"setting {name}", json.dumps(value, ensure_ascii=False, sort_keys=True)
    for name, value in content.domain.items():
        yield "security domain", f"{name} {json.dumps(value)}"
    if content.has_domain_file:
        yield "security domain", "its file is stored in the kit"
    if content.is_lab:
        yield "the estate", "is in a lab"
    for name, text in content.runbooks.items():
        yield f"runbook {name}", _checksum(text)
    for identifier in content.known:
        yield "known to the owners", identifier


def _people_facts(people: People) -> Iterator[tuple[str, str]]:
    for person in people.register.people:
        yield from ((person.name, f"role {role}") for role in person.roles)
        yield from _key_facts(person.name, person.keys)
        yield from ((person.name, f"account {account}") for account in person.accounts)
        if person.simulated:
            yield person.name, "is simulated"
    for enrolment in custodians(people).values():
        yield (
            enrolment.name,
            f"custodian of {enrolment.x5t_256[:8]} (signs as {enrolment.key.hex()[:24]})",
        )
    yield from ((name, f"contact {text}") for name, text in people.contacts.items())
    yield from _key_facts("sealing evidence", people.sealers)
    yield from _key_facts("the daily job", people.job_keys)
    yield from (("pages for passkeys", address) for address in people.register.addresses)
    if people.tsa:
        yield "time-stamp authorities", _checksum(people.tsa)
    if people.custodians:
        yield "the custodians' register", _checksum(people.custodians)


def _key_facts(subject: str, keys: Iterable[TrustedKey]) -> Iterator[tuple[str, str]]:
    for key in keys:
        name = f"key {key.keyid[:24]}"
        yield subject, name
        limits = {
            "starts": key.not_before_ms,
            "ends": key.not_after_ms,
            "is revoked": key.revoked_ms,
        }
        for event, at_ms in limits.items():
            if at_ms is not None:
                yield subject, f"{name} {event} at {utc_seconds(at_ms)}"


def _checksum(value: str | Mapping[str, str]) -> str:
    text = value if isinstance(value, str) else json.dumps(value, sort_keys=True)
    return f"SHA-256 {sha256_hex(text.encode())[:24]}"
