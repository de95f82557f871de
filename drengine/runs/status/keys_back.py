"""Find when the keys were back in a run that may still be going on."""

from drengine.evidence.facts import times
from drengine.runs.status.view import RunView


def keys_back_at(view: RunView) -> int | None:
    """Return when the run's steps had restored key access; None before that, or if it has none.

    The run's last search can still find an instance without its key. So a result of a run that has
    ended must also check `RecoveryTimes.lacks_keys`.
    """
    return times.keys_back_at(view.states.values(), view.key_path, view.planned or {})
