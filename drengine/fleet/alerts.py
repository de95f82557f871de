"""Queue the fleet's own notifications; their keys make each one unique among all workers."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from drengine.app.notify.addresses import read_addresses, stored_addresses
from drengine.app.notify.outbox import drop_events, queue_event
from drengine.app.notify.send import Address
from drengine.app.runs.holds import ADVICE
from drengine.errors import DrError
from drengine.fleet.board import open_campaigns, open_holds
from drengine.fleet.database import FleetDatabase
from drengine.journal.store import JournalStore
from drengine.model.ids import RunId
from drengine.shell import command


def queue_alerts(
    fleet: FleetDatabase,
    store: JournalStore,
    now_ms: int,
    warn: Callable[[str], None],
    *,
    is_lab: bool = False,
) -> None:
    """Queue a notification for each stuck run, each hold and each halted campaign.

    Each has a key that is the same on all workers, so that it is sent only once. Queued
    notifications whose cause is gone are dropped.
    """
    campaigns = fleet.campaigns.all()
    causes: set[tuple[str, str]] = set()

    def find_addresses(name: str) -> Sequence[Address]:
        try:
            if name not in campaigns:
                return stored_addresses(store, RunId(name))
            file = campaigns[name].campaign.notify
            return read_addresses(Path(file)) if file else ()
        except DrError as error:  # another worker may have the file
            warn(f"No one can be notified about {name}: {error.message}")
            return ()

    def queue(name: str, event: str, occurrence: object, title: str, *lines: str) -> None:
        causes.add((event, name))
        addresses = find_addresses(name)
        if not addresses:
            return
        run = RunId("" if name in campaigns else name)
        key = f"{event}/{name}/{occurrence}"
        if is_lab:
            title = f"LAB: {title}"
        queue_event(store, addresses, event, key, title, lines, run=run, subject=name)

    for run, since, problem in fleet.stuck():
        title = f"No worker can continue run {run}"
        queue(run, "fleet.stuck", since, title, problem, "Next: drengine fleet status")
    for name, hold in open_holds(fleet, now_ms).items():
        title = f"{hold.kind.capitalize()} {name} is held until a person releases it"
        next_step = command("drengine fleet release {} --reason TEXT", name)
        queue(name, "fleet.held", hold.since_ms, title, f"Cause: {hold.why}.", ADVICE, next_step)
    for progress in open_campaigns(fleet, now_ms):
        name = progress["campaign"]
        if progress["state"] != "held back" or name not in campaigns:
            continue
        started = campaigns[name]
        occurrence = f"{started.campaign.number_at(now_ms)}/{len(started.history)}"
        title = f"Campaign {name} has halted"
        next_step = f"Next: {command('drengine fleet campaign report {}', name)}"
        queue(name, "campaign.halted", occurrence, title, f"Cause: {progress['why']}.", next_step)
    drop_events(store, ("fleet.stuck", "fleet.held", "campaign.halted"), causes)
