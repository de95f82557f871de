"""Follow what the checks of an HSM can't read, and say whether an acceptance covers it."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any, Final

from drengine.model.canonical import sha256_hex
from drengine.model.findings import named
from drengine.model.ids import part_of_id

_GUID: Final = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Gap:
    """An unchecked scope: something that consecutive checks of an HSM could not read.

    Attributes:
        hsm: in lower case.
        since_ms: the first known check of this period.
        seen_ms: the last check that had the gap.
        absent_ms: the check before this period; 0 if none is known.
        hidden: the ids of the recorded resources that are behind it, as `hidden_by` finds them.
        former_id: the id of its first message, by which earlier versions have accepted it.
    """

    id: str
    hsm: str
    rule: str
    message: str
    since_ms: int
    seen_ms: int
    absent_ms: int = 0
    hidden: tuple[str, ...] = ()
    former_id: str = ""

    @classmethod
    def from_json(cls, doc: Any) -> Gap:
        """Return the gap that `asdict` wrote."""
        return cls(**{**doc, "hidden": tuple(doc["hidden"])})

    @property
    def key(self) -> str:
        """What an acceptance records: the gap, the check that had it, and what it hid then."""
        return " ".join((self.id, self.hsm, str(self.seen_ms), *sorted(self._hidden_digests)))

    @property
    def _hidden_digests(self) -> set[str]:
        return {sha256_hex(resource.encode())[:16] for resource in self.hidden}

    @property
    def hidden_names(self) -> str:
        """The names of the hidden resources, for a sentence; empty if there are none."""
        return named(sorted(resource.rpartition("/")[2] for resource in self.hidden))

    def accepting_key(self, keys: Collection[str]) -> str | None:
        """Return the key among `keys` that accepts this gap; None if no acceptance covers it.

        An acceptance counts only if it is from this period and lists every resource hidden now.
        The period's start isn't compared, because it moves when older checks are removed, and a
        machine knows only some of the checks that the kit knows.
        """
        for key in keys:
            if not key.startswith((f"{self.id} {self.hsm} ", f"{self.former_id} {self.hsm} ")):
                continue
            _, _, seen_ms, *hidden = key.split(" ")
            is_same_period = seen_ms.isdecimal() and int(seen_ms) > self.absent_ms
            if is_same_period and self._hidden_digests.issubset(hidden):
                return key
        return None


def gap_id(subject: str) -> str:
    """Return the id by which people accept the gap with this subject."""
    return f"gap-{sha256_hex(subject.lower().encode())[:10]}"


def hidden_by(
    messages: Mapping[str, str], kept: Collection[str], unsearched: Collection[str]
) -> dict[str, tuple[str, ...]]:
    """Return the recorded resources behind each gap.

    A resource is behind the gaps of its subscription. A gap of the resource itself needs no entry,
    because its id depends on the resource. An unreadable resource that no gap explains may be
    behind any gap that isn't about another subscription or a principal.

    Parameters:
        messages: the text of each gap, by its id.
        kept, unsearched: as in `Check`.
    """
    texts = {gap: text.lower() for gap, text in messages.items()}
    words = set(re.findall(r"[\w.-]*\w", " ".join(texts.values())))
    general_gaps = [gap for gap, text in texts.items() if not _GUID.search(text)]
    hidden: dict[str, tuple[str, ...]] = dict.fromkeys(texts, ())
    for resource in sorted({*kept, *unsearched}):
        subscription = f"subscription {part_of_id(resource, 'subscriptions')}"
        gaps = [gap for gap, text in texts.items() if subscription in text]
        if not gaps and resource in kept and resource.rpartition("/")[2] not in words:
            gaps = general_gaps
        for gap in gaps:
            hidden[gap] += (resource,)
    return hidden
