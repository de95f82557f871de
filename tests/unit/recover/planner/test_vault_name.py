"""`recover` doesn't take a Key Vault vault for a purged HSM."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from drengine.common.errors import InputError, NotAuthorized
from drengine.estate.azure_resources import Vault
from drengine.recover.planner.fill_inputs import PlanProposal
from drengine.recover.planner.find_documents import RecoveryDocuments
from drengine.recover.planner.options import AzureState, lost_hsm
from drengine.recover.planner.safeguards import refuse_mistyped_name
from drengine.runbook.types.plan import CloudIdentity

AZURE = AzureState(CloudIdentity("AzureCloud", "t", "s", "p"))
VAULT = Vault("/kv", "KV", "westeurope", "", "t", purge_protection=True)


def check_name(listing, **inputs):
    session = Mock(cloud=Mock(vaults=Mock(all=listing)))
    reader = Mock(read=lambda _, read: asyncio.run(read(session)), search=lambda: AZURE)
    proposal = PlanProposal(lost_hsm(AZURE, "kv"), inputs, subscription="s")
    refuse_mistyped_name(reader, AZURE, proposal, RecoveryDocuments("kv"))
    return proposal


@pytest.mark.parametrize("inputs", [{}, {"incident_at": "now"}])
def test_the_name_of_a_vault_is_refused(inputs):
    with pytest.raises(InputError, match="kv is a Key Vault vault"):
        check_name(AsyncMock(return_value=[VAULT]), **inputs)


def test_an_hsm_with_a_security_domain_can_share_its_name_with_a_vault():
    assert check_name(AsyncMock(return_value=[VAULT]), sd_file="sd.json").warnings == []


def test_without_the_list_of_vaults_the_name_may_still_be_that_of_one():
    proposal = check_name(AsyncMock(side_effect=NotAuthorized("listing the vaults: denied")))
    assert "listing the vaults: denied" in "".join(proposal.warnings)
    assert "--vault" in proposal.lost.state
