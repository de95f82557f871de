"""Say who a run needs now, and what they have to do."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from drengine.app.add_approvers import how_to_add_approvers
from drengine.app.status.brief import some_of
from drengine.app.status.ceremonies import RESTORE_BLOB, ceremonies_of
from drengine.app.status.next_commands import answering, bare_resume, next_commands
from drengine.app.status.view import RunView
from drengine.ceremony.documents.spoken import exchange_words
from drengine.model.kit_version import KIT_VERSION
from drengine.model.known import SignedEstate
from drengine.model.run import RunState, StepState
from drengine.model.run import StepStatus as S
from drengine.model.runbook import RunClass
from drengine.text import one_line

_RECOVER: Final = "drengine recover   # continues until the estate is protected. For this run only:"


def needs(view: RunView) -> list[tuple[str, ...]]:
    """Return a few lines for each thing that people have to do; equal ones appear once."""
    if view.root.status.is_over or view.rolls_back or view.root.handed_to or view.is_taken_over:
        return []
    found = [_need(view, state, step) for state, step in _waiting(view)]
    found += _other_ceremonies(view)
    if found and view.exchange_folder:
        found.append(
            (
                "  If they can't use the kit, send them request.json from this folder. Save their",
                "  answers there, and also the restore blob of an offline ceremony:",
                f"    {view.exchange_folder}",
                "  They run: drengine approve FILE, or drengine ceremony --file FILE",
            )
        )
    return list(dict.fromkeys(found))


def operator_commands(view: RunView, started_by: str = "") -> list[str]:
    """Return the next commands without those that the kit makes needless.

    Parameters:
        started_by: the `recover` command that drove the run, which takes the place of `resume`.
    """
    by_kit = {
        text
        for state, step in (_waiting(view) if view.exchange_folder else ())
        if step.status is S.AWAITING_APPROVAL or is_ceremony(view, state, step)
        for text in answering(view, state.run, step)
    }
    found = [text for text in next_commands(view) if text not in by_kit]
    resume = bare_resume(view)
    if started_by:
        return [text.replace(resume, started_by) for text in found]
    is_of_recover = view.plan is not None and "ways" in view.plan.summary
    if is_of_recover and resume in found and view.root.run_class is RunClass.INCIDENT:
        found.insert(found.index(resume), _RECOVER)
    return found


def _waiting(view: RunView) -> Iterator[tuple[RunState, StepState]]:
    for run, name in list(view.requests):
        state = view.states[run]
        if view.asks(run, name) and any(answering(view, run, state.steps[name])):
            yield state, state.steps[name]


def _need(view: RunView, state: RunState, step: StepState) -> tuple[str, ...]:
    title = one_line(view.title(state, step.id))
    if step.status is S.AWAITING_APPROVAL:
        how = ["  They run: drengine approve"] if view.exchange_folder else []
        how += _if_too_few_approvers(view, state, step)
        return (f"⏸ Waiting for {_approvers(view, state, step)}: {title}", *how)
    if not is_ceremony(view, state, step):
        return (f"⏸ Waiting for a person: {one_line(step.ask) or title}",)
    so_far = f" ({step.progress})" if step.progress else ""
    lines = [f"⏸ Waiting for the custodians{so_far}: {title}", *_ceremony_command(view)]
    if view.exchange_folder and (exchange := step.expects.get("exchange")):
        lines += _words(str(exchange))
    return tuple(lines)


def _approvers(view: RunView, state: RunState, step: StepState) -> str:
    """Return a gate's roles, and the names of those whose approval would count."""
    request: Any = view.requests[state.run, step.id]
    roles, required = request.get("roles", ()), request.get("approvals", 1)
    have = step.gate.approvers if step.gate else ()
    names = eligible_approvers(view, state, roles, have)
    who = (" or ".join(roles) or "an approver") + (f" ({some_of(names)})" if names else "")
    if step.gate and step.gate.takes_any_role:
        anyone = eligible_approvers(view, state, (), have)
        if have:
            return one_line(f"a second person, in any role ({some_of(anyone) or 'no one is left'})")
        return one_line(f"{who} and a second person, in any role")
    return one_line(who + (f", {len(have)} of {required} approvals" if required > 1 else ""))


def _if_too_few_approvers(view: RunView, state: RunState, step: StepState) -> list[str]:
    """Return how a run that follows its kit gets more approvers, if a gate needs that."""
    if KIT_VERSION not in state.first_record or step.gate is None or not view.approvers:
        return []
    request: Any = view.requests[state.run, step.id]
    roles = () if step.gate.takes_any_role else step.gate.roles
    missing = request.get("approvals", 1) - len(step.gate.approvers)
    missing_in_role = missing - 1 if step.gate.takes_any_role else missing
    if len(eligible_approvers(view, state, step.gate.roles, step.gate.approvers)) < missing_in_role:
        roles = step.gate.roles
    elif len(eligible_approvers(view, state, roles, step.gate.approvers)) >= missing:
        return []
    owners = [person["name"] for person in view.approvers if "owner" in person["roles"]]
    address = SignedEstate.of_plan(view.plan.summary).address if view.plan else ""
    remedy = how_to_add_approvers(roles[:1], owners, address)
    return ["  Too few people can approve this gate.", *(f"  {line}" for line in remedy)]


def eligible_approvers(
    view: RunView, state: RunState, roles: Sequence[str], approved: Iterable[str]
) -> list[str]:
    """Return the names of those whose approval would count, besides the actors who approved."""
    have = {actor.rpartition(":")[2] for actor in approved}
    starters = {one.rpartition(":")[2] for one in view.starters}
    return [
        person["name"]
        for person in view.approvers
        if (not roles or {*roles} & {*person["roles"]})
        and person["name"] not in have
        and not _is_removed(person)
        and starters.isdisjoint((person["name"], *person.get("accounts", ())))
        and (not person.get("simulated") or (view.lab and state.run_class is RunClass.DRILL))
    ]


def _is_removed(person: Mapping[str, Any]) -> bool:
    """Return whether owners have taken away a person's roles, and ended all their keys."""
    keys = person.get("keys", ())
    return not person["roles"] and bool(keys) and all("not_after" in key for key in keys)


def _ceremony_command(view: RunView) -> list[str]:
    return ["  They and the combiner run: drengine ceremony"] if view.exchange_folder else []


def is_ceremony(view: RunView, state: RunState, step: StepState) -> bool:
    """Whether a step asks custodians for a restore blob."""
    is_real = state.run_class is not RunClass.TABLETOP
    return is_real and view.requests[state.run, step.id].get("kind") == RESTORE_BLOB


def _other_ceremonies(view: RunView) -> Iterator[tuple[str, ...]]:
    how = _ceremony_command(view)
    for one in ceremonies_of(view.plan, view) if view.plan else ():
        if not (one.rejected or (one.run in view.states and view.asks(one.run, one.step))):
            yield ("⏸ Custodians are needed soon: call them now.", *how)
        elif one.rejected and how:
            text = "⏸ To replace the rejected blob, call the custodians before you continue."
            yield (text, *how, *_words(one.exchange))


def _words(exchange: str) -> list[str]:
    return ["  Read these words aloud to the combiner:", f"    {exchange_words(exchange)}"]
