"""Lines of a run for pipes and logs: every event, and now and then a sign of life."""

import re
from dataclasses import replace

import pytest

from drengine.cli.progress import Lines
from drengine.cli.screen import fold_rows
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import RunStatus
from drengine.runs.history.planned_steps import poll_limits
from drengine.runs.status.board import BoardRow, board
from drengine.runs.status.next_commands import next_commands
from drengine.runs.status.view import RunFollower, read_run

pytestmark = pytest.mark.expensive

STEP = {"step": "create-hsm"}
BEGUN = (
    (R.STEP_BEGUN, {**STEP, "attempt": 1}),
    (R.PROBE_ABSENT, STEP),
    (R.GUARDS_HELD, STEP),
    (R.INTENT, {**STEP, "action": "hsm.create"}),
    (R.ANSWER_OPERATION, {**STEP, "operation": {"kind": "arm", "url": "https://x"}}),
)
POLLED = (R.OPERATION_POLLED, {**STEP, "detail": "InProgress", "not_before": 0, "polls": 1})


def lines_of(recorded, capsys):
    show = Lines(until_ms=poll_limits(read_run(recorded.store, recorded.run).plan))
    for state, record in RunFollower(recorded.store, recorded.run).advance():
        show.listen(state, record)
    return capsys.readouterr().out.splitlines()


def test_what_takes_long_gives_a_sign_of_life_every_five_minutes(story, capsys):
    recorded = story().tell(*BEGUN)
    for _ in range(72):  # every ten seconds for twelve minutes
        recorded.now_ms += 10_000
        recorded.tell(POLLED)
    alive = [line for line in lines_of(recorded, capsys) if "still running" in line]
    assert len(alive) == 2
    assert "create-hsm: still running after 5 min: InProgress" in alive[0]
    assert "create-hsm: still running after 10 min: InProgress" in alive[1]


def test_a_poll_that_failed_is_said_at_once_with_how_long_it_is_asked_again(story, capsys):
    run = story().tell(*BEGUN, POLLED)
    silent = {
        **POLLED[1],
        "why": "got 503",
        "detail": "got 503",
        "unread_until": run.now_ms + 600_000,
    }
    run.tell((R.OPERATION_POLLED, silent), (R.OPERATION_POLLED, silent))
    (line,) = [line for line in lines_of(run, capsys) if "503" in line]
    assert re.search(r"create-hsm: retrying for (9m5.s|10 min) at most, state not known", line)
    view = read_run(run.store, run.run)
    view.owner = "a process"
    until_ms = silent["unread_until"]
    (row,) = [each for each in board(view, until_ms - 120_000) if each.step == "create-hsm"]
    assert (row.word, row.note) == ("not known", "retrying for 2 min at most: got 503")


def test_what_is_not_yet_as_it_must_be_is_named(story, capsys):
    recorded = story().tell(*BEGUN, (R.OPERATION_SUCCEEDED, STEP))
    recorded.now_ms += 6 * 60_000
    findings = [
        {"rule": "D1", "severity": "ok", "message": "orders is Online", "advice": ""},
        {"rule": "D1", "severity": "block", "message": "hr is Inaccessible", "advice": ""},
    ]
    recorded.tell((R.VERIFY_MISSED, {**STEP, "findings": findings, "not_before": 0}))
    last = lines_of(recorded, capsys)[-1]
    assert last.endswith("create-hsm: still checking after 6 min: hr is Inaccessible")


def test_a_step_of_several_sends_says_that_the_next_follows(story, capsys):
    recorded = story().tell(*BEGUN, (R.OPERATION_SUCCEEDED, STEP), (R.PART_DONE, STEP))
    assert lines_of(recorded, capsys)[-1].endswith("create-hsm: partly done; continuing")


def test_a_child_that_was_paused_by_its_own_name_is_continued_by_it(story):
    recorded = story()
    view = read_run(recorded.store, recorded.run)
    child = f"{recorded.run}/repoint/mi-1"
    view.states[child] = replace(view.root, run=child, paused=True)
    assert next_commands(view)[0].text == f"drengine continue {child}"
    view.states[child] = replace(view.states[child], status=RunStatus.CANCELLED)
    assert f"drengine continue {child}" not in map(str, next_commands(view))


def row(symbol, name):
    return BoardRow(0, name, symbol, "", "", "", "")


ROWS = [
    *(row("✓", f"done-{number}") for number in range(5)),
    row("●", "running"),
    row("○", "skipped"),
    row("⏸", "waiting"),
    *(row("·", f"later-{number}") for number in range(4)),
]


def test_a_board_that_fits_is_shown_whole():
    assert fold_rows(ROWS, 12) == ROWS


