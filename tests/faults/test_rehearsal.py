"""A rehearsal that is killed leaves nothing behind, and deletes nothing that is not its own.

Here are some kills; `make rehearsals` plays one in each state that a run can leave.
"""

import pytest
from campaigns.faults.host import host_in
from campaigns.faults.moments import KILL
from campaigns.faults.rehearsal import COPY, attempt, done_to_the_source, left_in
from campaigns.faults.stranger import Stranger
from campaigns.faults.trial import Fault

ROLLED_BACK, WAITS = 11, 5


@pytest.fixture
def stage(living):
    return living("mhsm-rehearsal")


@pytest.mark.faults
@pytest.mark.slow
@pytest.mark.timeout(180)
@pytest.mark.parametrize(
    "moment", ["create-hsm/request:1", "restore/answer.operation:1", "purge-copy/request:1"]
)
def test_a_killed_rehearsal_leaves_nothing(stage, launcher, tmp_path, moment):
    fault = Fault((f"{KILL}{moment}",))
    ended, problems = attempt(stage, launcher, tmp_path / "trial", fault)
    assert problems == [], f"replay: make rehearsals FAULTS_ARGS=\"--only '{fault}'\""
    assert ended.kills == 1


@pytest.mark.faults
@pytest.mark.slow
@pytest.mark.timeout(180)
def test_a_killed_practice_leaves_neither_of_its_hsms(living, launcher, tmp_path):
    fault = Fault((f"{KILL}delete-source/request:1",))
    ended, problems = attempt(living("mhsm-practice"), launcher, tmp_path / "trial", fault)
    assert problems == [], (
        f"replay: make rehearsals FAULTS_ARGS=\"--runbook mhsm-practice --only '{fault}'\""
    )
    assert ended.kills == 1


@pytest.mark.faults
@pytest.mark.slow
@pytest.mark.timeout(180)
def test_an_hsm_with_the_copys_name_and_its_copied_tags_is_never_deleted(stage, launcher, tmp_path):
    with host_in(stage, launcher, tmp_path / "host") as host:
        while host.finish(silent_on="restore-blob") != WAITS or left_in(host.lab) != [COPY]:
            pass
        made = Stranger(host).replaces()
        assert made.tags["drengine-run"] == host.run
        assert host.do("cancel", host.run, "--reason", "enough") == 0
        assert host.do("resume", host.run) == ROLLED_BACK, host.log()
        assert left_in(host.lab) == [COPY]
        assert host.effects().count("hsm.delete") == 1, "the stranger's"


@pytest.mark.faults
@pytest.mark.slow
@pytest.mark.timeout(180)
def test_an_hsm_that_another_run_has_made_is_never_deleted(stage, launcher, tmp_path):
    with host_in(stage, launcher, tmp_path / "host") as host:
        Stranger(host).replaces({"drengine-run": "r-000000000000"})
        host.finish(silent_on="restore-blob")
        assert host.finish(silent_on="restore-blob") != 0
        host.do("cancel", host.run, "--reason", "it is another run's")
        assert left_in(host.lab) == [COPY]
        assert "hsm.delete" not in host.effects()


@pytest.mark.faults
@pytest.mark.slow
def test_what_the_campaign_looks_for_is_seen(stage, launcher, tmp_path):
    """A judge that finds nothing must be able to find something."""
    with host_in(stage, launcher, tmp_path / "host") as host:
        source = str(stage.status["source_hsm"]["name"])
        assert done_to_the_source(host.lab, source, 0)["wrapkey"] > 0, "the inventory's canaries"
        Stranger(host).replaces()
        assert left_in(host.lab) == [COPY]
