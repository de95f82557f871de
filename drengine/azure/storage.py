"""List backups in a storage container, delete single blobs, and create SAS tokens for it.

The requests are written here because azure-storage-blob takes longer to load than drengine
takes to start. It also signs a SAS only with its newest service version, which an account may
not support yet.
"""

from __future__ import annotations

import asyncio
import base64
import hmac
from collections.abc import Sequence
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from typing import Final
from urllib.parse import quote, urlencode, urlsplit
from xml.etree import ElementTree as ET

from azure.core import AsyncPipelineClient
from azure.core.pipeline.policies import (
    AsyncBearerTokenCredentialPolicy,
    HeadersPolicy,
    RequestIdPolicy,
    UserAgentPolicy,
)
from azure.core.rest import AsyncHttpResponse, HttpRequest

from drengine import __version__
from drengine.azure.hsm_data import sas_text
from drengine.azure.pipeline import Pipeline
from drengine.azure.responses import mask_secrets
from drengine.azure.transport import MAX_PAGES
from drengine.common.errors import AzureError, NotAuthorized
from drengine.common.secret import Secret
from drengine.common.times import utc_seconds
from drengine.estate.api_versions import BLOB_API
from drengine.estate.azure_resources import BlobItem, StorageTarget
from drengine.estate.backup_folders import FOLDER_START, account_of
from drengine.estate.request_failures import Failure, why_failed

_SCOPE: Final = "https://storage.azure.com/.default"
_FOLDER_DELIMITER: Final = "/"
_NOT_FOUND: Final = 404
_HOLDS: Final = {
    "x-ms-has-immutability-policy": "immutability-policy",
    "x-ms-has-legal-hold": "legal-hold",
    "x-ms-immutable-storage-with-versioning-enabled": "immutable-versions",
}
"""The headers of Get Container Properties that report an immutability setting."""

_BAD_SIGNATURE: Final = (
    "AuthenticationFailed",
    "InvalidAuthenticationInfo",
    "KeyBasedAuthenticationNotPermitted",
)

_KEY_ERRORS: Final = (
    "KeyVaultAccessTokenCannotBeAcquired",
    "KeyVaultEncryptionKeyNotFound",
    "KeyVaultVaultNotFound",
)
_FIREWALL_HINT: Final = (
    "The storage account's firewall refuses this machine, and an HSM doesn't pass it with a SAS."
    " Use a managed identity that may write there: --input storage_identity=ID"
)

_Pages = list[ET.Element]

LASTS_MS: Final = 48 * 3_600_000
"""How long a SAS is valid. Azure allows a user delegation key to last up to seven days."""

RENEWED_MS: Final = 25 * 3_600_000
"""A SAS that expires sooner than this is not used for a new request.

Source: backuprestore.json: a SAS must be valid for 24 hours from the request.
"""

_SKEW_MS: Final = 15 * 60_000
"""How far the service's clock may be behind this machine's."""

_KEY_QUERY: Final = "restype=service&comp=userdelegationkey"

_KEY_FIELDS: Final = {
    "skoid": "SignedOid",
    "sktid": "SignedTid",
    "skt": "SignedStart",
    "ske": "SignedExpiry",
    "sks": "SignedService",
    "skv": "SignedVersion",
}
_SIGNED_FIELDS: Final = (
    *("sp", "st", "se", "resource", *_KEY_FIELDS, "saoid", "suoid", "scid", "sip", "spr"),
    *("sv", "sr", "snapshot", "ses", "rscc", "rscd", "rsce", "rscl", "rsct"),
)
"""The lines of the string to sign in `BLOB_API`. Source: REST "Create a user delegation SAS"."""

_PERMISSION_ORDER: Final = "racwdl"


