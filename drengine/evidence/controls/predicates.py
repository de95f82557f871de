"""Define the conditions that controls refer to, each as a check of a run's facts.

Each check returns its evidence, or what is missing. A tabletop exercise never meets a condition
that needs a recovery.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from drengine.common.azure_ids import region_key
from drengine.common.json_values import text
from drengine.common.text import format_count, format_duration
from drengine.engine.state.run import StepStatus
from drengine.estate.recovery.outcome import Holds, Reached, Verdict
from drengine.estate.recovery.purpose import CHECKS_FAILOVER, FAILS_OVER_GROUP, RESTORES
from drengine.evidence.facts.corrective_actions import FollowUp, count_real_deviations
from drengine.evidence.facts.deviations import format_clock_offset
from drengine.evidence.facts.rehearsal import NO_SWITCH, name_result
from drengine.evidence.facts.types import CLOCK_LIMIT_MS, EvidenceFacts
from drengine.evidence.facts.verdict import NOTHING_RECOVERED
from drengine.evidence.text import short

_FOUR_HOURS: Final = 4 * 3_600_000
_TWO: Final = 2
_RESTORES: Final = (*RESTORES, "standby.refresh")
"""Actions that restore a backup. That includes a standby's refresh, which recovers nothing."""


@dataclass(frozen=True, slots=True)
class Condition:
    """Whether a condition holds; `reason` is the evidence, or what is missing."""

    holds: bool
    reason: str


def _yes(reason: str) -> Condition:
    return Condition(True, reason)


def _no(reason: str) -> Condition:
    return Condition(False, reason)


def _criterion(name: str) -> Callable[[EvidenceFacts], Condition]:
    """Return a predicate that holds if the run's criterion with this id does."""

    def predicate(facts: EvidenceFacts) -> Condition:
        for criterion in facts.criteria:
            if criterion.id == name:
                reason = f"{criterion.id} {criterion.holds}: {criterion.detail}"
                return _yes(reason) if criterion.holds is Holds.YES else _no(reason)
        return _no(f"criterion {name} is not part of this run")

    return predicate


def _except_in_tabletop(
    predicate: Callable[[EvidenceFacts], Condition],
) -> Callable[[EvidenceFacts], Condition]:
    """Wrap a predicate so that it never holds for a tabletop, whose steps aren't carried out."""

    def guarded_predicate(facts: EvidenceFacts) -> Condition:
        if facts.run_class == "tabletop":
            return _no("a tabletop recovers nothing")
        return predicate(facts)

    return guarded_predicate


def recovers_nothing(facts: EvidenceFacts) -> bool:
    """Whether the runbook has nothing to recover. That is so for a planned failover, too."""
    return any(criterion.detail == NOTHING_RECOVERED for criterion in facts.criteria)


def is_planned_failover(facts: EvidenceFacts) -> bool:
    """Whether the run tests a failover without a loss."""
    return any(step.action == CHECKS_FAILOVER for step in facts.steps)


def _only_for_recovery(
    predicate: Callable[[EvidenceFacts], Condition],
) -> Callable[[EvidenceFacts], Condition]:
    """Wrap a predicate so that it never holds for a runbook that has nothing to recover."""

    def guarded_predicate(facts: EvidenceFacts) -> Condition:
        if recovers_nothing(facts):
            return _no(NOTHING_RECOVERED)
        return predicate(facts)

    return guarded_predicate


def _by_purpose(
    *,
    recovery: Callable[[EvidenceFacts], Condition],
    planned_failover: Callable[[EvidenceFacts], Condition],
) -> Callable[[EvidenceFacts], Condition]:
    """Return a predicate that judges planned failovers differently from all other runs."""

    def predicate(facts: EvidenceFacts) -> Condition:
        return planned_failover(facts) if is_planned_failover(facts) else recovery(facts)

    return predicate


def _except_in_lab(
    predicate: Callable[[EvidenceFacts], Condition],
) -> Callable[[EvidenceFacts], Condition]:
    """Wrap a predicate on people so that it never holds in a lab, which proves nothing of them."""

    def guarded_predicate(facts: EvidenceFacts) -> Condition:
        return _no("a lab shows nothing about people") if facts.is_lab else predicate(facts)

    return guarded_predicate


