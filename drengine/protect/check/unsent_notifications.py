"""List or send the unsent notifications of a state directory."""

from drengine.host.home import Home
from drengine.host.reporter import Reporter
from drengine.kit.options import KitOptions
from drengine.protect.check.estate_status import estate_status
from drengine.runs.notify.outbox import make_due, send_due
from drengine.runs.status.undelivered import Unreached, unreached_notifications


def send_pending(home: Home, options: KitOptions, reporter: Reporter) -> int:
    """Send the queued notifications now, ignoring their backoff; return how many were delivered.

    If the daily check is overdue, a notification about that is queued first.
    """
    for line in estate_status(home, options, only_queues=True).overdue_checks:
        reporter.warning(f"⚠ {line}")
    if not home.has_runs():
        return 0
    with home.open() as store:
        make_due(store)
        return send_due(home, store, reporter)


def list_pending(home: Home) -> list[Unreached]:
    """Return the messages that have not been delivered."""
    if not home.has_runs():
        return []
    with home.open(only_reads=True) as store:
        return unreached_notifications(store, with_new=True)
