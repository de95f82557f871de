"""Daily checks and refreshes stay out of the way of incidents."""

from dataclasses import replace

import pytest

from drengine.cli.runs import arguments
from drengine.common.errors import InputError
from drengine.host.runbooks.library import Library, catalogue, shipped_runbook_names
from drengine.protect.check import estate_status
from drengine.runbook.types.runbook import RunClass
from drengine.runs.plans.routine import check_class

INCIDENT, CHECK = "r-aaaaaaaaaaaa", "r-bbbbbbbbbbbb"


@pytest.fixture
def night(story, home, monkeypatch):
    """Start an incident in the terminal `operator`, and then a check."""

    def enter(terminal):
        monkeypatch.setattr(arguments, "_terminal_id", lambda: terminal)

    def start(run_class, *, by="cron", then="operator", ends=True):
        enter("operator")
        store = story(INCIDENT, run_class="incident", ago_ms=90_000).asks().store
        arguments.note_run(home, INCIDENT, ["run"])
        enter(by)
        if run_class != "refused":
            story(CHECK, run_class=run_class, actions={"late": "readiness.check"})
        arguments.note_run(home, CHECK, ["run"], is_scheduled=True)
        if ends and store.exists(CHECK):
            store.set_status(lease := store.acquire(CHECK, "test"), "finished", None)
            store.release(lease)
        enter(then)
        return store

    return start


@pytest.mark.parametrize("run_class", ["routine", "drill", "incident", "refused"])
@pytest.mark.parametrize(
    ("by", "then"), [("cron", "operator"), ("cron", "new"), ("operator", "operator")]
)
def test_the_operator_sees_and_resumes_the_incident_after_a_check(
    night, command, run_class, by, then
):
    store = night(run_class, by=by, then=then)
    assert INCIDENT in command("status").out
    assert arguments.latest_to_act_on(store, resumes=True).run == INCIDENT


@pytest.mark.parametrize("resumes", [True, False])
def test_a_script_keeps_its_own_check_as_latest(night, command, resumes):
    store = night("drill", then="cron")
    assert arguments.latest_to_act_on(store, resumes=resumes).run == CHECK
    shown = command("status", "-o", "json").document
    assert (shown["run"], shown["other_open_incidents"]) == (CHECK, [INCIDENT])


@pytest.mark.parametrize("ends", [True, False])
def test_the_script_of_a_routine_run_cannot_cancel_the_incident(night, command, ends):
    store = night("routine", then="cron", ends=ends)
    assert command("cancel", "@latest", "--reason", "stuck").code == 3
    assert not store.peek_signals(INCIDENT)


@pytest.mark.parametrize("then", ["cron", "its next step"])
def test_the_script_of_a_refused_check_cannot_cancel_the_incident(night, command, then):
    night("refused", then=then)
    assert command("cancel", "@latest", "--reason", "stuck").code == 3


def test_an_open_routine_run_does_not_concern_another_terminal(night):
    assert arguments.latest_to_act_on(night("routine", then="new", ends=False)).run == INCIDENT


def test_routine_runs_are_counted_and_listed_only_on_request(night, command):
    night("routine")
    for flag, run in (("--all", INCIDENT), ("--routine", CHECK)):
        listed = command("status", flag, "-o", "json").document
        assert [row["run"] for row in listed["runs"]] == [run]
        assert listed["routine"] == {"count": 1, "open": []}


def test_a_home_with_only_routine_runs_names_the_newest(story, command):
    story(CHECK, run_class="routine")
    assert CHECK in command("status").out
    assert command("status", "-o", "json").document["newest_routine"]["run"] == CHECK
    assert command("cancel", "@latest", "--reason", "x").code == 3


def test_an_overdue_check_is_shown_in_an_empty_home(command, monkeypatch):
    def late(_, kit):
        return estate_status.EstateStatus(overdue_checks=[f"late: {kit.config}"])

    monkeypatch.setattr(estate_status, "estate_status", late)
    assert "late: a" in command("status", "--config", "a").out
    assert command("status", "--config", "a", "-o", "json").document["overdue_checks"] == [
        "late: a"
    ]


def test_a_broken_configuration_does_not_hide_the_incident(night, command, tmp_path):
    night("routine")
    (config := tmp_path / "broken.yaml").write_text("[")
    ended = command("status", "--config", config, "-o", "json")
    assert (ended.code, ended.document["run"]) == (0, INCIDENT)


def test_only_checks_and_refreshes_can_be_routine_whatever_their_names():
    load = Library(catalogue()).by_name
    check, refresh = load("mhsm-backup-readiness"), load("mhsm-standby-refresh")
    for runbook in (check, refresh):
        check_class(RunClass.ROUTINE, replace(runbook, name="ours"), load)
    child = replace(check.steps[0], id="more", action="", runbook="mhsm-full-recovery")
    others = [
        load(name) for name in shipped_runbook_names() if name not in (check.name, refresh.name)
    ]
    for runbook in (*others, replace(check, steps=(*check.steps, child))):
        with pytest.raises(InputError):
            check_class(RunClass.ROUTINE, runbook, load)


def test_recover_does_not_offer_the_class(command):
    assert command("recover", "--class", "routine").code == 2