def test_what_is_done_shares_a_line_where_there_is_no_room_and_then_what_is_to_come():
    names = [line.name for line in fold_rows(ROWS, 11)]
    assert names == ["(6 done)", "running", "waiting", *(f"later-{n}" for n in range(4))]
    names = [line.name for line in fold_rows(ROWS, 5)]
    assert names == ["(6 done)", "running", "waiting", "(4 to come)"]


def test_what_is_under_way_or_waits_keeps_its_line_on_the_smallest_screen():
    assert [line.name for line in fold_rows(ROWS, 1)][1:3] == ["running", "waiting"]
    alone = [row("✗", "failed"), row("✓", "done"), row("·", "later")]
    assert fold_rows(alone, 1) == alone


LOST = (*BEGUN[:4], (R.ANSWER_LOST, {**STEP, "why": "reset"}))


def busy(why):
    return (R.PROBE_BUSY, {**STEP, "why": why, "not_before": 0})


def test_looks_that_fail_are_told_with_their_reason_and_until_when_they_go_on(story, capsys):
    recorded = story().plans().tell(*LOST)
    for minute in range(60):
        for _ in range(4):
            recorded.now_ms += 15_000
            recorded.tell(busy(f"403 AuthorizationFailed, request {minute:08x}"))
    lines = [line for line in lines_of(recorded, capsys) if "not known yet" in line]
    assert 10 <= len(lines) <= 13, "the first, then one in five minutes"
    assert "create-hsm: not known yet after 15s: 403 AuthorizationFailed" in lines[0]
    assert re.search(r"; checking again, for 1h\d\dm at most$", lines[0])


def test_a_wait_for_a_late_effect_shows_its_own_length_and_not_the_time_limit(story, capsys):
    recorded = story().plans().tell(*LOST)
    kind, body = busy("not there")
    recorded.tell((kind, {**body, "settles_at": recorded.now_ms + 190_000}))
    line = lines_of(recorded, capsys)[-1]
    assert re.search(r" \+00:\d\d:\d\d .* not there; waiting about 3m\d\ds, ", line)


def test_a_look_that_fails_for_another_reason_is_told_at_once(story, capsys):
    recorded = story().tell(*LOST)
    for why in ("403 forbidden", "403 forbidden", "the firewall refused", "403 forbidden"):
        recorded.now_ms += 15_000
        recorded.tell(busy(why))
    lines = [line for line in lines_of(recorded, capsys) if "not known yet" in line]
    assert [line.partition("yet after ")[2] for line in lines] == [
        "15s: 403 forbidden; checking again",
        "45s: the firewall refused; checking again",
        "1 min: 403 forbidden; checking again",
    ]


def test_a_second_send_says_why_there_is_one(story, capsys):
    recorded = story().tell(*LOST)
    recorded.now_ms += 90_000
    absent = (R.PROBE_ABSENT, {**STEP, "why": "none"})
    recorded.tell(absent, absent, (R.DOUBT_CLEARED, {**STEP, "looks": 2, "why": "absent, twice"}))
    expected = "create-hsm: not there: polled 2 times over 1m30s for its result; it is checked"
    assert lines_of(recorded, capsys)[-1].endswith(f"{expected} and sent again")


DONE = (*BEGUN, (R.OPERATION_SUCCEEDED, STEP), (R.STEP_SUCCEEDED, STEP))
KEPT = {"step": "restore", "why": "an instance has one of its keys linked"}
ROLLBACK = (
    (R.RUN_ROLLBACK, {"reason": "wrong region"}),
    (R.UNDO_KEPT, KEPT),
    (R.UNDO_INTENT, {**STEP, "action": "hsm.create"}),
    (R.UNDO_ANSWERED, {**STEP, "operation": None}),
    (R.UNDO_POLLED, {**STEP, "why": "it is still there"}),
    (R.UNDO_DONE, {**STEP, "findings": []}),
    (R.RUN_ROLLED_BACK, {"why": "rolled back"}),
)


def test_a_rollback_tells_what_it_undoes_and_what_stays(story, capsys):
    recorded = story().tell(*DONE, *ROLLBACK[:5])
    recorded.now_ms += 6 * 60_000
    recorded.tell(*ROLLBACK[4:])
    lines = [line.partition(" ↶ ")[2] or line for line in lines_of(recorded, capsys)]
    at = next(n for n, line in enumerate(lines) if "to be rolled back" in line)
    assert lines[at] == "run: to be rolled back: wrong region"
    assert lines[at + 1].endswith("⚠ restore: stays: an instance has one of its keys linked")
    assert lines[at + 2] == "create-hsm: undoing"
    assert lines[at + 3] == "create-hsm: undo requested; checking the result"
    assert lines[at + 4] == "create-hsm: not undone yet; checking: it is still there"
    assert lines[at + 5].endswith("✓ create-hsm: undone and verified")
    assert lines[at + 6] == "run: rolled back: undone: create-hsm; stays: restore"


