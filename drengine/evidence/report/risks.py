"""List the risks that approvers accepted: the warnings on the screens of the approved requests."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from drengine.actions.gate_wording.describe_fact import OTHER_FORM, first_rows
from drengine.actions.gate_wording.describe_request import describe_request
from drengine.common.cautions import Audience, Caution
from drengine.common.json_values import objects
from drengine.engine.trust.approval import Asked
from drengine.evidence.facts.accepted_risks import AcceptedRisk, is_outage
from drengine.evidence.facts.types import EvidenceFacts, FindingFacts, GateFacts
from drengine.runbook.types.findings import Severity


def list_accepted_risks(*runs: EvidenceFacts) -> list[AcceptedRisk]:
    """Return each warning that approvers saw. The outage and its causes are no risks."""
    return [
        AcceptedRisk(FindingFacts("gate", caution.rule, Severity.WARN, caution.summary, ""), gate)
        for gate, caution in _list_approved_cautions(runs)
        if caution.concerns(Audience.APPROVER)
    ]


def list_other_warnings(*runs: EvidenceFacts) -> list[str]:
    """Return the warnings of approved requests that were meant only for the operator."""
    cautions = (caution for _, caution in _list_approved_cautions(runs))
    for_operator = (caution for caution in cautions if not caution.concerns(Audience.APPROVER))
    return [*dict.fromkeys(caution.summary for caution in for_operator)]


def group_by_risk(risks: Sequence[AcceptedRisk]) -> dict[str, list[str]]:
    """Return each risk once, with everyone who accepted it at any gate."""
    approvers: dict[str, list[str]] = {}
    for risk in risks:
        names = (*approvers.get(risk.warning.message, ()), *risk.approvers)
        approvers[risk.warning.message] = [*dict.fromkeys(names)]
    return approvers


def _list_approved_cautions(runs: Sequence[EvidenceFacts]) -> Iterator[tuple[GateFacts, Caution]]:
    for facts in runs:
        for gate in facts.gates:
            # A request that was approved, and voided later, may have let steps run.
            if gate.was_approved:
                yield from ((gate, caution) for caution in _read_cautions(gate))


def _read_cautions(gate: GateFacts) -> Sequence[Caution]:
    """Return the warnings as the approval screen words them, which also warns of a gate's facts."""
    recorded = zip(objects(gate.request.get("findings")), gate.findings, strict=False)
    risks = [(doc, finding) for doc, finding in recorded if not is_outage(finding)]
    shown = {**gate.request, "findings": [doc for doc, _ in risks]}
    asked = Asked(gate.run, "", "", False, gate.step, gate.seq, gate.digest, "", {})
    try:
        return describe_request(shown, replace(asked, facts=first_rows(gate.facts, []))).cautions
    except OTHER_FORM:  # a verifier renders the reports of edited journals, too
        return [Caution(None, finding.message) for _, finding in risks if finding.severity != "ok"]
