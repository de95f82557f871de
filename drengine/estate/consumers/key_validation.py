"""Interpret Azure's key validation, in which a managed instance tries to use a key.

Nothing else shows that an instance can't reach its HSM: Microsoft documents that it then becomes
unavailable, although its databases may not become `Inaccessible`.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from drengine.common.text import format_names
from drengine.estate.azure_error_codes import KeyObstacle, list_codes_proving, look_up_code

VALIDATE_ACTION: Final = "Microsoft.Sql/managedInstances/validateAzureKeyVaultEncryptionKey/action"
NOT_PERMITTED: Final = f"this account lacks the permission {VALIDATE_ACTION}"

NETWORK_CODES: Final = list_codes_proving(KeyObstacle.NETWORK)

UNTESTED: Final = "untested"
"""The output of a validating step that says why it has no result; absent if it has one."""


@dataclass(frozen=True, slots=True)
class KeyValidation:
    """The result of a validation. If all attributes are empty, the instance can use the key.

    Attributes:
        failure: the error code, if it proves that the instance can't use the key.
        why_untested: why there is no result.
        code: the error code, if it may be about a rule that applies only to a new key.
    """

    failure: str = ""
    why_untested: str = ""
    code: str = field(default="", compare=False)

    @classmethod
    def of_error(cls, code: str) -> KeyValidation:
        """Return the result of a validation that ended with an error, whose code may be empty."""
        if look_up_code(code).proves:
            return cls(failure=code)
        if code == "AuthorizationFailed":
            return cls(why_untested=NOT_PERMITTED)
        why = f"Azure's key validation gave no result ({code or 'no code'})"
        return cls(why_untested=why, code=code)


def describe_failure(code: str) -> str:
    """Return a clause that says why an instance's validation has failed."""
    if code in NETWORK_CODES:
        return f"it can't reach the HSM (Azure's key validation reports {code})"
    return f"it can't use its key (Azure's key validation reports {code})"


def describe_untested(instances: Sequence[str], why: str) -> str:
    """Return a clause that says which instances were not tested, and why."""
    return f"the connection of {format_names(instances)} to the HSM was not tested, because {why}"


def advise_on_failure(code: str, host: str) -> str:
    """Return who must do what about a failed validation, as a clause. `host` is the HSM's."""
    obstacle = look_up_code(code).proves
    if obstacle is KeyObstacle.NETWORK:
        return (
            f"network team: from its network {host} must resolve to the HSM's address, and port"
            " 443 there be open: check the private DNS zone and its link, the network security"
            " group and the routes"
        )
    if obstacle is KeyObstacle.FIREWALL:
        return f"network team: let the instance through the firewall of {host}"
    if obstacle is KeyObstacle.KEY:
        return (
            f"HSM administrator: check that the key version exists on {host}, is enabled, and"
            " permits wrapKey and unwrapKey"
        )
    return "HSM administrator: check that the instance has an identity with a role on the key"
