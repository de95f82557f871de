"""Read the controls of security standards, and find out which of them a run supports.

The YAML files contain our own short descriptions, not the text of a standard. A run can support
a control; whether the control is met is for an auditor to decide, so no text here says
"compliant".
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Final

from drengine.common.errors import InternalError
from drengine.evidence.controls.predicates import FOLLOW_UP_PREDICATES, PREDICATES
from drengine.evidence.facts.corrective_actions import FollowUp
from drengine.evidence.facts.types import EvidenceFacts
from drengine.runbook.yaml import parse_yaml

SUPPORTED: Final = "supported by this run"
SIMULATED: Final = "supported by this run, in a lab"
PARTLY: Final = "partly supported by this run"
MISSING: Final = "not supported by this run"
_FOLDER: Final = Path(__file__).parent


@dataclass(frozen=True, slots=True)
class Control:
    """One control of one framework."""

    framework: str
    framework_title: str
    id: str
    title: str
    paraphrase: str
    needs: tuple[str, ...]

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
    """

    control: Control
    level: str
    because: tuple[str, ...]
    missing: tuple[str, ...]

    @property
    def is_supported(self) -> bool:
        """Whether every condition of the control holds."""
        return not self.missing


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
        )
        for row in document["controls"]
    ]
    for control in controls:
        if unknown := set(control.needs) - PREDICATES.keys() - FOLLOW_UP_PREDICATES.keys():
            raise InternalError(f"{file.name}: {control.id} needs {', '.join(sorted(unknown))}")
    return controls


def supports_of(facts: EvidenceFacts, follow_up: FollowUp | None = None) -> tuple[Support, ...]:
    """Return how far a run, with what people did after it, supports each control.

    A control is supported if all of its conditions hold (`SIMULATED` for a run in a lab), partly
    supported if some do, and else not supported. `follow_up` has the corrective actions.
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
        reasons = (condition.reason for condition in conditions if not condition.holds)
        missing = tuple(dict.fromkeys(reasons))
        if not missing:
            level = SIMULATED if facts.is_lab else SUPPORTED
        elif because:
            level = PARTLY
        else:
            level = MISSING
        supports.append(Support(control, level, because, missing))
    return tuple(supports)
