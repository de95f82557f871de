"""Read the address of the operator's proxy, and keep its password out of every text."""

import base64
import os
import re
from collections.abc import Iterator, Mapping
from typing import Final
from urllib.parse import quote, unquote, urlsplit

from drengine.common.errors import InputError

_SCHEME: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://")
_ENDS_THE_HOST: Final = re.compile(r"[/?#]")


def proxy_url(address: str) -> str:
    """Return the URL of a proxy. The default scheme is `http://`, as for `az` and `curl`.

    Raises:
        InputError: the address is invalid. The message omits it, because it may contain a password.
    """
    url = address if _SCHEME.match(address) else f"http://{address}"
    try:
        parts = urlsplit(url)
        is_valid = bool(parts.hostname) and parts.port != 0
        is_valid &= url.count("@") == parts.netloc.count("@")
    except ValueError:
        is_valid = False
    if not is_valid:
        raise InputError(
            "the proxy address in HTTPS_PROXY or ALL_PROXY is not valid; nothing was sent",
            hint="Write it as http://USER:PASSWORD@HOST:PORT, and percent-encode special characters"
            " in the user name and password, such as %2F for / and %23 for #.",
        )
    return url


# The password is masked only where it is used as one. Masking it everywhere would change the
# outputs of commands if it is an ordinary word, and would show which word it is.
def without_proxy_password(text: str, environ: Mapping[str, str] = os.environ) -> str:
    """Return `text` without the password of any proxy that the environment names."""
    for name in environ:
        if name.lower().endswith("_proxy"):
            for pattern in _password_patterns(environ[name]):
                text = re.sub(pattern, "•••", text, flags=re.IGNORECASE)
    return text


def _password_patterns(address: str) -> Iterator[str]:
    """Yield a pattern for each form in which libraries and programs repeat a proxy's password."""
    scheme = _SCHEME.match(address)
    after_scheme = address[scheme.end() :] if scheme else address
    user_info = after_scheme.rpartition("@")[0]
    user, _, password = user_info.partition(":")
    if not password:
        return
    plain = unquote(password)
    after_user = f"(?<={re.escape(user)}:)"
    for form in dict.fromkeys((password, plain, quote(plain, safe="", errors="replace"))):
        yield f"{after_user}{re.escape(form)}|{re.escape(form)}(?=@)"
    basic = base64.b64encode(f"{unquote(user)}:{plain}".encode(errors="replace"))
    yield re.escape(basic.decode())
    # A URL parser mistakes the part before a special character for the port, and quotes it.
    start = _ENDS_THE_HOST.split(password)[0]
    if start not in ("", password):
        yield f"{after_user}{re.escape(start)}|(?<='){re.escape(start)}(?=')"
