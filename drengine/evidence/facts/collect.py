"""Collect the facts of a run and its children from their records.

All evidence starts here. Hashes are not checked again: `journal/codec` does that when a chain
is read.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from drengine.errors import InputError
from drengine.evidence.facts.clocks import clocks_of, off_clocks
from drengine.evidence.facts.deviations import has_unverified_operator, level_of
from drengine.evidence.facts.json_fields import count, mapping, objects, text, texts
from drengine.evidence.facts.proofs import (
    DATABASES,
    KEYS,
    ROLES,
    databases_of,
    has_checked_consumers,
    inventory_of,
    keys_gone,
    keys_of,
    lost_copies,
    proofs_of,
    roles_of,
)
from drengine.evidence.facts.protection import protection_in
from drengine.evidence.facts.trace import Load, Trace, no_document
from drengine.evidence.facts.users import losses_of, missing_instances, users_of
from drengine.evidence.facts.verdict import (
    ObjectiveStart,
    criteria_of,
    data_age,
    incident_of,
    is_recovery,
    is_talk,
    recovery_time,
    shown_objectives,
    times_of,
    verdict_of,
)
from drengine.model.canonical import JsonObject
from drengine.model.facts import (
    FIRST_MEASURE,
    MEASURE,
    CustodyFacts,
    DatabaseFacts,
    DatabaseLook,
    DeliveryFacts,
    DeviationFacts,
    EvidenceFacts,
    GateFacts,
    KeyFacts,
    LeftFacts,
    RunFacts,
)
from drengine.model.incident import NoteFacts
from drengine.model.listeners import reported_listeners
from drengine.model.plan import Plan
from drengine.model.records import Record
from drengine.model.run import PROVED_BY_USE, RunStatus, StepState, manual_tasks
from drengine.model.unverified import NOT_INDEPENDENT


def collect(
    plan: Plan | Mapping[str, Any],
    journals: Mapping[str, Iterable[Record]],
    register: JsonObject | None = None,
    load: Load = no_document,
) -> EvidenceFacts:
    """Return the facts of one run and its children.

    Parameters:
        plan: the plan or its document.
        journals: run id -> its records from record 0 on; one root and its children.
        register: of the approvers, as the run keeps it; one that record 0 does not name by its
            digest is not checked.

    Raises:
        InputError: `plan` is not a plan or does not fit the journals.
        JournalDamaged: the lifecycle has no place for one of the records.
    """
    gathering = FactCollector(plan, register, load)
    for records in journals.values():
        gathering.take(records)
    return gathering.facts()


class FactCollector:
    """Takes records in portions, from any of the chains, and says what they amount to."""

    def __init__(
        self,
        plan: Plan | Mapping[str, Any],
        register: JsonObject | None = None,
        load: Load = no_document,
    ) -> None:
        self._register, self._load = register, load
        self._plan = plan if isinstance(plan, Plan) else read_plan(plan)
        self._traces: dict[str, Trace] = {}

    def take(self, records: Iterable[Record]) -> None:
        """Read the next records; those of one chain must come in order."""
        for record in records:
            self.take_one(record)

    def take_one(self, record: Record) -> None:
        """Read the next record of one of the chains."""
        trace = self._traces.get(record.run)
        if trace is None:
            trace = self._traces[record.run] = Trace(self._plan, self._register, self._load)
        trace.take(record)

    def facts(self, measure: int = MEASURE) -> EvidenceFacts:
        """Return the facts of everything taken so far.

        Parameters:
            measure: the rules by which times are measured; a bundle's are those of its day.

        Raises:
            InputError: there is not exactly one root run among the chains.
        """
        traces = self._in_order()
        root, runs = traces[0], self._runs(traces, measure)
        points = tuple(p for t in traces for p in t.people.points)
        incident = None if measure == FIRST_MEASURE else incident_of(root, self._plan)
        began = ObjectiveStart(incident, measure)
        rto, rpo = recovery_time(root, traces, began), data_age(root, traces, self._plan, began)
        recovers = is_recovery(self._plan, traces)
        criteria = criteria_of(runs, traces, points, recovers=recovers)
        is_talked = is_talk(traces)
        measured = () if is_talked else (rto, rpo)
        verdict, reasons = verdict_of(runs, criteria, measured, recovers=recovers, measure=measure)
        rto, rpo = shown_objectives(verdict, rto, rpo, is_talked=is_talked, measure=measure)
        first_record, top, keys = root.state.first_record, runs[0], proofs_of(KEYS, traces)
        clocks = tuple(clocks_of(root.clocks, [trace.clocks for trace in traces]))
        found = EvidenceFacts(
            run=top.run,
            run_class=str(root.state.run_class),
            is_lab=rto.is_simulated,
            title=top.title,
            plan_digest=text(first_record.get("plan")),
            plan_created_at=self._plan.created_at,
            initiator=text(first_record.get("initiator")),
            tool=mapping(first_record.get("tool")),
            cloud=mapping(first_record.get("cloud")),
            inputs=mapping(first_record.get("inputs")),
            status=top.status,
            created=top.created,
            finished=top.finished,
            last=max((run.last for run in runs), key=lambda moment: moment.at_ms),
            verdict=verdict,
            verdict_reasons=reasons,
            rto=rto,
            rpo=rpo,
            criteria=criteria,
            runs=runs,
            gates=tuple(gate for each in traces for gate in each.people.gates),
            deliveries=tuple(one for each in traces for one in each.people.deliveries),
            points_of_no_return=points,
            keys=keys_of(keys),
            keys_gone=keys_gone(keys),
            key_inventory=inventory_of(keys),
            roles=roles_of(proofs_of(ROLES, traces)),
            databases=databases_of(proofs_of(DATABASES, traces)),
            deviations=deviations_of(traces, off_clocks(clocks)),
            limits=(),
            approvers=text(first_record.get("approvers")),
            custody=custody_of(self._plan, traces),
            database_looks=looks_of(traces),
            source_location=source_location_of(self._plan),
            without_partner=texts(mapping(self._plan.root.discovery.get("lost")).get("alone")),
            measure=measure,
            incident=incident,
            left_behind=left_by(traces),
            work_left=tuple(manual_tasks(_steps_of(traces))),
            lost_listeners=tuple(reported_listeners(_steps_of(traces))),
            reference=text(self._plan.summary.get("reference")),
            purpose=text(self._plan.summary.get("purpose")),
            clocks=tuple(clock for _, clock in clocks),
            times=times_of(root),
            key_lost_ms=min(filter(None, (each.key_lost_ms for each in traces)), default=None),
            objectives_by=text(self._plan.summary.get("objectives_by")),
        )
        return _completed(found, traces, self._load)

    def _in_order(self) -> list[Trace]:
        roots = [run for run in self._traces if "/" not in run]
        if len(roots) != 1:
            raise InputError(
                f"collecting evidence: found {len(roots)} root runs among"
                f" {len(self._traces)} journals, expected one"
            )
        return sorted(self._traces.values(), key=lambda t: (t.state.created_ms, t.state.run))

    def _runs(self, traces: Sequence[Trace], measure: int) -> tuple[RunFacts, ...]:
        named = {
            str(child.run): str(child.status)
            for trace in traces
            for step in trace.state.steps.values()
            for child in step.children.values()
        }
        return tuple(
            replace(run, named_by_parent=named.get(run.run, ""))
            for run in (trace.facts(measure) for trace in traces)
        )


def _completed(found: EvidenceFacts, traces: Sequence[Trace], load: Load) -> EvidenceFacts:
    """Add what is still open or lost, people's notes, and the limits of the evidence."""
    facts = replace(
        found,
        users=users_of(traces),
        lost_copies=lost_copies(proofs_of(DATABASES, traces)),
        losses=losses_of(traces),
        missing_instances=missing_instances(traces),
        protection=protection_in(traces[0].state, load),
        notes=notes_of(traces),
    )
    return replace(facts, limits=limits_of(facts))


