"""The server that tests of the PostgreSQL store use."""

import psycopg


def test_a_server_that_crashes_keeps_what_was_committed(postgres):
    with psycopg.connect(postgres.url, autocommit=True) as db:
        db.execute("CREATE TABLE kept (n int)")
        db.execute("INSERT INTO kept VALUES (1)")
    postgres.stop()
    postgres.start()
    with psycopg.connect(postgres.url) as db:
        assert db.execute("SELECT n FROM kept").fetchall() == [(1,)]