def _except_in_rehearsal(
    predicate: Callable[[EvidenceFacts], Condition],
) -> Callable[[EvidenceFacts], Condition]:
    """Wrap a predicate on the service so that it never holds in a rehearsal."""

    def guarded_predicate(facts: EvidenceFacts) -> Condition:
        return _no(NO_SWITCH) if facts.rehearsal else predicate(facts)

    return guarded_predicate


def is_practice(facts: EvidenceFacts) -> bool:
    """Whether the run creates the HSM that it loses. `facts.practice` is None while it runs."""
    return any(step.action.startswith("practice.") for step in facts.steps)


def _check_recovery_tested(facts: EvidenceFacts) -> Condition:
    """Hold if a drill has run to its end. A test that fails is a test, too."""
    if facts.run_class != "drill":
        return _no(f"the run's class is {facts.run_class}, so it wasn't a planned test")
    if facts.status != "finished":
        return _no(f"the run is {facts.status}")
    return _yes(f"drill {facts.run} ran to its end")


def _check_recovered(facts: EvidenceFacts) -> Condition:
    """Hold if the run has recovered, in time or not, and left no known consumer without its key."""
    if facts.verdict not in (Verdict.RECOVERED, Verdict.OBJECTIVE_MISSED):
        return _no(f"the verdict is: {name_result(facts)}")
    if facts.rehearsal:
        return _yes(f"rehearsal {facts.run} restored and proved the keys")
    if facts.recovery_times.written_off or (facts.users and facts.users.without_key):
        return _no("not every known consumer has its key")
    return _yes(f"run {facts.run} finished with verdict {facts.verdict}")


def _check_failed_over(facts: EvidenceFacts) -> Condition:
    """Hold if the run has finished, and has failed a group over."""
    steps = (step for run in facts.runs for step in run.steps if step.action == FAILS_OVER_GROUP)
    count = sum(step.status == StepStatus.SUCCEEDED and step.sends > 0 for step in steps)
    reason = f"the verdict is: {facts.verdict}, after {format_count(count, 'planned failover')}"
    return Condition(count > 0 and facts.verdict is Verdict.FINISHED, reason)


def _check_real_incident(facts: EvidenceFacts) -> Condition:
    return Condition(facts.run_class == "incident", f"the run's class is {facts.run_class}")


def _check_criteria(facts: EvidenceFacts) -> Condition:
    """Hold unless one of the run's success criteria has failed, or lacks its evidence."""
    failed = [criterion.id for criterion in facts.criteria if criterion.holds.counts_against]
    if failed:
        return _no(f"criteria not borne out: {', '.join(failed)}")
    return _yes(f"{len(facts.criteria)} criteria checked with the journal")


def _check_plan_frozen(facts: EvidenceFacts) -> Condition:
    """Always hold: every run has a frozen plan. The reason cites its digest."""
    return _yes(f"plan {short(facts.plan_digest)} of {facts.plan_created_at}, frozen and hashed")


def _check_objectives_set(facts: EvidenceFacts) -> Condition:
    if facts.rto.target_ms is None or facts.rpo.target_ms is None:
        return _no("the runbook sets no RTO or no RPO")
    if facts.default_objectives:
        return _no(f"drengine's default {' and '.join(facts.default_objectives)} applied")
    reason = (
        f"RTO {format_duration(facts.rto.target_ms)}, RPO {format_duration(facts.rpo.target_ms)}"
    )
    return _yes(reason)


def _check_rto(facts: EvidenceFacts) -> Condition:
    simulated = " in simulated time" if facts.rto.is_simulated else ""
    measured = facts.rto.why or format_duration(facts.rto.actual_ms) + simulated
    reason = f"RTO {facts.rto.result}: {measured}"
    return _yes(reason) if facts.rto.reached is Reached.MET else _no(reason)


def _check_four_hours(facts: EvidenceFacts) -> Condition:
    """Hold if the recovery took at most four hours, and no counted consumer lacks its key."""
    actual = facts.rto.actual_ms
    if actual is None:
        return _no(f"no recovery time is shown: {facts.rto.why or 'service was not seen back'}")
    users = facts.users
    if users and users.key_count and users.without_key:
        return _no(str(users.key_count).rstrip("."))
    reason = f"recovered in {format_duration(actual)}; MAS Notice FSM-N05 gives critical systems 4h"
    return _yes(reason) if 0 <= actual <= _FOUR_HOURS else _no(reason)


