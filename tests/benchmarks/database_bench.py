"""What durable recording in PostgreSQL costs: `python tests/benchmarks/database_bench.py`.

An append of the store (session, token, end of the chain, hash of the last line) is compared with
the least that a fenced journal does: one `INSERT` of a line that is ready, only while a lease has
the right token. Both are one statement and one commit, on one server, in turn.
"""

import statistics
import tempfile
from pathlib import Path

import psycopg
from journal_bench import APPENDS, RUN, Appends, Inserts, batch
from reporting import Figure, show
from support.postgres_server import NoPostgres, running

from drengine.engine.journal.postgres import PostgresStore
from drengine.engine.state.records import Draft

BATCHES = 60
WARMING = 500


class Fenced(Inserts):
    """Bare durable inserts, while a lease holds."""

    def __init__(self, url: str, line: bytes) -> None:
        self.line, self.seq = line, 0
        self.db = psycopg.connect(url, autocommit=True)  # type: ignore[assignment]
        self.db.execute("CREATE TABLE bare_lease (run int PRIMARY KEY, token int)")
        self.db.execute("INSERT INTO bare_lease VALUES (1, 1)")
        self.db.execute("CREATE TABLE bare (seq int PRIMARY KEY, line bytea)")

    def write(self, draft: Draft) -> None:
        del draft
        self.seq += 1
        self.db.execute(
            "INSERT INTO bare SELECT %s, %s FROM bare_lease WHERE run = 1 AND token = 1 FOR UPDATE",
            (self.seq, self.line),
        )


def measure() -> list[Figure]:
    """Return the figures; none where there is no PostgreSQL."""
    try:
        with running("/tmp") as server, tempfile.TemporaryDirectory() as home:
            return _appends(server.url, Path(home))
    except NoPostgres as why:
        print(f"  PostgreSQL is left out: {why}")
        return []


def _appends(url: str, home: Path) -> list[Figure]:
    with PostgresStore(url, home) as store:
        ours = Appends(store)
        theirs = Fenced(url, list(store.lines(RUN))[-1])
        writers = [theirs, ours]
        for writer in writers:
            batch(writer, WARMING)
        seconds: dict[object, list[float]] = {writer: [] for writer in writers}
        for turn in range(BATCHES):
            for writer in writers[turn % 2 :] + writers[: turn % 2]:
                seconds[writer].append(batch(writer, APPENDS))
        theirs.db.close()
    pairs = zip(seconds[theirs], seconds[ours], strict=True)
    ratio = statistics.median(its / mine for its, mine in pairs)
    return [
        Figure(
            "fenced inserts into PostgreSQL", APPENDS / statistics.median(seconds[theirs]), "/s"
        ),
        Figure("durable appends to PostgreSQL", APPENDS / statistics.median(seconds[ours]), "/s"),
        Figure("appends over fenced inserts", ratio, at_least=0.7),
    ]


if __name__ == "__main__":
    show("Database", measure())