def read_plan(doc: Mapping[str, Any]) -> Plan:
    """Return the plan that a document describes, its own digest checked."""
    try:
        return Plan.from_json(doc)
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise InputError(f"reading the plan: {type(error).__name__}: {error}") from error


def deviations_of(
    traces: Sequence[Trace], more: Iterable[DeviationFacts] = ()
) -> tuple[DeviationFacts, ...]:
    """Return the deviations of all chains, and `more`, in the order of time."""
    found = [*more, *(each for trace in traces for each in trace.deviations.found)]
    found.sort(key=lambda each: (each.at.at_ms, each.run, each.seq))
    return tuple(replace(each, level=level_of(each)) for each in found)


def notes_of(traces: Sequence[Trace]) -> tuple[NoteFacts, ...]:
    """Return what people noted, in the order in which they wrote it."""
    found = (note for trace in traces for note in trace.notes)
    return tuple(sorted(found, key=lambda note: note.at_ms))


def left_by(traces: Sequence[Trace]) -> tuple[LeftFacts, ...]:
    """Return what cancelled or rolled-back runs leave in the cloud; none if the run continued."""
    given_up = (RunStatus.CANCELLED, RunStatus.ROLLED_BACK)
    is_over = traces[0].state.status in given_up
    return tuple(
        left
        for trace in traces
        if is_over or trace.state.status in given_up
        for left in trace.left_behind()
    )


