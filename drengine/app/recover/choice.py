"""Rank the recovery options, and choose the one to plan. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from drengine.app.recover.compare import Outcome, fitting_ways
from drengine.app.recover.fill import Proposal
from drengine.app.recover.ways import Way, best_way
from drengine.errors import InputError


def rank_options(outcomes: Sequence[Outcome]) -> list[Outcome]:
    """Return the possible options, the best first: by the consumers they strand, then by time.

    A consumer that might refuse a new address only decides between the old name and a new name.
    It is no reason to take a slower runbook.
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


def named_option(
    proposal: Proposal, options: Sequence[Way], runbook: str, *, keeps_name: bool
) -> Way:
    """Return the option with the runbook that the user named.

    If the runbook is offered with both the old name and a new name, `keeps_name` decides.

    Raises:
        InputError: no option with that runbook is possible.
    """
    possible = [option for option in options if not option.why_not]
    matching = [option for option in possible if option.runbook == runbook]
    for option in matching:
        if option.keeps_name == keeps_name:
            return option
    if matching:
        return matching[0]
    reasons = "".join(f" ({option.why_not})" for option in options if option.runbook == runbook)
    raise InputError(
        f"--way {runbook} is not open for {proposal.lost.name}{reasons}; nothing was changed",
        hint=f"Open: {', '.join(dict.fromkeys(option.runbook for option in possible))}",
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
    possible = [outcome.way for outcome in outcomes if not outcome.way.why_not]
    fitting = fitting_ways(possible, proposal)
    usual = best_way([option for option in fitting if not option.is_alternative] or fitting)
    allowed = [
        option for option in fitting if may_use_old_name or option == usual or not option.keeps_name
    ]
    ranked = [outcome for outcome in rank_options(outcomes) if outcome.way in allowed]
    best = ranked[0].way
    if is_attended:
        return best
    stranded_counts = {outcome.way: len(outcome.at_risk.stranded) for outcome in ranked}
    if stranded_counts[best] < stranded_counts[usual]:
        return best
    return usual
