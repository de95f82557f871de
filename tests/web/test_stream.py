"""A page shows one moment of a recovery and its follow-up run, although it reads them in turn."""

import re

import pytest
from support.recovery_journals import FOLLOW_UP, RecoveryJournals

from drengine.engine.journal.sqlite import SqliteStore
from drengine.engine.state.tasks import ManualTask, store_tasks
from drengine.host.home import Home
from drengine.runs.status.view import RunFollower
from drengine.web import stream

pytestmark = pytest.mark.expensive

LAST_TASK = ManualTask("alerts", "HSM administrator", "change the alerts")


@pytest.fixture
def estate(home):
    with SqliteStore(home) as store:
        yield RecoveryJournals(store)


def test_a_follow_up_run_that_ends_between_two_reads_is_shown_with_its_last_task(
    estate, monkeypatch
):
    recovery = estate.recover("network team: restrict the firewall")
    follow_up = estate.begin(FOLLOW_UP, recovery=recovery.run).reads("prove")
    open_run = stream._OpenRun(Home.from_environment(), estate.store, recovery.run)

    def end_and_follow(*arguments):
        estate.finish(follow_up.reads("work", outputs=store_tasks([LAST_TASK], "new")))
        return RunFollower(*arguments)

    monkeypatch.setattr(stream, "RunFollower", end_and_follow)
    open_run.advance()

    parts = open_run.render().parts
    tasks = [html for name, html in parts.items() if name.startswith("work:")]
    assert [LAST_TASK.text in html for html in tasks] == [False, True]
    assert re.search(r"Open manual tasks: (\d+)", parts["now"])[1] == "2"