class BlobStorage:
    """Implements `ports.BackupStorage`, with the target's SAS or the operator's own permissions.

    A SAS that was created for the HSM may not allow listing. The operator's permissions are used
    then.
    """

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline = pipeline
        self._clients: dict[bool, AsyncPipelineClient[HttpRequest, AsyncHttpResponse]] = {}
        self._delegated: dict[tuple[str, str], Delegation] = {}
        self._keys: dict[str, tuple[ET.Element, int]] = {}
        self._delegating = asyncio.Lock()

    async def list_blobs(self, target: StorageTarget, prefix: str) -> Sequence[BlobItem]:
        """Return the blobs under `prefix`, ordered by name."""
        what = f"listing {target.container_url}/{prefix}"
        pages = await self._list_container(target, what, prefix, delimiter="")
        blobs = (blob for page in pages for blob in page.iterfind("Blobs/Blob"))
        return sorted((_parse_blob(blob) for blob in blobs), key=lambda blob: blob.name)

    async def list_folders(self, target: StorageTarget, prefix: str) -> Sequence[str]:
        """Return the sorted folders that start with `prefix`. An HSM's name may have any case."""
        what = f"listing the folders of {target.container_url}"
        # The service compares prefixes case-sensitively, and a folder may have its HSM's capitals.
        names_hsm = prefix.startswith(FOLDER_START) and _FOLDER_DELIMITER not in prefix
        sent_prefix = FOLDER_START if names_hsm else prefix
        pages = await self._list_container(target, what, sent_prefix, delimiter=_FOLDER_DELIMITER)
        folders = (folder for page in pages for folder in page.iterfind("Blobs/BlobPrefix"))
        names = ((folder.findtext("Name") or "").rstrip("/") for folder in folders)
        matching = (name for name in names if name.lower().startswith(prefix.lower()))
        return sorted(matching, key=str.lower)

    async def containers(self, address: str) -> Sequence[str]:
        """Return the URLs of the containers at a blob endpoint, with the operator's permissions."""
        target = StorageTarget(f"{address}/")
        query = {"comp": "list"}
        pages = await self._pipeline.read(
            f"listing the containers of {address}",
            lambda: self._read_pages(target, query, with_sas=False, list_tag="Containers"),
        )
        names = (
            container.findtext("Name")
            for page in pages
            for container in page.iterfind("*/Container")
        )
        return [f"{address}/{name}" for name in names if name]

    async def refusal_of_sas(self, target: StorageTarget, *, any_counts: bool = False) -> str:
        """Try a listing with the target's SAS; return the error message if the SAS is invalid.

        Otherwise the result is empty. A missing permission or a firewall says nothing about the
        signature, so by default it doesn't count.

        Parameters:
            any_counts: the SAS should allow listing, so return the message of every 401 or 403.
        """
        query = {"restype": "container", "comp": "list", "maxresults": "1"}
        what = f"trying the SAS of {target.container_url}"
        url = f"{target.container_url}?{urlencode(query)}&{sas_text(target)}"
        client = self._client(with_sas=True)
        try:
            await self._pipeline.read(what, lambda: client.send_request(HttpRequest("GET", url)))
        except NotAuthorized as error:
            if any_counts or error.service_code in _BAD_SIGNATURE:
                return mask_secrets([sas_text(target)], error.message)
        return ""

    async def key_error(self, container_url: str, blob: str) -> str:
        """Return the error code if a blob's encryption key is unusable; otherwise empty.

        Source: "Customer-managed keys for Azure Storage encryption": Get Blob Properties fails
        without the key, whereas a listing doesn't.
        """
        request = HttpRequest("HEAD", f"{container_url}/{quote(blob)}")
        what = f"reading the properties of {container_url}/{blob}"
        client = self._client(with_sas=False)
        try:
            await self._pipeline.read(what, lambda: client.send_request(request))
        except AzureError as error:
            if error.service_code in _KEY_ERRORS:
                return error.service_code
        return ""

    async def holds(self, container_url: str) -> Sequence[str]:
        """Return the names of the immutability settings that are turned on for a container.

        The result is also empty if the container can't be read. Only a transient error is raised.
        """
        request = HttpRequest("GET", f"{container_url}?restype=container")
        what = f"reading the properties of {container_url}"
        client = self._client(with_sas=False)
        try:
            response = await self._pipeline.read(what, lambda: client.send_request(request))
        except AzureError as error:
            if error.transient:
                raise
            return ()
        headers = response.headers
        return [
            hold
            for header, hold in _HOLDS.items()
            if str(headers.get(header, "")).lower() == "true"
        ]

    async def delete_blob(self, target: StorageTarget, name: str) -> None:
        """Delete one blob with its snapshots. A blob that doesn't exist counts as deleted."""
        url = f"{target.container_url}/{quote(name)}"
        if target.sas is not None:
            url += f"?{sas_text(target)}"
        request = HttpRequest("DELETE", url, headers={"x-ms-delete-snapshots": "include"})
        client = self._client(with_sas=target.sas is not None)
        what = f"deleting the blob {name}"
        secrets = [sas_text(target)] if target.sas is not None else []
        try:
            await self._pipeline.send(what, lambda: client.send_request(request), secrets=secrets)
        except AzureError as error:
            if error.status != _NOT_FOUND or error.service_code != "BlobNotFound":
                raise

    async def delegated_sas(self, container_url: str, rights: str, now_ms: int) -> Secret:
        """Return a user delegation SAS that is valid for at least `RENEWED_MS`.

        It needs no account key, and never allows more than the operator's role. The Blob service
        issues a temporary key (Get User Delegation Key), and the SAS is signed here. Both are kept
        only in memory. That a real Managed HSM accepts such a SAS is an assumption: no recording
        shows it.

        Raises:
            NotAuthorized: the operator lacks permission. The hint names the role.
        """
        async with self._delegating:  # parallel checks of the storage share one SAS
            delegation = self._delegated.get((container_url, rights))
            if delegation is None or not delegation.is_fresh(now_ms):
                delegation = await self._delegate(container_url, rights, now_ms)
                self._delegated[container_url, rights] = delegation
        return delegation.sas

    async def _delegate(self, container_url: str, rights: str, now_ms: int) -> Delegation:
        """Sign a SAS with the account's cached user delegation key, or with a new one if needed.

        A new key is requested if the cached one expires too soon for a backup or restore.

        Raises:
            NotAuthorized: the operator may not request a key.
        """
        what = f"making a SAS of {container_url} with your sign-in"
        account = urlsplit(container_url).netloc
        if account in self._keys:  # one key signs every SAS of the account
            key_document, issued_ms = self._keys[account]
            delegation = _sign_sas(container_url, key_document, rights, issued_ms)
            if delegation.is_fresh(now_ms):
                return delegation

        async def sign_with_new_key() -> Delegation:
            key_document = await self._delegation_key(container_url, now_ms)
            delegation = _sign_sas(container_url, key_document, rights, now_ms)
            self._keys[account] = key_document, now_ms
            return delegation

        try:
            return await self._pipeline.read(what, sign_with_new_key, by_post=True)
        except NotAuthorized as error:
            if why_failed(error) is Failure.FIREWALL:
                error.hint = _FIREWALL_HINT
            elif error.may_lack_role:
                error.hint = _missing_role_hint(container_url)
            raise

    async def _delegation_key(self, container_url: str, now_ms: int) -> ET.Element:
        """Request a user delegation key for the container's account; return the XML response."""
        key_url = urlsplit(container_url)._replace(path="/", query=_KEY_QUERY).geturl()
        request = HttpRequest("POST", key_url, content=_key_request_body(now_ms))
        request.headers["content-type"] = "application/xml"
        response = await self._client(with_sas=False).send_request(request)
        return _parse_xml(response.content)

    async def _list_container(
        self, target: StorageTarget, what: str, prefix: str, *, delimiter: str
    ) -> _Pages:
        """Return all pages of a blob listing.

        The target's SAS is tried first. Without one, or if it is refused, the operator's sign-in is
        used.
        """
        query = {"restype": "container", "comp": "list"}
        if prefix:
            query["prefix"] = prefix
        if delimiter:
            query["delimiter"] = delimiter
        if target.sas is not None:
            try:
                return await self._pipeline.read(
                    what, lambda: self._read_pages(target, query, with_sas=True)
                )
            except NotAuthorized:
                pass  # the operator may list where the HSM's SAS may not
        return await self._pipeline.read(
            what, lambda: self._read_pages(target, query, with_sas=False)
        )

    async def _read_pages(
        self,
        target: StorageTarget,
        query: dict[str, str],
        *,
        with_sas: bool,
        list_tag: str = "Blobs",
    ) -> _Pages:
        """Return all pages of a listing, each of which must have the XML element `list_tag`."""
        pages: _Pages = []
        client = self._client(with_sas=with_sas)
        sas_suffix = f"&{sas_text(target)}" if with_sas else ""
        marker = ""
        seen_markers = {""}
        while marker or not pages:
            page_query = query | {"marker": marker} if marker else query
            query_text = urlencode(page_query) + sas_suffix
            response = await client.send_request(
                HttpRequest("GET", f"{target.container_url}?{query_text}")
            )
            pages.append(_parse_page(response.content, list_tag))
            marker = pages[-1].findtext("NextMarker") or ""
            _check_marker(target.container_url, marker, seen_markers)
        return pages

    def _client(self, *, with_sas: bool) -> AsyncPipelineClient[HttpRequest, AsyncHttpResponse]:
        """Return the HTTP client that sends the operator's token or, with `with_sas`, no token."""
        if with_sas not in self._clients:
            bearer = AsyncBearerTokenCredentialPolicy(self._pipeline.credential, _SCOPE)
            self._clients[with_sas] = AsyncPipelineClient(
                "",
                transport=self._pipeline.transport,
                policies=[
                    RequestIdPolicy(),
                    HeadersPolicy({"x-ms-version": BLOB_API, "accept": "application/xml"}),
                    UserAgentPolicy(f"drengine/{__version__}"),
                    *([] if with_sas else [bearer]),
                ],
            )
        return self._clients[with_sas]