def _check_backup_restored(facts: EvidenceFacts) -> Condition:
    """Hold if a step of the run or its children has restored a backup successfully."""
    if facts.rehearsal and facts.verdict not in (Verdict.RECOVERED, Verdict.OBJECTIVE_MISSED):
        return _no(f"the verdict is: {name_result(facts)}")
    for run in facts.runs:
        for step in run.steps:
            if step.action in _RESTORES and step.status == "succeeded":
                return _yes(f"{run.run} {step.id}: restored and read back")
    return _no("no restore succeeded in this run")


def _check_backup_age(facts: EvidenceFacts) -> Condition:
    """Hold if the recovery point objective (RPO) was met."""
    reason = f"RPO {facts.rpo.reached}: {facts.rpo.why or format_duration(facts.rpo.actual_ms)}"
    return _yes(reason) if facts.rpo.reached is Reached.MET else _no(reason)


def _check_gates_decided(facts: EvidenceFacts) -> Condition:
    """Hold if the run has approval gates and none is still open. A rejection counts as decided."""
    if not facts.gates:
        return _no("the run asked for no approval")
    undecided = [gate.step for gate in facts.gates if gate.outcome == "open"]
    if undecided:
        return _no(f"gates without a decision: {', '.join(undecided)}")
    break_glass = sum(decision.break_glass for gate in facts.gates for decision in gate.decisions)
    urgent = f", {break_glass} of the approvals by break-glass" if break_glass else ""
    return _yes(f"{format_count(len(facts.gates), 'gate')} decided{urgent}")


def _check_decisions_signed(facts: EvidenceFacts) -> Condition:
    """Hold if there is at least one decision at a gate, and all decisions are signed."""
    decisions = [decision for gate in facts.gates for decision in gate.decisions]
    unsigned = [decision for decision in decisions if not decision.signer]
    if not decisions or unsigned:
        return _no(f"{len(unsigned)} of {len(decisions)} decisions are not signed")
    return _yes(
        f"{format_count(len(decisions), 'decision')} signed, each over its request in the chain"
    )


def _check_two_people(facts: EvidenceFacts) -> Condition:
    """Hold if every approved gate had its required approvers, and some gate had at least two."""
    for gate in facts.gates:
        approvers = {decision.actor for decision in gate.decisions if decision.said == "approved"}
        if gate.outcome == "approved" and len(approvers) < gate.required:
            return _no(
                f"gate {gate.step} asks for {gate.required} people; {len(approvers)} decided"
            )
    for gate in facts.gates:
        approvers = {decision.actor for decision in gate.decisions if decision.said == "approved"}
        if gate.outcome == "approved" and len(approvers) >= _TWO:
            return _yes(f"gate {gate.step}: {len(approvers)} people")
    return _no("no gate was approved by two people")


def _check_approvers_independent(facts: EvidenceFacts) -> Condition:
    """Hold if the register of accounts shows that no approver began the run.

    It doesn't hold without any approval, after a break-glass approval, or if the operator was
    unverified.
    """
    approvals = [
        (gate, decision)
        for gate in facts.gates
        for decision in gate.decisions
        if decision.said == "approved"
    ]
    if not approvals:
        return _no("no approvals")
    decisions = [decision for _, decision in approvals]
    initiators = {decision.actor for decision in decisions if decision.by_initiator}
    if initiators:
        return _no(f"approved by who began the run: {', '.join(sorted(initiators))}")
    break_glass = {
        f"{gate.step} by {decision.actor}" for gate, decision in approvals if decision.break_glass
    }
    if break_glass:
        return _no(f"break-glass asks no one else: {', '.join(sorted(break_glass))}")
    if any(decision.operator_unverified for decision in decisions):
        return _no("independence is not shown: the run was driven without an operator's key")
    unregistered = {decision.actor for decision in decisions if decision.by_initiator is None}
    if unregistered:
        reason = "no register of accounts shows whether they began the run"
        return _no(f"{reason}: {', '.join(sorted(unregistered))}")
    approvers = {decision.actor for decision in decisions}
    return _yes(
        f"{len(approvers)} people approved; {facts.initiator}, who began the run, is none of them"
        " by the accounts in the register"
    )


