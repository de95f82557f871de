"""Why a request failed, from the response as Azure sends it."""

import json

import pytest

from drengine.azure.responses import inner_codes, service_error
from drengine.common.errors import AzureError, InputError, NotAuthorized, UnknownOutcome
from drengine.estate.request_failures import Failure, why_failed


def refusal(status: int, code: str, message: str = "No.", **nested: object) -> AzureError:
    body = json.dumps({"error": {"code": code, "message": message, **nested}}).encode()
    code, text = service_error(body, {})
    error = AzureError(text, status=status, service_code=code, transient=status >= 500)
    error.inner_codes = inner_codes(body)
    return error


@pytest.mark.parametrize(
    ("inner", "expected"),
    [
        ("ForbiddenByFirewall", Failure.FIREWALL),
        ("ForbiddenByConnection", Failure.FIREWALL),
        ("ForbiddenByRbac", Failure.ROLE),
        ("AccessDenied", Failure.ROLE),
        ("ForbiddenByPolicy", Failure.ROLE),
        ("ForbiddenByGovernancePolicy", Failure.POLICY),
        ("KeyDisabled", Failure.UNKNOWN),
    ],
)
def test_a_vaults_403_is_read_by_its_inner_code(inner: str, expected: Failure) -> None:
    assert why_failed(refusal(403, "Forbidden", innererror={"code": inner})) is expected


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (refusal(403, "AccessDenied", "Client address (1.2.3.4) is not authorized"), "firewall"),
        (refusal(403, "AuthorizationFailure"), "firewall"),
        (refusal(403, "authorizationfailed"), "role"),
        (refusal(401, "RequestDisallowedByAzure"), "sign-in"),
        (refusal(403, "RequestDisallowedByPolicy", "Use multi-factor authentication"), "sign-in"),
        (NotAuthorized("nobody is signed in"), "sign-in"),
        (refusal(403, "RequestDisallowedByAzure", "Not in this region"), "policy"),
        (refusal(400, "BadRequest", details=[{"code": "RequestDisallowedByPolicy"}]), "policy"),
        (refusal(503, "ServiceUnavailable"), "passing"),
        (UnknownOutcome("no response"), "passing"),
        (refusal(403, "SomethingNew"), "unknown"),
        (refusal(400, "BadRequest", details="none", innererror=[1]), "unknown"),
        (InputError("no such file"), "unknown"),
    ],
)
def test_each_failure_has_one_reason(error: AzureError, expected: str) -> None:
    assert why_failed(error) == expected


def test_a_reason_that_only_the_details_have_is_shown_first_and_once() -> None:
    details = [{"code": "InvalidQuery", "message": "Query is invalid."}, {"message": "Ask support"}]
    error = refusal(400, "BadRequest", "Ask support: id = 1", details=details * 2)
    assert error.message == "Query is invalid. Ask support: id = 1"
