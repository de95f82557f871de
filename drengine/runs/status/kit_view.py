"""Add a run's kit to its view, so that screens show the short commands."""

from drengine.common.unexpected import tolerate_unreadable
from drengine.engine.journal.store import JournalStore
from drengine.kit.run_link import exchange_folder, kit_link, sends_calls
from drengine.runs.status.view import RunView


def with_kit(store: JournalStore, view: RunView) -> RunView:
    """Set `view.exchange_folder` if the run sends its requests through a kit; return the view.

    That folder has the files for offline transfer. If the run's link to its kit can't be read, the
    view is unchanged.
    """
    with tolerate_unreadable():
        if not sends_calls(store.home, view.root_run) or not view.approvers:
            return view
        link = kit_link(store, view.root_run)
        if link and link.address:
            view.exchange_folder = str(exchange_folder(store.home, view.root_run))
    return view
