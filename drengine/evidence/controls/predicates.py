"""Define the conditions that controls refer to, each as a check of a run's facts.

A condition names the facts that show it, or what is missing. A tabletop exercise never shows
anything that needs a recovery.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from drengine.evidence.facts.corrective_actions import FollowUp, real_deviations
from drengine.evidence.facts.deviations import off
from drengine.evidence.facts.json_fields import text
from drengine.evidence.facts.proofs import has_lost_copies
from drengine.evidence.facts.verdict import NOTHING_RECOVERED, RESTORES
from drengine.evidence.text import duration, short
from drengine.model.facts import CLOCK_LIMIT_MS, EvidenceFacts
from drengine.model.findings import counted
from drengine.model.ids import region_key
from drengine.model.outcome import Holds, Reached
from drengine.model.run import StepStatus

_FOUR_HOURS: Final = 4 * 3_600_000
_TWO: Final = 2
_RESTORES: Final = (*RESTORES, "standby.refresh")
"""Actions that restore a backup; that of a standby recovers nothing."""


@dataclass(frozen=True, slots=True)
class Shown:
    """Whether facts bear something out, and which, or what is missing."""

    holds: bool
    reason: str


def _yes(reason: str) -> Shown:
    return Shown(True, reason)


def _no(reason: str) -> Shown:
    return Shown(False, reason)


def _criterion(name: str) -> Callable[[EvidenceFacts], Shown]:
    def predicate(facts: EvidenceFacts) -> Shown:
        for each in facts.criteria:
            if each.id == name:
                reason = f"{each.id} {each.holds}: {each.detail}"
                return _yes(reason) if each.holds is Holds.YES else _no(reason)
        return _no(f"criterion {name} is not part of this run")

    return predicate


def _done(predicate: Callable[[EvidenceFacts], Shown]) -> Callable[[EvidenceFacts], Shown]:
    """Return a predicate that holds only where steps were carried out, not talked through."""

    def asked(facts: EvidenceFacts) -> Shown:
        if facts.run_class == "tabletop":
            return _no("a tabletop recovers nothing")
        return predicate(facts)

    return asked


def _recovery(predicate: Callable[[EvidenceFacts], Shown]) -> Callable[[EvidenceFacts], Shown]:
    """Return a predicate about the time of a recovery: other work in time shows nothing of it."""

    def asked(facts: EvidenceFacts) -> Shown:
        is_other = any(each.detail == NOTHING_RECOVERED for each in facts.criteria)
        return _no(NOTHING_RECOVERED) if is_other else predicate(facts)

    return asked


def _people(predicate: Callable[[EvidenceFacts], Shown]) -> Callable[[EvidenceFacts], Shown]:
    """Return a predicate about people: a lab shows nothing about them."""

    def asked(facts: EvidenceFacts) -> Shown:
        return _no("a lab shows nothing about people") if facts.is_lab else predicate(facts)

    return asked


def _finished(facts: EvidenceFacts) -> Shown:
    if facts.status != "finished":
        return _no(f"the run is {facts.status}")
    return _yes(f"run {facts.run} finished with verdict {facts.verdict}")


def _criteria(facts: EvidenceFacts) -> Shown:
    bad = [each.id for each in facts.criteria if each.holds.counts_against]
    if bad:
        return _no(f"criteria not borne out: {', '.join(bad)}")
    return _yes(f"{len(facts.criteria)} criteria checked with the journal")


def _frozen(facts: EvidenceFacts) -> Shown:
    return _yes(f"plan {short(facts.plan_digest)} of {facts.plan_created_at}, frozen and hashed")


def _objectives(facts: EvidenceFacts) -> Shown:
    if facts.rto.target_ms is None or facts.rpo.target_ms is None:
        return _no("the runbook sets no RTO or no RPO")
    reason = f"RTO {duration(facts.rto.target_ms)}, RPO {duration(facts.rpo.target_ms)}"
    return _yes(reason)


def _rto(facts: EvidenceFacts) -> Shown:
    simulated = " in simulated time" if facts.rto.is_simulated else ""
    reason = (
        f"RTO {facts.rto.reached}: {facts.rto.why or duration(facts.rto.actual_ms) + simulated}"
    )
    return _yes(reason) if facts.rto.reached is Reached.MET else _no(reason)


def _four_hours(facts: EvidenceFacts) -> Shown:
    actual = facts.rto.actual_ms
    if actual is None:
        return _no(f"no recovery time is shown: {facts.rto.why or 'service was not seen back'}")
    users = facts.users
    if users and users.key_count and users.without_key:
        return _no(str(users.key_count).rstrip("."))
    reason = f"recovered in {duration(actual)}; MAS Notice FSM-N05 gives critical systems 4h"
    return _yes(reason) if 0 <= actual <= _FOUR_HOURS else _no(reason)


def _backup(facts: EvidenceFacts) -> Shown:
    for run in facts.runs:
        for step in run.steps:
            if step.action in _RESTORES and step.status == "succeeded":
                return _yes(f"{run.run} {step.id}: restored and read back")
    return _no("no restore succeeded in this run")


def _age(facts: EvidenceFacts) -> Shown:
    reason = f"RPO {facts.rpo.reached}: {facts.rpo.why or duration(facts.rpo.actual_ms)}"
    return _yes(reason) if facts.rpo.reached is Reached.MET else _no(reason)


def _approved(facts: EvidenceFacts) -> Shown:
    if not facts.gates:
        return _no("the run asked for no approval")
    open_ = [gate.step for gate in facts.gates if gate.outcome == "open"]
    if open_:
        return _no(f"gates without a decision: {', '.join(open_)}")
    glass = sum(each.break_glass for gate in facts.gates for each in gate.decisions)
    urgent = f", {glass} of the approvals by break-glass" if glass else ""
    return _yes(f"{counted(len(facts.gates), 'gate')} decided{urgent}")


def _signed(facts: EvidenceFacts) -> Shown:
    decisions = [each for gate in facts.gates for each in gate.decisions]
    bare = [each for each in decisions if not each.signer]
    if not decisions or bare:
        return _no(f"{len(bare)} of {len(decisions)} decisions are not signed")
    return _yes(f"{counted(len(decisions), 'decision')} signed, each over its request in the chain")


def _two(facts: EvidenceFacts) -> Shown:
    for gate in facts.gates:
        people = {each.actor for each in gate.decisions if each.said == "approved"}
        if gate.outcome == "approved" and len(people) < gate.required:
            return _no(f"gate {gate.step} asks for {gate.required} people; {len(people)} decided")
    for gate in facts.gates:
        people = {each.actor for each in gate.decisions if each.said == "approved"}
        if gate.outcome == "approved" and len(people) >= _TWO:
            return _yes(f"gate {gate.step}: {len(people)} people")
    return _no("no gate was approved by two people")


def _separate(facts: EvidenceFacts) -> Shown:
    approvals = [(g, d) for g in facts.gates for d in g.decisions if d.said == "approved"]
    glass = sorted({f"{gate.step} by {each.actor}" for gate, each in approvals if each.break_glass})
    same = sorted({each.actor for _, each in approvals if each.by_initiator})
    bare = sorted({each.actor for _, each in approvals if each.by_initiator is None})
    if not approvals:
        return _no("no approvals")
    if same:
        return _no(f"approved by who began the run: {', '.join(same)}")
    if glass:
        return _no(f"break-glass asks no one else: {', '.join(glass)}")
    if any(decision.operator_unverified for _, decision in approvals):
        return _no("independence is not shown: the run was driven without an operator's key")
    if bare:
        reason = "no register of accounts shows whether they began the run"
        return _no(f"{reason}: {', '.join(bare)}")
    people = {each.actor for _, each in approvals}
    return _yes(
        f"{len(people)} people approved; {facts.initiator}, who began the run, is none of them by"
        " the accounts in the register"
    )


def _quorum(facts: EvidenceFacts) -> Shown:
    made = {each.ceremony for each in facts.restore_blobs}
    ceremonies = facts.custody.ceremonies if facts.custody else ()
    if made != {"contribute"} or not ceremonies:
        return _no("no transcript shows that the blob was made of contributions; keys may have met")
    if any(each.form != "contribute" or each.apart is False for each in ceremonies):
        return _no("custodians used their keys on one machine")
    if any(each.apart is None for each in ceremonies):
        return _no("the transcript does not show on which machines custodians used their keys")
    return _yes("each custodian opened only their own share, on a machine of their own")


def _custody(facts: EvidenceFacts) -> Shown:
    found = facts.custody
    if found is None:
        return _no("the plan did not read a security domain")
    reason = f"{found.required} of {len(found.custodians)} custodians, domain {short(found.sha256)}"
    return _yes(reason)


def _journal(facts: EvidenceFacts) -> Shown:
    records = sum(run.records for run in facts.runs)
    return _yes(f"{records} records in {counted(len(facts.runs), 'hash chain')}")


def _clock(facts: EvidenceFacts) -> Shown:
    back = [each for each in facts.deviations if each.kind == "clock went back"]
    return _no(f"the clock went back {len(back)} times") if back else _yes("no clock went back")


def _compared(facts: EvidenceFacts) -> Shown:
    if not facts.clocks:
        return _no("the host's clock was not compared with a source of time")
    worst = max((each.ahead_ms for each in facts.clocks), key=abs)
    if abs(worst) > CLOCK_LIMIT_MS:
        return _no(f"the host's clock was {off(worst)} the services'")
    return _yes(f"the host's clock was within {duration(CLOCK_LIMIT_MS)} of the services'")


def _deviations(facts: EvidenceFacts) -> Shown:
    repeats = ", each repeat counted" if real_deviations(facts) > 1 else ""
    return _yes(f"{counted(real_deviations(facts), 'deviation')} recorded{repeats}")


def _elsewhere(facts: EvidenceFacts) -> Shown:
    here, there = text(facts.inputs.get("source_hsm")), text(facts.inputs.get("target_hsm"))
    place, was = text(facts.inputs.get("location")), facts.source_location
    if not there or here == there or not place:
        return _no("the inputs do not say that recovery was in another place")
    if not was:
        return _no("the plan does not say in which region the source was")
    if region_key(was) == region_key(place):
        return _no(f"{here or 'the source'} and {there} are both in {place}")
    return _yes(f"{here or 'the source'} of {was}, target {there} in {place}")


def _copies(facts: EvidenceFacts) -> Shown:
    if has_lost_copies(facts.criteria):
        return _no("copies of databases in a secondary are still to be seeded")
    return _yes("no copy of a database was lost")


def _automated(facts: EvidenceFacts) -> Shown:
    steps = [
        step
        for run in facts.runs
        for step in run.steps
        if step.action and step.status != StepStatus.SKIPPED
    ]
    return _yes(f"{len(steps)} steps driven by drengine {text(facts.tool.get('version'))}")


def _never(why: str) -> Callable[[EvidenceFacts], Shown]:
    return lambda _: _no(why)


PREDICATES: Final[Mapping[str, Callable[[EvidenceFacts], Shown]]] = {
    "run-finished": _done(_finished),
    "criteria-shown": _criteria,
    "plan-frozen": _frozen,
    "objectives-set": _objectives,
    "rto-met": _recovery(_rto),
    "four-hours": _recovery(_four_hours),
    "backup-restored": _done(_backup),
    "backup-age": _age,
    "keys-proved": _criterion("K1"),
    "roles-proved": _criterion("R1"),
    "databases-online": _criterion("D1"),
    "rows-read": _criterion("D2"),
    "gates-approved": _people(_approved),
    "decisions-signed": _people(_signed),
    "two-people": _people(_two),
    "approver-not-initiator": _people(_separate),
    "quorum-apart": _people(_quorum),
    "custody-recorded": _custody,
    "custodians-acknowledged": _people(
        _never("no journal holds the custodians' written acknowledgements; show the originals")
    ),
    "journal-whole": _journal,
    "clock-steady": _clock,
    "clock-compared": _compared,
    "deviations-recorded": _deviations,
    "other-place": _done(_elsewhere),
    "backup-apart": _never(
        "the region of the storage account that holds the backup is not recorded"
    ),
    "backups-guarded": _never(
        "whether two people have to agree before a backup is deleted is not recorded"
    ),
    "key-protection": _never("a recovery tests protection against loss only"),
    "written-plan": _never("the written recovery plan is a separate document"),
    "architecture": _never(
        "the key register is a separate document, and nothing shows that tests use other keys"
    ),
    "copies-kept": _done(_copies),
    "automated": _done(_automated),
}


def _tracked(facts: EvidenceFacts, after: FollowUp) -> Shown:
    if after.overdue:
        late = ", ".join(f"{each.id} of {each.owner}" for each in after.overdue)
        return _no(f"corrective actions are overdue: {late}")
    if after.of_run:
        left = sum(not each.is_done for each in after.of_run)
        return _yes(
            f"{counted(len(after.of_run), 'corrective action')} of this run tracked, {left} open"
        )
    found = real_deviations(facts)
    if found:
        return _no(f"{found} deviations call for corrective action; none is tracked")
    if after.review is not None:
        return _yes(f"no deviation; {after.review.by} recorded that no action is needed")
    return _no("no deviation, and no one recorded that no action is needed")


FOLLOWING: Final[Mapping[str, Callable[[EvidenceFacts, FollowUp], Shown]]] = {
    "actions-tracked": _tracked
}
"""Predicates that ask what people did after the run, too."""
