"""A command reads a large run many times, and must not keep each of its views."""

import gc
import weakref

from unit.recover.incident.incident_home import incident_home

from drengine.runs.status.view import read_run

__all__ = ["incident_home"]  # a fixture


def test_the_view_of_a_recovery_is_freed_without_a_garbage_collection(incident_home):
    run = incident_home.estate.recover().run
    gc.disable()
    try:
        member = weakref.ref(read_run(incident_home.store, run).skipped)
        assert member() is None
    finally:
        gc.enable()
