"""Send one notification, in a separate process so that no server can block a run.

It reads `{"address": …, "message": …}` from standard input, and prints a `SendResult`. It loads
only the standard library, because twenty may start at once.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import signal
import smtplib
import socket
import ssl
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from email.message import EmailMessage
from email.utils import formatdate, mktime_tz, parseaddr, parsedate_tz
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

from drengine.common.addresses import is_loopback

Address = Mapping[str, Any]

SECONDS: Final = 20
"""The time limit for sending one notification."""

_GONE: Final = 410
_SMTP_TLS: Final = 465
_SMTP_SUBMISSION: Final = 587
_SMTP_PERMANENT: Final = 500
_NO_MARKUP: Final = str.maketrans("[]<>@", "()\u2039\u203a\uff20")
"""Replaces characters that create links and mentions in a chat with lookalikes."""


class SendResult(NamedTuple):
    """The result of sending a notification.

    Attributes:
        why: why the notification was not accepted; empty if it was.
        accepted_recipients: the recipients that a mail server accepted.
        is_final: whether the server refused the other recipients permanently.
        retry_after: for how many seconds the server wants no further attempt.
    """

    why: str = ""
    accepted_recipients: Sequence[str] = ()
    is_final: bool = False
    retry_after: int = 0


def main() -> int:
    """Send the notification that standard input describes."""
    signal.alarm(SECONDS)  # it ends even if the run's process was killed
    result = send(**json.load(sys.stdin))
    json.dump(result, sys.stdout)
    return 1 if result.why else 0


def send(address: Address, message: Any) -> SendResult:
    """Send a message to an address whose secrets are resolved. An error is returned as the reason.

    Only a status 410, a mail server's permanent refusal of recipients and an address that apprise
    doesn't know are final. Any other failure can be retried.
    """
    try:
        if "webhook" in address:
            return _post_webhook(address, message)
        if "mail" in address:
            return _send_mail(address, message)
        return _send_with_apprise(address["apprise"], message)
    except urllib.error.HTTPError as error:
        with closing(error):
            pause = _retry_after(error.headers.get("Retry-After", "").strip())
            return SendResult(f"the server answered {error.code}", (), error.code == _GONE, pause)
    except Exception as error:  # noqa: BLE001 - any error is reported as the reason
        return SendResult(_describe_error(error))


def _retry_after(header: str) -> int:
    """Return the seconds that a `Retry-After` header asks to wait; 0 if it can't be read."""
    with suppress(ValueError, OverflowError):
        date = parsedate_tz(header)
        return max(int(mktime_tz(date) - time.time() if date else header), 0)
    return 0


def _describe_error(error: Exception) -> str:
    """Return the reason for a failed delivery; only the error's type if its text may be secret."""
    if isinstance(error, smtplib.SMTPResponseException):
        return _smtp_response(error.smtp_code, error.smtp_error)
    if isinstance(error, urllib.error.URLError):
        return str(error.reason)
    # Other errors may quote a part of a secret address.
    return (str(error) if isinstance(error, OSError) else "") or type(error).__name__


def _smtp_response(code: int, text: bytes | str) -> str:
    words = text.decode(errors="replace") if isinstance(text, bytes) else text
    return f"the server answered {code} {words}"


class _NoRedirect(urllib.request.HTTPRedirectHandler):
    """Treats a redirect as a refusal, because the notification would arrive without its body."""

    def redirect_request(self, *_: Any, **__: Any) -> None:
        """Follow no redirect."""


def _post_webhook(address: Address, message: Any) -> SendResult:
    """POST a message's CloudEvent, signed with each of the address's secrets.

    Raises:
        urllib.error.HTTPError: the response has an error status, or is a redirect.
    """
    body = json.dumps(message["event"], ensure_ascii=False).encode()
    message_id = message["event"]["id"]
    timestamp = str(int(time.time()))
    secrets = [address[name] for name in ("secret", "previous_secret") if name in address]
    headers = {
        "Content-Type": "application/cloudevents+json; charset=utf-8",
        "User-Agent": "drengine",
        "Webhook-Id": message_id,
        "Webhook-Timestamp": timestamp,
        "Webhook-Signature": " ".join(
            signature(secret, message_id, timestamp, body) for secret in secrets
        ),
    }
    request = urllib.request.Request(  # noqa: S310 - the scheme was checked
        address["webhook"], data=body, headers=headers, method="POST"
    )
    with urllib.request.build_opener(_NoRedirect).open(request, timeout=SECONDS):
        return SendResult()


