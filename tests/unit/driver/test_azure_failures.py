"""A transient refusal is retried; any other one waits for a person."""

import pytest

from drengine.common.errors import AzureError
from drengine.common.ids import RunId
from drengine.driver.azure_failures import error_body


@pytest.mark.parametrize(
    ("code", "passes"),
    [
        ("CMKOperationNotAllowed", True),
        ("AzureKeyVaultMissingPermissions", True),
        ("AzureKeyVaultGenericConnectionError", True),
        ("SubscriptionTooManyRequests", True),
        ("SubscriptionTooManyCreateUpdateRequests", True),
        ("EncryptionProtectorChangeInProgress", True),
        ("OperationInterrupted", True),
        ("ManagedInstanceStarting", True),
        ("AzureKeyVaultKeyDisabled", False),
        ("", False),
    ],
)
def test_the_code_of_a_refusal_says_whether_it_passes(code: str, passes: bool) -> None:
    body = error_body(AzureError("refused", status=400, service_code=code), RunId("r-0123456789ab"))
    assert body["transient"] is passes
