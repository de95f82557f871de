"""A copy of an HSM's keys stands in red until it is purged, and no word leaves it behind."""

import re
from dataclasses import replace
from unittest.mock import Mock

import click
import pytest

from drengine.common.clock import SystemClock
from drengine.common.errors import JournalError
from drengine.driver.cancel import cancel
from drengine.engine.core.fold import fold
from drengine.engine.state.records import RecordType as R
from drengine.runs.status.view import read_run
from drengine.runs.status.wait_lines import operator_commands

RUN = "r-0123456789ab"
STEPS = ("create-hsm", "restore", "delete-copy", "purge-copy")
CLEAN_UP = {"delete-copy": "hsm.delete_copy", "purge-copy": "hsm.purge_copy"}
HOUR_MS = 3_600_000


def of(step, *records):
    return [(kind, {"step": step, **(body[0] if body else {})}) for kind, *body in records]


def done(step):
    sent = ((R.STEP_BEGUN, {"attempt": 1}), (R.PROBE_ABSENT,), (R.GUARDS_HELD,), (R.INTENT,))
    return of(step, *sent, (R.ANSWER_DONE,), (R.STEP_SUCCEEDED,))


@pytest.fixture
def rehearsal(story):
    """A rehearsal that made its copy two and a half hours ago, and was left."""
    begun = story(steps=STEPS, clean_up=CLEAN_UP, ago_ms=5 * HOUR_MS // 2)
    return begun.plans("mhsm-rehearsal").tell(*done("create-hsm"))


@pytest.mark.usefixtures("rehearsal")
def test_status_shows_the_copy_with_its_age_its_cost_and_what_removes_it(command):
    shown = click.unstyle(command("status").out)
    assert "contoso-hsm2 may hold a copy of every key: 2h30m old, about 10 USD so far" in shown
    assert f"To remove it: drengine cancel {RUN} --reason TEXT && drengine resume {RUN}" in shown
    assert "may hold a copy" in click.unstyle(command("status", "--all").out)
    copy = command("status", "-o", "json").document["copy"]
    assert (copy["hsm"], copy["cost_usd"]) == ("contoso-hsm2", 9.6)


def test_nothing_is_said_of_a_copy_that_is_purged_or_was_never_made(command, rehearsal, story):
    rehearsal.tell(*done("restore"), *done("delete-copy"), *done("purge-copy"))
    assert "may hold a copy" not in command("status").out
    story("r-00000000000b", steps=STEPS, clean_up=CLEAN_UP).plans("mhsm-rehearsal")
    assert command("status", "r-00000000000b", "-o", "json").document["copy"] is None


def test_a_cancel_takes_the_copy_away_first(command, rehearsal):
    ended = command("cancel", RUN, "--reason", "enough")
    assert ended.code == 0
    assert "It cleans up before it ends" in ended.out
    assert f"drengine resume {RUN}" in ended.out
    assert [signal.kind for signal in rehearsal.signals()] == ["cancel"]


def test_after_a_cancel_no_gate_is_offered_any_more(command, rehearsal):
    rehearsal.asks("restore")
    assert "drengine approve" in command("status").out
    command("cancel", RUN, "--reason", "enough")
    (next_,) = command("status", "-o", "json").document["next"]
    assert next_.startswith(f"drengine resume {RUN}")


@pytest.mark.parametrize(
    ("has_failed", "expected"),
    [(True, ["drengine recover --new", f"drengine resume {RUN}"]), (False, ["drengine recover"])],
)
def test_recover_leads_past_a_clean_up_that_has_failed(story, has_failed, expected):
    journal = story(steps=STEPS, clean_up=CLEAN_UP).plans()
    journal.tell(*done("create-hsm"), (R.RUN_ROLLBACK, {"reason": "second thoughts"}))
    if has_failed:
        failure = (R.STEP_FAILED, {"error": {"message": "502 ProviderError"}})
        journal.tell(*of("delete-copy", (R.STEP_BEGUN, {"attempt": 1}), failure))
    view = read_run(journal.store, journal.run)
    view.plan = replace(view.plan, summary={"ways": []})
    commands = operator_commands(view, ["drengine", "recover"])
    assert [advised.text for advised in commands] == expected


def test_a_run_that_must_clean_up_is_not_ended_without_it(rehearsal):
    with pytest.raises(JournalError, match="it has to clean up first"):
        cancel(
            rehearsal.store,
            rehearsal.run,
            "me",
            "operator:me",
            "enough",
            SystemClock(),
            approvers=None,
        )
    assert not fold(rehearsal.store.read(rehearsal.run)).status.is_over


def test_a_child_that_must_clean_up_is_rolled_back_with_its_root(monkeypatch):
    state = Mock(must_clean_up=True, handed_to="")
    monkeypatch.setattr("drengine.driver.cancel.read_state", lambda *_: state)
    with pytest.raises(JournalError) as refused:
        cancel(Mock(), f"{RUN}/rebuild", "me", "operator:me", "", SystemClock(), approvers=None)
    assert refused.value.hint.startswith(f"drengine rollback {RUN} --reason TEXT")


@pytest.mark.parametrize("step", CLEAN_UP)
def test_what_cleans_up_is_neither_left_out_nor_believed(command, rehearsal, step, tmp_path):
    (tmp_path / "picture").write_text("gone")
    left_out = command("skip", RUN, step, "--reason", "later")
    believed = command("mark-done", RUN, step, "--evidence", tmp_path / "picture")
    for refused in (left_out, believed):
        assert refused.code == 8
        assert "can't be skipped or marked as done" in refused.err
    assert rehearsal.signals() == []


def test_of_a_practice_the_hsm_is_shown_that_is_left(command, story):
    steps = ("create-source", "purge-source", "create-hsm", "purge-copy")
    clean_up = {"purge-source": "practice.purge", "purge-copy": "hsm.purge_copy"}
    begun = story(steps=steps, clean_up=clean_up, ago_ms=5 * HOUR_MS).plans("mhsm-practice")
    begun.tell(*done("create-source"))
    shown = click.unstyle(command("status").out)
    assert "may hold keys to practise with" in shown
    assert "contoso-hsm2 may" not in shown
    begun.now_ms += 3 * HOUR_MS
    begun.tell(*done("purge-source"))
    assert "may hold keys" not in command("status").out
    begun.now_ms += HOUR_MS
    begun.tell(*done("create-hsm"))
    shown = click.unstyle(command("status").out)
    assert re.search(r"contoso-hsm2 may hold keys to practise with: 1h(\d\dm)? old", shown)


def test_after_a_kill_it_is_said_that_resume_cleans_up(command, rehearsal):
    rehearsal.tell((R.RUN_OPENED, {}))
    (next_,) = command("status", "-o", "json").document["next"]
    assert next_.endswith("# its process ended in the middle: this cleans up, and ends the run")


def test_a_clean_up_that_stopped_says_what_is_gone(command, rehearsal):
    rehearsal.tell((R.RUN_ROLLBACK, {"reason": "enough"}), *done("delete-copy"))
    assert "done: delete-copy" in command("status").out


def test_a_cancelled_run_gives_no_advice_to_resume_it(command, story):
    failed = {"message": "no container", "hint": f"Remove the cause, then: drengine resume {RUN}"}
    begun = (R.STEP_BEGUN, {"attempt": 1})
    journal = story().plans().tell(*of("declare", begun, (R.STEP_FAILED, {"error": failed})))
    advice = f"→ {failed['hint']}"
    shown = command("status").out
    assert advice in shown
    assert f"a new plan, and drengine cancel {RUN} --reason TEXT" in shown
    journal.tell((R.RUN_CANCELLED, {"reason": "wrong container"}))
    ended = command("status").out
    assert "no container" in ended
    assert advice not in ended
