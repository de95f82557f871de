"""Read the second result of a recovery: whether the estate is as safe as it was before.

Released versions have no such proof, so the facts of their runs stay the same.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from drengine.errors import DrError
from drengine.evidence.facts.json_fields import count, mapping, objects, text, texts
from drengine.evidence.facts.purpose import PROVES_PROTECTION, steps_that
from drengine.evidence.facts.users import key_count_in
from drengine.model.excerpts import whole
from drengine.model.outcome import MissingFacts, ProtectionFacts
from drengine.model.run import RunState, StepStatus
from drengine.model.times import instant_ms

RECOVERY: Final = "recovery"
"""The input of a follow-up run that holds the id of its recovery."""

_NOT_PROVED: Final = MissingFacts("proof", "the comparison of the estate with its inventory")


def _read_missing_facts(listed: object) -> tuple[MissingFacts, ...]:
    return tuple(
        MissingFacts(*(text(row.get(name)) for name in ("kind", "what", "command", "id")))
        for row in objects(listed)
    )


def protection_in(state: RunState, load: Callable[[str], bytes]) -> ProtectionFacts | None:
    """Return what a run proved about the estate's protection; None if it has no such step.

    An estate that is not protected always has at least one entry in `missing`.
    """
    step_ids = steps_that(state.first_record, PROVES_PROTECTION)
    proofs = [state.steps[step_id] for step_id in step_ids]
    if not proofs:
        return None
    proof = proofs[-1]
    recovery = text(mapping(state.first_record.get("inputs")).get(RECOVERY))
    if proof.status is not StepStatus.SUCCEEDED:
        return ProtectionFacts(recovery, missing=(_NOT_PROVED,))
    outputs = mapping(proof.outputs)
    with suppress(DrError, ValueError):  # long lists are stored beside the journal
        outputs = mapping(whole(outputs, load))

    missing = _read_missing_facts(outputs.get("missing"))
    if missing:
        is_protected = False
    elif outputs.get("protected") is True:
        is_protected = True
    else:
        is_protected = False
        missing = (_NOT_PROVED,)
    return ProtectionFacts(
        recovery=recovery,
        is_protected=is_protected,
        missing=missing,
        accepted=_read_missing_facts(outputs.get("accepted")),
        not_checked=texts(outputs.get("not_checked")),
        incident_ms=instant_ms(outputs.get("incident_at")),
        at_ms=proof.ended_ms,
        databases=count(mapping(outputs.get("databases")).get("total")),
        databases_online=count(mapping(outputs.get("databases")).get("online")),
        key_count=key_count_in(mapping(outputs.get("consumers"))),
    )
