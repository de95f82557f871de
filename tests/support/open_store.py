"""Open the store that a text names, in any process: a folder, or `URL#SCHEMA`."""

import tempfile
from pathlib import Path

from drengine.engine.journal.sqlite import SqliteStore
from drengine.engine.journal.store import JournalStore


def store_at(place: str) -> JournalStore:
    """Return the store of a home, or of a schema in PostgreSQL."""
    if not place.startswith("postgresql:"):
        return SqliteStore(Path(place))
    from drengine.engine.journal.postgres import PostgresStore

    url, _, schema = place.partition("#")
    return PostgresStore(url, Path(tempfile.gettempdir()) / "drengine-no-home", schema)
