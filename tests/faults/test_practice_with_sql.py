"""A practice with a managed instance leaves it as it was, and says what it has shown."""

import json
import os
import signal
from contextlib import closing
from unittest.mock import Mock

import pytest
from campaigns.faults.host import host_in, planned
from campaigns.faults.moments import KILL
from campaigns.faults.rehearsal import (
    MADE,
    WITH_SQL,
    attempt,
    left_in,
    result_of,
    unnamed_leftovers,
)
from campaigns.faults.trial import Fault

from drengine.cli.runs.write_plan import next_command
from drengine.engine.core.fold import fold
from drengine.engine.journal.sqlite import SqliteStore
from drengine.engine.state.records import RecordType
from drengine.estate.recovery.unpurged_hsm import HOURLY_PRICE, unpurged_hsm_lines
from drengine.evidence.facts.collect import collect
from drengine.lab import commands
from drengine.lab.home import LabHome
from drengine.lab.sql import state as sql
from drengine.lab.store import Store
from drengine.runbook.planning.plan_file import read_plan
from drengine.runs.status.notices import kept_steps
from drengine.runs.status.view import read_run

pytestmark = [pytest.mark.faults, pytest.mark.slow, pytest.mark.timeout(240)]

FINISHED, STOPPED, MISSED, ROLLED_BACK = 0, 4, 10, 11
_, SOURCE, TARGET = MADE
CLEAN_UP = ("sql.database.delete", "sql.protector.set", "sql.key.unlink", "hsm.delete")
PLAYS_ALL = bool(os.environ.get("DRENGINE_PRACTICES"))
"""`make practices` plays every case of this file, and CI the first ones of each test."""


def sample(cases: list, size: int) -> list:
    return cases if PLAYS_ALL else cases[:size]


def reasons_of(host) -> dict[str, str]:
    return {row.id: row.reason for row in result_of(host.lab, host.stage).assumptions}


def with_inputs(stage, launcher, folder, **inputs):
    inputs |= {"instance": stage.status["instances"][0]["id"], "accept_purge_protection": True}
    return planned(stage, launcher, folder, "mhsm-practice", custodians=None, soak="1m", **inputs)


def changes_of(host) -> list[tuple[str, str]]:
    calls = [call for call in commands.log(host.lab) if call["effect"] in CLEAN_UP]
    return [(call["effect"], call["target"].rpartition("/")[2].split("_")[0]) for call in calls]


def test_the_database_heals_and_is_restored_under_the_new_key_and_the_instance_ends_as_it_was(
    living, launcher, tmp_path
):
    stage = with_inputs(living(WITH_SQL), launcher, tmp_path / "plan", tags={"owner": "dba"})
    assert "production" not in read_plan(stage.plan.read_bytes()).summary
    with host_in(stage, launcher, tmp_path / "host", policy_requires_tag="owner") as host:
        host.environment["DRENGINE_RECORD_ANSWERS"] = str(tmp_path / "answers")
        assert host.finish() == FINISHED, host.log()
        assert {"sql.database.inaccessible", "sql.reevaluate"} <= {*host.effects()}
        assert changes_of(host) == [
            ("sql.protector.set", SOURCE),
            ("hsm.delete", SOURCE),
            ("sql.protector.set", TARGET),
            ("sql.database.delete", f"drengine-practice-{host.run}-restored"),
            ("sql.database.delete", f"drengine-practice-{host.run}"),
            ("sql.protector.set", "ServiceManaged"),
            ("sql.key.unlink", TARGET),
            ("sql.key.unlink", SOURCE),
            ("hsm.delete", TARGET),
        ]
    assert unnamed_leftovers(host.lab, stage) == []
    assert "inside the auto-heal window" in reasons_of(host)["late-key"]
    assert "restored while the first HSM was deleted" in reasons_of(host)["old-database-backup"]
    with SqliteStore(host.home) as store:
        view = read_run(store, host.run)
        journals = {run: list(store.read(run)) for run in view.states}
    facts = collect(read_plan(stage.plan.read_bytes()), journals)
    assert facts.rto.from_ms == view.root.steps["lose-source"].intent_at_ms
    saved = (tmp_path / "answers" / f"practice-{host.run}.json").read_text()
    assert {row["outcome"] for row in json.loads(saved)["assumptions"]} == {"not reached"}
    assert json.loads(saved)["durations_ms"]["switch the protector"] > 0
    assert "contoso" not in saved
    assert f"drengine report {host.run}   # for an auditor" in host.log()
    files = [
        path for path in (*host.home.rglob("*"), *tmp_path.glob("answers/*")) if path.is_file()
    ]
    assert [path for path in files if b"PRIVATE KEY" in path.read_bytes()] == []


REFUTATIONS = [
    ("late-key", WITH_SQL, {"key_linked_after_loss": "refuse"}, ROLLED_BACK),
    ("full-undelete", "mhsm-practice", {"full_undelete": "refuse"}, MISSED),
    ("old-database-backup", WITH_SQL, {"backup_key_match": "uri"}, MISSED),
    ("trusted-service", WITH_SQL, {"sql_is_trusted_service": False}, ROLLED_BACK),
    ("early-purge-protection", WITH_SQL, {"protect_before_activation": "refuse"}, ROLLED_BACK),
    ("new-pre-restore-backup", WITH_SQL, {"backup_age_rule": "at-least-30-minutes"}, MISSED),
]


