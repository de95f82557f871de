"""Find what the kit's runs have left open: incidents, and recoveries without protection."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Final

from drengine.app.kit.kit import Kit
from drengine.app.kit.outcomes import Outcome
from drengine.app.kit.results import OUTCOMES
from drengine.app.status.recoveries import overtakes
from drengine.evidence.report.readiness import PROTECTION, Todo
from drengine.kit.records import KitRecord
from drengine.kit.version import OPERATOR
from drengine.model.findings import Acceptance
from drengine.model.follow_up import protect_command
from drengine.model.ids import RunId
from drengine.model.runbook import RunClass
from drengine.shell import command
from drengine.trust.signatures import Signer

ACCEPTED: Final = "accepted"
ACCEPT: Final = "drengine check --accept {} --note WHY"
IMPORT: Final = "drengine journal import {}"


@dataclass(frozen=True, slots=True)
class OpenWork:
    """What operators have recorded in the kit.

    Attributes:
        outcomes: the latest of each run, the newest first.
        void: the ids and HSMs of finished recoveries that only a revoked key has recorded.
        accepted: each acceptance, by its key.
    """

    outcomes: Sequence[Outcome]
    void: Sequence[Outcome]
    accepted: Mapping[str, Acceptance]

    @classmethod
    def read(cls, kit: Kit) -> OpenWork:
        """Read it from the kit or, in an outage, from this machine's copy."""
        valid, void = dict[str, Outcome](), dict[str, Outcome]()
        for is_void, one in kit.parsed(OUTCOMES, _outcome, with_revoked=True):
            if one:
                (void if is_void else valid).setdefault(one.run, one)
        known = {one.recovery for one in valid.values()}
        accepted = _acceptances(kit)
        return cls([*valid.values()], [void[run] for run in void if run not in known], accepted)

    def incidents(self, hsm: str) -> list[Outcome]:
        """Return an HSM's open recoveries, unless a later one has finished or they are accepted."""
        return [
            outcome
            for outcome in self.outcomes
            if outcome.open_ms and hsm.lower() in outcome.hsms
            if self.is_pending(outcome.run, outcome.hsms, outcome.open_ms)
        ]

    def is_pending(self, run: str, hsms: Sequence[str], began_ms: int) -> bool:
        """Return whether an open recovery is neither accepted nor overtaken by a finished one."""
        finished = (outcome for outcome in self.outcomes if outcome.is_recovery)
        is_overtaken = any(
            later.began_ms > began_ms and overtakes(later.hsms[0], hsms) for later in finished
        )
        return run not in self.accepted and not is_overtaken

    def unprotected(self, hsm: str) -> list[Outcome]:
        """Return the last word on each recovery that led to an HSM, if it isn't protected since."""
        told = [one for one in (*self.outcomes, *self.void) if one.recovery]
        told.sort(key=lambda one: (one.unprotected is not None, one.began_ms))
        last, names = {one.recovery: one for one in told}, {hsm.lower()}
        while sources := {one.hsms[0] for one in told if one.hsms[-1] in names} - names:
            names |= sources
        settled = {
            run
            for one in last.values()
            if one.unprotected == () or protection_key(one.run) in self.accepted
            for run in (one.recovery, *one.covers)
        }
        return [one for run, one in last.items() if one.hsms[-1] in names and run not in settled]

    def carry_to(self, kit: Kit, signer: Signer) -> None:
        """Queue what another kit lacks of this, for `Kit.flush`."""
        there = OpenWork.read(kit)
        known = {one.run for one in there.outcomes}
        for run, one in {one.run: one for one in (*reversed(self.outcomes), *self.void)}.items():
            if run not in known:
                kit.put_record(OUTCOMES, asdict(one), signer)
        for key in self.accepted.keys() - there.accepted.keys():
            put_acceptance(kit, key, self.accepted[key].finding, self.accepted[key].note, signer)


def put_acceptance(kit: Kit, key: str, finding: str, note: str, signer: Signer) -> None:
    """Queue an operator's acceptance of a finding, for `Kit.flush`."""
    kit.put_record(ACCEPTED, {"key": key, "finding": finding, "note": note}, signer)


def _acceptances(kit: Kit) -> dict[str, Acceptance]:
    """Return the acceptances of current operators: a former one could backdate any."""
    accepted, outdated = dict[str, Acceptance](), dict[str, str]()
    operators = {person.name for person in kit.content.people.with_role(OPERATOR)}
    for key, record in kit.parsed(ACCEPTED, lambda record: (str(record.body["key"]), record)):
        if record.by in operators:
            finding, note = (str(record.body.get(name, "")) for name in ("finding", "note"))
            accepted[key] = Acceptance(finding, note, record.by, record.at_ms)
        else:
            outdated[key] = record.by
    for name in sorted({name for key, name in outdated.items() if key not in accepted}):
        kit.reporter.notice_once(
            f"{ACCEPTED} {name}",
            f"The findings that {name} accepted count again, because {name} is no longer an"
            f" operator. An operator accepts each with: {command(ACCEPT, 'ID')}",
        )
    return accepted


def _outcome(record: KitRecord) -> tuple[bool, Outcome | None]:
    one = Outcome.read(record)
    if not record.is_revoked:
        return False, one
    # A stolen key may add a doubt, but no text, command or date.
    if not (one.is_recovery and one.hsms and re.fullmatch("r-[0-9a-f]{12}", one.run)):
        return True, None
    return True, Outcome(one.run, tuple(map(str, one.hsms)), recovery=one.run)


def protection_key(run: str) -> str:
    """Return what an acceptance is bound to. It doesn't cover what a later follow-up finds."""
    return f"{PROTECTION} {run}"


def lost_journal_id(run: str) -> str:
    """Return the id with which an operator accepts that no machine has a run."""
    return f"journal-{run}"


def missing_since(one: Outcome) -> tuple[Todo, ...]:
    """Return the findings for an outcome from `OpenWork.unprotected`."""
    text = (
        f"not known to be protected since the recovery {one.recovery}: the kit has no valid result"
    )
    again = protect_command(RunId(one.recovery), RunClass.INCIDENT)
    return one.unprotected or (Todo(PROTECTION, text, again),)
