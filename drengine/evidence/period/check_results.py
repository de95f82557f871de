"""Reduce a daily check to what the report of a period needs: its backup and its findings."""

import re
from collections import Counter
from dataclasses import asdict, dataclass, replace
from typing import Any, Final

from drengine.common.canonical_json import sha256_hex
from drengine.estate.check_findings import Acceptable, CheckFinding
from drengine.evidence.report.readiness import HsmReadiness, ReadinessCheck

_QUANTITY: Final = re.compile(
    r"(?<![\w./-])(?:\d{4}-\d\d-\d\d(?:[T ][\d:]+Z?)?|(?:\d+[dhms])+|\d+(?:[.,]\d+)?(?: [a-z]+)?)"
    r"(?![\w/-]|\.\d)"
)
"""A date, a duration, or a number with its unit. Digits in a name or an address don't match."""

_NOT_PLANNED: Final = "what-if"
"""The rule of the finding that the losses weren't planned, so that their findings are unknown."""


@dataclass(frozen=True, slots=True)
class ShownFinding:
    """A finding as a check has shown it. `key` stays the same when its wording changes."""

    key: str
    rule: str
    message: str
    since_ms: int
    is_blocker: bool
    accepted_ms: int | None = None
    accepted_by: str = ""
    accepted_note: str = ""

    @classmethod
    def from_json(cls, doc: Any) -> ShownFinding:
        """Read what `asdict` wrote."""
        return cls(
            str(doc["key"]),
            str(doc["rule"]),
            str(doc["message"]),
            int(doc["since_ms"]),
            bool(doc["is_blocker"]),
            None if doc["accepted_ms"] is None else int(doc["accepted_ms"]),
            str(doc["accepted_by"]),
            str(doc["accepted_note"]),
        )


@dataclass(frozen=True, slots=True)
class CheckResult:
    """One daily check.

    Attributes:
        name: that of its record in the kit, or else its run.
        hsm: in lower case.
        has_backup: Azure has confirmed a backup of that HSM, and hasn't found it unusable.
        unread: the ids of what it couldn't read.
        is_offline: the kit was down, so it may have missed what other machines knew.
        is_carried: it is a copy that `init --new-kit` has made.
        is_derived: `findings` were computed afterwards, because the check didn't store them.
    """

    name: str
    at_ms: int
    hsm: str
    is_lab: bool = False
    has_backup: bool = False
    has_stopped: bool = False
    unread: frozenset[str] = frozenset()
    findings: tuple[ShownFinding, ...] = ()
    is_offline: bool = False
    is_carried: bool = False
    is_derived: bool = False
    is_of_other_hsm: bool = False

    @property
    def is_complete(self) -> bool:
        """Whether the check came to its end, and knew what earlier checks had found."""
        return not (self.has_stopped or self.is_offline)

    def sharing(self, known: dict[ShownFinding, ShownFinding]) -> CheckResult:
        """Return the result with the `known` copy of each finding, because most repeat daily."""
        return replace(self, findings=tuple(known.setdefault(row, row) for row in self.findings))

    def to_json(self) -> dict[str, Any]:
        """Return the result as a JSON object."""
        return {**asdict(self), "unread": sorted(self.unread)}

    @classmethod
    def from_json(cls, doc: Any) -> CheckResult:
        """Read what `to_json` wrote."""
        findings = tuple(map(ShownFinding.from_json, doc["findings"]))
        result = cls(**{**doc, "findings": findings, "unread": frozenset(doc["unread"])})
        return replace(result, name=str(result.name), at_ms=int(result.at_ms), hsm=str(result.hsm))


def describe_check(name: str, check: ReadinessCheck) -> CheckResult:
    """Return a check's result, still without its findings."""
    gaps = [*(todo for todo in check.todo if todo.is_gap), *(check.gaps or ())]
    unplanned = [todo.rule for todo in check.todo if todo.rule == _NOT_PLANNED]
    # Another HSM under production's name has other keys, and shows nothing about production.
    is_replaced = check.is_of_replacement
    return CheckResult(
        name,
        check.at_ms,
        check.hsm.lower(),
        is_lab=bool(check.is_lab),
        has_backup=bool(check.backup) and check.backup_test != "failed" and not is_replaced,
        has_stopped=check.has_stopped or is_replaced,
        unread=frozenset((*map(check.id_of, gaps), *check.kept, *check.unsearched, *unplanned)),
    )


def list_shown(readiness: HsmReadiness) -> tuple[ShownFinding, ...]:
    """Return the open and the accepted findings that `check` shows."""
    findings = [*readiness.todo, *(accepted.finding for accepted in readiness.accepted)]
    acceptances = {accepted.finding: accepted.acceptance for accepted in readiness.accepted}
    seen = Counter[str]()
    rows = []
    for finding in findings:
        subject = f"{finding.rule} {_find_subject(finding)}"
        seen[subject] += 1  # two findings of one check stay two
        key = sha256_hex(f"{subject} {seen[subject]}".encode())[:16]
        row = ShownFinding(key, finding.rule, finding.message, finding.since_ms, finding.stops)
        if isinstance(finding, Acceptable) and finding in acceptances:
            acceptance = acceptances[finding]
            row = replace(
                row,
                accepted_ms=acceptance.at_ms,
                accepted_by=acceptance.by or "someone",
                accepted_note=acceptance.note,
            )
        rows.append(row)
    return tuple(rows)


def _find_subject(finding: CheckFinding) -> str:
    """Return what a finding is about, without what changes from day to day."""
    if finding.about:
        return finding.about
    if finding.is_gap and isinstance(finding, Acceptable):
        return finding.id
    return _QUANTITY.sub("", finding.identity[1])
