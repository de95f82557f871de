"""Read secrets that an option refers to as `env:NAME`, `file:PATH`, `fd:N` or `prompt:TEXT`.

Only the reference is ever written to a file, never the secret. If the secret is missing, the
run waits for it and does not fail.
"""

import os
import re
import stat
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from drengine.common.errors import InputError, Waiting
from drengine.common.secret import Secret, SecretRef
from drengine.common.shell import ask_into
from drengine.common.system import IS_WINDOWS, O_BINARY, O_NONBLOCK, exposure
from drengine.common.text import UnknownEncoding, decode_text, strip_quotes
from drengine.host.home import is_in_lab
from drengine.host.reporter import SILENT, Reporter
from drengine.runbook.types.plan import Plan, PlanPart
from drengine.runbook.types.runbook import InputType, Runbook

MAX_SECRET_BYTES: Final = 64 * 1024
_SAS: Final = re.compile(r"(?:^|[?&\s\"'])sig=[^&]+&|&sig=")


class SecretResolver:
    """Reads each secret once and remembers it, because a file descriptor can be read only once.

    A file must belong to this user or to root, and be readable by no one else.

    Parameters:
        reporter: asks for `prompt:` secrets. If it has no one to ask, they are refused.
    """

    def __init__(
        self, environ: Mapping[str, str] = os.environ, *, reporter: Reporter = SILENT
    ) -> None:
        self._environ = environ
        self._reporter = reporter
        self._cache: dict[str, Secret] = {}

    def __call__(self, reference: str) -> Secret:
        """Return the secret that `reference` names.

        Raises:
            Waiting: it is not available now; the message says what to provide.
            InputError: the reference is malformed.
        """
        return Secret(_trim_sas(self.read_untrimmed(reference).reveal()))

    def read_untrimmed(self, reference: str) -> Secret:
        """Return a secret without removing the quotes and the URL that may be pasted with a SAS.

        That would damage a Teams workflow URL, which looks like a SAS. Only line breaks at both
        ends are removed. The secret is read once, and then cached.

        Raises:
            Waiting: it is empty or not available now; the message says what to provide.
            InputError: the reference is malformed, or its file can't be used.
        """
        if reference not in self._cache:
            ref = SecretRef.parse(reference)
            if ref is None:
                raise InputError(
                    "give a reference to the secret, never the secret itself",
                    hint="Say where to read it: env:NAME, file:PATH, fd:N or prompt:TEXT",
                )
            text = self._read(ref).strip("\r\n")
            if not text:
                raise Waiting(f"the secret {ref} is empty", hint=_how_to_provide(ref))
            self._cache[reference] = Secret(text)
        return self._cache[reference]

    def has_read(self, reference: str) -> bool:
        """Return whether the secret is available without reading or asking again."""
        return reference in self._cache

    def _read(self, ref: SecretRef) -> str:
        """Read a secret from its source, without the cache.

        Raises:
            Waiting: it is not available now.
            InputError: its source can't be used, or it is a `mint:` reference, which isn't read
                here.
        """
        match ref.scheme:
            case "env":
                if ref.name not in self._environ:
                    raise Waiting(f"the secret {ref} is not set", hint=_how_to_provide(ref))
                return self._environ[ref.name]
            case "file":
                return _read_file(ref)
            case "fd":
                return _read_descriptor(ref)
            case "prompt":
                return _ask(ref, self._reporter)
            case _:
                raise InputError(
                    f"{ref} creates a SAS for the backup container; it cannot create other secrets",
                    hint="Say where to read it: env:NAME, file:PATH, fd:N or prompt:TEXT",
                )


def _trim_sas(text: str) -> str:
    """Strip what is often pasted with a SAS: JSON quotes, whitespace and the URL before it.

    A passphrase stays unchanged, because every character of it counts.
    """
    return strip_quotes(text).rpartition("?")[2] if _SAS.search(text) else text