def _check_marker(container_url: str, marker: str, seen_markers: set[str]) -> None:
    """Add the next page's marker to `seen_markers`; raise if it repeats or there are too many."""
    if not marker:
        return
    if marker in seen_markers:
        raise AzureError(
            f"listing {container_url}: its pages lead back to one that was read; "
            "what it holds is not known",
            transient=True,
        )
    if len(seen_markers) >= MAX_PAGES:
        raise AzureError(
            f"listing {container_url}: it has more than {MAX_PAGES} pages; what it holds is not"
            " known",
            hint="name a container of its own for the backups, or the folder itself",
        )
    seen_markers.add(marker)


def _parse_xml(body: bytes) -> ET.Element:
    """Parse an XML body.

    Raises:
        TypeError: the body is not UTF-8 XML, or declares a document type.
    """
    try:
        text = body.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise TypeError("the body is not UTF-8, in which the service writes") from error
    if "<!DOCTYPE" in text or "\0" in text:
        raise TypeError("an answer declares no document type, and has no zeros (of UTF-16)")
    try:
        return ET.fromstring(text)  # noqa: S314 - entities need the document type
    except ET.ParseError as error:
        raise TypeError("the body is not XML") from error


def _parse_page(body: bytes, list_tag: str) -> ET.Element:
    """Parse a page of a listing; raise `TypeError` if it lacks the element `list_tag`."""
    page = _parse_xml(body)
    if page.find(list_tag) is None:
        raise TypeError("the body is not a listing")
    return page


