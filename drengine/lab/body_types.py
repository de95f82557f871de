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

MOST_DEPTH: Final = 64
MOST_NUMBER: Final = 2**53

_MEMBERS: Final = {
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
_EXPECTED: Final = {name: kind for kind, names in _MEMBERS.items() for name in names.split()}
_DIGITS: Final = re.compile("[0-9]+")
_MAPS: Final = frozenset({"tags", "userAssignedIdentities", "definition"})
"""Their members' names say nothing about types: a lifecycle rule's `actions` is an object."""


def misfit(document: object, depth: int = 0) -> str:
    """Return what is wrong with a body or with anything in it, empty if nothing is."""
    if depth > MOST_DEPTH:
        return "The request body is nested too deeply."
    if isinstance(document, str):
        return _misfit_of_text(document)
    if isinstance(document, list):
        return next(filter(None, (misfit(item, depth + 1) for item in document)), "")
    if isinstance(document, dict):
        return next(filter(None, (_misfit_of_member(*one, depth) for one in document.items())), "")
    return ""


def _misfit_of_text(text: str) -> str:
    try:
        text.encode()
    except UnicodeEncodeError:
        return "The request body is not valid Unicode."
    return ""


def _misfit_of_member(name: str, value: Any, depth: int) -> str:
    expected = _EXPECTED.get(name, "")
    if expected and value is not None and not _fits(expected, value):
        return f"Property {name} has an invalid value: expected {expected}."
    if name in _MAPS and isinstance(value, dict):
        value = [list(pair) for pair in value.items()]  # the caller's own names are text here
    return _misfit_of_text(name) or misfit(value, depth + 1)


def _fits(expected: str, value: Any) -> bool:
    match expected:
        case "an object":
            return isinstance(value, dict)
        case "a list of objects":
            return isinstance(value, list) and all(isinstance(one, dict) for one in value)
        case "a list of strings":
            return isinstance(value, list) and all(isinstance(one, str) for one in value)
        case "a string":
            return isinstance(value, str)
        case "a number":
            return _is_number(value)
        case _:
            return _is_number(value) or (isinstance(value, str) and bool(_DIGITS.fullmatch(value)))


def _is_number(value: Any) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and abs(value) <= MOST_NUMBER
