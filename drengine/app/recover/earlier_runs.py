"""Warn of earlier runs for the lost HSM, and refuse to rebuild it twice by accident."""

from __future__ import annotations

from collections.abc import Iterator

from drengine.app.kit.kit import Kit
from drengine.app.kit.open_work import OpenWork
from drengine.app.recover.documents import Documents
from drengine.app.recover.fill import Proposal
from drengine.app.recover.ways import AzureState, Way, hsms_created_by
from drengine.app.store import LATEST
from drengine.errors import GuardError
from drengine.model.cloud import find_named
from drengine.model.findings import named
from drengine.model.follow_up import protect_command
from drengine.model.ids import RunId
from drengine.model.runbook import RunClass
from drengine.shell import command


def unfinished_runs(
    azure: AzureState, proposal: Proposal, documents: Documents, option: Way, run_class: RunClass
) -> Iterator[str]:
    """Yield a warning for each active run, and for each cancelled run whose HSM can be reused."""
    for run in (attempt.run for attempt in documents.attempts if not attempt.is_over):
        text = "A run for this HSM has not ended. Two at once get into each other's way: "
        yield text + command("drengine status {}", run)
    if option.rebuilds and not proposal.names_target:
        cancelled = (attempt for attempt in documents.attempts if attempt.is_cancelled)
        runs = [attempt.run for attempt in cancelled if attempt.run_class == run_class]
        for created_by, hsm in hsms_created_by(azure, runs).items():
            reuse_command = proposal.retry("--input", f"adopt={created_by}")
            yield (
                f"The cancelled run {created_by} left {hsm}. To use it and create no other:"
                f" {reuse_command}"
            )


def left_over_databases(azure: AzureState, hsm: str, run_class: RunClass) -> list[str]:
    """Return a warning if some inaccessible databases are not part of a new outage."""
    databases = azure.inaccessible.get(hsm.lower(), ())
    names = [database.name for database in databases if database.is_left_over]
    if not names:
        return []
    protect = protect_command(LATEST, run_class)
    warning = (
        f"Already inaccessible in the last inventory: {named(names)}. Restoring access to the key"
        f" doesn't heal secondary databases that a late recovery has left. Reseed those: {protect}"
    )
    return [warning]


def runs_elsewhere(kit: Kit, hsm: str) -> Iterator[str]:
    """Yield a warning for each recovery of an HSM that only the kit knows, open or finished."""
    work = OpenWork.read(kit)
    ended = (
        outcome for outcome in work.outcomes if hsm.lower() in outcome.hsms and not outcome.open_ms
    )
    in_kit = [*work.incidents(hsm), *ended]
    with kit.home.open() as store:
        elsewhere = [outcome for outcome in in_kit if not store.exists(RunId(outcome.run))]
    newest_ended = next((outcome for outcome in elsewhere if not outcome.open_ms), None)
    for outcome in elsewhere:
        if outcome.open_ms:
            import_command = command("drengine journal import {} --take-over REASON", outcome.run)
            yield (
                f"The recovery {outcome.run} is open on another machine. Don't start a second one."
                f" If that machine is lost: {import_command}"
            )
        elif outcome.is_recovery and outcome.hsms[-1] != hsm.lower() and outcome is newest_ended:
            yield f"The run {outcome.run} on another machine has recovered it as {outcome.hsms[-1]}"


def earlier_recoveries(
    azure: AzureState, proposal: Proposal, documents: Documents, run_class: RunClass
) -> Iterator[str]:
    """Yield a warning for each rebuild or takeover since the loss."""
    if proposal.lost.is_taken_over and proposal.lost.standby:  # perhaps on another host
        name = proposal.lost.standby.name
        yield f"Its standby {name} has taken over, or has begun to: what is switched has its key"
    for run, successor in _successors(proposal, documents, run_class):
        if find_named(azure.live, successor):
            yield (
                f"The run {run} has recovered it already, as {successor}. For what still"
                f" lacks its key, no other HSM is needed: {command('drengine status {}', run)}"
            )
        elif successor.lower() != proposal.lost.name.lower():
            yield (
                f"The run {run} has recovered it as {successor}, which wasn't found either. Its"
                " backups may have newer keys. To recover that HSM instead: "
                + command("drengine recover --hsm {}", successor)
            )


def refuse_second_rebuild(
    azure: AzureState, proposal: Proposal, documents: Documents, run_class: RunClass, option: Way
) -> None:
    """Refuse to create one more HSM, unless the user named the new HSM.

    Raises:
        GuardError: an earlier run rebuilt the HSM, and the new one still exists.
    """
    if proposal.names_target:
        return
    lost = proposal.lost.name
    for run, successor in _successors(proposal, documents, run_class):
        if successor.lower() != lost.lower() and find_named(azure.live, successor):
            raise GuardError(
                f"the run {run} has already recovered {lost} as {successor}, which still exists;"
                " nothing was changed",
                hint=command("To see what still lacks its key: drengine status {}", run)
                + f"\nTo create another HSM all the same: {proposal.retry_with(option)}",
            )


def _successors(
    proposal: Proposal, documents: Documents, run_class: RunClass
) -> Iterator[tuple[RunId, str]]:
    """Yield each finished run that started after the loss, with the HSM that it recovered to."""
    for attempt in documents.attempts:
        is_later = proposal.began_ms is None or attempt.created_ms > proposal.began_ms
        if attempt.recovered_as and attempt.run_class == run_class and is_later:
            yield attempt.run, attempt.recovered_as