def _how_to_provide(ref: SecretRef) -> str:
    """Return the hint that says how to provide a missing secret."""
    match ref.scheme:
        case "env" if is_in_lab():
            env_prefix = f'env {ref.name}="${ref.name}"'
            return f"{ask_into(ref.name)}, and after 'lab exec --' add: {env_prefix}"
        case "env":
            return ask_into(ref.name)
        case "file":
            return f"write it to {ref.name}" + ("" if IS_WINDOWS else " with mode 0600")
        case "fd":
            return f"open it in the shell: add '{ref.name}<FILE' after the command"
        case _:
            return "run the command on a terminal, or give env:NAME, file:PATH or fd:N"


def _read_file(ref: SecretRef) -> str:
    """Read a `file:` secret.

    Raises:
        Waiting: the file can't be opened.
        InputError: it isn't a regular file, other users can read it, or it is too large or not
            text.
    """
    path = Path(os.path.expanduser(ref.name))  # noqa: PTH111 - never raises
    try:
        descriptor = os.open(path, os.O_RDONLY | O_BINARY | O_NONBLOCK)
    except OSError as error:
        message = f"the secret {ref} cannot be read: {error.strerror}"
        raise Waiting(message, hint=_how_to_provide(ref)) from None
    status = os.fstat(descriptor)
    if not stat.S_ISREG(status.st_mode):
        os.close(descriptor)
        raise InputError(f"the secret {ref} is not a regular file")
    with os.fdopen(descriptor, "rb") as stream:
        if exposed := exposure(descriptor, path):
            raise InputError(
                f"the secret {ref} can be read by other users ({exposed.reason})",
                hint=exposed.remedy,
            )
        if not IS_WINDOWS and status.st_uid not in (0, os.getuid()):
            raise InputError(
                f"the secret {ref} can be read by other users (its owner is uid {status.st_uid})",
                hint="Use a file that belongs to you or to root.",
            )
        return _decode_secret(stream.read(MAX_SECRET_BYTES + 1), ref)


def _read_descriptor(ref: SecretRef) -> str:
    """Read an `fd:` secret, and close the descriptor.

    Raises:
        Waiting: the descriptor can't be read.
        InputError: the name isn't a number, or the content is too large or not text.
    """
    if not ref.name.isdigit():
        raise InputError(
            f"the secret {ref} does not name a file descriptor", hint="fd:3, with 3<FILE"
        )
    try:
        with os.fdopen(int(ref.name), "rb") as stream:
            return _decode_secret(stream.read(MAX_SECRET_BYTES + 1), ref)
    except OSError as error:
        message = f"the secret {ref} cannot be read: {error.strerror}"
        raise Waiting(message, hint=_how_to_provide(ref)) from None


def _decode_secret(content: bytes, ref: SecretRef) -> str:
    if len(content) > MAX_SECRET_BYTES:
        raise InputError(f"the secret {ref} is larger than {MAX_SECRET_BYTES} bytes")
    try:
        return decode_text(content)
    except UnknownEncoding:
        raise InputError(
            f"the secret {ref} is not text in UTF-8", hint="Save the file as UTF-8."
        ) from None


def _ask(ref: SecretRef, reporter: Reporter) -> str:
    """Ask the user for a `prompt:` secret; raise `Waiting` if there is no one to ask."""
    typed = reporter.ask_secret(ref.name or "Secret")
    if typed is None:
        label = ref.name or "a secret"
        raise Waiting(
            f"'{label}' must be typed, but there is no terminal", hint=_how_to_provide(ref)
        )
    return typed


def secrets_of(plan: Plan, load: Callable[[PlanPart], Runbook]) -> tuple[str, ...]:
    """Return every secret reference in a plan."""
    return tuple(dict.fromkeys(_secret_references(plan.root, load)))


def _secret_references(part: PlanPart, load: Callable[[PlanPart], Runbook]) -> Iterator[str]:
    inputs: Mapping[str, Any] = part.inputs
    for name, spec in load(part).inputs.items():
        reference = inputs.get(name)
        if spec.type is InputType.SECRET and isinstance(reference, str):
            yield reference
    for child in part.children.values():
        yield from _secret_references(child, load)
