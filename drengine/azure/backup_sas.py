"""Make a SAS token for the backup container with the operator's own sign-in.

It needs no account key and never allows more than the operator's role. The Blob service
provides a key for some hours, and the token is signed here. Key and token are kept in memory
only. No recording shows that a real Managed HSM accepts such a token; that is an assumption.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit
from xml.etree import ElementTree as ET

from drengine.model.backup_folders import account_of
from drengine.model.secret import Secret
from drengine.model.times import utc_seconds

if TYPE_CHECKING:
    from azure.storage.blob import UserDelegationKey

LASTS_MS: Final = 48 * 3_600_000
"""How long a SAS is valid. Azure allows a user delegation key to last up to seven days."""

RENEWED_MS: Final = 25 * 3_600_000
"""A SAS that expires sooner than this is not used for a new request.

Source: backuprestore.json: a SAS must be valid for 24 hours from the request.
"""

_SKEW_MS: Final = 15 * 60_000
"""How far the service's clock may be behind this machine's."""

KEY_QUERY: Final = "restype=service&comp=userdelegationkey"

_KEY_FIELDS: Final = {
    "SignedOid": "signed_oid",
    "SignedTid": "signed_tid",
    "SignedStart": "signed_start",
    "SignedExpiry": "signed_expiry",
    "SignedService": "signed_service",
    "SignedVersion": "signed_version",
    "Value": "value",
}


@dataclass(frozen=True, slots=True)
class Delegation:
    """A user delegation SAS, and when it expires."""

    sas: Secret
    until_ms: int

    def serves(self, now_ms: int) -> bool:
        """Whether the SAS remains valid long enough for a new backup or restore."""
        return self.until_ms - now_ms >= RENEWED_MS


def key_request(now_ms: int) -> bytes:
    """Return the XML body of a Get User Delegation Key request."""
    root = ET.Element("KeyInfo")
    ET.SubElement(root, "Start").text = utc_seconds(now_ms - _SKEW_MS)
    ET.SubElement(root, "Expiry").text = utc_seconds(now_ms + LASTS_MS)
    body: bytes = ET.tostring(root, "utf-8", xml_declaration=True)
    return body


def delegation_of(
    container_url: str, key_document: ET.Element, permissions: str, now_ms: int
) -> Delegation:
    """Sign a SAS for a container with a user delegation key.

    Parameters:
        key_document: the response to Get User Delegation Key.
        permissions: SAS permission letters in any order, such as `crdwl`.

    Raises:
        TypeError: the response contains no complete key.
    """
    from azure.storage.blob import ContainerSasPermissions, generate_container_sas  # noqa: PLC0415 (370 ms, when needed)

    url_parts = urlsplit(container_url)
    until_ms = now_ms + LASTS_MS
    token = generate_container_sas(
        account_name=account_of(container_url),
        container_name=url_parts.path.strip("/"),
        user_delegation_key=_parse_delegation_key(key_document),
        permission=ContainerSasPermissions.from_string(permissions),
        start=utc_seconds(now_ms - _SKEW_MS),
        expiry=utc_seconds(until_ms),
        protocol="https",
    )
    return Delegation(Secret(token), until_ms)


def role_advice(container_url: str) -> str:
    """Return the hint for an operator who is not allowed to create a user delegation SAS."""
    return (
        "Making a SAS with your own sign-in needs a role such as Storage Blob Data Contributor on"
        f" {urlsplit(container_url).hostname}; or plan with storage_identity, or a SAS as env:NAME."
    )


def _parse_delegation_key(key_document: ET.Element) -> UserDelegationKey:
    from azure.storage.blob import UserDelegationKey  # noqa: PLC0415 (as above)

    key = UserDelegationKey()  # type: ignore[no-untyped-call] # of a library
    for tag, name in _KEY_FIELDS.items():
        text = key_document.findtext(tag)
        if not text:
            raise TypeError(f"the answer has no {tag}")
        setattr(key, name, text)
    return key
