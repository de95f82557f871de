"""What one storage request is aimed at, and what its sender may do there.

Also the small pieces that every operation needs: entity tags, HTTP dates, the
conditional headers and the lease that a write must show. Does NOT touch content.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from email.utils import format_datetime, parsedate_to_datetime
from typing import Any
from xml.etree import ElementTree as ET

from drengine.lab.blob import access, content, reach
from drengine.lab.blob.faults import fault
from drengine.lab.http_messages import LabFault, Request, Response, Unreachable, whole_number
from drengine.lab.service import Call
from drengine.lab.store import Tx


@dataclass(frozen=True, slots=True)
class Target:
    """An authenticated storage request: the resource it addresses and its sender's SAS letters."""

    call: Call
    account: str
    container: str
    """Empty for requests to the account itself."""
    name: str
    """The blob's name; empty for requests to a container."""
    rights: frozenset[str]

    @property
    def tx(self) -> Tx:
        """The transaction of the call."""
        return self.call.tx

    @property
    def request(self) -> Request:
        """The request of the call."""
        return self.call.request

    @property
    def key(self) -> str:
        """The document key of the blob."""
        return content.blob_key(self.account, self.container, self.name)

    @property
    def container_key(self) -> str:
        """The document key of the container."""
        return content.container_key(self.account, self.container)

    def header(self, name: str) -> str:
        """Return a request header, empty when it is absent."""
        return self.request.headers.get(name, "")

    def number(self, name: str, most: int | None = None) -> int | None:
        """Return the number in a request header, None if the header is absent.

        Raise a 400 if the header isn't a whole number, or is greater than `most`.
        """
        text = self.header(name)
        number = whole_number(text)
        if text and (number is None or (most is not None and number > most)):
            raise fault("InvalidHeaderValue")
        return number

    def require(self, any_of: str) -> None:
        """Raise a 403 unless the sender has at least one of the SAS letters in `any_of`."""
        if not self.rights & set(any_of):
            raise fault("AuthorizationPermissionMismatch")

    def changed(self, effect: str) -> None:
        """Record the effect of this request, and the resource it changed, for the call log."""
        self.call.effect = effect
        self.call.target = "/".join(filter(None, (self.account, self.container, self.name)))

    def find_container(self, any_of: str) -> dict[str, Any]:
        """Check permissions as `require` does; return the container's document or raise a 404."""
        self.require(any_of)
        return self.tx.require(content.CONTAINERS, self.container_key, fault("ContainerNotFound"))

    def find_blob(self, any_of: str) -> content.Blob | None:
        """Check as `find_container` does; return the blob's document, None if there is none."""
        self.find_container(any_of)
        return self.tx.get(content.BLOBS, self.key)

    def existing_blob(self, any_of: str) -> content.Blob:
        """Check as `find_container` does; return the blob's document or raise a 404."""
        doc = self.find_blob(any_of)
        if doc is None:
            raise fault("BlobNotFound")
        return doc


def open_target(call: Call) -> Target:
    """Parse and authenticate a request.

    Raise `Unreachable` if the endpoint is down, and a `LabFault` if the account's policy, its
    firewall or `access.request_rights` refuses the request.
    """
    if "skoid" in call.request.query and call.lab.settings.user_delegation_sas == "refuse":
        raise LabFault(403, "AuthorizationFailure", "The account's policy forbids this SAS.")
    endpoint = call.request.host.split(".", 1)[0]
    if not reach.responds(call.tx, endpoint):
        raise Unreachable
    writes = call.request.method in ("PUT", "DELETE")
    is_inside = reach.is_operator_inside(call.tx)
    reach.require_allowed(call.tx, endpoint, writes=writes, passes_firewall=is_inside)
    account = endpoint.removesuffix(access.SECONDARY)
    container, _, name = call.request.path.lstrip("/").partition("/")
    rights = access.request_rights(call.tx, call.request, account, container or None, name or None)
    return Target(call, account, container, name, rights)


def http_date(at_ms: int) -> str:
    """Return epoch milliseconds as an HTTP date."""
    return format_datetime(datetime.fromtimestamp(at_ms // 1000, UTC), usegmt=True)


def parse_http_date(text: str) -> int:
    """Return an HTTP date as epoch milliseconds."""
    try:
        return int(parsedate_to_datetime(text).timestamp() * 1000)
    except ValueError:
        raise fault("InvalidHeaderValue") from None


def version_headers(doc: dict[str, Any]) -> dict[str, str]:
    """Return ETag and Last-Modified of a blob or container."""
    return {"etag": doc["etag"], "last-modified": http_date(doc["modified_ms"])}


def metadata_of(request: Request) -> dict[str, str]:
    """Return the `x-ms-meta-` headers by bare name."""
    prefix = "x-ms-meta-"
    return {
        name[len(prefix) :]: value
        for name, value in request.headers.items()
        if name.startswith(prefix)
    }


def check_write_conditions(target: Target, doc: dict[str, Any] | None) -> None:
    """Raise a 409 or 412 if the conditional headers of a write aren't met."""
    none_match = target.header("if-none-match")
    if none_match == "*" and doc is not None:
        raise LabFault(409, "BlobAlreadyExists", "The specified blob already exists.")
    if not _are_conditions_met(target, doc):
        raise fault("ConditionNotMet")


def check_read_conditions(target: Target, doc: dict[str, Any]) -> None:
    """Raise a 304 or 412 if the conditional headers of a read aren't met."""
    if _are_conditions_met(target, doc):
        return
    is_not_modified = bool(target.header("if-none-match") or target.header("if-modified-since"))
    raise LabFault(
        304 if is_not_modified else 412,
        "ConditionNotMet",
        "The condition specified using HTTP conditional header(s) is not met.",
    )


def _are_conditions_met(target: Target, doc: dict[str, Any] | None) -> bool:
    if_match = target.header("if-match")
    if doc is None:
        return not if_match  # only If-Match needs the resource to exist
    matching_tags = ("*", doc["etag"])
    if if_match and if_match not in matching_tags:
        return False
    if_none_match = target.header("if-none-match")
    if if_none_match and if_none_match in matching_tags:
        return False
    modified_ms = doc["modified_ms"] // 1000 * 1000  # HTTP dates have whole seconds
    modified_since = target.header("if-modified-since")
    if modified_since and modified_ms <= parse_http_date(modified_since):
        return False
    unmodified_since = target.header("if-unmodified-since")
    return not unmodified_since or modified_ms <= parse_http_date(unmodified_since)


def read_xml(body: bytes) -> ET.Element:
    """Return the root of a request's XML."""
    if b"<!" in body:  # a document type: no request has entities
        raise fault("InvalidXmlDocument")
    try:
        return ET.fromstring(body)  # noqa: S314 - document types are refused above
    except ET.ParseError:
        raise fault("InvalidXmlDocument") from None


def xml_response(root: ET.Element, headers: dict[str, str] | None = None) -> Response:
    """Return a 200 response with an XML body."""
    body = ET.tostring(root, "utf-8", xml_declaration=True)
    return Response(200, {"content-type": "application/xml", **(headers or {})}, body)
