"""A planned failover reserves its group, gives way to an incident, and knows about an open one."""

from types import SimpleNamespace

import pytest
from replay.promised.program import ROOT
from replay.promised.story import SOURCE, WAITING, Story, open_story
from support.lab_speed import fast_once_resumed

from drengine.common.ids import RunId
from drengine.engine.journal.sqlite import SqliteStore
from drengine.host.home import Home
from drengine.host.reporter import SILENT
from drengine.recover.incident.make_room import offer_to_cancel_planned_work
from drengine.runs.drive.create import read_plan_file
from drengine.runs.status.view import read_run

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

LOCKED, REFUSED = 7, 8
ESTATE = """\
purge_protection: true
keys: [{name: tde}]
standalone: [{name: mi-c, location: westeurope, databases: [hr], key: own, vault: kv-own}]
vaults: [{name: kv-own, location: westeurope, keys: [{name: own}]}]
groups:
  - name: fog
    primary: {name: mi-a, location: westeurope, databases: [sales], key: tde}
    secondary_name: mi-b
    secondary_location: northeurope
"""


@pytest.fixture
def story(tmp_path):
    (tmp_path / "estate.yaml").write_text(ESTATE)
    with open_story(ROOT, tmp_path, "--speed", 1, "--estate", tmp_path / "estate.yaml") as opened:
        yield opened


def start_failover(story: Story, run_class: str, code: int) -> dict:
    inputs = ("--input", "failover_groups=fog", "--out", "failover.json")
    (story.folder / "failover.json").unlink(missing_ok=True)
    story.operator.json("plan", "sqlmi-planned-failover", "--class", run_class, *inputs)
    return story.operator.json("run", "failover.json", "--no-copy", code=code)


def plan_repair(story: Story, consumer: str, *store: str) -> str:
    story.operator.json("lab", "disaster", "access-revoked", "--target", consumer)
    story.operator.json("lab", "clock", "--advance", 660)
    story.operator.json("recover", *store, "--input", "soak=0s", "--out", f"{consumer}.json")
    return f"{consumer}.json"


def view_of(story: Story, run: str):
    with SqliteStore(story.home) as store:
        return read_run(store, RunId(run))


def test_a_test_reserves_its_group_until_an_incident_needs_it(story):
    say = story.operator
    # An incident of another consumer doesn't concern the group.
    say.json("run", plan_repair(story, "mi-c", "--vault", "kv-own"), "--no-copy", code=WAITING)
    test = start_failover(story, "drill", WAITING)["run"]
    assert test in start_failover(story, "drill", LOCKED)["message"]

    plan = plan_repair(story, "mi-b", "--hsm", SOURCE)
    incident = say.json("run", plan, "--no-copy", code=WAITING)["run"]
    assert [signal.kind for signal in view_of(story, test).inbox] == ["pause"]
    assert incident in say.json("resume", test, code=REFUSED)["message"]

    officer = ("--as", "ines", "--role", "security-officer", "--yes", "--valid", "7d")
    say.json("approve", incident, "approve-access", *officer)
    with fast_once_resumed(story.folder / "lab", story.home, incident, 150):
        say.result("resume", incident)
    assert say.json("status", incident)["status"] == "finished"

    # No follow-up run has ended, so the incident is still open.
    assert incident in start_failover(story, "drill", REFUSED)["message"]
    move = start_failover(story, "incident", WAITING)["run"]
    findings = view_of(story, move).requests[move, "approve-failover"]["findings"]
    (warning,) = (finding for finding in findings if finding["rule"] == "open-incident")
    assert [name for name in (incident, "mi-a", "mi-b") if name not in warning["message"]] == []
    assert story.count_effects(["sql.group.failover"]) == {"sql.group.failover": 0}


def test_recover_cancels_the_test_only_if_the_operator_agrees(story, monkeypatch):
    test = start_failover(story, "drill", WAITING)["run"]
    plan = read_plan_file(story.folder / plan_repair(story, "mi-b", "--hsm", SOURCE))
    monkeypatch.setenv("DRENGINE_HOME", str(story.home))
    statuses = []
    for answer in (False, True):
        operator = SimpleNamespace(agrees=lambda _, answer=answer, **__: answer)
        offer_to_cancel_planned_work(Home.from_environment(), operator, plan, SILENT)
        statuses.append(str(view_of(story, test).root.status))
    assert statuses == ["waiting", "cancelled"]