def test_status_shows_what_a_rollback_has_undone_and_what_stays(story, command):
    story().tell(*DONE, *ROLLBACK)
    shown = command("status").out
    (line,) = [text for text in shown.splitlines() if " create-hsm " in text]
    assert line.split()[:3] == ["↶", "create-hsm", "undone"]
    assert "↶ rolled back: undone: create-hsm; stays: restore" in shown
    assert "⚠ restore stays: an instance has one of its keys linked" in shown
    document = command("status", "-o", "json").document
    steps = {each["step"]: each["undo"] for each in document["runs"][0]["steps"]}
    assert (steps["create-hsm"], steps["restore"], steps["late"]) == ("undone", "kept", None)
    assert [each["step"] for each in document["stays"]] == ["restore"]


def test_a_refused_undo_is_told_in_full(story, command):
    error = {"message": "409 a lock is on it", "hint": "remove the lock", "code": "DR-A001"}
    story().tell(*DONE, ROLLBACK[0], (R.UNDO_REFUSED, {**STEP, "error": error}))
    shown = command("status").out
    assert "✗ create-hsm: undo refused" in shown
    assert "    409 a lock is on it" in shown
    assert "    → remove the lock" in shown


def test_a_step_that_waits_for_people_is_not_told_as_a_failure(story, capsys):
    error = {"exit_code": 5, "message": "run the scripts on SQL02"}
    recorded = story().tell(BEGUN[0], (R.STEP_FAILED, {**STEP, "error": error}))
    last = lines_of(recorded, capsys)[-1]
    assert last.endswith("⏸ create-hsm: waits: run the scripts on SQL02")


def test_a_step_that_succeeds_with_a_warning_says_it(story, capsys):
    findings = [{"rule": "K06", "severity": "warn", "message": "a key is not in the backup"}]
    present = (R.PROBE_PRESENT, {**STEP, "outputs": {}})
    done = story().tell(BEGUN[0], present, (R.STEP_SUCCEEDED, {**STEP, "findings": findings}))
    assert lines_of(done, capsys)[-1].endswith("create-hsm: done; ⚠ a key is not in the backup")


def test_an_error_and_its_advice_are_two_sentences(story, capsys):
    error = {"message": "there is no group 'contoso-rd'", "hint": "Plan with one that exists"}
    recorded = story().tell(BEGUN[0], (R.STEP_FAILED, {**STEP, "error": error}))
    last = lines_of(recorded, capsys)[-1]
    assert last.endswith("there is no group 'contoso-rd'. Plan with one that exists")


def test_what_is_tried_again_until_it_passes_is_told_once_and_then_now_and_then(story, capsys):
    error = {
        "message": "reading the HSM: connection refused",
        "hint": "Remove the cause, then: drengine resume r-0123456789ab",
        "patience_ms": 15 * 60_000,
    }
    recorded = story()
    for attempt in range(60):  # every ten seconds for ten minutes
        recorded.tell((R.STEP_BEGUN, {**STEP, "attempt": attempt + 1}))
        recorded.tell((R.STEP_FAILED, {**STEP, "error": error}))
        recorded.now_ms += 10_000
    lines = [line for line in lines_of(recorded, capsys) if "create-hsm" in line]
    assert len(lines) == 3, "that it began, the first failure, and one five minutes later"
    assert "create-hsm: cannot continue yet, retrying for 15 min at most: reading" in lines[1]
    assert "for 10 min at most" in lines[2]


def test_records_keep_their_order_after_the_clock_was_set_back(story):
    recorded = story().tell(*BEGUN)
    recorded.now_ms -= 600_000
    recorded.tell(POLLED, POLLED)
    order = [record.seq for _, record in RunFollower(recorded.store, recorded.run).advance()]
    assert order == list(range(len(BEGUN) + 3))


def test_each_command_that_a_step_waits_for_ends_its_own_line(story, capsys):
    error = {"exit_code": 5, "message": "it waits", "hint": "Ann: az one\nBen: az two"}
    error |= {"patience_ms": 60_000, "recheck_ms": 30_000}
    recorded = story().tell(BEGUN[0], (R.STEP_FAILED, {**STEP, "error": error}))
    ends = [line.rpartition(": ")[2] for line in lines_of(recorded, capsys)[-2:]]
    assert ends == ["az one", "az two"]


def test_each_command_of_a_failed_verification_ends_its_own_line(story, capsys):
    error = {"exit_code": 4, "code": "DR-S003", "message": "no", "hint": "A: az one\nB: az two"}
    told = story().tell(BEGUN[0], (R.STEP_FAILED, {**STEP, "error": error}))
    ends = [line.rpartition(": ")[2] for line in lines_of(told, capsys)[-2:]]
    assert ends == ["az one", "az two"]
