"""Only an error about the key or the path to it is a failure; anything else is "not tested"."""

import pytest

from drengine.estate.consumers.key_validation import KeyValidation

pytestmark = pytest.mark.expensive

KID = "https://lab--hsm.managedhsm.azure.net/keys/k/v"
SUBSCRIPTION = "/subscriptions/22222222-2222-4222-8222-222222222222"
SQL = f"{SUBSCRIPTION}/resourceGroups/rg/providers/Microsoft.Sql/managedInstances/sqlmi-a"
STATUS = f"https://management.azure.com{SUBSCRIPTION}/providers/Microsoft.Sql/operations/1"
RUNNING, SUCCEEDED = {"status": "InProgress"}, {"status": "Succeeded"}


def failed(code):
    return {"status": "Failed", "error": {"code": code, "message": "no"}}


@pytest.mark.parametrize(
    ("polls", "expected"),
    [
        ([RUNNING, SUCCEEDED], KeyValidation()),
        ([failed("AkvKeyTimeout"), SUCCEEDED], KeyValidation()),
        ([failed("AkvKeyTimeout")] * 2, KeyValidation("AkvKeyTimeout")),
        ([failed("AkvKeyTimeout"), failed("TooManyRequests")], KeyValidation("AkvKeyTimeout")),
        ([failed("AkvKeyAccessGeneral403")], KeyValidation("AkvKeyAccessGeneral403")),
        ([failed("AkvKeyDisabled")], KeyValidation("AkvKeyDisabled")),
        ([failed("AkvKeyAccessDenied")], KeyValidation("AkvKeyAccessDenied")),
        (
            [failed("InternalServerError")],
            KeyValidation("", "Azure's key validation gave no result (InternalServerError)"),
        ),
    ],
)
async def test_a_validation_is_polled_and_a_network_failure_is_confirmed(
    polls, expected, azure, cloud, new_reply
):
    bodies = iter(polls)

    def respond(request):
        if request.method == "POST":
            return new_reply(202, {"Azure-AsyncOperation": STATUS})
        return new_reply(body=next(bodies))

    azure.script = respond
    assert await cloud.sql.validate_key(SQL, KID) == expected


@pytest.mark.parametrize(
    ("status", "code", "says"),
    [
        (
            403,
            "AuthorizationFailed",
            "lacks the permission Microsoft.Sql/managedInstances/validate",
        ),
        (429, "TooManyRequests", "no result (TooManyRequests)"),
        (409, "ScopeLocked", "no result (ScopeLocked)"),
        (400, "SecurityInvalidAzureKeyVaultRecoveryLevel", "no result"),
        (202, "", "no result (no code)"),
    ],
)
async def test_a_request_without_a_result_is_no_failure(
    status, code, says, azure, cloud, new_reply
):
    azure.script = lambda _: new_reply(status, body={"error": {"code": code, "message": "no"}})
    validation = await cloud.sql.validate_key(SQL, KID)
    assert validation.failure == ""
    assert says in validation.why_untested


async def test_a_refused_poll_does_not_blame_the_permission_to_validate(azure, cloud, new_reply):
    def respond(request):
        if request.method == "POST":
            return new_reply(202, {"Azure-AsyncOperation": STATUS})
        return new_reply(403, body={"error": {"code": "AuthorizationFailed", "message": "no"}})

    azure.script = respond
    validation = await cloud.sql.validate_key(SQL, KID)
    assert (validation.failure, bool(validation.why_untested)) == ("", True)
    assert "validateAzureKeyVaultEncryptionKey" not in validation.why_untested
