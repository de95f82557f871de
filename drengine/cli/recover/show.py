"""Show what `recover` found, as text or as JSON."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from typing import Any, Final

from drengine.app.recover.choice import rank_options
from drengine.app.recover.compare import Outcome, UserSearch
from drengine.app.recover.find_ways import Situation
from drengine.app.recover.plan_request import Recovery
from drengine.app.recover.ways import PROTECT, TAKE_OVER
from drengine.cli import output
from drengine.errors import DrError
from drengine.model.findings import counted, named
from drengine.model.ids import is_same_id
from drengine.model.key_users import with_remedy
from drengine.model.people_times import ASSUMPTION
from drengine.model.times import instant_ms, utc_seconds
from drengine.text import one_line

_GAPS_SHOWN: Final = 10

_UNCONFIRMED: Final = "Not confirmed that it restores the key of"
_HEALS: Final = {
    "yes": "in time for auto-heal",
    "perhaps": "perhaps in time for auto-heal",
    "no": "too late for auto-heal",
}


def proposal_json(situation: Situation, recovery: Recovery) -> dict[str, Any]:
    """Return the member `proposal` of the plan's JSON output."""
    proposal, chosen = situation.proposal, situation.chosen
    takeovers = [
        outcome
        for outcome in situation.outcomes
        if outcome.way.runbook == chosen.runbook == TAKE_OVER
    ]
    failovers = takeovers[0].failovers if takeovers else ()
    ranked = rank_options(situation.outcomes)
    return {
        "hsm": proposal.lost.name,
        "state": proposal.lost.state,
        "subscription": proposal.hsm_subscription,
        "lost_since": proposal.began,
        "planned": chosen.runbook,
        "keeps_name": chosen.keeps_name,
        "ways": [_option_json(outcome, ranked) for outcome in situation.outcomes],
        "users": {**asdict(situation.users), "gaps": list(situation.users.gaps)},
        "sources": recovery.sources,
        "warnings": [*recovery.warnings, *situation.earlier, *failovers],
    }


def _option_json(outcome: Outcome, ranked: Sequence[Outcome]) -> dict[str, Any]:
    way, at_risk = outcome.way, outcome.at_risk
    return {
        "runbook": way.runbook,
        "title": way.title,
        "number": ranked.index(outcome) + 1 if outcome in ranked else None,
        "keeps_name": way.keeps_name,
        "open": not way.why_not,
        "checked": way.is_checked,
        "why": way.why_not,
        "key_back_after_ms": outcome.key_back_after_ms,
        "key_back_shortest_ms": outcome.shortest_ms,
        "key_back_longest_ms": outcome.longest_ms,
        "heals": outcome.heals,
        "keys_compared": way.coverage.has_source,
        "protectors_missing": outcome.protectors_missing,
        "leaves_behind": list(at_risk.certain),
        "may_leave_behind": at_risk.uncertain,
        "probably_leaves_behind": list(at_risk.probable),
        "waits_for_region": list(at_risk.delayed),
        "stopped": list(at_risk.stopped),
        "keys_not_confirmed": [*map(str, way.coverage.unconfirmed)],
        "failovers": list(outcome.failovers),
    }


def show_situation(situation: Situation) -> None:
    """Print the state of the HSM, its consumers, and each recovery option."""
    proposal = situation.proposal
    output.say(f"{output.styled(proposal.lost.name, bold=True)} {one_line(proposal.lost.state)}")
    hsm_subscription = proposal.hsm_subscription
    if hsm_subscription and not is_same_id(hsm_subscription, proposal.subscription):
        output.say(
            f"Its subscription is {hsm_subscription}; you are signed in to {proposal.subscription}"
        )
    if proposal.began:
        source = proposal.sources.get("incident_at", "your input")
        output.say(f"Lost since {proposal.began}: {source}")
    else:
        output.say("Lost since: unknown")
    output.say_wrapped(map(one_line, (_consumers_line(situation.users), *loss_warnings(situation))))
    for gap in situation.users.gaps[:_GAPS_SHOWN]:
        output.say(one_line(f"⚠ There may be more users: {with_remedy(gap)}"))
    if other_gaps := situation.users.gaps[_GAPS_SHOWN:]:
        output.say(
            f"⚠ The search has {counted(len(other_gaps), 'more gap')}; -o json lists them all"
        )
    for outcome in situation.outcomes:
        way = outcome.way
        if way.why_not:
            mark = "✗ Not possible" if way.is_checked else "⚠ Not checked"
            output.say_wrapped([one_line(f"{mark}: {way.title}: {way.why_not}")])
            continue
        output.say(f"{'⚠' if outcome.at_risk.stranded else '✓'} Possible: {way.title}")
        for line in _option_lines(outcome, situation.users, is_repeated=bool(situation.earlier)):
            output.say(f"  {one_line(line)}")
    output.say(ASSUMPTION)
    for line in _other_option_commands(situation):
        output.say(line)


