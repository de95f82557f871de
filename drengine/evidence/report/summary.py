"""Describe a run in plain words: what was lost, what came back, who did what, what went otherwise.

Every sentence is made from the facts, for people who read one page.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from drengine.evidence.facts.deviations import (
    LEVELS,
    VIRTUAL,
    has_unverified_operator,
    level_of,
    off,
)
from drengine.evidence.facts.json_fields import person, text
from drengine.evidence.facts.proofs import has_checked_consumers, has_lost_copies
from drengine.evidence.facts.verdict import LAST_CONSUMER, NOTHING_RECOVERED
from drengine.evidence.report.outcome import TOO_LATE, details, headline
from drengine.evidence.report.results import (
    forced_failovers,
    found_by,
    last_statuses,
    left_out,
    recovers,
    results_of,
    subject_of,
)
from drengine.evidence.report.standby import old_key_lived, refreshed, switched, taken_over
from drengine.evidence.text import cut, duration, enumerated, minute, protection_sentence
from drengine.model.facts import ClockFacts, DeviationFacts, EvidenceFacts, ObjectiveFacts
from drengine.model.incident import DAILY_CHECK
from drengine.model.outcome import Reached, Verdict
from drengine.model.recorded_text import counts_inaccessible, is_routine_event, unchecked_result

_RECOVERED: Final = (Verdict.RECOVERED, Verdict.OBJECTIVE_MISSED)
_FINISHED: Final = (Verdict.FINISHED, Verdict.FINISHED_LATE)
_FAILURES: Final = ("attempt failed", "guard refused")
_MOST_LIMITS: Final = 3


def summary_of(facts: EvidenceFacts) -> str:
    """Return one paragraph on the whole run."""
    return " ".join(_sentences(facts))


def _sentences(facts: EvidenceFacts) -> Iterator[str]:
    source, made = text(facts.inputs.get("source_hsm")), text(facts.inputs.get("target_hsm"))
    # A rehearsal copies a living HSM: its runbook asks for no time of an incident.
    lost = source if "incident_at" in facts.inputs and not _lives_on(facts) else ""
    if facts.run_class == "tabletop":
        yield from _talk(facts)
        yield from _decided(facts)
        return
    yield from headline(facts)
    yield _beginning(facts, lost)
    if facts.protection is not None and facts.status == "finished":
        yield f"It follows up the recovery {facts.protection.recovery}."
        yield protection_sentence(facts.protection)
        yield from details(facts)
    elif facts.verdict in _RECOVERED:
        yield _recovered(facts, source if not lost else "", made or "a new HSM")
        yield _service(facts)
        yield from details(facts)
        yield from () if _took_over(facts) else _backup(facts.rpo)
        if groups := forced_failovers(facts):
            yield (
                "What the old primary had not yet sent when its region was lost is gone:"
                f" {enumerated(groups)}."
            )
    elif not recovers(facts):
        yield from _other_work(facts)
    elif facts.verdict is Verdict.NOT_FINISHED:
        yield f"The run is {facts.status} and has not ended."
    else:
        yield from _wanting(facts, made)
    if recovers(facts) and facts.status == "finished":
        yield from taken_over(facts) if _took_over(facts) else ()
        yield from switched(facts)
    if purged := purged_of(facts):
        yield purged
    if facts.status not in _GIVEN_UP and (apart := left_out(facts)):
        what = "recovered" if recovers(facts) else "done"
        yield f"Given up by people, and not {what}: {enumerated(apart)}."
    yield from _decided(facts)
    yield _otherwise(facts)


def _other_work(facts: EvidenceFacts) -> Iterator[str]:
    """Yield what became of a run that has nothing to recover."""
    if facts.verdict in _FINISHED and _has(facts, "standby.mark"):
        if _has(facts, "hsm.create"):
            yield _standby_built(facts)
        yield from refreshed(facts)
        return
    if subject := subject_of(facts):
        yield f"It was about {subject}."
    if facts.status in _GIVEN_UP:
        yield _why_ended(facts)
    elif facts.verdict is Verdict.NOT_FINISHED:
        yield f"The run is {facts.status} and has not ended."
    elif facts.verdict is Verdict.NOT_DONE:
        yield "Not all of it was done."
    found = results_of(facts)
    own = [each.text for each in found if not each.item]
    if items := list(dict.fromkeys(each.item for each in found if each.item)) if not own else []:
        yield f"Done at {enumerated(items)}."
    elif own and unchecked_result(own[-1]):
        yield f"The last command has no check; {unchecked_result(own[-1])}."
    elif own:
        yield f"Last read back: {own[-1]}."


def _why_ended(facts: EvidenceFacts) -> str:
    failures = [it.text for it in facts.deviations if it.kind in _FAILURES]
    if failures and facts.initiator.startswith(f"{DAILY_CHECK}:"):
        return f"The check failed: {cut(failures[-1], _MOST_OF_CAUSE).rstrip('.')}."
    return f"{facts.verdict_reasons[0].capitalize()}{_by_whom(facts)}{_refused(facts)}."


def _standby_built(facts: EvidenceFacts) -> str:
    made, source, place = (text(facts.inputs.get(name)) for name in _OF_A_STANDBY)
    return f"{made} was built in {place} as the standby of {source}{_content(facts)}."


_OF_A_STANDBY: Final = ("target_hsm", "source_hsm", "location")


def _refused(facts: EvidenceFacts) -> str:
    """Return why a run ended by itself, where no person decided that; else nothing."""
    ended = [each for each in facts.deviations if each.run == facts.run]
    if _by_whom(facts) or not ended or ended[-1].kind != "run cancelled":
        return ""
    return f": {cut(ended[-1].text.removeprefix('by engine: '), _MOST_OF_CAUSE).rstrip('.')}"


def _talk(facts: EvidenceFacts) -> Iterator[str]:
    if sends := facts.sends:
        yield f"This was planned as a tabletop, but requests were really sent, {sends} times."
        return
    yield f"People talked through: {facts.title}. Nothing was sent, recovered or measured."
    if facts.finished is not None:
        yield f"It took {duration(facts.finished.at_ms - facts.created.at_ms)}."


IRREVERSIBLE: Final = frozenset(
    {
        "hsm.protect",
        "key.delete",
        "living.restore",
        "sql.drop_copies",
        "standby.go_back",
        "standby.refresh",
    }
)
"""The actions that can never be undone, whatever their parameters."""


def irreversible_requests(facts: EvidenceFacts) -> int:
    """Return how many requests were sent that can't be undone.

    If a parent step is the point of no return, the facts have one point for all its child runs.
    """
    total, points = 0, {(point.run, point.step) for point in facts.points_of_no_return}
    for run, step in points:
        below = [one for one in facts.runs if f"{one.run}/".startswith(f"{run}/{step}/")]
        unmarked = (it for one in below for it in one.steps if not it.irreversible)
        sent = sum(it.sends for it in unmarked if it.action in IRREVERSIBLE)
        own = sum((point.run, point.step) == (run, step) for point in facts.points_of_no_return)
        total += sent or own
    return total


def _decided(facts: EvidenceFacts) -> Iterator[str]:
    approved = [each for gate in facts.gates for each in gate.decisions if each.said == "approved"]
    for is_simulated, how in ((False, ""), (True, " (simulated)")):
        asked = (one for one in approved if not one.standing and one.is_simulated is is_simulated)
        if names := [*dict.fromkeys(person(each.actor) for each in asked)]:
            several = is_simulated and len(names) > 1
            yield f"Approved by {enumerated(names)}{' (all simulated)' if several else how}."
    for each in approved:
        if each.standing:  # no one was asked during the run
            yield f"Approved beforehand by {person(each.actor)}: {each.standing}."


def _wanting(facts: EvidenceFacts, made: str) -> Iterator[str]:
    """Yield what is known of a run that did not recover; the page lists the criteria itself."""
    if facts.status in _GIVEN_UP:
        yield f"It was not recovered: {facts.verdict_reasons[0]}{_by_whom(facts)}."
        return
    content = _content(facts)
    if not content:
        yield "It was not recovered."
    else:
        was_there = any(_did(facts, one) for one in _LIVED) or _took_over(facts)
        stands = "is there" if was_there else "was built"
        yield f"It was not recovered completely: {made or 'a new HSM'} {stands}{content}."
    yield from details(facts)


def _by_whom(facts: EvidenceFacts) -> str:
    """Return who gave a run up; empty if that is not known."""
    by = [
        each.actor
        for each in facts.deviations
        if each.run == facts.run and each.kind in ("run cancelled", "rollback asked")
    ]
    if by and by[-1] == "engine":  # it cleans up, because people said no or a step failed
        said = (each for gate in facts.gates for each in gate.decisions)
        by = [each.actor for each in said if each.said == "rejected"]
    return f", as {person(by[-1])} decided" if by else ""


_GIVEN_UP: Final = ("cancelled", "rolled back")
_LIVED: Final = ("hsm.recover_deleted", "living.restore", "hsm.claim")
"""Actions on an HSM that was there before the run."""


def _beginning(facts: EvidenceFacts, lost: str) -> str:
    if not lost:
        return f"{facts.title}."
    if facts.incident is None or not facts.incident.is_named:
        return f"The Managed HSM {lost} was lost; no one named the time."
    return f"The Managed HSM {lost} was lost on {minute(facts.incident.at_ms)}."


def _recovered(facts: EvidenceFacts, source: str, made: str) -> str:
    content, old = _content(facts), text(facts.inputs.get("source_hsm")) or "another HSM"
    if _did(facts, "hsm.recover_deleted"):
        return f"The Managed HSM {made} is back{content}."
    if _did(facts, "living.restore"):
        return f"{made} went back to its own earlier backup{content}."
    if _lives_on(facts):
        return f"The Managed HSM {made} lives on{content}."
    if _did(facts, "hsm.claim"):
        return f"The keys returned to the Managed HSM {made}{content}."
    if cause := found_by(facts, "sql.key_access"):
        return (
            f"Found before anything was changed: {cut(cause, _MOST_OF_CAUSE)}. The instances use"
            f" the key of {made} again."
        )
    if _took_over(facts):
        return f"Its standby {made} took over{content}."
    if facts.databases and not content:
        return f"Its databases use {made} now."  # this run made no HSM
    if _has(facts, "proof.consumer") and not _has(facts, "hsm.create"):
        lived = ", which was still there," if any(old_key_lived(facts)) else ""
        return f"Consumers of the keys of {old}{lived} were pointed at {made}."
    where = f" in {facts.inputs['location']}" if facts.inputs.get("location") else ""
    what = f"The Managed HSM {source}" if source else "It"
    return f"{what} was rebuilt as {made}{where}{content}."


_MOST_OF_CAUSE: Final = 400


def _lives_on(facts: EvidenceFacts) -> bool:
    """Whether the run used the existing HSM: nothing was restored into it."""
    source, made = (text(facts.inputs.get(name)) for name in ("source_hsm", "target_hsm"))
    return source == made != "" and not _has(facts, "hsm.restore")


def _took_over(facts: EvidenceFacts) -> bool:
    """Whether a standby replaced the lost HSM: it was there before, with its keys."""
    return _has(facts, "standby.mark") and not _has(facts, "hsm.create")


def _has(facts: EvidenceFacts, action: str) -> bool:
    return any(step.action == action for step in facts.steps)


def _did(facts: EvidenceFacts, action: str) -> bool:
    """Whether a step of this action sent its request and came to its end."""
    steps = (step for step in facts.steps if step.action == action)
    return any(step.sends and step.status == "succeeded" for step in steps)


def purged_of(facts: EvidenceFacts) -> str:
    """Say which HSMs the run itself has made and purged; empty if it purged none."""
    made = {"practice.purge": "source_hsm", "hsm.purge_copy": "target_hsm"}
    names = [text(facts.inputs.get(name)) for action, name in made.items() if _did(facts, action)]
    if not names:
        return ""
    restores = (step.sends for step in facts.steps if step.action == "hsm.restore")
    if not (_did(facts, "practice.purge") or any(restores)):
        return f"{names[0]} was purged; it never held a key."
    were, their = ("were", "their") if len(names) > 1 else ("was", "its")
    return f"{enumerated(names)} {were} purged, with {their} keys."


def assumptions_of(facts: EvidenceFacts) -> str:
    """Say what a run needs that its steps cannot make."""
    needs = {
        "a quorum of custodians": "securitydomain.upload",
        "the security-domain file": "securitydomain.upload",
        "a backup": "hsm.restore",
        "the HSM's own earlier backup": "living.restore",
        "the region of the new HSM": "hsm.create",
        "the deleted HSM that Azure still keeps": "hsm.recover_deleted",
    }
    named = [text for text, action in needs.items() if _has(facts, action)]
    return f"{enumerated(named or ['what the inputs name'])} can be reached"


def _content(facts: EvidenceFacts) -> str:
    parts = []
    if facts.keys:
        there = sum(key.status == "present" for key in facts.keys)
        parts.append(f"{there} of {len(facts.keys) + len(facts.keys_gone)} key versions")
    if facts.roles:
        there = facts.roles.expected - len(facts.roles.missing)
        parts.append(f"{there} of {facts.roles.expected + len(facts.roles.gone)} role assignments")
    return f" with {' and '.join(parts)}" if parts else ""


def _service(facts: EvidenceFacts) -> str:
    rto = facts.rto
    if rto.to_ms is None or rto.actual_ms is None:
        return "When service was back is not shown."
    came = "was switched" if _did(facts, "hsm.claim") else "was back"  # a return misses no database
    last = f"The last {'primary ' if has_lost_copies(facts.criteria) else ''}database {came}"
    is_removed = rto.to_ms != (facts.finished and facts.finished.at_ms)
    what = last if facts.databases else "The proofs ended" if is_removed else "The run ended"
    if rto.to_what == LAST_CONSUMER:
        what = "The last consumer was switched"
    is_open = rto.reached in (Reached.NOT_KNOWN, Reached.NOT_YET)
    is_unnamed = facts.incident is not None and not facts.incident.is_named
    after = "the plan was made" if is_unnamed and is_open else rto.from_what
    return f"{what} on {minute(rto.to_ms)}, {duration(rto.actual_ms)} after {after}{_judged(rto)}."


def _judged(objective: ObjectiveFacts) -> str:
    target, actual = objective.target_ms, objective.actual_ms
    if target is None or actual is None:
        return ""
    if objective.reached is Reached.NOT_KNOWN:
        return f"; whether that met the objective of {duration(target)} is not known"
    if objective.reached is Reached.NOT_YET:
        return f"; the objective of {duration(target)} is not met until every consumer has its key"
    if objective.reached is Reached.MISSED:
        return f", {duration(actual - target)} more than the objective of {duration(target)}"
    return f", within the objective of {duration(target)}"


def _backup(rpo: ObjectiveFacts) -> Iterator[str]:
    if rpo.actual_ms is None:
        return
    if rpo.actual_ms < 0:
        later = duration(-rpo.actual_ms)
        yield f"The backup of the HSM's keys was taken {later} after the incident."
    else:
        yield f"The backup of the HSM's keys was {duration(rpo.actual_ms)} old{_judged(rpo)}."


def _otherwise(facts: EvidenceFacts) -> str:
    counts = Counter(happening.kind for happening in happened(facts))
    if not counts:
        return "Everything went as planned."
    listed = ", ".join(
        f"{count} {_PLURAL.get(kind, kind) if count > 1 else kind}"
        for kind, count in counts.items()
    )
    return f"Deviations from the plan, listed below: {listed}."


_PLURAL: Final = {
    "warning": "warnings",
    "attempt failed": "attempts failed",
    "guard refused": "guards refused",
    "note": "notes",
    "run cancelled": "runs cancelled",
    "run paused": "pauses",
    "run stopped": "stops",
    "step skipped": "steps skipped",
    "unknown outcome": "unknown outcomes",
}


def objectives_of(facts: EvidenceFacts) -> tuple[ObjectiveFacts, ...]:
    """Return the objectives that say something: that have a target, or were measured."""
    return tuple(
        each
        for each in (facts.rto, facts.rpo)
        if each.target_ms is not None
        or each.actual_ms is not None
        or each.why not in ("", NOTHING_RECOVERED)
    )


def not_proved(facts: EvidenceFacts) -> tuple[str, ...]:
    """Return the limits that matter most, a line each; `facts.limits` has them all."""
    limits = tuple(_limits(facts))[:_MOST_LIMITS]
    if has_checked_consumers(facts):
        return (*limits, "That consumers can read their data: no disk or blob was read.")
    return limits


def _limits(facts: EvidenceFacts) -> Iterator[str]:
    decisions = [each for gate in facts.gates for each in gate.decisions]
    made = {each.ceremony for each in facts.restore_blobs}
    ceremonies = facts.custody.ceremonies if facts.custody else ()
    if facts.is_talk:
        yield "That any of these steps works: they were only talked through."
    elif facts.is_lab:
        what = "a real HSM or database was recovered" if recovers(facts) else "this works in Azure"
        yield f"That {what}, or how long Azure takes: it was a lab."
    elif facts.run_class not in ("incident", "routine"):
        yield "What will happen when conditions differ from those of this exercise."
    if has_unverified_operator(facts):
        yield (
            "That the approvers were independent of the operator: the run was driven without an"
            " admitted operator's key."
        )
    yield from old_key_lived(facts)
    if facts.is_talk:
        pass  # a delivery is anything that was at hand
    elif "combine" in made or any(each.apart is False for each in ceremonies):
        yield "That the custodians' private keys stayed apart: they met on one machine."
    elif made - {"contribute"}:
        yield "That the custodians' private keys stayed apart: nothing says how they were used."
    if any(each.is_simulated for each in decisions):
        yield "That a person was asked: programs simulated the people."
    elif any(not each.signer for each in decisions):
        how_many = "not every" if any(each.signer for each in decisions) else "no"
        yield f"That the people named here decided: {how_many} decision is signed."
    if facts.databases:
        yield "That the databases are consistent inside: DBCC CHECKDB was not run."
    yield "That nothing was cut off at the end of a journal, unless you keep its head yourself."
    yield "What the time was: another party confirms it only where there are time stamps."


def child_names(facts: EvidenceFacts) -> dict[str, str]:
    """Return run -> the group or instance that a child run is about."""
    return {run.run: run.item for run in facts.runs if run.item}


def left_behind(facts: EvidenceFacts) -> tuple[str, ...]:
    """Return what nothing has undone: what it is, in which child run, and what it costs."""
    names = child_names(facts)
    return tuple(
        f"{left.title}{f' ({names[left.run]})' if left.run in names else ''}"
        f"{': ' if left.costs else ''}{left.costs}"
        for left in facts.left_behind
    )


@dataclass(frozen=True, slots=True)
class Happening:
    """Something that did not go as planned, shown once however often it was recorded."""

    severity: str
    kind: str
    where: str
    at_ms: int
    told: str
    resolution: str
    times: int


_RECORDS: Final = re.compile(r" in record \d+")


def titles_of(facts: EvidenceFacts) -> dict[tuple[str, str], str]:
    """Return (run, step) -> what people call the step."""
    return {(run.run, step.id): step.title for run in facts.runs for step in run.steps}


def happened(facts: EvidenceFacts) -> tuple[Happening, ...]:
    """Return what went otherwise than planned, the gravest first.

    What the runbook itself leaves out is no deviation.
    """
    titles, names, back = titles_of(facts), child_names(facts), _came_back(facts)
    found: dict[tuple[str, str], Happening] = {}
    for each in facts.deviations:
        if each.kind == VIRTUAL or (each.kind == "step skipped" and each.actor == "engine"):
            continue
        if is_routine_event(each.kind, each.text):
            continue
        if each.kind == "process ended" and each.run != facts.run:
            continue  # one process drives a run and its children
        is_progress = each.kind == "warning" and counts_inaccessible(each.text)
        what = each.kind, "inaccessible" if is_progress else each.text
        recovery = back if is_progress and TOO_LATE not in each.text else ""
        known, level = found.get(what), "low" if recovery else level_of(each)
        if known is None:
            where, text = _where(each, titles, names), _text(each)
            known = Happening(level, each.kind, where, each.at.at_ms, text, "", 0)
        found[what] = replace(
            known,
            severity=min(known.severity, level, key=LEVELS.index),
            resolution=_RECORDS.sub("", each.resolution) or recovery or known.resolution,
            times=known.times + 1,
        )
    return tuple(sorted(found.values(), key=lambda each: LEVELS.index(each.severity)))


def _came_back(facts: EvidenceFacts) -> str:
    """Name the databases that were seen inaccessible, if all of them are Online again."""
    last = last_statuses(facts)
    down = {
        f"{look.instance}/{look.name}"
        for look in facts.database_looks
        if look.status == "Inaccessible"
    }
    if not down or any(last[name] != "Online" for name in down):
        return ""
    return f"Online again: {enumerated(sorted(down))}"


def _text(deviation: DeviationFacts) -> str:
    """Return what happened, without the id of the rule that warned."""
    _, colon, message = deviation.text.partition(": ")
    return message if colon and deviation.kind == "warning" else deviation.text


def _where(
    deviation: DeviationFacts, titles: dict[tuple[str, str], str], names: dict[str, str]
) -> str:
    steps = [each for each in deviation.step.split(", ") if each]
    if steps:
        return ", ".join(titles.get((deviation.run, step), step) for step in steps)
    name = names.get(deviation.run)
    return f"the run of {name}" if name else "the run"


_SAME_MS: Final = 1_000
"""The dates of answers have whole seconds."""


def clock_text(clocks: Sequence[ClockFacts]) -> str:
    """Return how far each process's clock was from the services'; empty if unknown."""
    groups: dict[str, list[str]] = {}
    for number, clock in enumerate(clocks, 1):
        is_same = abs(clock.ahead_ms) <= _SAME_MS
        how = "within a second of" if is_same else off(clock.ahead_ms)
        groups.setdefault(f"{how} the services' clocks", []).append(str(number))
    if len(groups) == 1 and len(clocks) > 1:
        return f"{next(iter(groups))} in each of {len(clocks)} processes"
    if len(groups) == 1:
        return next(iter(groups))
    return "; ".join(f"{how} in process {', '.join(numbers)}" for how, numbers in groups.items())
