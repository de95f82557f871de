"""Rank the recovery options, and choose the one to plan. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from drengine.app.recover.compare import Outcome, fitting_ways
from drengine.app.recover.fill import Proposal
from drengine.app.recover.ways import Way, best_way
from drengine.errors import InputError


def rank_options(outcomes: Sequence[Outcome]) -> list[Outcome]:
    """Return the possible options: first by the consumers that they strand, then by time.

    A consumer that only may refuse a new address decides between the old name and a new one. It is
    no reason to take a slower runbook.
    """
    possible = [outcome for outcome in outcomes if not outcome.way.why_not]

    def quickest_ms(runbook: str) -> int:
        return min(other.key_back_after_ms for other in possible if other.way.runbook == runbook)

    def rank(outcome: Outcome) -> tuple[int, ...]:
        return (
            not outcome.way.coverage.has_source,
            not outcome.way.is_reachable,
            len(outcome.at_risk.stranded),
            outcome.protectors_missing,
            quickest_ms(outcome.way.runbook),
            len(outcome.at_risk.unconfirmed),
            outcome.key_back_after_ms,
        )

    return sorted(possible, key=rank)


def named_option(proposal: Proposal, ways: Sequence[Way], runbook: str, *, keeps_name: bool) -> Way:
    """Return the option that the user named. A runbook alone means a new name, if there is one.

    Raises:
        InputError: it is not possible.
    """
    possible = [way for way in ways if not way.why_not]
    matching = [way for way in possible if way.runbook == runbook]
    if matching:
        return next((way for way in matching if way.keeps_name == keeps_name), matching[0])
    why = "".join(f" ({way.why_not})" for way in ways if way.runbook == runbook)
    raise InputError(
        f"--way {runbook} is not open for {proposal.lost.name}{why}; nothing was changed",
        hint=f"Open: {', '.join(dict.fromkeys(way.runbook for way in possible))}",
    )


def propose_option(
    proposal: Proposal, outcomes: Sequence[Outcome], *, is_attended: bool, may_use_old_name: bool
) -> Way:
    """Return the option to plan if the user has named none.

    Scripts answer gates by name, and may rely on the name of the new HSM. So they get the old name
    or a predecessor's standby only if that strands fewer consumers than the usual option.

    Parameters:
        is_attended: a person sees the options before anything is started.
        may_use_old_name: false if only the user may choose the old name.
    """
    fitting = fitting_ways(
        [outcome.way for outcome in outcomes if not outcome.way.why_not], proposal
    )
    usual = best_way([way for way in fitting if not way.is_alternative] or fitting)
    allowed = [way for way in fitting if may_use_old_name or way == usual or not way.keeps_name]
    ranked = [outcome for outcome in rank_options(outcomes) if outcome.way in allowed]
    stranded = {outcome.way: len(outcome.at_risk.stranded) for outcome in ranked}
    best = ranked[0].way
    return best if is_attended or stranded[best] < stranded[usual] else usual