def webhook_key(secret: str) -> bytes:
    """Return the key in a webhook's secret; empty if that isn't of the form `whsec_BASE64`."""
    prefix, _, text = secret.partition("_")
    with suppress(ValueError):
        text = text.rstrip("=")
        key = base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
        return key if prefix == "whsec" else b""
    return b""


def signature(secret: str, message_id: str, timestamp: str, body: bytes) -> str:
    """Return the signature of a webhook as https://www.standardwebhooks.com defines it."""
    digest = hmac.digest(
        webhook_key(secret), f"{message_id}.{timestamp}.".encode() + body, hashlib.sha256
    )
    return f"v1,{base64.b64encode(digest).decode()}"


def _send_mail(address: Address, message: Any) -> SendResult:
    """Send a message by SMTP, and return which recipients were accepted, and why others weren't.

    TLS is required, except for a server on this machine. Other errors than refused recipients are
    raised.
    """
    mail = EmailMessage()
    mail["Subject"] = message["title"]
    mail["From"] = address["from"]
    mail["To"] = ", ".join(address["mail"])
    mail["Date"] = formatdate()
    mail["Message-ID"] = f"<{message['event']['id']}@drengine>"
    mail["Auto-Submitted"] = "auto-generated"
    mail.set_content(message["text"], cte="quoted-printable")  # not every server takes 8 bits
    server = urlsplit(f"//{address['server']}")
    host = server.hostname or ""
    port = server.port or (25 if is_loopback(host) else _SMTP_SUBMISSION)
    context = ssl.create_default_context()
    # Relays refuse a greeting that is no domain, and smtplib's own look-up may take long.
    local_hostname = socket.gethostname()
    if "." not in local_hostname:
        local_hostname = parseaddr(address["from"])[1].rpartition("@")[2]
    client: smtplib.SMTP
    if port == _SMTP_TLS:
        client = smtplib.SMTP_SSL(host, port, local_hostname, timeout=SECONDS, context=context)
    else:
        client = smtplib.SMTP(host, port, local_hostname, timeout=SECONDS)
    with closing(client):
        if port != _SMTP_TLS and not is_loopback(host):
            client.starttls(context=context)
        if "user" in address:
            client.login(address["user"], address["password"])
        try:
            refused = client.send_message(mail)
        except smtplib.SMTPRecipientsRefused as error:
            refused = error.recipients
        with suppress(OSError):  # the mail is delivered, even if QUIT fails
            client.quit()
    reasons = dict.fromkeys(_smtp_response(*response) for response in refused.values())
    accepted = [person for person in address["mail"] if person not in refused]
    is_final = all(code >= _SMTP_PERMANENT for code, _ in refused.values())
    return SendResult("; ".join(reasons), accepted, is_final)


def _send_with_apprise(url: str, message: Any) -> SendResult:
    """Send a message to a chat service through apprise. With None, only check the URL."""
    import apprise  # noqa: PLC0415 - an extra

    services = apprise.Apprise()
    if not services.add(url):
        return SendResult("apprise does not know this kind of address", is_final=True)
    if message is None:  # only the address was to be checked
        return SendResult()
    event = message["event"]
    has_failed = event["type"] == "drengine.run.failed" or event["data"]["ok"] is False
    kind = apprise.NotifyType.FAILURE if has_failed else apprise.NotifyType.INFO
    # Versions of apprise differ in what they escape. Teams begins a line only after an empty one.
    title = message["title"].translate(_NO_MARKUP)
    text = "\n\n".join(filter(None, message["text"].translate(_NO_MARKUP).splitlines()))
    is_accepted = services.notify(
        title=title, body=text, notify_type=kind, body_format=apprise.NotifyFormat.TEXT
    )
    return SendResult("" if is_accepted else "the service did not take it")


if __name__ == "__main__":
    sys.exit(main())
