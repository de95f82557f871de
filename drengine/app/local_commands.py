"""Run the commands of runbooks on this host, and mask the secrets in their output.

Each command runs in its own process group and an empty folder. It gets none of drengine's
variables and no terminal. In a lab it gets the lab's addresses and credentials, and the empty
folder as its home.
"""

from __future__ import annotations

import asyncio
import base64
import json
import os
import re
import signal
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import quote, quote_plus, unquote

from drengine.actions.action import CommandCall, CommandResult
from drengine.app.command_needs import CommandSecrets
from drengine.app.home import LabVariables
from drengine.azure.proxy import without_proxy_password
from drengine.errors import StepFailed
from drengine.evidence.text import visible
from drengine.model.canonical import sha256_hex
from drengine.model.secret import MASK, Secret
from drengine.system import try_lock

MAX_OUTPUT: Final = 64 * 1024
"""The number of bytes that are kept from the end of each output stream."""

_INHERITED: Final = frozenset(
    {
        *("PATH", "HOME", "USER", "LOGNAME", "LANG", "LC_ALL", "LC_CTYPE", "TZ", "TMPDIR"),
        *("SSL_CERT_FILE", "SSL_CERT_DIR", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"),
        *("HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY", "https_proxy", "http_proxy", "no_proxy"),
        "AZURE_CONFIG_DIR",
    }
)
"""Outside a lab a command gets these variables of the operator, and no others."""

_NOT_FROM_LAB: Final = re.compile("PG|DRENGINE_(CRASHES|DATABASE|BROKER|WORKER)")
_LAST_OUTPUT_SECONDS: Final = 1.0

_SHORTEST_PART: Final = 4
"""A shorter part of a secret, such as a line with only a brace, would mask ordinary output."""

_SHORTEST_URL_PART: Final = 16
"""Shorter parts of a URL are usually words or API versions, and not its key."""

_ALSO_ESCAPED: Final = ("[&<>]", "[&<>+'`]")
"""The characters that the JSON writers of Go and .NET escape, but Python's doesn't."""

_LINE_BREAKS: Final = b"\r\n"
_HIDDEN: Final = b"\xff"  # never part of UTF-8


@dataclass(frozen=True, slots=True)
class LocalCommands:
    """Runs the commands of runbooks as child processes.

    Attributes:
        folder: has the lock files; a command holds its lock as long as it runs.
        lab: the folder of the lab, or None for Azure.
        lab_variables: returns the environment of a command in the lab.
        secrets: the secrets that commands may get; they are masked in the output.
    """

    folder: Path
    lab: Path | None
    lab_variables: LabVariables | None = None
    secrets: CommandSecrets | None = None

    async def run(self, call: CommandCall) -> CommandResult:
        """Run a command; return its exit code and the end of its output, with secrets masked.

        A non-zero exit code raises no error. After a timeout, the command's process group is
        killed, and the exit code is None.

        Raises:
            StepFailed: it could not be started, or a command of the same name is still running;
                nothing was done.
            DrError: one of its secrets is not available; nothing was done.
        """
        variables = dict(call.environment)
        if self.secrets:
            # For a secret, the variable's value is a reference, which is replaced with the secret.
            variables |= {
                name: self.secrets.read(variables[name]).reveal() for name in call.secrets
            }
        masker = Masker(self.secrets.available() if self.secrets else ())
        with ExitStack() as stack:
            try:
                lock_descriptors = stack.enter_context(self._hold_lock(call.name))
                # A failure to remove the folder says nothing about the command's result.
                folder = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
                empty_folder = stack.enter_context(folder)
                process = await asyncio.create_subprocess_exec(
                    *call.arguments,
                    stdin=asyncio.subprocess.DEVNULL,
                    stdout=asyncio.subprocess.PIPE,
                    stderr=asyncio.subprocess.PIPE,
                    env=self._environment(empty_folder, variables),
                    cwd=empty_folder,
                    start_new_session=True,
                    pass_fds=lock_descriptors,
                )
            except (OSError, ValueError) as error:
                why = error.strerror if isinstance(error, OSError) else str(error)
                raise StepFailed(
                    f"the command {call.arguments[0]!r} could not be started: {why}; nothing was"
                    " done",
                    hint="Install the program, or name it with its whole path.",
                ) from None
            return await _wait_for(process, call, masker)

    def is_running(self, name: str) -> bool:
        """Return whether the command with this name still runs, according to its lock file."""
        with suppress(FileNotFoundError), self._lock_path(name).open("rb") as lock:
            return not try_lock(lock.fileno())
        return False

    def _lock_path(self, name: str) -> Path:
        return self.folder / f"{sha256_hex(name.encode())[:32]}.lock"

    @contextmanager
    def _hold_lock(self, name: str) -> Iterator[tuple[int, ...]]:
        """Lock the name of a command, and yield the descriptors that the command must inherit.

        A command without a name has no lock.

        Raises:
            StepFailed: the same command is still running.
        """
        if not name:
            yield ()
            return
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        lock = os.open(self._lock_path(name), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            if not try_lock(lock):
                raise StepFailed("the same command still runs; it was not started again")
            yield (lock,)
        finally:
            os.close(lock)

    def _environment(self, empty_folder: str, own: Mapping[str, str]) -> Mapping[str, str]:
        """Return a command's whole environment, given the variables that its step sets.

        In a lab, the step's variables can't direct the command to anything outside the lab.

        Raises:
            ValueError: in a lab, `lab_variables` is not set.
        """
        if self.lab is None:
            inherited = {name: os.environ[name] for name in _INHERITED & os.environ.keys()}
            return {**inherited, **own}
        if self.lab_variables is None:
            raise ValueError("the lab's environment variables are not known")
        in_lab = {**self.lab_variables(self.lab, own), "HOME": empty_folder}
        return {
            name: text
            for name, text in in_lab.items()
            if not _NOT_FROM_LAB.match(name) or own.get(name) == text
        }


async def _wait_for(
    process: asyncio.subprocess.Process, call: CommandCall, masker: Masker
) -> CommandResult:
    """Wait until a process exits or times out; return its exit code and the end of its output.

    The exit code is None after a timeout.
    """
    buffers = (bytearray(), bytearray())
    streams = zip((process.stdout, process.stderr), buffers, strict=True)
    size = MAX_OUTPUT + masker.margin
    readers = [
        asyncio.create_task(_read_tail(stream, buffer, size))
        for stream, buffer in streams
        if stream
    ]
    code: int | None = None
    try:
        with suppress(TimeoutError):
            code = await asyncio.wait_for(process.wait(), call.seconds)
    finally:
        if process.returncode is None:  # it timed out, or this process is stopping
            await _kill_process_group(process, call.grace_seconds)
        # A process that it left behind may keep the streams open.
        await asyncio.wait(readers, timeout=_LAST_OUTPUT_SECONDS)
        for reader in readers:
            reader.cancel()
    output, errors = (_decode_output(masker.tail(bytes(buffer), MAX_OUTPUT)) for buffer in buffers)
    return CommandResult(code, output, errors)


def _decode_output(written: bytes) -> str:
    """Return a command's output as text for the journal, without the proxy's password."""
    text = written.decode("utf-8", "replace").replace("\r\n", "\n")
    return visible(without_proxy_password(text))


async def _read_tail(stream: asyncio.StreamReader, buffer: bytearray, size: int) -> None:
    """Read a stream to its end, keeping only the last `size` bytes in `buffer`."""
    while chunk := await stream.read(MAX_OUTPUT):
        buffer += chunk
        del buffer[:-size]


async def _kill_process_group(process: asyncio.subprocess.Process, seconds: float) -> None:
    """End a process group with SIGTERM and then SIGKILL, waiting up to `seconds` after each."""
    for signal_number in (signal.SIGTERM, signal.SIGKILL):
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal_number)
        with suppress(TimeoutError):
            await asyncio.wait_for(process.wait(), seconds)


class Masker:
    """Masks secrets in output, regardless of letter case and line breaks.

    Attributes:
        margin: the number of extra bytes that callers must keep before a tail, so that a secret
            is still found if the tail begins in the middle of it.
    """

    def __init__(self, secrets: Iterable[Secret]) -> None:
        texts = (part for secret in secrets for part in _with_url_parts(secret.reveal()))
        forms = (form for text in texts for form in _encoded_forms(text))
        self._forms = {form.translate(None, _LINE_BREAKS).lower() for form in forms} - {b""}
        self.margin = 3 * max(map(len, self._forms), default=0)

    def tail(self, written: bytes, size: int) -> bytes:
        """Return the last `size` bytes of a command's output, with each secret replaced by `MASK`.

        A secret that spans several lines gets a mask on each of them.
        """
        # `_HIDDEN` marks the bytes of secrets below, so the output itself must not contain it.
        masked = bytearray(written.replace(_HIDDEN, b"\xfe"))
        # Secrets are searched without line breaks; `offsets` leads back to the original bytes.
        offsets = [offset for offset, byte in enumerate(written) if byte not in _LINE_BREAKS]
        joined = written.translate(None, _LINE_BREAKS).lower()
        for form in self._forms:
            start = joined.find(form)
            while start >= 0:
                end = start + len(form)
                for offset in offsets[start:end]:
                    masked[offset] = ord(_HIDDEN)
                start = joined.find(form, end)
        return re.sub(_HIDDEN + b"+", MASK.encode(), masked[-size:])


def _with_url_parts(text: str) -> Iterator[str]:
    """Yield a secret and, if it is a URL, the parts that clients such as curl print separately."""
    yield text
    if url := re.fullmatch(r"\w+://(?:[^/:@]*:([^/@]*)@)?[^/?]*(.*)", text.strip()):
        password, target = url[1] or "", url[2]
        parts = [part for part in re.split("[/?&=]", target) if len(part) >= _SHORTEST_URL_PART]
        parts += [part for part in (password, target) if len(part) >= _SHORTEST_PART]
        yield from (*parts, *map(unquote, parts))


def _encoded_forms(text: str) -> Iterator[bytes]:
    """Yield a secret and each of its lines as plain text, Base64, JSON and URL encoding."""
    whole = os.fsencode(text.strip())
    parts = [line.strip() for line in whole.splitlines()]
    # Base64 depends on what precedes the secret, as in `user:token`. The characters at both ends
    # also depend on its neighbors.
    for shift, start in enumerate((0, 2, 3)):
        for encode in (base64.b64encode, base64.urlsafe_b64encode):
            encoded = encode(bytes(shift) + whole)
            parts += [encoded[start:], encoded[start : (shift + len(whole)) * 4 // 3]]
    for form in (whole, *(part for part in parts if len(part) >= _SHORTEST_PART)):
        escaped = json.dumps(os.fsdecode(form))[1:-1]
        urls = [
            quote_url(form, safe)
            for quote_url in (quote, quote_plus)
            for safe in ("", "/", "!*'()")
        ]
        urls += [url.replace("~", "%7E") for url in urls]
        yield form
        for characters in _ALSO_ESCAPED:
            yield re.sub(characters, lambda match: f"\\u{ord(match[0]):04x}", escaped).encode()
        yield from map(str.encode, (escaped, escaped.replace("/", "\\/"), *urls))
