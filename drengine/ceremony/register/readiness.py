"""Check whether a quorum of custodians could open a security domain today.

A custodian is ready if the enrolled signing key has signed a recent proof of possession. One person
with two shares is one custodian.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from drengine.ceremony.documents.register import (
    CustodianRegister,
    Enrolment,
    EnrolmentHistory,
    PossessionProof,
)
from drengine.ceremony.documents.request import InvitedCustodian, shared_identity
from drengine.common.times import DAY_MS

SAME_PERSON: Final = "same person"


@dataclass(frozen=True, slots=True)
class CustodianStatus:
    """Whether one custodian of the domain is ready.

    Attributes:
        standing: `ready`, `overdue`, `never proved`, `not enrolled`, `contested` (two enrolments
            conflict), `clock wrong` (the enrolment or newest proof is dated in the future) or
            `same person` (this custodian also holds an earlier share).
        days_since_proof: age of the last valid proof, None if there is none.
        challenged_by_register: whether someone else issued the challenge for that proof.
        holder: where the key is stored, "PEM file" or "token …"; empty without a valid enrolment.
        overdue_ms: when the last valid proof stops counting; 0 if there is none.
    """

    x5t_256: str
    name: str
    standing: str
    days_since_proof: int | None
    challenged_by_register: bool
    holder: str
    location: str
    contact: str
    overdue_ms: int = 0

    @property
    def is_ready(self) -> bool:
        """Whether this custodian could take part in a quorum today."""
        return self.standing == "ready"


@dataclass(frozen=True, slots=True)
class Readiness:
    """Whether a domain's quorum can be reached, with the status of each custodian."""

    required: int
    custodians: tuple[CustodianStatus, ...]

    @property
    def ready(self) -> int:
        """How many custodians are ready."""
        return sum(custodian.is_ready for custodian in self.custodians)

    @property
    def holders_of_several_shares(self) -> tuple[str, ...]:
        """The names of custodians with more than one share. No ceremony opens for such a domain."""
        return tuple(
            dict.fromkeys(
                custodian.name for custodian in self.custodians if custodian.standing == SAME_PERSON
            )
        )

    @property
    def reached(self) -> bool:
        """Whether enough custodians are ready, and no one has more than one share."""
        return self.ready >= self.required and not self.holders_of_several_shares

    @property
    def spare(self) -> int:
        """How many ready custodians there are beyond the quorum; negative if there are too few."""
        return self.ready - self.required


def judge_readiness(
    required: int,
    custodians: Sequence[str],
    register: CustodianRegister,
    *,
    now_ms: int,
    max_days: int,
) -> Readiness:
    """Return the status of each custodian, and whether they can form a quorum today.

    `custodians` has the thumbprints in the domain. A custodian is ready if they are enrolled and
    have proved possession of their key within `max_days`. A second certificate of the same person
    is not counted.
    """
    statuses: list[CustodianStatus] = []
    people: list[InvitedCustodian] = []
    for x5t_256 in custodians:
        status = _custodian_status(x5t_256, register, now_ms=now_ms, max_days=max_days)
        enrolment = register.current_enrolment(x5t_256, now_ms)
        if enrolment is not None:
            person = InvitedCustodian(x5t_256, enrolment.name, enrolment.key)
            if any(shared_identity(person, other) for other in people):
                status = replace(status, standing=SAME_PERSON)
            people.append(person)
        statuses.append(status)
    return Readiness(required, tuple(statuses))


def _custodian_status(
    x5t_256: str, register: CustodianRegister, *, now_ms: int, max_days: int
) -> CustodianStatus:
    """Return one custodian's status, from their enrolment and their newest valid proof."""
    history = register.history(x5t_256, now_ms)
    enrolment = history.current
    if enrolment is None:
        return _status_without_enrolment(x5t_256, register, history)
    proof = register.last_proof(enrolment, now_ms)
    if proof is None:
        days = None
        key_storage = enrolment.holder
    else:
        days = _age_in_days(register, proof, now_ms)
        key_storage = proof.holder
    if key_storage.kind == "pkcs11":
        storage_text = f"token {key_storage.token_serial or key_storage.token_label}"
    else:
        storage_text = "PEM file"
    return CustodianStatus(
        x5t_256=x5t_256,
        name=enrolment.name,
        standing=_standing(enrolment, register, days, now_ms=now_ms, max_days=max_days),
        days_since_proof=days,
        challenged_by_register=proof is not None and register.challenge_of(proof) is not None,
        holder=storage_text,
        location=enrolment.location,
        contact=enrolment.contact,
        overdue_ms=(register.proved_ms(proof) or 0) + (max_days + 1) * DAY_MS if proof else 0,
    )


def _status_without_enrolment(
    x5t_256: str, register: CustodianRegister, history: EnrolmentHistory
) -> CustodianStatus:
    """Return the status of a certificate that has no valid enrolment."""
    enrolments = register.entries_of(x5t_256)
    if history.conflicting:
        name, standing = history.names, "contested"
    elif enrolments:
        # The history ignores enrolments that are dated in the future.
        name, standing = enrolments[0].name, "clock wrong"
    else:
        name, standing = "", "not enrolled"
    return CustodianStatus(
        x5t_256=x5t_256,
        name=name,
        standing=standing,
        days_since_proof=None,
        challenged_by_register=False,
        holder="",
        location="",
        contact="",
    )


def _age_in_days(register: CustodianRegister, proof: PossessionProof, now_ms: int) -> int:
    proved_ms = register.proved_ms(proof) or 0
    return max(0, (now_ms - proved_ms) // DAY_MS)


def _standing(
    enrolment: Enrolment,
    register: CustodianRegister,
    days: int | None,
    *,
    now_ms: int,
    max_days: int,
) -> str:
    """Return an enrolled custodian's status; `days` is the age of their last valid proof."""
    if days is not None and days <= max_days:
        return "ready"
    if any(register.is_proof_ahead(proof, now_ms) for proof in register.proofs_by(enrolment)):
        return "clock wrong"
    if days is None:
        return "never proved"  # as far as this register shows
    return "overdue"