def _other_option_commands(situation: Situation) -> Iterator[str]:
    for outcome in rank_options(situation.outcomes):
        if outcome.way != situation.chosen:
            yield f"To plan the other way: {situation.proposal.retry_with(outcome.way)}"


@contextmanager
def naming_other_ways(situation: Situation, *, is_needed: bool) -> Iterator[None]:
    """If planning fails and `is_needed`, add the other options' commands to the error's hint."""
    try:
        yield
    except DrError as error:
        if is_needed:
            error.hint = "\n".join((error.hint, *_other_option_commands(situation))).strip()
        raise


def loss_warnings(situation: Situation) -> Iterator[str]:
    """Yield the warnings that apply to every recovery option."""
    began = situation.proposal.began
    began_in_azure, source = situation.proposal.lost.began
    azure_ms = instant_ms(began_in_azure)
    if azure_ms is not None and began and utc_seconds(azure_ms) != began:
        yield (
            f"⚠ Azure has another time, {utc_seconds(azure_ms)}: {source}. Check yours: the"
            " choice of the backup depends on it"
        )
    yield from (f"⚠ {warning}" for warning in situation.earlier)


def _consumers_line(users: UserSearch) -> str:
    searched = counted(users.subscriptions, "subscription")
    text = f"Users of its keys: {users.found or 'none'} found in {searched}"
    if not users.whole_tenant:
        text += " and in Resource Graph. The rest of the tenant has not been searched yet"
    return text


def _option_lines(outcome: Outcome, users: UserSearch, *, is_repeated: bool) -> Iterator[str]:
    """Yield when a recovery option gives the databases their key, and whom it may leave out."""
    missing = outcome.protectors_missing
    if missing and missing == users.instances:
        yield "No SQL managed instance gets its key this way"
    else:
        if missing:
            claim = "The databases of the other instances have their key"
        elif is_repeated:
            claim = "Databases that still lack their key have it"
        else:
            claim = "Databases have their key"
        yield f"{claim} after {outcome.range_text}, {_HEALS[outcome.heals]}"
    if _covers_everyone(outcome, users):
        yield "Covers all known users of this HSM"
    yield from way_doubts(outcome)


def _covers_everyone(outcome: Outcome, users: UserSearch) -> bool:
    """Return whether a recovery option is known to give each known consumer its key."""
    coverage, at_risk = outcome.way.coverage, outcome.at_risk
    if not users.found:
        return False
    if not coverage.has_source or coverage.unconfirmed:
        return False  # the option isn't known to restore every key that is in use
    return not (at_risk.certain or at_risk.uncertain or at_risk.delayed or at_risk.stopped)


def way_doubts(outcome: Outcome) -> Iterator[str]:
    """Yield who is or may be left without a key, and what must still be done afterwards."""
    coverage, at_risk = outcome.way.coverage, outcome.at_risk
    doubts = {
        "Left without a key": at_risk.certain,
        "Probably left without a key (one user reports a refused switch)": at_risk.probable,
        _UNCONFIRMED: [*map(str, coverage.unconfirmed)],
        "Not confirmed that these accept a new address": at_risk.unconfirmed,
        f"Without a key until {PROTECT} adds their region": at_risk.delayed,
        "Stopped, so not counted in the result, and left as a manual task": at_risk.stopped,
    }
    if not coverage.has_source:  # no backup was found, or a quicker way made it unnecessary
        del doubts[_UNCONFIRMED]
        yield "No backup has been compared with the keys in use"
    yield from (f"{doubt}: {named(names)}" for doubt, names in doubts.items() if names)
    yield from outcome.failovers


def show_inputs(recovery: Recovery) -> None:
    """Print where each input comes from, and the warnings about them."""
    output.say()
    output.say(output.styled("How the inputs were found", bold=True))
    for name, source in recovery.sources.items():
        output.say(f"  {name}: {one_line(source)}")
    for warning in recovery.warnings:
        output.say(f"⚠ {one_line(warning)}")
    output.say()
