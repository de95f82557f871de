"""Show a run's waits at a terminal: who is needed now, and what they have to do."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from drengine.app.add_approvers import how_to_add_approvers
from drengine.app.status.ceremonies import ceremonies_of
from drengine.app.status.command_prefix import as_typed
from drengine.app.status.next_commands import next_commands, resume_command
from drengine.app.status.protection import Stage
from drengine.app.status.view import RunView
from drengine.app.status.waits import CEREMONY, Wait, waits_of
from drengine.ceremony.documents.spoken import exchange_words
from drengine.model.kit_version import KIT_VERSION
from drengine.model.known import SignedEstate
from drengine.model.run import TO_KIT
from drengine.model.runbook import RunClass
from drengine.shell import NextCommand, next_command


def needs(view: RunView) -> list[tuple[str, ...]]:
    """Return a few lines for each thing that people have to do; equal ones appear once."""
    if view.root.handed_to or view.is_taken_over:
        return []
    blocks = [_wait_lines(view, wait) for wait in waits_of(view) if wait.is_request]
    blocks += _other_ceremonies(view)
    if blocks and view.exchange_folder:
        # If the kit fails, the run itself prints the commands for carried files.
        how = (
            "  For anyone who can't use the kit, request.json is in this folder. Replies go there:"
        )
        blocks.append((how, f"    {view.exchange_folder}"))
    return list(dict.fromkeys(blocks))


def operator_commands(view: RunView, started_by: Sequence[str] = ()) -> list[NextCommand]:
    """Return the next commands without those that the kit makes needless.

    Parameters:
        started_by: the `recover` command that drove the run, which takes the place of `resume`.
    """
    waits = waits_of(view) if view.exchange_folder else ()
    by_kit = {
        step for wait in waits if wait.is_request and wait.kit_command for step in wait.commands
    }
    commands = [_through_recover(view, step) for step in next_commands(view) if step not in by_kit]
    if (resume := resume_command(view)) not in commands:
        return commands
    position = commands.index(resume)
    is_of_recover = view.plan is not None and "ways" in view.plan.summary
    if started_by:
        commands[position] = replace(resume, argv=tuple(started_by))
    elif is_of_recover and view.root.run_class is RunClass.INCIDENT:
        why = "continues until the estate is protected. For this run only:"
        commands.insert(position, next_command("drengine recover", why=why))
    return commands


def _through_recover(view: RunView, step: NextCommand) -> NextCommand:
    """Return `recover` in place of the plan of a follow-up run, in an incident with a kit."""
    protection, has_kit = view.protection, view.root.copies_to.startswith(TO_KIT)
    if not (protection and has_kit and view.root.run_class is RunClass.INCIDENT):
        return step
    is_due = protection.stage in (Stage.NOT_BEGUN, Stage.INCOMPLETE, Stage.UNKNOWN)
    if is_due and step.recorded == protection.command and not protection.lacks_only_signature:
        return next_command("drengine recover", why=step.why)
    return step


def who_types(command: NextCommand) -> str:
    """Return the line below a wait's headline that says what its people run."""
    return f"  {command.typed_by} run: {as_typed(command)}"


def _wait_lines(view: RunView, wait: Wait) -> tuple[str, ...]:
    lines = [f"⏸ {wait.headline}"]
    if view.exchange_folder and wait.kit_command:
        lines.append(who_types(wait.kit_command))
        if exchange := view.states[wait.run].steps[str(wait.step)].expects.get("exchange"):
            lines += _words(str(exchange))
    return (*lines, *_if_too_few_approvers(view, wait))


def _if_too_few_approvers(view: RunView, wait: Wait) -> list[str]:
    """Return how a run that follows its kit gets more approvers, if a gate needs that."""
    if KIT_VERSION not in view.root.first_record or not view.approvers:
        return []
    holders, missing_in_role = wait.people, wait.approvals_missing
    if wait.needs_second_person:
        holders, missing_in_role = wait.role_holders, missing_in_role - 1
    lacks_role = len(holders) < missing_in_role
    if not lacks_role and len(wait.people) >= wait.approvals_missing:
        return []
    owners = [person.name for person in view.approvers if "owner" in person.roles]
    address = SignedEstate.of_plan(view.plan.summary).address if view.plan else ""
    remedy = how_to_add_approvers(wait.roles[:1] if lacks_role else (), owners, address)
    return ["  Too few people can approve this gate.", *(f"  {line}" for line in remedy)]


def _other_ceremonies(view: RunView) -> Iterator[tuple[str, ...]]:
    how = [who_types(CEREMONY)] if view.exchange_folder else []
    # After a rejection, nobody should be called until the gate asks again.
    is_rejected = any(step.is_rejected for _, step in view.open_steps)
    for ceremony in ceremonies_of(view.plan, view) if view.plan else ():
        is_asked = ceremony.run in view.states and view.asks(ceremony.run, ceremony.step)
        if not (ceremony.rejected or is_asked or is_rejected):
            yield ("⏸ Custodians are needed soon: call them now.", *how)
        elif ceremony.rejected and how:
            text = "⏸ To replace the rejected blob, call the custodians before you continue."
            yield (text, *how, *_words(ceremony.exchange))


def _words(exchange: str) -> list[str]:
    return ["  Read these words aloud to the combiner:", f"    {exchange_words(exchange)}"]
