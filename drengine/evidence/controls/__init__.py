"""Read the controls of security standards, and find out which of them a run supports.

The YAML files contain our own short descriptions, not the text of a standard. A run can support
a control; whether the control is met is for an auditor to decide, so no text here says
"compliant".
"""

import re
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Final

from drengine.common.errors import InternalError
from drengine.evidence.controls.predicates import (
    ABOUT_WHOLE_RECOVERY,
    FOLLOW_UP_PREDICATES,
    PREDICATES,
    SHOWN_BY_NEW_BACKUP,
    SHOWN_BY_PRACTICE,
    is_practice,
)
from drengine.evidence.facts.corrective_actions import FollowUp
from drengine.evidence.facts.rehearsal import NO_STORED_BACKUP, NO_SWITCH
from drengine.evidence.facts.types import EvidenceFacts
from drengine.runbook.yaml import parse_yaml

SUPPORTED: Final = "supported by this run"
SIMULATED: Final = "supported by this run, in a lab"
PARTLY: Final = "partly supported by this run"
MISSING: Final = "not supported by this run"
_LAB: Final = "a lab shows nothing about production or the organization"
_PRACTICE: Final = "a practice uses HSMs of its own, and shows nothing about production"
_FOLDER: Final = Path(__file__).parent


@dataclass(frozen=True, slots=True)
class Control:
    """One control of one framework.

    Attributes:
        needs: the conditions that a run can meet.
        beyond_a_run: what the control also asks for, but no single run shows; may be empty.
    """

    framework: str
    framework_title: str
    id: str
    title: str
    paraphrase: str
    needs: tuple[str, ...]
    beyond_a_run: str

    @property
    def oscal(self) -> str:
        """The id as OSCAL catalogues write it: `cp-4.2` for CP-4(2)."""
        return re.sub(r"\((\w+)\)", r".\1", self.id.lower()).replace(" ", "-")


@dataclass(frozen=True, slots=True)
class Support:
    """How far a run supports a control.

    Attributes:
        because: the evidence for each condition that holds.
        missing: the reason for each condition that doesn't.
        is_tested: the run shows all that a run can show of the control.
        met: the names of the conditions that hold.
    """

    control: Control
    level: str
    because: tuple[str, ...]
    missing: tuple[str, ...]
    is_tested: bool
    met: frozenset[str]

    @property
    def is_supported(self) -> bool:
        """Whether every condition of the control holds."""
        return not self.missing

    @property
    def is_partial(self) -> bool:
        """Whether the run supports a part of the control."""
        return self.level == PARTLY


@cache
def all_controls() -> tuple[Control, ...]:
    """Return every control, in order of frameworks and ids as they are in the files.

    Raises:
        InternalError: a file names a predicate that does not exist.
    """
    return tuple(
        control for file in sorted(_FOLDER.glob("*.yaml")) for control in _read_controls(file)
    )


def _read_controls(file: Path) -> list[Control]:
    """Return the controls in the YAML file of one framework.

    Raises:
        InternalError: a control needs a predicate that does not exist.
    """
    document: Any = parse_yaml(file.read_bytes(), file.name).value
    controls = [
        Control(
            framework=str(document["framework"]),
            framework_title=f"{document['title']}, {document['version']}",
            id=str(row["id"]),
            title=str(row["title"]),
            paraphrase=str(row["paraphrase"]),
            needs=tuple(str(need) for need in row["needs"]),
            beyond_a_run=str(row.get("beyond_a_run", "")),
        )
        for row in document["controls"]
    ]
    for control in controls:
        if unknown := set(control.needs) - PREDICATES.keys() - FOLLOW_UP_PREDICATES.keys():
            raise InternalError(f"{file.name}: {control.id} needs {', '.join(sorted(unknown))}")
    return controls


def supports_of(
    facts: EvidenceFacts, follow_up: FollowUp | None = None, *, count_lab: bool = False
) -> tuple[Support, ...]:
    """Return how far a run, with what people did after it, supports each control.

    A control is supported if all of its conditions hold and it asks for nothing beyond a run,
    partly supported if some hold, and else not supported. `follow_up` has the corrective actions.
    A lab run supports nothing, unless `count_lab` is set.
    """
    if follow_up is None:
        follow_up = FollowUp()
    verdicts = {name: predicate(facts) for name, predicate in PREDICATES.items()}
    verdicts |= {
        name: predicate(facts, follow_up) for name, predicate in FOLLOW_UP_PREDICATES.items()
    }
    supports = []
    for control in all_controls():
        conditions = [verdicts[need] for need in control.needs]
        because = tuple(condition.reason for condition in conditions if condition.holds)
        missing = [condition.reason for condition in conditions if not condition.holds]
        exclusion = _why_excluded(control, facts, count_lab=count_lab)
        if exclusion:
            missing.insert(0, exclusion)
        is_tested = bool(because) and not missing
        if facts.rehearsal and not ABOUT_WHOLE_RECOVERY.isdisjoint(control.needs):
            missing.append(NO_SWITCH)
        if control.beyond_a_run:
            missing.append(f"one run doesn't show {control.beyond_a_run}")
        if exclusion or not because:
            level = MISSING
        elif missing:
            level = PARTLY
        else:
            level = SIMULATED if facts.is_lab else SUPPORTED
        met = frozenset(need for need in control.needs if verdicts[need].holds)
        reasons = tuple(dict.fromkeys(missing))
        supports.append(Support(control, level, because, reasons, is_tested, met))
    return tuple(supports)


def _why_excluded(control: Control, facts: EvidenceFacts, *, count_lab: bool) -> str:
    """Return why this kind of run can't support a control at all; empty if it can."""
    if facts.is_lab and not count_lab:
        return _LAB
    if is_practice(facts) and not SHOWN_BY_PRACTICE.issuperset(control.needs):
        return _PRACTICE
    has_new_backup = facts.rehearsal and not facts.rehearsal.backup
    if has_new_backup and not SHOWN_BY_NEW_BACKUP.issuperset(control.needs):
        return NO_STORED_BACKUP
    return ""
