"""List a kit's people and who waits to join, and turn an owner's wishes into one change."""

from __future__ import annotations

import shutil
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from drengine.app.kit.job_key import with_job_key
from drengine.app.kit.journals import kit_runs
from drengine.app.kit.kit import Kit
from drengine.app.kit.publish import Proposal, proposals
from drengine.app.kit.unpack import custody_proofs, join_requests, register_folder, trust_folder
from drengine.app.kit.unverified_calls import confirmed_calls, unsigned_incidents, unverified_calls
from drengine.ceremony.documents.fields import comparable
from drengine.ceremony.documents.spoken import compare_words
from drengine.errors import GuardError, InputFileError
from drengine.files import require_new
from drengine.kit import people as changes
from drengine.kit.people import JoinRequest
from drengine.kit.version import OPERATOR, OWNER, Content, People, has_end
from drengine.model.known import has_signed_settings
from drengine.model.runbook import RunClass
from drengine.model.times import DAY_MS, utc_seconds
from drengine.trust.approvers import TrustedKey

_REQUEST_DAYS: Final = 30
_ADVISED_OWNERS: Final = 3


@dataclass(frozen=True, slots=True)
class Member:
    """One row of the list; `domain_shown` is when a custodian last showed the file, if ever."""

    name: str
    roles: tuple[str, ...] = ()
    contact: str = ""
    custodian: bool = False
    domain_shown: str = ""


def members(kit: Kit) -> list[Member]:
    """Return the approvers and custodians as one list, without those who were removed."""
    people, domain, now_ms = kit.content.people, kit.content.domain, kit.home.clock().now_ms()
    rows = {
        comparable(one.name): Member(one.name, one.roles, people.contacts.get(one.name, ""))
        for one in people.register.people
        if not all(key.refuses(now_ms + 1) for key in one.keys)
    }
    shown = {
        one.proof.x5t_256: utc_seconds(one.proof.at_ms)
        for one in custody_proofs(kit)
        if one.domain == domain["sha256"]
    }
    for entry in changes.share_holders(people, domain):
        row = rows.get(comparable(entry.name)) or Member(entry.name, contact=entry.contact)
        rows[comparable(entry.name)] = replace(
            row, custodian=True, domain_shown=shown.get(entry.x5t_256, "")
        )
    return [row for _, row in sorted(rows.items())]


def waiting(kit: Kit) -> list[JoinRequest]:
    """Return the recent requests that no owner has admitted, the oldest first."""
    people, since_ms = kit.content.people, kit.home.clock().now_ms() - _REQUEST_DAYS * DAY_MS
    found: list[JoinRequest] = []
    for request in sorted(join_requests(kit), key=lambda one: one.at_ms):
        known = people.register.owner_of(request.key.keyid)
        if changes.is_admitted(people, request):
            # Joining again without the custodian's key doesn't withdraw a custodian's request.
            found = [
                one
                for one in found
                if one.name != request.name or (one.custody and not request.custody)
            ]
        elif request.at_ms >= since_ms and not (known and has_end(known[1])):
            found.append(request)
    return found


def incident_started_with(kit: Kit, keyid: str) -> str:
    """Return the newest incident that this key has started and no operator has signed, if any."""
    for call in unverified_calls(kit):
        is_own = call.unverified is not None and call.unverified.keyid == keyid
        if is_own and call.run_class == RunClass.INCIDENT and not kit_runs(kit, call.run):
            return call.run
    return ""


def starters_without_role(kit: Kit) -> list[str]:
    """Return the admitted people who need the role operator to sign an incident of theirs."""
    unsigned = {run for run, _, _ in unsigned_incidents(kit)}
    names = []
    for call in confirmed_calls(kit) if unsigned else ():
        if call.unverified is None or call.run not in unsigned:
            continue
        if known := kit.content.people.register.owner_of(call.unverified.keyid):
            person, key = known
            if OPERATOR not in person.roles and not has_end(key):
                names.append(person.name)
    return list(dict.fromkeys(names))


