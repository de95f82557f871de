"""What the members of a request's body have to be, whatever the service.

The real services bind a body to typed models before they read it, and refuse one that
does not fit. Here one table of member names says as much, so that no handler meets text
where it expects an object.

Rules:
- only names that handlers read are listed; others pass as they are;
- null means that a member was left out;
- names that the caller chooses (tags, identities by id) are not checked, only their values;
- text that is not valid Unicode is refused everywhere: it could not be stored or sent back.

It checks only the types of values; the handlers check the rest.
"""

from __future__ import annotations

import re
from typing import Any, Final

_MAX_BODY_DEPTH: Final = 64
_MAX_NUMBER: Final = 2**53

_MEMBERS_BY_TYPE: Final = {
    "an object": """
        action activeKey addressSpace attributes encryption identity key keyVaultProperties
        keyvaultproperties networkAcls options privateEndpoint privateLinkServiceConnectionState
        properties readOnlyEndpoint readWriteEndpoint release_policy remoteVirtualNetwork
        sasTokenParameters sku sourceVault subnet tags trigger userAssignedIdentities
        virtualNetwork""",
    "a list of objects": """
        aRecords accessPolicies ipConfigurations ipRules lifetimeActions managedInstancePairs
        manualPrivateLinkServiceConnections partnerRegions
        privateDnsZoneConfigs privateLinkServiceConnections regions serviceTags subnets
        virtualNetworkPeerings virtualNetworkRules""",
    "a list of strings": """
        actions addressPrefixes assignableScopes dataActions groupIds initialAdminObjectIds
        key_ops keys notActions notDataActions subscriptions x5c""",
    "a string": """
        aad addressPrefix alg createMode crv data description digest failoverPolicy folder
        folderToRestore id ipv4Address iv keySource keyUri keyUrl keyname keyvaulturi keyversion kty
        location name objectId partnerManagedInstanceId query
        principalId primaryManagedInstanceId primaryUserAssignedIdentityId privateDnsZoneId
        privateLinkServiceId roleDefinitionId roleName serverKeyName serverKeyType state
        storageResourceUri tag tdeKeyUri tenantId timeAfterCreate timeBeforeExpiry expiryTime
        token type uri value""",
    "a number": "count exp key_size nbf required ttl",
    "a number or its digits": "softDeleteRetentionInDays",
}
_EXPECTED_TYPES: Final = {
    name: kind for kind, names in _MEMBERS_BY_TYPE.items() for name in names.split()
}
_DIGITS: Final = re.compile("[0-9]+")
_FREE_FORM_MEMBERS: Final = frozenset({"tags", "userAssignedIdentities", "definition"})
"""The names inside these members don't imply a type: a lifecycle rule's `actions` is an object."""


def misfit(document: object, depth: int = 0) -> str:
    """Describe the first value of a wrong type in a request body; empty if there is none.

    The real services bind a body to typed models and refuse one that doesn't fit. This check
    does the same, so that no handler gets text where it expects an object. Handlers check
    everything besides the types.

    - Only members that handlers read are checked; others pass as they are.
    - Null counts as an omitted member.
    - For names that the caller chooses (tags, identities by id), only the values are checked.
    - Invalid Unicode is refused everywhere, because it can't be stored or sent back.
    """
    if depth > _MAX_BODY_DEPTH:
        return "The request body is nested too deeply."
    if isinstance(document, str):
        return _find_unicode_error(document)
    if isinstance(document, list):
        for child in document:
            problem = misfit(child, depth + 1)
            if problem:
                return problem
    if isinstance(document, dict):
        for name, value in document.items():
            problem = _find_member_error(name, value, depth)
            if problem:
                return problem
    return ""


def _find_unicode_error(text: str) -> str:
    try:
        text.encode()
    except UnicodeEncodeError:
        return "The request body is not valid Unicode."
    return ""


def _find_member_error(name: str, value: Any, depth: int) -> str:
    expected = _EXPECTED_TYPES.get(name, "")
    if expected and value is not None and not _has_type(expected, value):
        return f"Property {name} has an invalid value: expected {expected}."
    if name in _FREE_FORM_MEMBERS and isinstance(value, dict):
        value = [list(pair) for pair in value.items()]  # check the caller's names as plain text
    return _find_unicode_error(name) or misfit(value, depth + 1)


def _has_type(expected: str, value: Any) -> bool:
    match expected:
        case "an object":
            return isinstance(value, dict)
        case "a list of objects":
            return isinstance(value, list) and all(isinstance(child, dict) for child in value)
        case "a list of strings":
            return isinstance(value, list) and all(isinstance(child, str) for child in value)
        case "a string":
            return isinstance(value, str)
        case "a number":
            return _is_number(value)
        case _:
            return _is_number(value) or (isinstance(value, str) and bool(_DIGITS.fullmatch(value)))


def _is_number(value: Any) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and abs(value) <= _MAX_NUMBER
