"""Keep an approver's key unlocked for one incident and one sender, and for a limited time."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from drengine.app.decisions.waiting import OpenGate
from drengine.app.incident.watch import are_one_incident
from drengine.app.kit.kit import Kit
from drengine.clock import SystemClock
from drengine.model.times import HOUR_MS
from drengine.trust.signatures import Signer

IDLE_MS: Final = HOUR_MS
LONGEST_MS: Final = 8 * HOUR_MS
_CLOCK: Final = SystemClock()


def elapsed_ms() -> int:
    """Return the machine's time, also in a lab. It counts sleep, and can't be set back."""
    _CLOCK.catch_up()
    return _CLOCK.now_ms()


@dataclass(slots=True)
class UnlockedKey:
    """Keeps an approver's key unlocked for one incident and one sender, for a limited time.

    Attributes:
        open_signer: asks for the passphrase each time, and doesn't keep it.
        report: tells the person why the key was dropped.
    """

    kit: Kit
    open_signer: Callable[[], Signer]
    report: Callable[[str], None]
    _signer: Signer | None = None
    _unlocked_for: OpenGate | None = None
    _unlocked_ms: int = 0
    _used_ms: int = 0

    def signer_for(self, gate: OpenGate) -> Signer:
        """Return the key for a decision on a gate.

        The passphrase is needed again if the time is up, or if the gate has another sender or
        incident than the one that the key was unlocked for. Both come from the signed request.
        """
        first_gate = self._unlocked_for
        if first_gate and gate.sender != first_gate.sender:
            self._drop("this request is from another sender")
        elif first_gate and not are_one_incident(self.kit, first_gate.root_run, gate.root_run):
            self._drop(
                f"this request isn't known to belong to the incident of {first_gate.root_run}"
            )
        self.drop_if_expired()
        if self._signer is None:
            self._signer = self.open_signer()
            self._unlocked_for = gate
            self._unlocked_ms = elapsed_ms()
        self._used_ms = elapsed_ms()
        return self._signer

    def drop_if_expired(self) -> None:
        """Drop the key after an hour without a decision, and eight hours after it was unlocked."""
        if self._signer is None:
            return
        if elapsed_ms() - self._unlocked_ms >= LONGEST_MS:
            self._drop("it was unlocked eight hours ago")
        elif elapsed_ms() - self._used_ms >= IDLE_MS:
            self._drop("you have made no decision for an hour")

    def _drop(self, why: str) -> None:
        self._signer = self._unlocked_for = None
        self.report(f"Your key is locked again, because {why}.")
