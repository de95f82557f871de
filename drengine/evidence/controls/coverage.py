"""Choose frameworks, and find the run that supports each of their controls best."""

import re
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from drengine.common.canonical_json import JsonObject
from drengine.common.errors import InputError
from drengine.common.text import one_line
from drengine.evidence.controls import MISSING, Support, all_controls, supports_of
from drengine.evidence.controls.predicates import ABOUT_OCCASION, ABOUT_RESULT
from drengine.evidence.facts.corrective_actions import FollowUp, follow_up_of
from drengine.evidence.facts.types import EvidenceFacts
from drengine.runbook.types.runbook import RunClass

NEVER: Final = "never tested"
NOT_REVIEWED: Final = "No auditor has reviewed these mappings of runs to controls."

FRAMEWORKS: Final = frozendict({
    "dora": "dora",
    "dora-rts-2024-1774": "dora-rts",
    "hipaa": "hipaa",
    "iso-22301-2019": "iso22301",
    "iso-27001-2022": "iso27001",
    "mas-trm-2021": "mas-trm",
    "nist-800-34-r1": "nist800-34",
    "nist-800-53-r5": "nist800-53",
    "pci-dss-4.0.1": "pci-dss",
    "soc-2": "soc2",
})
"""The id of each framework, and its short name for `--framework`."""

REPORT_FRAMEWORKS: Final = ("iso-27001-2022", "soc-2")
"""What the report of a period shows unless others are chosen. All would fill several pages."""


@dataclass(frozen=True, slots=True)
class Covered:
    """A control, with the run that supports it best.

    Attributes:
        framework: its title.
        level: how far that run supports the control.
        ms: when that run ended; None if no run has shown all that a run can show of the control.
        is_lab: whether that run was in a lab. A lab proves nothing about the real systems, so a
            real run is preferred even if it is older.
    """

    framework: str
    id: str
    title: str
    run: str
    level: str
    ms: int | None
    is_lab: bool
    missing: tuple[str, ...]
    framework_id: str = ""

    def is_overdue(self, now_ms: int, every_ms: int, *, lab_counts: bool = False) -> bool:
        """Whether no run has tested the control within the last `every_ms`.

        A run in a lab counts only with `lab_counts`.
        """
        if self.ms is None or (self.is_lab and not lab_counts):
            return True
        return now_ms - self.ms > every_ms


def choose_frameworks(
    names: Sequence[str], default: Iterable[str] = REPORT_FRAMEWORKS
) -> tuple[str, ...]:
    """Return the ids of the named frameworks, sorted. Letter case and punctuation are ignored.

    Raises:
        InputError: a name is unknown.
    """
    ids_by_name = {"all": list(FRAMEWORKS)}
    for framework, short_name in FRAMEWORKS.items():
        ids_by_name[_simplify(framework)] = ids_by_name[_simplify(short_name)] = [framework]
    chosen = set() if names else set(default)
    for name in (part for text in names for part in text.split(",")):
        if _simplify(name) not in ids_by_name:
            raise InputError(
                f"--framework: '{one_line(name)[:60]}' is not a known framework",
                hint=f"Choose from: {', '.join(FRAMEWORKS.values())}, all.",
            )
        chosen.update(ids_by_name[_simplify(name)])
    return tuple(sorted(chosen))


def _simplify(name: str) -> str:
    return re.sub(r"[\W_]", "", name.lower())


class Coverage:
    """Finds the best run for each control. It keeps no run, and their order doesn't matter.

    Parameters:
        overdue: the ids of the corrective actions that are overdue at the time that is reported.
            A run's own evidence knows only those that were overdue when it ended.
    """

    def __init__(
        self,
        frameworks: Iterable[str] = FRAMEWORKS,
        *,
        count_lab: bool = False,
        overdue: Collection[str] = (),
    ) -> None:
        self._overdue = overdue
        chosen = set(frameworks)
        self._controls = [control for control in all_controls() if control.framework in chosen]
        self._count_lab = count_lab
        self._best: dict[tuple[str, str], tuple[_Rank, Support]] = {}

    def add(self, runs: Iterable[EvidenceFacts], actions: JsonObject | None = None) -> None:
        """Consider more runs, such as one event's. `actions` has the corrective actions."""
        for facts in runs:
            follow_up = self._mark_overdue(follow_up_of(actions, facts))
            supports = supports_of(facts, follow_up, count_lab=self._count_lab)
            for support in map(_require_a_result, supports):
                # What an incident lacks for a control is said of its recovery, not its follow-up.
                if facts.protection and not support.is_tested:
                    continue
                rank = _Rank(
                    is_tested=support.is_tested,
                    is_real=not facts.is_lab,
                    shows_a_part=support.level != MISSING,
                    is_played=facts.run_class != RunClass.TABLETOP,
                    conditions_met=len(support.met),
                    ended_ms=facts.last.at_ms,
                    run=facts.run,
                )
                key = (support.control.framework, support.control.id)
                if key not in self._best or rank > self._best[key][0]:
                    self._best[key] = (rank, support)

    def _mark_overdue(self, follow_up: FollowUp) -> FollowUp:
        actions = (
            replace(action, is_overdue=True) if action.id in self._overdue else action
            for action in follow_up.actions
        )
        return replace(follow_up, actions=tuple(actions))

    def rows(self) -> list[Covered]:
        """Return each control of the frameworks. Without a run, it is "never tested"."""
        rows = []
        for control in self._controls:
            row = Covered(
                control.framework_title, control.id, control.title, "", NEVER, None, False, ()
            )
            if best := self._best.get((control.framework, control.id)):
                rank, support = best
                row = replace(
                    row,
                    run=rank.run,
                    level=support.level,
                    ms=rank.ended_ms if rank.is_tested else None,
                    is_lab=not rank.is_real,
                    missing=support.missing,
                )
            rows.append(replace(row, framework_id=control.framework))
        return rows


def _require_a_result(support: Support) -> Support:
    """Withdraw partial support if the run has none of the results that a control asks for.

    Even a cancelled test has a journal, a plan and a target region. Likewise, an incident is no
    part of a test, and a test is no part of an incident.
    """
    results = ABOUT_RESULT.intersection(support.control.needs)
    lacks_occasion = not ABOUT_OCCASION.intersection(support.control.needs) <= support.met
    if lacks_occasion or (results and results.isdisjoint(support.met)):
        return replace(support, level=MISSING)
    return support


@dataclass(frozen=True, slots=True, order=True)
class _Rank:
    """What makes a run better evidence than another, the most important first."""

    is_tested: bool
    is_real: bool
    shows_a_part: bool
    is_played: bool
    conditions_met: int
    ended_ms: int
    run: str