@pytest.mark.parametrize(("assumption", "runbook", "settings", "code"), sample(REFUTATIONS, 2))
@pytest.mark.long
def test_a_wrong_assumption_is_refuted_and_the_practice_cleans_up(
    living, launcher, tmp_path, assumption, runbook, settings, code
):
    stage = living(runbook)
    with host_in(stage, launcher, tmp_path / "host", **settings) as host:
        assert host.finish() == code, host.log()
    (refuted,) = (row for row in result_of(host.lab, stage).assumptions if row.outcome == "refuted")
    assert refuted.id == assumption
    assert host.log().partition("confirms none):")[2].split()[0].startswith("refuted")
    assert (f"Refuted: {refuted.statement}" in " ".join(host.log().split())) is (code == MISSED)
    assert refuted.consequence in " ".join(host.log().split())
    assert "drengine recover" not in " ".join(host.log().split())
    assert (unnamed_leftovers(host.lab, stage) if runbook == WITH_SQL else left_in(host.lab)) == []


@pytest.mark.long
def test_a_late_heal_tests_no_restore_and_a_refused_unlink_keeps_no_hsm(living, launcher, tmp_path):
    stage = with_inputs(living(WITH_SQL), launcher, tmp_path / "plan", after_window=True)
    refusal = {"method": "DELETE", "status": 409, "code": "AzureKeyVaultKeyInUse"}
    with host_in(stage, launcher, tmp_path / "host") as host:
        commands.add_fault(host.lab, kind="status", path=f".*/keys/{SOURCE}_.*", count=0, **refusal)
        assert host.finish() == FINISHED, host.log()
    assert "after the auto-heal window" in reasons_of(host)["late-key"]
    assert "history was lost" in reasons_of(host)["old-database-backup"]
    assert left_in(host.lab) == [f"deleted {SOURCE}", f"deleted {TARGET}"]
    assert [left.name for left in result_of(host.lab, stage).left] == ["sqlmi-c", SOURCE, TARGET]
    assert "az sql mi key delete" in host.log()
    assert "Run mhsm-protect-again" not in host.log()
    assert "tags" not in unnamed_leftovers(host.lab, stage)


def test_another_database_stops_the_clean_up_until_it_is_gone(living, launcher, tmp_path):
    stage = living(WITH_SQL)
    with (
        host_in(stage, launcher, tmp_path / "host", deleted_hsm_tags="dropped") as host,
        closing(Store(LabHome(host.lab).database, int)) as store,
    ):
        assert host.finish(point=f"{KILL}lose-source/request:1") == -signal.SIGKILL
        with store.transaction() as tx:
            ((key, own),) = tx.find(sql.DATABASES)
            other_key = f"{key.rpartition('/')[0]}/payroll"
            tx.put(sql.DATABASES, other_key, {**own, "name": "payroll"})
        before = changes_of(host)

        assert host.finish() == STOPPED, host.log()
        assert changes_of(host) == before
        assert (
            f"az keyvault recover --hsm-name {SOURCE} -l northeurope"
            in result_of(host.lab, stage).advice
        )
        left = {leftover.name: leftover for leftover in result_of(host.lab, stage).left}
        assert f"delete --hsm-name {SOURCE} " in left[SOURCE].commands[0]
        assert left.keys() == {"sqlmi-c", SOURCE, f"mhsm-{SOURCE}-*", f"practice-keys/{host.run}"}

        with store.transaction() as tx:
            tx.delete(sql.DATABASES, other_key)
        assert host.finish() == ROLLED_BACK, host.log()
    assert unnamed_leftovers(host.lab, stage) == []


@pytest.mark.parametrize(
    ("moment", "retained"),
    [
        ("create-database/request:1", []),
        ("switch-primary/request:1", [SOURCE, TARGET]),
        *sample([("restore-database/request:1", [SOURCE, TARGET])], 0),
    ],
)
def test_a_killed_practice_leaves_only_what_its_result_names(
    living, launcher, tmp_path, moment, retained
):
    stage = living(WITH_SQL)
    ended, problems = attempt(stage, launcher, tmp_path / "trial", Fault((f"{KILL}{moment}",)))
    assert (ended.kills, problems) == (1, [])
    assert [leftover.name for leftover in result_of(ended.home, stage).left] == retained
    with SqliteStore(ended.home / "drengine") as store:
        assert {run for run, _ in kept_steps(read_run(store, stage.run))} <= {stage.run}
        records = list(store.read(stage.run))
    resumed = [record.seq for record in records if record.type is RecordType.RUN_OPENED][-1]
    warning, _ = unpurged_hsm_lines(fold(records[:resumed]), 0)
    assert (TARGET in warning) is (TARGET in retained)


def test_a_plan_without_an_instance_names_the_cost_and_the_recording(living):
    file = living("mhsm-practice").plan
    plan = read_plan(file.read_bytes())
    assert plan.summary["gates"][0]["ask"].startswith(
        f"Each HSM costs about {HOURLY_PRICE:.2f} USD"
    )
    steps = [Mock(action="practice.create")]
    assert next_command(plan, file, {}, steps=steps).endswith(" --record-answers answers")
