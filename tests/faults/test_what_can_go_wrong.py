"""What the runbooks' pages say can go wrong ends well, or stops with the advice that helps."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any

import pytest
from campaigns.faults.host import Host, host_in, wait_for
from campaigns.faults.rehearsal import COPY, left_in
from campaigns.faults.stranger import Stranger

from drengine.engine.journal.sqlite import SqliteStore
from drengine.evidence.bundle.folder import write_evidence
from drengine.evidence.bundle.verify_folder import verify_folder
from drengine.lab import commands

pytestmark = [pytest.mark.faults, pytest.mark.slow, pytest.mark.timeout(180)]

FINISHED, STOPPED, REFUSED, TO_DO, ROLLED_BACK = 0, 4, 8, 10, 11
Begin = Callable[..., AbstractContextManager[Host]]


@pytest.fixture
def begin(living, launcher, tmp_path) -> Begin:
    """Return a function that gives the host of a runbook; its lab has settings and a fault."""

    @contextmanager
    def begun(runbook: str, settings: dict[str, Any] | None = None, **fault: Any) -> Iterator[Host]:
        with host_in(living(runbook), launcher, tmp_path / "host", **settings or {}) as host:
            if fault:
                commands.add_fault(host.lab, **fault)
            yield host
            with SqliteStore(host.home) as store:
                evidence = write_evidence(store, host.run, tmp_path / "evidence")
            assert verify_folder(evidence).problems == ()

    return begun


def words(host: Host) -> str:
    """Return what the last command printed, without its line breaks."""
    return " ".join(host.log().split())


def test_a_deleted_copy_with_tags_that_are_not_the_runs_is_purged_by_a_person(begin):
    hidden = {"path": ".*/deletedManagedHSMs.*", "old": '"drengine-', "new": '"other-'}
    with begin("mhsm-rehearsal", kind="replace-text", method="GET", count=0, **hidden) as host:
        assert host.finish() == STOPPED
        assert f"az keyvault purge --hsm-name {COPY} --location northeurope" in words(host)
        assert "hsm.purge" not in host.effects()
        Stranger(host).purges()
        assert host.finish() == FINISHED
        assert left_in(host.lab) == []


def test_a_copy_with_purge_protection_gets_no_key_and_is_left_to_azure(begin):
    forced = {"kind": "replace-text", "method": "GET", "count": 0}
    living = {"path": f".*/managedHSMs/{COPY}", "old": '"enablePurgeProtection":false'}
    deleted = {"path": ".*/deletedManagedHSMs.*", "old": '"purgeProtectionEnabled":false'}
    with begin("mhsm-rehearsal") as host:
        for listed in (living, deleted):
            new = listed["old"].replace("false", "true")
            commands.add_fault(host.lab, **forced, **listed, new=new)
        assert host.finish() == STOPPED
        assert f"az keyvault delete --hsm-name {COPY}" in words(host)
        assert "hsm.domain.upload" not in host.effects()
        Stranger(host).deletes()
        assert host.finish() == STOPPED
        assert "only Azure can purge it" in words(host)
        commands.set_clock(host.lab, advance_seconds=8 * 86_400)
        assert host.finish() == ROLLED_BACK
        assert left_in(host.lab) == []


def test_backups_that_the_operator_may_not_delete_are_left_with_the_command(begin):
    refused = {"host": ".*blob.*", "status": 403, "code": "AuthorizationPermissionMismatch"}
    with begin("mhsm-rehearsal", kind="status", method="DELETE", count=0, **refused) as host:
        assert host.finish() == FINISHED
        assert "az storage blob delete-batch" in words(host)
        assert all(f"/mhsm-{COPY}-" in one for one in left_in(host.lab)), "backups, and no HSM"


def test_a_practice_whose_restore_fails_leaves_neither_hsm(begin):
    failure = {"path": "restore", "message": "A key is damaged."}
    with begin("mhsm-practice", kind="job-failed", **failure) as host:
        assert host.finish() == ROLLED_BACK
        assert "A key is damaged" in words(host)
        assert left_in(host.lab) == []


def test_a_practice_from_another_address_than_planned_ends_and_names_it(begin):
    with begin("mhsm-practice", {"client_address": "198.51.100.9"}) as host:
        assert host.finish() == ROLLED_BACK
        assert "198.51.100.9" in words(host)
        assert left_in(host.lab) == []


def test_a_locked_hsm_of_a_practice_is_removed_once_it_is_unlocked(begin):
    locked = {"path": ".*/managedHSMs/[^/]+", "status": 409, "code": "ScopeLocked"}
    with begin("mhsm-practice", kind="status", method="DELETE", count=0, **locked) as host:
        assert host.finish() == STOPPED
        assert "ScopeLocked" in words(host)
        commands.clear_faults(host.lab)
        assert host.finish() == ROLLED_BACK
        assert left_in(host.lab) == []


def test_readiness_names_what_keeps_an_instance_from_its_key(begin):
    with begin("mhsm-backup-readiness") as host:
        commands.disaster(host.lab, "key-disabled", "sqlmi-tde")
        commands.disaster(host.lab, "access-revoked")
        commands.advance_clock(host.lab, 900)
        wait_for(lambda: "sql.database.inaccessible" in host.effects())
        assert host.finish() == FINISHED
        assert host.do("ready") == TO_DO
        assert "az keyvault key set-attributes --hsm-name contoso--hsm -n sqlmi-tde" in words(host)
        assert "sqlmi-c is without its key: the identity has no role on /keys" in words(host)
        assert "az keyvault role assignment create --hsm-name contoso--hsm" in words(host)


def test_readiness_of_an_hsm_that_was_deleted_names_the_way_back(begin):
    with begin("mhsm-backup-readiness") as host:
        commands.disaster(host.lab, "hsm-deleted")
        assert host.finish() == REFUSED
        assert host.do("ready") == TO_DO
        assert "drengine plan mhsm-recover-deleted --class incident" in words(host)


def test_readiness_backs_up_once_where_the_answer_is_lost(begin):
    with begin("mhsm-backup-readiness", kind="reset-after", method="POST", path="/backup") as host:
        assert host.finish() == FINISHED
        assert host.effects().count("hsm.backup") == 1


def test_a_practice_reports_refused_trial_updates_and_removes_hsms_that_lose_their_tags(begin):
    settings = {"activation_lag": 240, "deleted_hsm_tags": "dropped"}
    refused = {"path": ".*/managedHSMs/[^/]+", "status": 400, "code": "NoSuchUpdate"}
    # Tags are refused twice: alone, and then with the HSM's other members.
    with begin(
        "mhsm-practice", settings, kind="status", method="PATCH", count=3, **refused
    ) as host:
        assert host.finish() == 0
        assert "the trial update (firewall) of contoso--hsm-practice2 failed" in words(host)
        assert "the trial update (public-access)" not in words(host).partition("Operator:")[2]
        assert left_in(host.lab) == []
