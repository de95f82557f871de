"""An account is lost with its region, has a read-only secondary, and may be private."""

import pytest

from drengine.lab.blob import domain
from drengine.lab.disasters import strike
from drengine.lab.http_messages import LabFault
from drengine.lab.service import resource_id


def refusals(store, *, lost="", with_sas=False, **settings):
    """Return the codes for an HSM's write and read at the primary, then at the secondary."""
    with store.transaction() as tx:
        account = resource_id("s", "g", "Microsoft.Storage/storageAccounts", "a-b")
        domain.create_account(tx, account, "westeurope", **settings)
        domain.create_container(tx, "a-b", "c")
        domain.grant_role(tx, "a-b", "hsm", "Storage Blob Data Contributor")
        sas = domain.make_sas(tx, "a-b", "c") if with_sas else None
        if lost:
            strike(tx, "region-lost", lost)

        def code(endpoint, need):
            try:
                domain.authorize_hsm_storage(tx, endpoint, "c", sas, "hsm", need)
            except LabFault as fault:
                return fault.code
            return ""

        return [code(one, need) for one in ("a-b", "a-b-secondary") for need in ("crdw", "rl")]


BUSY, READ_ONLY = "ServerBusy", "InsufficientAccountPermissions"


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({"with_sas": True}, ["", "", READ_ONLY, ""]),
        ({"lost": "westeurope"}, [BUSY, BUSY, READ_ONLY, ""]),
        ({"lost": "northeurope"}, ["", "", BUSY, BUSY]),
        ({"lost": "westeurope", "sku": "Standard_GRS"}, [BUSY] * 4),
        ({"private": True}, ["", "", READ_ONLY, ""]),
        ({"private": True, "with_sas": True}, ["AuthorizationFailure"] * 4),
    ],
)
def test_an_hsm_reaches_the_endpoints_that_are_up_and_accept_it(store, given, expected):
    assert refusals(store, **given) == expected
