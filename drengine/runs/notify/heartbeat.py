"""Send a heartbeat to the user's monitoring, which raises an alert when heartbeats stop.

A heartbeat is a GET request without a body. Anyone who knows its URL can suppress the alert, so
no message quotes the URL.
"""

import queue
import re
import threading
import urllib.error
import urllib.request
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

from drengine.common.addresses import is_loopback
from drengine.common.errors import DrError, InputError
from drengine.common.text import strip_quotes
from drengine.host.home import Home
from drengine.host.notifications.addresses import is_reference
from drengine.host.secrets import SecretResolver

_SECONDS: Final = 10
_IGNORED: Final = (b"OK (not found)", b"OK (rate limited)")
"""Healthchecks.io responds with status 200 and these bodies to a heartbeat that it ignores."""

SHARED_URL: Final = (
    "the probe needs a URL of its own; that of the daily check would hide that backups have stopped"
)


def is_same_url(ref: str, other: str) -> bool:
    """Return whether two references are known to lead to one URL."""
    with suppress(DrError):
        return ref == other or _read_url(ref) == _read_url(other)
    return False


def heartbeat_problem(ref: str) -> str:
    """Return why a URL, `env:NAME` or `file:PATH` can't be used here; empty if it can."""
    try:
        _read_url(ref)
    except DrError as error:
        return error.message
    return ""


def send_heartbeat(home: Home, ref: str) -> str:
    """Send one heartbeat within ten seconds. Return why it failed; empty if it was accepted."""
    try:
        url = _read_url(ref)
    except DrError as error:
        return error.message
    is_local = is_loopback(urlsplit(url).hostname or "")
    if home.lab and not is_local:  # it would hide that the production job has stopped
        return "a lab sends heartbeats only to localhost"
    # A thread, because a socket's timeout covers neither DNS nor a response that trickles in.
    outcome: queue.SimpleQueue[str] = queue.SimpleQueue()
    threading.Thread(
        target=lambda: outcome.put(_send_request(url, direct=is_local)), daemon=True
    ).start()
    try:
        return outcome.get(timeout=_SECONDS)
    except queue.Empty:
        return f"the server didn't respond within {_SECONDS} seconds"


def _read_url(ref: str) -> str:
    """Return the heartbeat URL, resolving `env:NAME` or `file:PATH`.

    Raises:
        InputError: the URL is malformed, has a user name, or isn't HTTPS and not on this machine.
        DrError: the variable or file can't be read.
    """
    ref = ref.strip()
    url = strip_quotes(SecretResolver().read_untrimmed(ref).reveal() if is_reference(ref) else ref)
    with suppress(ValueError):
        parts = urlsplit(url)
        schemes = ("https", "http") if is_loopback(parts.hostname or "") else ("https",)
        has_host = parts.hostname and parts.port != 0 and "@" not in parts.netloc
        if has_host and parts.scheme in schemes and re.fullmatch("[!-~]+", url):
            return url
    raise InputError("the heartbeat URL must be https://HOST/PATH, without spaces or a user name")


def _send_request(url: str, *, direct: bool) -> str:
    """Send the GET request, with no proxy if `direct`. Return why it failed; empty if it didn't."""
    # No handler for redirects: a redirect to a sign-in page would look like success.
    opener = urllib.request.OpenerDirector()
    opener.addheaders = [("User-Agent", "drengine")]
    try:
        opener.add_handler(urllib.request.ProxyHandler({} if direct else None))
        opener.add_handler(urllib.request.HTTPHandler())
        opener.add_handler(urllib.request.HTTPSHandler())
        with opener.open(url, timeout=_SECONDS) as response:
            if response.status not in range(200, 300):
                return f"the server responded with status {response.status}"
            body = response.read(64).strip()
    except Exception as error:  # noqa: BLE001 - any error is a reason, but its text may quote the URL
        cause = error.reason if isinstance(error, urllib.error.URLError) else error
        return f"the request failed: {getattr(cause, 'strerror', '') or type(cause).__name__}"
    return f"the server ignored it: {body.decode()}" if body in _IGNORED else ""
