"""Shared access signatures: the strings to sign, their signatures and the validity period.

Covers service SAS (container and blob), account SAS and user-delegation SAS. The string to
sign grew with the service version, so its list of fields depends on `sv`. `access` decides
whether the signing key is known and whether a principal still has its role.

Rules:
- a token is read from the query as it was sent; unknown fields stay unsigned, as in Azure;
- times are compared with the lab's clock, given as `now_ms`;
- signatures are compared in constant time and never appear in a message.
"""

import base64
import hashlib
import hmac
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final
from urllib.parse import parse_qsl, quote

from drengine.lab.http_messages import LabFault

VERSION: Final = "2021-12-02"
"""The `sv` of tokens that the lab itself creates."""

_OVERRIDES: Final = ("rscc", "rscd", "rsce", "rscl", "rsct")
_TIME_FORMATS: Final = (
    "%Y-%m-%dT%H:%M:%SZ",
    "%Y-%m-%dT%H:%M:%S.%fZ",
    "%Y-%m-%dT%H:%MZ",
    "%Y-%m-%d",
)
_AUTHENTICATION_FAILED: Final = (
    "Server failed to authenticate the request. Make sure the value of Authorization header "
    "is formed correctly including the signature."
)


@dataclass(frozen=True, slots=True)
class SasToken:
    """The fields of a token, by their short names."""

    fields: Mapping[str, str]

    def get(self, name: str) -> str:
        """Return a field, or the empty string that Azure signs for an absent one."""
        return self.fields.get(name, "")

    @property
    def permissions(self) -> frozenset[str]:
        """The letters of `sp`."""
        return frozenset(self.get("sp"))


def parse_token(token: str) -> SasToken:
    """Read a token as it is in a request body or connection setting (`?` allowed)."""
    pairs = parse_qsl(token.removeprefix("?"), keep_blank_values=True)
    return SasToken({name.lower(): value for name, value in pairs})


def failed_authentication(detail: str) -> LabFault:
    """Return the 403 that Azure gives for anything wrong with a signature."""
    return LabFault(403, "AuthenticationFailed", f"{_AUTHENTICATION_FAILED}\n{detail}")


def parse_time(text: str) -> int:
    """Return a SAS time as epoch milliseconds; raise a 403 if it is malformed."""
    for time_format in _TIME_FORMATS:
        try:
            moment = datetime.strptime(text, time_format).replace(tzinfo=UTC)
        except ValueError:
            continue
        return int(moment.timestamp() * 1000)
    raise failed_authentication("A time of the signature is not well formed.")


def format_time(at_ms: int) -> str:
    """Return epoch milliseconds as the second-precise UTC text used in tokens."""
    return datetime.fromtimestamp(at_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def sign(key: str, text: str) -> str:
    """Return the base64 HMAC-SHA256 of a text under a base64 key."""
    digest = hmac.new(base64.b64decode(key), text.encode(), hashlib.sha256).digest()
    return base64.b64encode(digest).decode()


def is_signed_by(token: SasToken, key: str, text: str) -> bool:
    """Whether the token's signature over `text` was made with `key`."""
    return hmac.compare_digest(sign(key, text).encode(), token.get("sig").encode())


def check_window(token: SasToken, now_ms: int) -> None:
    """Raise a 403 if a SAS or its delegation key has expired or isn't valid yet.

    Also raise it if the token has neither an expiry (`se`) nor a stored policy (`si`), or if its
    protocols (`spr`) are invalid.
    """
    if not token.get("se") and not token.get("si"):
        raise failed_authentication("se is mandatory. Cannot be empty")
    has_expired = any(
        token.get(field) and parse_time(token.get(field)) <= now_ms for field in ("se", "ske")
    )
    is_not_yet_valid = any(
        token.get(field) and parse_time(token.get(field)) > now_ms for field in ("st", "skt")
    )
    if has_expired or is_not_yet_valid:
        raise failed_authentication(
            "Signature not valid in the specified time frame: "
            f"Start [{token.get('st')}] - Expiry [{token.get('se')}] - "
            f"Current [{format_time(now_ms)}]"
        )
    if token.get("spr") not in ("", "https", "https,http", "http,https"):
        raise failed_authentication("spr is not well formed.")


def service_text(token: SasToken, account: str, resource: str) -> str:
    """Return the string to sign of a service SAS for a resource (`container[/blob]`)."""
    version = token.get("sv")
    names = ["si", "sip", "spr", "sv"]
    if version >= "2018-11-09":
        names += ["sr", "snapshot"]
    if version >= "2020-12-06":
        names.append("ses")
    return _resource_text(token, account, resource, names)


def delegation_texts(token: SasToken, account: str, resource: str) -> tuple[str, ...]:
    """Return the possible strings to sign of a user-delegation SAS for a canonical resource.

    Two layouts are in use for recent versions: with and without the two fields for
    required request headers and query parameters.
    """
    version = token.get("sv")
    names = ["skoid", "sktid", "skt", "ske", "sks", "skv"]
    if version >= "2020-02-10":
        names += ["saoid", "suoid", "scid"]
    if version >= "2025-07-05":
        names += ["skdutid", "sduoid"]
    names += ["sip", "spr", "sv", "sr", "snapshot"]
    if version >= "2020-12-06":
        names.append("ses")
    plain = _resource_text(token, account, resource, names)
    if version < "2025-07-05":
        return (plain,)
    return (plain, _resource_text(token, account, resource, [*names, "srh", "srq"]))


def _resource_text(token: SasToken, account: str, resource: str, names: list[str]) -> str:
    """Return the string to sign of a SAS for a container or blob.

    `names` are the fields between the resource and the overrides of response headers.
    """
    head = [token.get("sp"), token.get("st"), token.get("se"), f"/blob/{account}/{resource}"]
    return "\n".join(head + [token.get(name) for name in (*names, *_OVERRIDES)])


def account_text(token: SasToken, account: str) -> str:
    """Return the string to sign of an account SAS; unlike the others it ends in a line feed."""
    names = ["sp", "ss", "srt", "st", "se", "sip", "spr", "sv"]
    if token.get("sv") >= "2020-12-06":
        names.append("ses")
    return "\n".join([account, *(token.get(name) for name in names), ""])


def delegation_key(secret: str, fields: Mapping[str, str]) -> str:
    """Return the user-delegation key for its public fields.

    The key isn't stored. It is derived from a secret of the account, so that it can be computed
    again for every token that names the same fields.
    """
    names = ("skoid", "sktid", "skt", "ske", "sks", "skv")
    return sign(secret, "\n".join(fields.get(name, "") for name in names))


def make_container_sas(
    key: str, account: str, container: str, *, permissions: str, start_ms: int, days: int
) -> str:
    """Return a container SAS, without a leading question mark."""
    fields = {
        "sv": VERSION,
        "sr": "c",
        "sp": permissions,
        "st": format_time(start_ms),
        "se": format_time(start_ms + days * 86_400_000),
        "spr": "https",
    }
    text = service_text(SasToken(fields), account, container)
    fields["sig"] = sign(key, text)
    return "&".join(f"{name}={quote(value, safe='')}" for name, value in fields.items())
