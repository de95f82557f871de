"""The table of Azure's error codes covers the specification, and decides retries and proofs."""

import re

import pytest
from support.sql_error_codes import STATUS_OF

from drengine.common.errors import AzureError
from drengine.common.ids import RunId
from drengine.driver.azure_failures import error_body
from drengine.estate.azure_error_codes import SERVICE_CODES, TABLE, is_unknown_refusal
from drengine.estate.consumers.key_validation import KeyValidation

NEEDS_ROW = re.compile(
    "Key|Akv|AKV|CMK|Protector|[Aa]ccessible"
    "|Role|Permission|Identity|Adal"
    "|Network|Dns|Resolv|Connect"
    "|Busy|InProgress|Ongoing|Conflicting|TooMany"
)


def test_each_listed_code_about_a_key_a_role_the_network_or_a_busy_resource_has_a_row():
    relevant = set(filter(NEEDS_ROW.search, STATUS_OF))
    assert len(relevant) > 70
    assert relevant - SERVICE_CODES.keys() == set()


@pytest.mark.parametrize(
    ("code", "option"),
    [
        ("AzureKeyVaultInvalidExpirationDate", "--expires"),
        ("SecurityInvalidAzureKeyVaultRecoveryLevel", "--enable-purge-protection"),
        ("AzureKeyVaultRsaKeyNotSupported", None),
    ],
)
def test_only_a_lack_of_purge_protection_gets_the_advice_to_enable_it(code, option):
    body = error_body(AzureError("refused", status=400, service_code=code), RunId("r-0123456789ab"))
    advised = set(re.findall("--expires|--enable-purge-protection", body["hint"]))
    assert advised == {option} - {None}


def test_no_remedy_ends_with_a_command_that_the_next_sentence_would_run_into():
    assert [row.title for row in TABLE if not row.remedy.endswith(".")] == []


def test_no_code_has_two_rows():
    assert sum(len(row.codes) for row in TABLE) == len(SERVICE_CODES)


@pytest.mark.parametrize(
    ("code", "minutes", "is_proof"),
    [
        ("AkvKeyDNS", 12, True),
        ("AkvKeyTimeout", 12, True),
        ("SecAzureKeyVaultClientDnsIssue", 12, True),
        ("CloudLifterGeodrBlocksDbActivate", 30, False),
        ("AkvKeyAccessGeneral403", 12, True),
        ("AkvKeyOperationNotAllowed", 0, True),
        ("UpdateSloInProgress", 30, False),
        ("SecurityInvalidAzureKeyVaultRecoveryLevel", 0, False),
        ("NewInAzure", 0, False),
    ],
)
def test_how_long_a_code_is_retried_is_independent_of_what_it_proves(code, minutes, is_proof):
    body = error_body(AzureError("refused", status=400, service_code=code), RunId("r-0123456789ab"))
    assert body.get("patience_ms", 0) == minutes * 60_000
    assert bool(KeyValidation.of_error(code).failure) is is_proof


@pytest.mark.parametrize(
    ("code", "status", "is_unknown"),
    [
        ("NewInAzure", 400, True),
        ("NewInAzure", 409, True),
        ("NewInAzure", 403, False),
        ("NewInAzure", 404, False),
        ("AkvKeyDeleted", 400, False),
        ("InvalidParameterValue", 400, False),
        ("ManagedInstanceStoppingOrStopped", 400, False),
        ("OperationCancelled", 409, False),
        ("ScopeLocked", 409, False),
    ],
)
def test_a_wrong_request_a_missing_permission_or_a_decision_is_no_unknown_refusal(
    code, status, is_unknown
):
    assert is_unknown_refusal(code, status) is is_unknown
