"""Build and sign the statement of a decision.

A run that was started with a register of approvers accepts only signed decisions.
"""

from __future__ import annotations

import secrets
from dataclasses import replace
from typing import Final

from drengine.errors import GuardError
from drengine.model.records import Signal
from drengine.model.run import RunState
from drengine.model.times import HOUR_MS
from drengine.trust.approval import Approval, Asked
from drengine.trust.signatures import Signer, signed

VALID_MS: Final = 8 * HOUR_MS
"""How long a signed decision can be used, by default."""


def signed_decision(signal: Signal, asked: Asked, signer: Signer, valid_ms: int) -> Signal:
    """Return a decision's signal with a signature; the signed nonce becomes the signal's id.

    Parameters:
        valid_ms: how long the decision can be used.
    """
    approval = statement_of(signal, asked, valid_ms)
    envelope = signed(approval.to_bytes(), signer).to_json()
    return replace(signal, id=approval.nonce, body={**signal.body, "envelope": envelope})


def statement_of(signal: Signal, asked: Asked, valid_ms: int) -> Approval:
    """Return the statement that is signed for a decision."""
    body = signal.body
    return Approval(
        asked=asked,
        decision=signal.kind,
        by=signal.actor.partition("approver:")[2],
        role=str(body["role"]),
        reason=str(body["reason"]),
        issued_ms=signal.at_ms,
        expires_ms=signal.at_ms + valid_ms,
        nonce=secrets.token_hex(16),
        break_glass=body.get("break_glass") is True,
    )


def require_signer(state: RunState, *, has_signer: bool) -> None:
    """Refuse an unsigned decision if the run accepts only signed ones.

    Raises:
        GuardError: there is no signer.
    """
    if state.first_record.get("approvers") and not has_signer:
        raise GuardError(
            f"run {state.run} was started with --approvers and accepts only signed decisions;"
            " nothing was sent",
            hint="Give --key FILE, --ssh-key FILE or --certificate FILE with --certificate-key.",
        )