def with_code(requests: Iterable[JoinRequest], code: str, attempt: int = 1) -> JoinRequest:
    """Return the request whose code a person has read aloud.

    Raises:
        GuardError: none has it.
    """
    by_digest = {request.digest: request for request in requests}
    comparison = compare_words(code, by_digest, accept_digits=True)
    if comparison.matches:
        return by_digest[comparison.digest]
    hint = (
        f"{comparison.describe_mistake(attempt)} Have the code read again. If it is right, the"
        f" request was changed in the kit or is older than {_REQUEST_DAYS} days: the person runs"
        " 'drengine join' again."
    )
    raise GuardError("no waiting request has this code; nobody was admitted", hint=hint.strip())


def require_known_name(people: People, requests: Iterable[JoinRequest], name: str) -> str:
    """Return a name if it is that of a person, a custodian or someone who waits to be admitted.

    Raises:
        InputError: it isn't.
    """
    others = [custodian.name for custodian in changes.custodians(people).values()]
    others += [request.name for request in requests]
    if people.named(name) or comparable(name) in map(comparable, others):
        return name
    raise changes.unknown_person(people, name)


@dataclass(slots=True)
class Wishes:
    """What an owner wants to change. Roles are listed by a person's name."""

    now_ms: int
    admit: list[JoinRequest] = field(default_factory=list)
    roles: list[tuple[str, tuple[str, ...]]] = field(default_factory=list)
    dropped: list[tuple[str, tuple[str, ...]]] = field(default_factory=list)
    remove: tuple[str, ...] = ()
    is_compromised: bool = False
    job_key: TrustedKey | None = None

    def __bool__(self) -> bool:
        return any((self.admit, self.roles, self.dropped, self.remove, self.job_key))

    def apply(self, content: Content) -> Content:
        """Return the content with these changes."""
        people, now_ms = content.people, self.now_ms
        for name in self.remove:
            people = changes.remove(people, name, now_ms, is_compromised=self.is_compromised)
        for request in self.admit:
            people = changes.admit(people, request, now_ms)
        for name, roles in self.roles:
            people = changes.change_roles(people, name, now_ms, add=roles)
        for name, roles in self.dropped:
            people = changes.change_roles(people, name, now_ms, drop=roles)
        if self.job_key:
            people = with_job_key(people, self.job_key, now_ms)
        return replace(content, people=people)


def overtaken(kit: Kit) -> list[Proposal]:
    """Return the proposals that can't be signed any more, because the newest version came first."""
    found = proposals(kit, kit.chain[-2]) if len(kit.chain) > 1 else []
    again = {one.by for one in proposals(kit)}
    return [one for one in found if one.version.content != kit.content and one.by not in again]


def advice(content: Content) -> Iterator[str]:
    """Yield what is unsafe about the number of owners and custodians, or isn't signed yet."""
    owners = len(content.people.with_role(OWNER))
    if owners < _ADVISED_OWNERS:
        has = "one owner" if owners == 1 else "two owners, who must both sign"
        yield f"the kit has {has}; appoint three, so that two can replace a lost one"
    holders = content.domain["custodians"]
    joined = len(changes.share_holders(content.people, content.domain))
    if joined < len(holders):
        needed = content.domain["required"]
        text = f"{joined} of {len(holders)} custodians are enrolled; a rebuild needs {needed}"
        if joined < needed:
            text += ", so too few are enrolled"
        elif joined == needed:
            text += ", so there is no spare if one can't be reached"
        else:
            text += ", so there are enough"
        yield text
    enrolled = {one.name for one in changes.custodians(content.people).values()}
    if all(one.name in enrolled for one in content.people.register.people):
        yield "everyone is a custodian, so nobody could be the combiner; one more person must join"
    if content.known and not has_signed_settings(content.known):
        yield (
            "no owner has signed the HSM's region, firewall rules and role assignments, so gates"
            " can't mark new ones; an owner signs them with: drengine init"
        )


def export_folders(kit: Kit, folder: Path) -> list[Path]:
    """Copy the trust folder and the custodians' register into a new folder; return their paths."""
    require_new(folder, "the people", option="--export")
    sources = {"trust": trust_folder(kit), "register": register_folder(kit)}
    try:
        return [shutil.copytree(path, folder / name) for name, path in sources.items() if path]
    except OSError as error:
        raise InputFileError(f"writing {folder}: {error}", hint="Choose another folder.") from None
