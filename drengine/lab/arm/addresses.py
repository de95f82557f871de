"""Sign the URLs at which long operations are polled.

Resource Manager appends a time, a certificate, a signature and a digest, and returns a new URL
with each 202. Clients use the newest URL unchanged. The lab fills these parts with random text and
doesn't check them; whether the real service does is not known.
"""

import secrets
from typing import Final

from drengine.lab.service import LabCall

_EPOCH_TICKS: Final = 621_355_968_000_000_000
"""1 January 1970 in ticks of 100 nanoseconds, as the service counts them."""
_SIGNATURE_LENGTH: Final = 342
_DIGEST_LENGTH: Final = 43


def poll_headers(call: LabCall, *, own: bool = False, **addresses: str) -> dict[str, str]:
    """Return the headers that say where to poll an operation, and how soon.

    Each keyword in `addresses` is a header name, with `_` for `-`. Its URL is signed to the length
    that the settings give. `own` means that the real service sends `Retry-After` here.
    """
    length = call.lab.settings.operation_address_length
    headers = {
        name.replace("_", "-"): sign(url, length, call.tx.now_ms) for name, url in addresses.items()
    }
    return {**headers, **call.retry_headers(own=own)}


def sign(address: str, length: int, now_ms: int) -> str:
    """Return a URL with a new signature, `length` characters in all; unsigned if that is 0."""
    head, _, _ = address.partition("&t=")
    if not length:
        return head
    head += f"&t={_EPOCH_TICKS + now_ms * 10_000}"
    tail = f"&s={_random_text(_SIGNATURE_LENGTH)}&h={_random_text(_DIGEST_LENGTH)}"
    certificate_length = max(length - len(head) - len(tail) - len("&c="), 1)
    return f"{head}&c={_random_text(certificate_length)}{tail}"


def _random_text(length: int) -> str:
    return secrets.token_urlsafe(length)[:length]
