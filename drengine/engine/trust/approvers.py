"""Describe the people who may approve, and when each of their keys is valid."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from drengine.common.canonical_json import Json
from drengine.common.text import format_count
from drengine.common.times import instant_ms, utc_text
from drengine.runbook.types.runbook import Gate

END_OF_TIME_MS: Final = 2**62
"""The time at which to judge a kit's keys, so that any end date counts as already reached."""


@dataclass(frozen=True, slots=True)
class TrustedPublicKey:
    """A public key and when it is valid.

    Attributes:
        kind: `p256` (PEM), `ssh` (a line of authorized_keys), `cms` (a certificate in PEM) or
            `passkey` (PEM with the name of its credential).
        public: the text of the key.
        not_before_ms, not_after_ms, revoked_ms: None if there is no such limit.
    """

    kind: str
    keyid: str
    public: str
    not_before_ms: int | None = None
    not_after_ms: int | None = None
    revoked_ms: int | None = None

    def why_invalid(self, at_ms: int) -> str:
        """Return why the key is not valid at this time; empty if it is."""
        if self.not_before_ms is not None and at_ms < self.not_before_ms:
            return f"the key is not valid before {utc_text(self.not_before_ms)}"
        if self.not_after_ms is not None and at_ms > self.not_after_ms:
            return f"the key has not been valid since {utc_text(self.not_after_ms)}"
        if self.revoked_ms is not None and at_ms >= self.revoked_ms:
            return f"the key was revoked at {utc_text(self.revoked_ms)}"
        return ""

    def to_json(self) -> dict[str, Json]:
        """Return the key as a JSON object, including its public text."""
        doc: dict[str, Json] = {"kind": self.kind, "keyid": self.keyid, "public": self.public}
        for name, limit_ms in (
            ("not_before", self.not_before_ms),
            ("not_after", self.not_after_ms),
            ("revoked", self.revoked_ms),
        ):
            if limit_ms is not None:
                doc[name] = utc_text(limit_ms)
        return doc


@dataclass(frozen=True, slots=True)
class Approver:
    """A person who may approve.

    Attributes:
        accounts: the accounts under which this person starts runs. They can't approve those runs.
        simulated: a drill simulates this person, whose decisions are valid only in a lab's drill.
    """

    name: str
    roles: tuple[str, ...]
    keys: tuple[TrustedPublicKey, ...]
    accounts: tuple[str, ...] = ()
    simulated: bool = False

    @property
    def actor(self) -> str:
        """This person's name in the journal."""
        return f"{'simulated:' if self.simulated else ''}approver:{self.name}"

    def is_starter(self, *starters: str) -> bool:
        """Return whether one of the actors who started a run is this person or their account.

        An actor has the form `KIND:ACCOUNT`. Letter case is ignored only for a planner, submitter,
        worker or driver.
        """
        names = (self.name, *self.accounts)
        lowered_names = {name.lower() for name in names}
        for starter in starters:
            account = starter.rpartition(":")[2]
            # Microsoft Entra ignores letter case. Sealed evidence compares the initiator exactly.
            ignores_case = starter.startswith(("planner:", "submitter:", "worker:", "driver:"))
            if ignores_case and account.lower() in lowered_names:
                return True
            if account in names:
                return True
        return False

    def to_json(self) -> dict[str, Json]:
        """Return the person with all keys."""
        return {
            "name": self.name,
            "roles": list(self.roles),
            "accounts": list(self.accounts),
            "simulated": self.simulated,
            "keys": [key.to_json() for key in self.keys],
        }


def read_approver_unverified(person: Mapping[str, Any]) -> Approver:
    """Read a person of a stored register for display, without the slow check of the keys."""
    keys = []
    for key in person["keys"]:
        limits = (instant_ms(key.get(name)) for name in ("not_before", "not_after", "revoked"))
        keys.append(TrustedPublicKey(key["kind"], key["keyid"], key["public"], *limits))
    accounts = tuple(person.get("accounts", ()))
    is_simulated = bool(person.get("simulated"))
    return Approver(person["name"], tuple(person["roles"]), tuple(keys), accounts, is_simulated)


def who_may_approve(
    people: Iterable[Approver],
    roles: Collection[str] = (),
    *,
    at_ms: int,
    starters: Collection[str] = (),
    approved: Collection[str] = (),
    is_lab_drill: bool = False,
) -> list[Approver]:
    """Return the people whose approval would count, each once. Ask no one else to approve.

    Parameters:
        roles: a person needs one of these roles. If there are none, no role is needed.
        starters: the actors who started the run.
        approved: the actors who have already approved.
        is_lab_drill: simulated people count only in a drill in a lab.
    """
    approved_names = {actor.rpartition(":")[2] for actor in approved}

    def may_approve(person: Approver) -> bool:
        if roles and set(roles).isdisjoint(person.roles):
            return False
        if all(key.why_invalid(at_ms) for key in person.keys):
            return False
        if person.is_starter(*starters):
            return False
        if person.name in approved_names:
            return False
        return is_lab_drill or not person.simulated

    return [person for person in people if may_approve(person)]


def describe_missing_approvers(gate: Gate, people: Sequence[Approver]) -> str:
    """Describe how many approvers a gate needs and who is eligible; empty if there are enough."""
    eligible = [person for person in people if not gate.roles or {*gate.roles} & {*person.roles}]
    if len(eligible) >= gate.approvals:
        return ""
    role = f" with the role {' or '.join(gate.roles)}" if gate.roles else ""
    available = f"only {', '.join(person.name for person in eligible)}" if eligible else "none"
    return f"needs {format_count(gate.approvals, 'approver')}{role}, but has {available}"
