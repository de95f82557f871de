"""The phase ids of the shipped runbooks are a public interface."""

from itertools import groupby

import pytest

from drengine.host.runbooks.library import Library, catalogue

PHASES = {
    "consumers-repoint": "approve switch verify",
    "custodian-rekey": "approve security-domain verify",
    "key-retirement": "prepare switch disable verify delete",
    "keyvault-pair-clone": "approve create switch verify",
    "keyvault-pair-rotate": "approve create switch verify",
    "keyvault-repair": "declare restore switch verify",
    "mhsm-backup-readiness": "backup verify",
    "mhsm-failback": "create security-domain restore switch fail-over consumers verify",
    "mhsm-full-recovery": "declare create security-domain restore switch verify",
    "mhsm-practice": "approve prepare create security-domain restore switch verify clean-up",
    "mhsm-protect-again": "reseed settings redundancy protect verify",
    "mhsm-recover-deleted": "declare restore switch verify",
    "mhsm-region-extend": "approve create verify",
    "mhsm-region-failover": "declare restore fail-over verify",
    "mhsm-rehearsal": "approve create security-domain restore verify clean-up",
    "mhsm-rollback-restore": "declare restore switch verify",
    "mhsm-standby-build": "approve create security-domain restore protect link",
    "mhsm-standby-catch-up": "backup restore verify",
    "mhsm-standby-takeover": "declare switch verify",
    "sqlmi-geo-restore": "prepare restore verify",
    "sqlmi-lost-primary": "declare fail-over verify",
    "sqlmi-planned-failover": "approve fail-over fail-back",
    "sqlmi-repoint": "approve switch verify",
    "sqlserver-ekm-repoint": "approve switch verify",
    "tde-inaccessible-triage": "declare restore switch verify",
}


@pytest.mark.parametrize("name", PHASES)
def test_a_runbook_keeps_its_phases_and_each_is_one_block_of_steps(name):
    runbook = Library(catalogue()).load_shipped(name)
    begun = [phase for phase, _ in groupby(step.phase for step in runbook.steps)]
    assert begun == list(runbook.phases) == PHASES[name].split()