def _check_custodians_apart(facts: EvidenceFacts) -> Condition:
    """Hold if transcripts show that each custodian used their key on a separate machine."""
    forms = {blob.ceremony for blob in facts.restore_blobs}
    # In the form "contribute", each custodian decrypts only their own share.
    if forms != {"contribute"} or not facts.ceremonies:
        return _no("no transcript shows that the blob was made of contributions; keys may have met")
    if any(
        ceremony.form != "contribute" or ceremony.apart is False for ceremony in facts.ceremonies
    ):
        return _no("custodians used their keys on one machine")
    if any(ceremony.apart is None for ceremony in facts.ceremonies):
        return _no("the transcript does not show on which machines custodians used their keys")
    return _yes("each custodian opened only their own share, on a machine of their own")


def _check_custody_recorded(facts: EvidenceFacts) -> Condition:
    """Hold if the plan read a security domain, which shows its custodians and quorum."""
    custody = facts.custody
    if custody is None:
        return _no("the plan did not read a security domain")
    quorum = f"{custody.required} of {len(custody.custodians)} custodians"
    return _yes(f"{quorum}, domain {short(custody.sha256)}")


def _check_journal(facts: EvidenceFacts) -> Condition:
    """Always hold. The reason counts the journal's records; nothing is verified here."""
    records = sum(run.records for run in facts.runs)
    return _yes(f"{records} records in {format_count(len(facts.runs), 'hash chain')}")


def _check_clock_steady(facts: EvidenceFacts) -> Condition:
    jumps = sum(deviation.kind == "clock went back" for deviation in facts.deviations)
    if jumps:
        return _no(f"the clock went back {jumps} times")
    return _yes("no clock went back")


def _check_clock_compared(facts: EvidenceFacts) -> Condition:
    """Hold if the host's clock was compared with Azure's, and always within `CLOCK_LIMIT_MS`."""
    if not facts.clocks:
        return _no("the host's clock was not compared with a source of time")
    worst_ms = max((clock.ahead_ms for clock in facts.clocks), key=abs)
    if abs(worst_ms) > CLOCK_LIMIT_MS:
        return _no(f"the host's clock was {format_clock_offset(worst_ms)} the services'")
    return _yes(f"the host's clock was within {format_duration(CLOCK_LIMIT_MS)} of the services'")


def _check_deviations_recorded(facts: EvidenceFacts) -> Condition:
    """Always hold. The reason counts the recorded deviations."""
    return _yes(f"{format_count(count_real_deviations(facts), 'deviation')} recorded")


def _check_other_region(facts: EvidenceFacts) -> Condition:
    """Hold if the target is another HSM than the source, and in another region."""
    source = text(facts.inputs.get("source_hsm"))
    target = text(facts.inputs.get("target_hsm"))
    target_region = text(facts.inputs.get("location"))
    source_region = facts.source_location
    if not target or source == target or not target_region:
        return _no("the inputs do not say that recovery was in another place")
    if not source_region:
        return _no("the plan does not say in which region the source was")
    if region_key(source_region) == region_key(target_region):
        return _no(f"{source or 'the source'} and {target} are both in {target_region}")
    return _yes(f"{source or 'the source'} of {source_region}, target {target} in {target_region}")


def _check_copies_kept(facts: EvidenceFacts) -> Condition:
    """Hold unless databases of a failover group's secondary were lost and need reseeding."""
    if facts.lost_copies:
        return _no("copies of databases in a secondary are still to be seeded")
    return _yes("no copy of a database was lost")


def _check_automated(facts: EvidenceFacts) -> Condition:
    """Always hold. The reason counts the action steps that were not skipped."""
    steps = [
        step
        for run in facts.runs
        for step in run.steps
        if step.action and step.status != StepStatus.SKIPPED
    ]
    return _yes(f"{len(steps)} steps driven by drengine {text(facts.tool.get('version'))}")


