"""Describe whether an HSM exists, is soft-deleted, is gone, or none of that is known."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from drengine.errors import AzureError
from drengine.model.cloud import DeletedHsm, HsmResource


@dataclass(frozen=True, slots=True)
class HsmTrace:
    """Whether one HSM exists, is soft-deleted or is gone, as far as Azure shows it.

    At most one of `live`, `deleted` and `why_unknown` is set.

    Attributes:
        is_name_available: the result of the name check; None if there is none.
        why_unknown: what could not be read, and which permission is needed to read it.
    """

    live: HsmResource | None = None
    deleted: DeletedHsm | None = None
    is_name_available: bool | None = None
    why_unknown: str = ""

    @property
    def is_gone(self) -> bool:
        """Whether there is evidence that the HSM neither exists nor can be undeleted."""
        return not (self.live or self.deleted or self.why_unknown)


@dataclass(frozen=True, slots=True)
class HsmSurvey:
    """The HSMs of every subscription that the caller can see.

    Attributes:
        subscriptions: the lower-case ids of the subscriptions that returned a list.
        gaps: the error of each subscription that may have further HSMs.
    """

    live: Sequence[HsmResource] = ()
    deleted: Sequence[DeletedHsm] = ()
    subscriptions: frozenset[str] = frozenset()
    gaps: Mapping[str, AzureError] = field(default_factory=dict)
