"""Say when the databases of a drill had their keys back, and how long they had been without."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class KeysBack:
    """When the databases actually got their keys back; the plan estimates this as "keys back".

    Attributes:
        after_loss_ms: the time since the loss of the HSM.
        inaccessible_ms: the time since the first database became inaccessible; None if none did.
        window_ms: the length of the lab's auto-heal window, which opens when that happens.
    """

    after_loss_ms: int
    inaccessible_ms: int | None
    window_ms: int
