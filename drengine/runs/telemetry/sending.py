"""Send a run's traces and metrics if OpenTelemetry's variables name a collector.

Every run loads this module; the library is loaded only if there is a collector.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from drengine.engine.journal.store import JournalStore
from drengine.host.home import Home
from drengine.host.reporter import Reporter
from drengine.runs.status.view import RunView
from drengine.runs.telemetry.settings import NOT_SENT, endpoints, why_not_sent


@contextmanager
def sending_telemetry(
    home: Home,
    store: JournalStore,
    before: RunView,
    reporter: Reporter,
    ends_soon: Callable[[], bool] = bool,
) -> Iterator[Callable[..., None] | None]:
    """Send telemetry while the block runs; yield the listener for new records, or None.

    None is yielded if no collector is configured or, with a warning, if it can't be used.

    Parameters:
        before: the run as it was before this process wrote to it.
        ends_soon: returns whether the process was asked to stop, which shortens the final wait.
    """
    is_lab = home.lab is not None
    sender = None
    if line := why_not_sent(os.environ, lab=is_lab):
        reporter.warning(line)
    elif signals := endpoints(os.environ):
        try:
            from drengine.runs.telemetry.export import TelemetrySender  # noqa: PLC0415 - loads the library

            sender = TelemetrySender(store, before, signals, reporter.warning, lab=is_lab)
        except Exception as error:  # noqa: BLE001 - whatever fails here, the recovery continues
            # The error's message is left out, because it may quote a variable with a secret.
            reporter.warning(
                f"{NOT_SENT}: {type(error).__name__} in OpenTelemetry. Check the variables OTEL_*."
            )
    try:
        yield sender.follow if sender else None
    finally:
        if sender is not None:
            sender.close(soon=ends_soon())


def send_missing_spans(home: Home, store: JournalStore, ended: RunView, reporter: Reporter) -> None:
    """Send those spans of an ended run that no collector has accepted yet."""
    with sending_telemetry(home, store, ended, reporter) as follow:
        if follow is not None:
            follow()