PREDICATES: Final[frozendict[str, Callable[[EvidenceFacts], Condition]]] = frozendict({
    "recovery-tested": _except_in_tabletop(_only_for_recovery(_check_recovery_tested)),
    "recovered": _except_in_tabletop(_check_recovered),
    "switchover-tested": _except_in_tabletop(
        _by_purpose(
            recovery=_except_in_rehearsal(_only_for_recovery(_check_recovery_tested)),
            planned_failover=_check_recovery_tested,
        )
    ),
    "switched-over": _except_in_tabletop(
        _by_purpose(
            recovery=_except_in_rehearsal(_check_recovered), planned_failover=_check_failed_over
        )
    ),
    "real-incident": _check_real_incident,
    "criteria-shown": _except_in_tabletop(_only_for_recovery(_check_criteria)),
    "plan-frozen": _check_plan_frozen,
    "objectives-set": _check_objectives_set,
    "rto-met": _only_for_recovery(_check_rto),
    "four-hours": _except_in_rehearsal(_only_for_recovery(_check_four_hours)),
    "backup-restored": _except_in_tabletop(_check_backup_restored),
    "backup-age": _check_backup_age,
    "keys-proved": _criterion("K1"),
    "roles-proved": _criterion("R1"),
    "databases-online": _criterion("D1"),
    "rows-read": _criterion("D2"),
    "gates-approved": _except_in_lab(_check_gates_decided),
    "decisions-signed": _except_in_lab(_check_decisions_signed),
    "two-people": _except_in_lab(_check_two_people),
    "approver-not-initiator": _except_in_lab(_check_approvers_independent),
    "quorum-apart": _except_in_lab(_check_custodians_apart),
    "custody-recorded": _check_custody_recorded,
    "journal-whole": _check_journal,
    "clock-steady": _check_clock_steady,
    "clock-compared": _check_clock_compared,
    "deviations-recorded": _check_deviations_recorded,
    "other-place": _except_in_tabletop(_check_other_region),
    "copies-kept": _except_in_tabletop(_check_copies_kept),
    "automated": _except_in_tabletop(_check_automated),
})

SHOWN_BY_PRACTICE: Final = frozenset({
    *("recovery-tested", "automated", "deviations-recorded", "actions-tracked"),
    *("journal-whole", "clock-steady", "clock-compared"),
    *("gates-approved", "decisions-signed", "two-people", "approver-not-initiator"),
})
"""The conditions that don't depend on production's keys, backups, custodians or databases."""

SHOWN_BY_NEW_BACKUP: Final = SHOWN_BY_PRACTICE | {
    *("plan-frozen", "custody-recorded", "quorum-apart", "keys-proved"),
}
"""The conditions for which a rehearsal counts that has restored no stored backup."""

ABOUT_WHOLE_RECOVERY: Final = frozenset({"recovery-tested", "recovered", "rto-met"})
"""The conditions that a rehearsal meets only for the keys."""

ABOUT_OCCASION: Final = frozenset({"recovery-tested", "switchover-tested", "real-incident"})
"""The conditions that say what must have taken place: a test, or an incident."""

ABOUT_RESULT: Final = ABOUT_WHOLE_RECOVERY | {
    *("switchover-tested", "switched-over", "criteria-shown", "four-hours", "backup-restored"),
    *("keys-proved", "roles-proved", "databases-online", "rows-read"),
}
"""The conditions that a run must work to meet. Others may hold if it is cancelled at once."""


def _check_actions_tracked(facts: EvidenceFacts, follow_up: FollowUp) -> Condition:
    """Hold if the run has corrective actions, or has no deviation and a review that needs none.

    It never holds while any corrective action is overdue, even one of an earlier run.
    """
    if follow_up.overdue:
        overdue = ", ".join(f"{action.id} of {action.owner}" for action in follow_up.overdue)
        return _no(f"corrective actions are overdue: {overdue}")
    if follow_up.of_run:
        open_count = sum(not action.is_done for action in follow_up.of_run)
        actions = format_count(len(follow_up.of_run), "corrective action")
        return _yes(f"{actions} of this run tracked, {open_count} open")
    deviations = count_real_deviations(facts)
    if deviations:
        return _no(f"{format_count(deviations, 'deviation')}, and no corrective action is tracked")
    if follow_up.review is not None:
        return _yes(f"no deviation; {follow_up.review.by} recorded that no action is needed")
    return _no("no deviation, and no one recorded that no action is needed")


FOLLOW_UP_PREDICATES: Final[frozendict[str, Callable[[EvidenceFacts, FollowUp], Condition]]] = (
    frozendict({"actions-tracked": _check_actions_tracked})
)
"""Predicates that also depend on what people did after the run."""
