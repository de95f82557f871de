"""List the findings that approvers have accepted. They are no deviations."""

from dataclasses import dataclass
from typing import Final

from drengine.common.cautions import Caution
from drengine.common.traits import Trait
from drengine.evidence.facts.types import DeviationFacts, EvidenceFacts, FindingFacts, GateFacts
from drengine.runbook.types.findings import Severity

_OUTAGE_TRAITS: Final = frozenset({Trait.COUNTS_INACCESSIBLE, Trait.PAST_AUTO_HEAL})


@dataclass(frozen=True, slots=True)
class AcceptedRisk:
    """A warning, and a gate that was approved with it."""

    warning: FindingFacts
    gate: GateFacts
    caution: Caution | None = None

    @property
    def approvers(self) -> list[str]:
        """The names of those who accepted it. A standing approval is given without a request."""
        return [decision.decider for decision in self.gate.decisions if not decision.standing]

    def covers(self, deviation: DeviationFacts) -> bool:
        """Whether a deviation is this warning, in the gate's run or in one of its children."""
        is_same = deviation.kind == "warning" and deviation.message == self.warning.message
        return is_same and f"{deviation.run}/".startswith(f"{self.gate.run}/")


def list_causes(*runs: EvidenceFacts) -> list[str]:
    """Return what kept consumers from their key, as the approvers were shown."""
    warnings = (approved.warning for approved in list_approved_warnings(*runs))
    return [*dict.fromkeys(warning.message for warning in warnings if warning.is_cause)]


def list_approved_warnings(*runs: EvidenceFacts) -> list[AcceptedRisk]:
    """Return the warnings of each approved gate. A rejected or voided request accepts none."""
    gates = (gate for facts in runs for gate in facts.gates if gate.outcome == "approved")
    return [
        AcceptedRisk(finding, gate)
        for gate in gates
        for finding in gate.findings
        if _is_risk(finding)
    ]


def _is_risk(finding: FindingFacts) -> bool:
    """Whether a finding warns of a risk. No approval excuses an outage or a ceremony's faults."""
    is_excusable = finding.rule != "CEREMONY" and _OUTAGE_TRAITS.isdisjoint(finding.traits)
    return finding.severity == Severity.WARN and is_excusable


def is_outage(finding: FindingFacts) -> bool:
    """Whether a finding describes the outage or its cause, which nobody could refuse to accept."""
    return finding.is_cause or not _OUTAGE_TRAITS.isdisjoint(finding.traits)