def custody_of(plan: Plan, traces: Sequence[Trace]) -> CustodyFacts | None:
    """Return what the plan found in the security-domain file, None if it read none."""
    for answer in plan.root.discovery.values():
        found = mapping(answer)
        if found.keys() >= {"custodians", "required", "sha256"}:
            return CustodyFacts(
                sha256=text(found["sha256"]),
                required=count(found["required"]),
                custodians=texts(found["custodians"]),
                transcripts=tuple(seen for trace in traces for seen in trace.transcripts),
                ceremonies=tuple(seen for trace in traces for seen in trace.ceremonies),
            )
    return None


def source_location_of(plan: Plan) -> str:
    """Return the region of what was lost, by the inventory that the plan read."""
    for answer in plan.root.discovery.values():
        found = mapping(answer)
        if found.keys() >= {"taken_at", "keys", "location"}:
            return text(found["location"])
    return ""


def looks_of(traces: Sequence[Trace]) -> tuple[DatabaseLook, ...]:
    """Return every change of state in which a database was seen, in the order of time."""
    rows = [
        (at, text(row.get("instance")), text(row.get("name")), row)
        for trace in traces
        for at, evidence in trace.looks
        for row in objects(evidence.get("databases"))
    ]
    rows.sort(key=lambda row: row[0].at_ms)
    before = {(mi, name): text(row.get("before")) for _, mi, name, row in reversed(rows)}
    looks = [look for trace in traces for look in trace.outages]
    looks += [DatabaseLook(mi, name, at, text(row.get("status"))) for at, mi, name, row in rows]
    last: dict[tuple[str, str], str] = {}
    out: list[DatabaseLook] = []

    def see(look: DatabaseLook) -> None:
        if look.status and last.get((look.instance, look.name)) != look.status:
            last[look.instance, look.name] = look.status
            out.append(look)

    for look in sorted(looks, key=lambda look: look.at.at_ms if look.at else 0):
        if (database := (look.instance, look.name)) not in last:
            see(replace(look, at=None, status=before.get(database, "")))
        see(look)
    return tuple(out)


_UNSIGNED: Final = (
    "A chain alone is not signed: anyone who can write all of its files can make others that"
    " fit each other. What protects it is the seal of a bundle, the signatures of approvers up to"
    " the last gate, time stamps, or a head kept where no one else writes."
)
_OPEN_END: Final = (
    "A chain shows that nothing inside it was changed, added or left out; it cannot show by itself"
    " that records were cut off at its end. The heads listed here must be compared with those"
    " noted in another place."
)
_OWN_CLOCK: Final = (
    "Times are those of the machine that ran the engine. Another party confirms them only where"
    " a bundle holds time stamps (`checkpoints/*.tsr`, `attestation*.tsr`), and then only that the"
    " records up to a stamped head were there at the time of the stamp: not when each was made."
    " `drengine verify` shows whether a stamp is valid."
)


_NO_DATA_READ: Final = (
    "No disk or blob was read. That a consumer uses its key rests on the settings and the state"
    " that Azure reports for it."
)


