"""Which run `@latest` is where a home has more than one."""

import json

import pytest

from drengine.cli.runs.arguments import note_run

OLD, NEW = "r-aaaaaaaaaaaa", "r-bbbbbbbbbbbb"
CANCEL = ("cancel", "@latest", "--reason", "over")
APPROVE = ("approve", "@latest", "declare", "--as", "ada", "--yes")


@pytest.fixture
def two(story):
    """Two runs of two plans that both wait at their first gate; the second is the newest."""
    return story(OLD, ago_ms=90_000).asks(), story(NEW).asks()


@pytest.fixture
def other_terminal(home):
    """Have every note so far come from another terminal."""

    def move():
        file = home / "terminals.json"
        notes = json.loads(file.read_text())
        file.write_text(json.dumps({f"elsewhere/{name}": note for name, note in notes.items()}))

    return move


def test_after_a_refused_run_an_approval_reaches_no_other_plan(story, command, tmp_path):
    old = story().asks()
    plan = tmp_path / "my plan.json"
    plan.write_text("{}")
    assert command("run", plan, "--approvers", "trust").code == 3
    ended = command(*APPROVE)
    assert ended.code == 3
    assert f"Next: drengine run '{plan}' --approvers trust   #" in ended.err
    assert f"drengine approve {old.run} declare --as ada --yes" in ended.err
    assert old.signals() == []


def test_a_run_with_a_mistyped_option_counts_as_refused(story, command):
    old = story().asks()
    assert command("run", "plan.json", "--aprovers", "trust").code == 2
    assert command(*APPROVE).code == 3
    assert old.signals() == []


def test_a_run_refused_in_one_terminal_leaves_latest_in_doubt_in_another(
    story, command, other_terminal
):
    old = story().asks()
    command("run", "absent.json")
    other_terminal()
    assert command(*APPROVE).code == 3
    assert old.signals() == []


def test_latest_is_refused_where_this_terminal_works_on_an_older_open_run(two, command, home):
    note_run(home, OLD, ["resume", OLD])
    ended = command(*CANCEL)
    assert ended.code == 3
    assert f"Next: drengine cancel {OLD} --reason over   # or with {NEW}" in ended.err
    assert [told.signals() for told in two] == [[], []]


def test_the_newest_run_is_named_before_something_is_done_to_it(two, command):
    ended = command(*APPROVE)
    assert ended.code == 0
    assert f"@latest is {NEW}, A recovery" in ended.err
    assert [len(told.signals()) for told in two] == [0, 1]


def test_a_run_that_has_ended_leaves_no_doubt_about_latest(two, command, home):
    note_run(home, OLD, ["resume", OLD])
    assert command("cancel", OLD, "--reason", "over").code == 0
    assert command(*APPROVE).code == 0
    assert [signal.kind for signal in two[1].signals()] == ["approve"]
