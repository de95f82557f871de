"""An incident has one list of tasks, which includes those of its cancelled attempts."""

import pytest
from support import recovery_stories
from support.recovery_journals import INCIDENT, RECOVERY, RecoveryJournals

from drengine.common.canonical_json import sha256_hex
from drengine.engine.journal.sqlite import SqliteStore
from drengine.engine.state.records import RecordType
from drengine.engine.state.tasks import ManualTask, store_tasks
from drengine.estate.consumers.listeners import WORKING_GROUPS, LostListener, listener_outputs
from drengine.host.home import Home
from drengine.recover.incident.index import open_index
from drengine.recover.incident.summary import all_tasks, summarize
from drengine.runs.status.view import read_run

LOSS = {"incident_at": INCIDENT, "source_hsm": "lost"}
ADDRESS = ManualTask("address-1", "network team", "remove the operator's address")


@pytest.fixture
def estate(tmp_path):
    with SqliteStore(tmp_path / "home") as store:
        yield RecoveryJournals(store)


def cancel_attempt(estate, task, **outputs):
    story = estate.begin(RECOVERY, target_hsm="first", **LOSS)
    story.reads("work", outputs=store_tasks([task], "first") | outputs)
    story.say(RecordType.RUN_CANCELLED, reason="another option is quicker")
    return story


def recover(estate, *tasks):
    story = estate.begin(RECOVERY, target_hsm="new", **LOSS)
    story.reads("keys", evidence=recovery_stories.KEYS)
    return estate.finish(story.reads("work", outputs=store_tasks(tasks, "new")))


def open_ids(estate, story):
    return [task.id for task in read_run(estate.store, story.run).open_tasks]


def test_a_cancelled_attempts_task_is_open_everywhere_under_its_own_id(estate):
    attempt = cancel_attempt(estate, ADDRESS)
    recovery = recover(estate)
    follow_up = estate.follow_up(recovery, hsm="new")
    expected = ["MT-" + sha256_hex(f"{attempt.run}\naddress-1".encode())[:6]]
    assert [open_ids(estate, story) for story in (attempt, recovery, follow_up)] == [expected] * 3
    with open_index(Home(estate.store.home)) as index:
        assert [task.id for task in summarize(index, *index.incidents).tasks] == expected
        assert [task.id for task in all_tasks(index)] == expected


def test_a_task_that_three_attempts_list_is_open_once(estate):
    cancel_attempt(estate, ADDRESS)
    cancel_attempt(estate, ADDRESS)
    recovery = recover(estate, ADDRESS)
    view = read_run(estate.store, recovery.run)
    assert len(view.checklist) == 3
    assert [task.runs for task in view.open_tasks] == [(recovery.run,)]


def test_the_follow_up_ends_a_cancelled_attempts_task_about_a_consumer(estate):
    task = ManualTask("switch-1", "", "files has no key", kinds=("consumers",), without_key="files")
    attempt = cancel_attempt(estate, task)
    recovery = recover(estate)
    assert len(open_ids(estate, recovery)) == 1
    estate.follow_up(recovery, hsm="new", compared=["consumers"])
    assert open_ids(estate, recovery) == open_ids(estate, attempt) == []


def test_a_cancelled_attempts_listener_is_lost_only_until_its_group_works(estate):
    lost = LostListener.of_group("fog", "mi-a", "mi-a.zone.database.windows.net", is_serving=True)
    cancel_attempt(estate, lost.manual_task, **listener_outputs([lost]))
    recovery = recover(estate)
    assert read_run(estate.store, recovery.run).lost_listeners == [lost]
    estate.follow_up(recovery, hsm="new", **{WORKING_GROUPS: ["fog"]})
    assert read_run(estate.store, recovery.run).lost_listeners == []


def test_a_listener_that_the_way_back_has_lost_stays_in_the_repair_that_follows(estate):
    lost = LostListener.of_group("fog", "mi-a", "mi-a.zone.database.windows.net", is_serving=True)
    attempt = cancel_attempt(estate, ADDRESS)
    actions = {"switch": "consumer.repoint", "work": "people.work"}
    way_back = estate.begin(actions, source_hsm="first", target_hsm="lost").does("switch")
    outputs = store_tasks([lost.manual_task], "lost") | listener_outputs([lost])
    estate.finish(way_back.reads("work", outputs=outputs))
    repair = estate.begin(RECOVERY, target_hsm="lost", **LOSS)
    estate.finish(repair.reads("keys", evidence=recovery_stories.KEYS).reads("work"))

    for story in (attempt, repair):
        assert read_run(estate.store, story.run).lost_listeners == [lost]
