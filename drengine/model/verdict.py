"""Name the judgements in evidence: of a run, of a criterion and of an objective."""

from __future__ import annotations

from enum import StrEnum


class Verdict(StrEnum):
    """What a run amounts to."""

    RECOVERED = "recovered"
    OBJECTIVE_MISSED = "recovered, objective missed"
    NOT_FINISHED = "not finished"
    NOT_RECOVERED = "not recovered"
    FINISHED = "finished"
    """The runbook recovers nothing (new custodians, say), and came to its end."""
    FINISHED_LATE = "finished, objective missed"
    NOT_DONE = "not done"
    """The same runbook, but it was given up, or a criterion does not hold."""


class Holds(StrEnum):
    """Whether a criterion is met."""

    YES = "holds"
    NO = "does not hold"
    NOT_SHOWN = "not shown"  # the runbook has the proof, the journal has not
    NOT_ASKED = "not part of this run"

    @property
    def counts_against(self) -> bool:
        """Whether a run with it did not recover."""
        return self in (Holds.NO, Holds.NOT_SHOWN)


class Reached(StrEnum):
    """Whether an objective was reached."""

    MET = "met"
    MISSED = "missed"
    NOT_YET = "not yet"  # the run continues
    NOT_MEASURED = "not measured"
    NOT_SHOWN = "not shown"  # nothing came back that a time could be taken of
    NOT_KNOWN = "not known"  # no one named the time of the incident: it took longer than measured
    NO_TARGET = "no target set"
