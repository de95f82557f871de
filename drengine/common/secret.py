"""Hold a secret, or a reference to one, without ever showing it by accident.

A `Secret` hides its text when it is printed or formatted, and refuses to be copied. Only `reveal`
returns the text, at the place that sends it. Plans and journals contain only references.
"""

import hmac
from dataclasses import dataclass
from hashlib import sha256
from typing import NoReturn

MASK = "•••"
NOT_KEPT = "(not kept: it looks like a secret)"
SECRET_SCHEMES = ("env", "file", "fd", "prompt", "mint")
USER_DELEGATION = "mint:user-delegation"
"""A SAS for the backup container, created with the operator's own sign-in when it is needed."""


class Secret:
    """Text that must never be logged or stored, and is sent only to the service that needs it."""

    __slots__ = ("_text",)

    def __init__(self, text: str) -> None:
        self._text = text

    def reveal(self) -> str:
        """Return the text; call it only where the text is sent."""
        return self._text

    def fingerprint(self, salt: bytes) -> str:
        """Return a salted HMAC, which can be compared without revealing the text."""
        return hmac.new(salt, self._text.encode(), sha256).hexdigest()

    def __repr__(self) -> str:
        return "Secret(•••)"

    __str__ = __repr__

    def __format__(self, spec: str) -> str:
        return repr(self)

    def __reduce__(self) -> NoReturn:
        """Refuse to be pickled or copied by a library."""
        raise TypeError("a Secret is not written anywhere")

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Secret):
            return False
        # `compare_digest` refuses text that isn't ASCII.
        return hmac.compare_digest(ascii(self._text), ascii(other._text))

    def __hash__(self) -> int:
        return hash(Secret)


@dataclass(frozen=True, slots=True)
class SecretRef:
    """Where a secret is found: `env:NAME`, `file:PATH`, `fd:N`, `prompt:TEXT`.

    `mint:user-delegation` means that it is created on demand instead.
    """

    scheme: str
    name: str

    def __str__(self) -> str:
        return f"{self.scheme}:{self.name}"

    @staticmethod
    def parse(text: str) -> SecretRef | None:
        """Parse a reference; return None if `text` is not one."""
        scheme, colon, name = text.partition(":")
        if not colon or scheme not in SECRET_SCHEMES:
            return None
        if not name and scheme != "prompt":
            return None
        if scheme == "mint" and text != USER_DELEGATION:
            return None
        return SecretRef(scheme, name)