# Plain sentences on what the evidence does not prove; they are in every report.
def limits_of(facts: EvidenceFacts) -> tuple[str, ...]:
    """Return every limit that applies to this run."""
    return (
        *_setting(facts.run_class, is_lab=facts.is_lab, sends=facts.sends),
        *(() if facts.is_talk else _ceremony(facts)),
        *((NOT_INDEPENDENT,) if has_unverified_operator(facts) else ()),
        *_people(facts.gates, facts.deliveries),
        *_proofs(facts.keys, facts.databases),
        *((_NO_DATA_READ,) if has_checked_consumers(facts) else ()),
        _UNSIGNED,
        _OPEN_END,
        _OWN_CLOCK,
    )


def _setting(run_class: str, *, is_lab: bool, sends: int) -> tuple[str, ...]:
    out = []
    if is_lab:
        out.append(
            "This run took place in a lab: a local simulation of Azure with virtual time. The"
            " cryptography was real, the cloud was not. It shows that runbook and engine work"
            " together; it does not show how long Azure takes, that a real HSM or database was"
            " recovered, or what people would do."
        )
    if run_class == "tabletop" and sends:
        out.append(
            "This was planned as a tabletop, but an earlier version drove it, which really sent"
            f" its requests: {sends} times something was sent to change the cloud."
        )
    elif run_class == "tabletop":
        out.append(
            "This was a tabletop: people said what they would do; nothing was changed or recovered."
        )
    elif run_class == "routine":
        out.append("This was a routine run: nothing was lost, and no recovery was tested.")
    elif run_class == "drill":
        out.append(
            "This was a drill: it shows what happened under the conditions of the drill, not what"
            " will happen when they differ."
        )
    return tuple(out)


def _ceremony(facts: EvidenceFacts) -> tuple[str, ...]:
    made = {each.ceremony for each in facts.restore_blobs}
    out = []
    if "combine" in made:
        out.append(
            "The restore blob was made on a single machine (`ceremony combine`): the private keys"
            " of a quorum of custodians met in one process there. This evidence does not show"
            " split knowledge or that no copy of those keys was kept."
        )
    if any(
        ceremony.apart is False for ceremony in (facts.custody.ceremonies if facts.custody else ())
    ):
        out.append(
            "Custodians used their private keys on one machine: anyone who controls it may have"
            " copied them. This evidence does not show split knowledge."
        )
    if "" in made:
        out.append(
            "The delivery of the restore blob does not say how it was made. This evidence does not"
            " show that the custodians' keys stayed apart."
        )
    return tuple(out)


def _people(gates: Sequence[GateFacts], deliveries: Sequence[DeliveryFacts]) -> tuple[str, ...]:
    decisions = [decision for gate in gates for decision in gate.decisions]
    simulated = any(d.is_simulated for d in decisions) or any(d.is_simulated for d in deliveries)
    out = []
    if simulated:
        out.append(
            "People marked “simulated” were simulated by the drill. Their approvals and deliveries"
            " show the way such messages take, not that a person was asked."
        )
    if any(not (decision.is_simulated or decision.signer) for decision in decisions):
        out.append(
            "Not every approval is signed: that a named person gave such a one rests on the"
            " account under which the command ran."
        )
    if any(decision.signer and not decision.is_simulated for decision in decisions):
        out.append(
            "A signature shows whose key approved. That different names are different people rests"
            " on those who admitted the keys."
        )
    return tuple(out)


def _proofs(keys: Sequence[KeyFacts], databases: Sequence[DatabaseFacts]) -> tuple[str, ...]:
    out = []
    unproved = [k for k in keys if k.canary not in PROVED_BY_USE and k.canary != "failed"]
    if unproved:
        out.append(
            f"For {len(unproved)} of {len(keys)} key versions no canary could be opened or signed:"
            " they were found, and their public key compared if they have one. Their private part"
            " was not used."
        )
    unread = [d for d in databases if d.canary not in ("equal", "different")]
    if unread:
        out.append(
            f"Of {len(unread)} of {len(databases)} databases no row was read back; Online is what"
            " the service says of them."
        )
    if databases:
        out.append("The consistency of the databases (DBCC CHECKDB) was not tested by this run.")
    return tuple(out)


def _steps_of(traces: Iterable[Trace]) -> list[StepState]:
    return [step for trace in traces for step in trace.state.steps.values()]
