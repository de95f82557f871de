"""Each public estate is protected again after a loss, by the lab's own state.

These tests take minutes, so the file's name keeps them out of the suites: `make landing-zone` runs it.
"""

import json
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from campaigns.estates import judge
from campaigns.estates.protection import find_newest_backup_ms, read_protection
from campaigns.estates.teams import AZ, Teams
from campaigns.estates.truth import read_truth
from campaigns.public_estates.incident import FILES, STORAGE_ACCOUNT, Incident, Result
from drengine.lab import commands
from drengine.lab.hsm.network import OPEN_WITH_KEYS

CENTRAL = "central-hsm"
CANNOT_CHECK_NAMES = (CENTRAL, "landing-zones")
"""In the lab, the documented roles don't allow asking whether a name is free. `recover` then doesn't
offer the old name, and prints the input with which the operator can try it."""
TEAM_ROLES = (
    "Reader",
    "Disk Encryption Set Operator for Managed Disks",
    "SQL Server Contributor",
    "Storage Account Contributor",
)
NEW_NAME = "contoso--hsm-new"

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(params=FILES, ids=lambda file: file.stem)
def file(request: pytest.FixtureRequest) -> Path:
    return Path(request.param)


@pytest.fixture
def incident(file: Path, tmp_path: Path, tools: Callable[[str], None]) -> Iterator[Incident]:
    if file.stem == CENTRAL:
        tools(str(AZ))
    with ExitStack() as stack:
        yield Incident(file, tmp_path, stack)


def list_down(incident: Incident) -> list[str]:
    return sorted(user.name for user in read_truth(incident.home).users if user.is_down)


def let_teams_act(incident: Incident, recovery: Result) -> None:
    """Run the commands that the recovery has printed for the consumers that it may not change."""
    down = list_down(incident)
    tasks = [
        task for task in recovery["work_left"] if any(f"owner of {name}:" in task for name in down)
    ]
    if not tasks:
        return
    teams = Teams(
        incident.home,
        [subscription.name for subscription in incident.spec.subscriptions],
        TEAM_ROLES,
    )
    for task in tasks:
        _, separator, rest = task.partition(": az ")
        assert separator, task
        for command in re.split(r"(?:;| &&) (?=az )", f"az {rest}"):
            ended = teams.run(command)
            # The account asks for its old key, which only the old name has.
            is_refused_by_account = (
                STORAGE_ACCOUNT in command and "HttpResourceNotFound" in ended.stderr
            )
            assert ended.returncode == 0 or is_refused_by_account, f"{command}\n{ended.stderr}"


def protect_and_compare(
    incident: Incident, file: Path, recovery: Result, hsm: str, before: set[str]
) -> Result:
    """Protect the recovered HSM again, and check everything but its consumers."""
    truth = read_truth(incident.home)
    assert list(judge.false_recovery(recovery, truth)) == []
    assert list(judge.unnamed_users(recovery, truth, truth)) == []
    if file.stem == CENTRAL:
        let_teams_act(incident, recovery)
    result = incident.protect_again()
    assert before - read_protection(incident.home, hsm) == set()
    assert find_newest_backup_ms(incident.home, hsm) > incident.lost_ms
    assert OPEN_WITH_KEYS not in commands.effects(incident.home)
    return result


def test_after_a_purge_the_old_name_protects_everything(incident: Incident, file: Path) -> None:
    hsm = incident.spec.source_hsm
    before = read_protection(incident.home, hsm)
    incident.lose("hsm-purged", noticed_minutes=5)

    inputs = {"target_hsm": hsm} if file.stem in CANNOT_CHECK_NAMES else {}
    result = protect_and_compare(incident, file, incident.rebuild(**inputs), hsm, before)

    assert list_down(incident) == []
    assert result["protection"] == "protected"


def test_a_late_undelete_protects_everything(incident: Incident, file: Path) -> None:
    hsm = incident.spec.source_hsm
    before = read_protection(incident.home, hsm)
    # A database notices the loss within 10 minutes, and heals by itself for 30 more.
    incident.lose("hsm-deleted", noticed_minutes=45)

    result = protect_and_compare(incident, file, incident.undelete(), hsm, before)

    assert list_down(incident) == []
    assert result["protection"] == "protected"


def test_a_new_name_leaves_only_the_storage_account_without_its_key(
    incident: Incident, file: Path
) -> None:
    before = read_protection(incident.home, incident.spec.source_hsm)
    incident.lose("hsm-purged", noticed_minutes=5)

    recovery = incident.rebuild(target_hsm=NEW_NAME)
    result = protect_and_compare(incident, file, recovery, NEW_NAME, before)

    assert list_down(incident) == [STORAGE_ACCOUNT]
    (missing,) = result["protection"]
    assert STORAGE_ACCOUNT in json.dumps(missing)
