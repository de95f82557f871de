"""Find out from a run's last search who is still without a key, and what databases have lost.

Each rule reads only evidence that earlier releases never wrote, so their verdicts stay the same.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from drengine.evidence.facts.json_fields import count, objects, text, texts
from drengine.evidence.facts.proofs import (
    DATABASES,
    Proof,
    databases_of,
    first_names,
    proofs_of,
    why_not_proved,
)
from drengine.evidence.facts.trace import Trace
from drengine.model.facts import Criterion
from drengine.model.findings import counted
from drengine.model.key_state import HasKey
from drengine.model.outcome import (
    LOSSES,
    NONE_EXPECTED,
    NOT_IN_PLAN,
    ConsumerFacts,
    KeyCount,
    LossFacts,
    UsersFacts,
)
from drengine.model.run import StepStatus
from drengine.model.verdict import Holds

USERS: Final = "proof.users"

_HAVE_KEY: Final = "Every managed instance found, and every consumer the run switches, has its key"
_HAVE_PRIMARY: Final = "No failover group that was found is left without a writable primary"


def _succeeded_proofs(action: str, traces: Sequence[Trace]) -> list[Proof]:
    return [proof for proof in proofs_of(action, traces) if proof.status is StepStatus.SUCCEEDED]


def users_of(traces: Sequence[Trace]) -> UsersFacts | None:
    """Return what the last search for consumers found; None if no search succeeded.

    The consumers that decide the verdict come first.
    """
    searches = [
        proof.trace
        for proof in _succeeded_proofs(USERS, traces)
        if "without_key" in proof.trace.evidence
    ]
    if not searches:
        return None
    evidence = max(searches, key=lambda trace: trace.evidence_ms).evidence
    consumers = (
        ConsumerFacts(
            id=text(row.get("id")),
            name=text(row.get("name")),
            kind=text(row.get("kind")),
            type=text(row.get("type")),
            to_switch=row.get("to_switch") is not False,
            has_key=text(row.get("has_key")) or str(HasKey.NO),
            why=text(row.get("why")),
            advice=text(row.get("advice")),
        )
        for row in objects(evidence.get("without_key"))
    )
    return UsersFacts(
        without_key=tuple(sorted(consumers, key=lambda consumer: not consumer.to_switch)),
        without_primary=texts(evidence.get("without_primary")),
        gaps=texts(evidence.get("gaps")),
        subscriptions=count(evidence.get("subscriptions")),
        key_count=key_count_in(evidence),
        stopped=texts(evidence.get("stopped")),
    )


def key_count_in(doc: Mapping[str, Any]) -> KeyCount | None:
    """Return how many consumers a step found with their key; None if it didn't count them."""
    if "total" not in doc:
        return None
    return KeyCount(count(doc.get("with_key")), count(doc.get("total")))


def user_criteria(traces: Sequence[Trace]) -> tuple[Criterion, ...]:
    """Judge whether the consumers have their key (U1) and the failover groups a primary (U2).

    Return no criteria if the runbook doesn't search for consumers. These criteria read only
    evidence that earlier releases never wrote, so the verdicts of their runs stay the same.
    """
    proofs = proofs_of(USERS, traces)
    if not proofs:
        return ()
    unproved = why_not_proved(proofs)
    users = users_of(traces)
    if unproved or users is None:
        unproved = unproved or (Holds.NOT_SHOWN, "the search recorded no result")
        return Criterion("U1", _HAVE_KEY, *unproved), Criterion("U2", _HAVE_PRIMARY, *unproved)
    searched = f"{counted(users.subscriptions, 'subscription')} searched"
    if users.gaps:
        searched += f", with {counted(len(users.gaps), 'gap')}"
    return _judge_consumers_have_key(users, searched), _judge_groups_have_primary(users, searched)


def _judge_consumers_have_key(users: UsersFacts, searched: str) -> Criterion:
    to_switch = [consumer for consumer in users.without_key if consumer.to_switch]
    without_key = [str(consumer) for consumer in to_switch if not consumer.is_unknown]
    if without_key:
        return Criterion("U1", _HAVE_KEY, Holds.NO, f"without a key: {first_names(without_key)}")
    if to_switch:
        names = first_names([str(consumer) for consumer in to_switch])
        return Criterion("U1", _HAVE_KEY, Holds.NOT_SHOWN, f"not known to have a key: {names}")
    return Criterion("U1", _HAVE_KEY, Holds.YES, searched)


def _judge_groups_have_primary(users: UsersFacts, searched: str) -> Criterion:
    if users.without_primary:
        names = first_names(users.without_primary)
        return Criterion("U2", _HAVE_PRIMARY, Holds.NO, f"without a primary: {names}")
    return Criterion("U2", _HAVE_PRIMARY, Holds.YES, searched)


def has_no_databases(traces: Sequence[Trace]) -> bool:
    """Whether the HSM protects no database, so that there is none to prove.

    An empty plan alone doesn't show that: it may have missed instances that the search finds.
    """
    proofs = proofs_of(DATABASES, traces)
    return (
        any(proof.trace.evidence.get(NONE_EXPECTED) is True for proof in proofs)
        and why_not_proved(proofs) is None
        and not databases_of(proofs)
        and users_of(traces) is not None
    )


def missing_instances(traces: Sequence[Trace]) -> tuple[str, ...]:
    """Return the instances of the inventory that the plan didn't find and no one excluded."""
    proofs = proofs_of(DATABASES, traces)
    names = {name for proof in proofs for name in texts(proof.trace.evidence.get(NOT_IN_PLAN))}
    return tuple(sorted(names))


def losses_of(traces: Sequence[Trace]) -> tuple[LossFacts, ...]:
    """Return the settings that databases lost: as read back, or else as a late heal implies."""
    steps = _succeeded_proofs("sql.lost_settings", traces) or _succeeded_proofs(
        "sql.reevaluate", traces
    )
    rows = (row for step in steps for row in objects(step.trace.evidence.get(LOSSES)))
    losses = {(text(row.get("kind")), text(row.get("name"))) for row in rows}
    return tuple(LossFacts(kind, name) for kind, name in sorted(losses))