def _parse_blob(blob: ET.Element) -> BlobItem:
    properties = {child.tag: child.text or "" for child in blob.iterfind("Properties/*")}
    size = properties.get("Content-Length", "")
    return BlobItem(
        name=blob.findtext("Name") or "",
        size=int(size) if size.isdecimal() else 0,
        etag=properties.get("Etag", "").strip('"'),
        modified_ms=_http_ms(properties.get("Last-Modified", "")),
        archived=properties.get("AccessTier", "").lower() == "archive",
    )


def _http_ms(text: str) -> int:
    """Convert an HTTP date to epoch milliseconds; 0 if the text is not a date."""
    try:
        return int(parsedate_to_datetime(text).timestamp() * 1000)
    except (TypeError, ValueError):
        return 0


@dataclass(frozen=True, slots=True)
class Delegation:
    """A user delegation SAS, and when it expires."""

    sas: Secret
    until_ms: int

    def is_fresh(self, now_ms: int) -> bool:
        """Whether the SAS remains valid long enough for a new backup or restore."""
        return self.until_ms - now_ms >= RENEWED_MS


def _key_request_body(now_ms: int) -> bytes:
    """Return the XML body of a Get User Delegation Key request."""
    root = ET.Element("KeyInfo")
    ET.SubElement(root, "Start").text = utc_seconds(now_ms - _SKEW_MS)
    ET.SubElement(root, "Expiry").text = utc_seconds(now_ms + LASTS_MS)
    body: bytes = ET.tostring(root, "utf-8", xml_declaration=True)
    return body


def _sign_sas(
    container_url: str, key_document: ET.Element, permissions: str, now_ms: int
) -> Delegation:
    """Sign a SAS for a container with a user delegation key.

    Parameters:
        key_document: the response to Get User Delegation Key.
        permissions: SAS permission letters in any order, such as `crdwl`.

    Raises:
        TypeError: the response contains no complete key.
    """
    until_ms = now_ms + LASTS_MS
    fields = {
        "st": utc_seconds(now_ms - _SKEW_MS),
        "se": utc_seconds(until_ms),
        "sp": "".join(letter for letter in _PERMISSION_ORDER if letter in permissions),
        "spr": "https",
        "sv": BLOB_API,
        "sr": "c",
        **{name: _require_text(key_document, tag) for name, tag in _KEY_FIELDS.items()},
    }
    container = urlsplit(container_url).path.strip("/")
    signed = {**fields, "resource": f"/blob/{account_of(container_url)}/{container}"}
    text = "\n".join(signed.get(name, "") for name in _SIGNED_FIELDS)
    key = base64.b64decode(_require_text(key_document, "Value"))
    fields["sig"] = base64.b64encode(hmac.digest(key, text.encode(), "sha256")).decode()
    return Delegation(Secret(urlencode(fields, safe="/")), until_ms)


def _missing_role_hint(container_url: str) -> str:
    """Return the hint for an operator who is not allowed to create a user delegation SAS."""
    return (
        "Making a SAS with your own sign-in needs a role such as Storage Blob Data Contributor on"
        f" {urlsplit(container_url).hostname}; or plan with storage_identity, or a SAS as env:NAME."
    )


def _require_text(document: ET.Element, tag: str) -> str:
    text = document.findtext(tag)
    if not text:
        raise TypeError(f"the answer has no {tag}")
    return text
