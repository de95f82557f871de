"""Run one command of a runbook, in a process of its own that outlives drengine.

A command dies at its next line of output if nothing reads its pipes, and a file in their place
would store its secrets. So this process reads them into memory, enforces the time limit, and
stores only the masked result, where a resumed run finds it.

Standard input is a socket to drengine. A `Job` arrives on it as one line, and the reply leaves on
it. A second line ends the command; a closed socket doesn't.
"""

import base64
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Final, NamedTuple, TypedDict
from urllib.parse import quote, quote_plus, unquote

from drengine.azure.proxy import without_proxy_password
from drengine.common.files import write_whole
from drengine.common.secret import MASK, Secret
from drengine.common.text import visible
from drengine.runbook.command_output import mask_output
from drengine.runbook.declared_outputs import DeclaredOutputs, OutputReader

MAX_OUTPUT: Final = 64 * 1024
"""The number of bytes that are kept from the end of each output stream."""

_LAST_OUTPUT_SECONDS: Final = 0.5

_DISCARD_LATER: Final = ("/bin/sh", "-c", "read -r line; exec cat <&1 >/dev/null")
"""Waits until its standard input ends, and then empties the pipe that is its descriptor 1."""

_SHORTEST_PART: Final = 4
"""A shorter part of a secret, such as a line with only a brace, would mask ordinary output."""

_SHORTEST_URL_PART: Final = 16
"""Shorter parts of a URL are usually words or API versions, and not its key."""

_ALSO_ESCAPED: Final = ("[&<>]", "[&<>+'`]")
"""The characters that the JSON writers of Go and .NET escape, but Python's doesn't."""

_LINE_BREAKS: Final = b"\r\n"
_HIDDEN: Final = b"\xff"  # never part of UTF-8


class Job(NamedTuple):
    """A command to supervise. It has secrets, so it is never in a file or on a command line.

    Attributes:
        folder: the command's empty folder, which is removed after it.
        secrets: what is masked in its output.
        lock: the inherited descriptor of its lock file, which gets the id of its process group.
        start_id, result_path: as which start and where its result is stored. Without a start id,
            the command changes nothing, and no result is stored.
        outputs: the names of its declared outputs.
    """

    arguments: list[str]
    environment: dict[str, str]
    folder: str
    seconds: float
    grace_seconds: float
    secrets: list[str]
    lock: int
    start_id: str
    result_path: str
    outputs: Sequence[str] = ()


class Ending(TypedDict):
    """A command's exit code, which is None if it was ended, and the masked end of its output.

    `declared` has the step's outputs, from all that it printed; None if the step declares none.
    """

    exit_code: int | None
    output: str
    errors: str
    declared: DeclaredOutputs | None


def main() -> None:
    """Run the job that arrives on standard input, and reply with its ending or an error."""
    # `pkill -f drengine` reaches this process too. Unlike SIG_IGN, a handler isn't inherited.
    for signal_number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(signal_number, lambda *_: None)
    with socket.socket(fileno=os.dup(0)) as engine:
        # Without a buffer, which could swallow the second line.
        with engine.makefile("rb", buffering=0) as stream:
            line = stream.readline()
        if not line.endswith(b"\n"):
            return  # drengine ended before it had sent the job
        job = Job(*json.loads(line))
        reply: object
        try:
            process = _start(job)
        except (OSError, ValueError) as error:
            reply = {"not_started": error.strerror if isinstance(error, OSError) else str(error)}
        else:
            reply = _supervise(process, job, engine)
        shutil.rmtree(job.folder, ignore_errors=True)
        os.close(job.lock)
        with suppress(OSError):  # drengine may be gone
            engine.sendall(json.dumps(reply).encode() + b"\n")


def _start(job: Job) -> subprocess.Popen[bytes]:
    """Start the command in its own process group.

    One that changes something inherits the lock, so it counts as running even without this process.
    """
    return subprocess.Popen(  # noqa: S603 - the runbook's own command, without a shell
        job.arguments,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=job.environment,
        cwd=job.folder,
        start_new_session=True,
        pass_fds=(job.lock,) if job.start_id else (),
    )


def _supervise(process: subprocess.Popen[bytes], job: Job, engine: socket.socket) -> Ending:
    """Wait until the command exits, times out or is to be ended; store and return its ending."""
    masker = Masker(map(Secret, job.secrets))
    size = MAX_OUTPUT + masker.margin
    reader = OutputReader(job.outputs, masker.margin)
    streams = ((process.stdout, reader), (process.stderr, None))
    tails = [_Tail(stream, size, its_reader) for stream, its_reader in streams if stream]
    with suppress(OSError):  # only messages need it
        os.write(job.lock, str(process.pid).encode())

    is_over = threading.Event()

    def wait_for_exit() -> None:
        process.wait()
        is_over.set()

    def wait_for_engine() -> None:
        with suppress(OSError):
            if engine.recv(1):
                is_over.set()

    for wait in (wait_for_exit, wait_for_engine):
        threading.Thread(target=wait, daemon=True).start()
    is_over.wait(job.seconds)
    exit_code = process.returncode
    if exit_code is None:
        _end_process_group(process, job.grace_seconds)

    output, errors = (_decode_tail(masker.tail(tail.finish(), MAX_OUTPUT)) for tail in tails)
    declared = None
    if job.outputs:
        declared = reader.finish(lambda written: _decode(masker.tail(written, len(written))))
    ending = Ending(exit_code=exit_code, output=output, errors=errors, declared=declared)
    if job.start_id:
        _store(ending, job)
    return ending


class _Tail:
    """Reads a stream in a thread, and keeps its last `size` bytes. `outputs` gets all of it.

    A second reader takes over when this process ends or is killed, and discards the rest. So the
    command can still print then, and so can a service that it has started.
    """

    def __init__(self, stream: IO[bytes], size: int, outputs: OutputReader | None) -> None:
        self._stream = stream
        self._outputs = outputs
        self._outputs_lock = threading.Lock()
        self._size = size
        self._kept = b""
        self._successor: subprocess.Popen[bytes] | None = None
        with suppress(OSError):  # the command has started, and must be supervised in any case
            self._successor = subprocess.Popen(  # noqa: S603 - fixed words
                _DISCARD_LATER, stdin=subprocess.PIPE, stdout=stream, env={"PATH": os.defpath}
            )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        while chunk := os.read(self._stream.fileno(), MAX_OUTPUT):
            self._kept = (self._kept + chunk)[-self._size :]
            with self._outputs_lock:
                if self._outputs is not None:
                    self._outputs.feed(chunk)

    def finish(self) -> bytes:
        """Return what was kept, once the command has ended."""
        # A process that it left behind may keep the stream open.
        self._reader.join(_LAST_OUTPUT_SECONDS)
        with self._outputs_lock:
            self._outputs = None
        if self._successor is not None and not self._reader.is_alive():
            self._successor.kill()
            self._successor.wait()
        return self._kept


def _end_process_group(process: subprocess.Popen[bytes], seconds: float) -> None:
    """End a process group with SIGTERM and then SIGKILL, waiting up to `seconds` after each."""
    for signal_number in (signal.SIGTERM, signal.SIGKILL):
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal_number)
        with suppress(subprocess.TimeoutExpired):
            process.wait(seconds)


def _store(ending: Ending, job: Job) -> None:
    """Store a command's ending, masked as in the journal, and with its declared outputs."""
    stored = {
        "start_id": job.start_id,
        "exit_code": ending["exit_code"],
        "output": mask_output(ending["output"]),
        "errors": mask_output(ending["errors"]),
        "declared": ending["declared"],
    }
    with suppress(OSError):  # without the file, the check or a person decides after a crash
        write_whole(Path(job.result_path), json.dumps(stored).encode())


def _decode_tail(written: bytes) -> str:
    """Return the end of a command's output as text for the journal."""
    if len(written) >= MAX_OUTPUT:
        # The first line may have lost the name by which its secret would be recognized.
        written = written.partition(b"\n")[2] or written
    return _decode(written)


def _decode(written: bytes) -> str:
    """Return output as text, without the proxy's password."""
    text = written.decode("utf-8", "replace").replace("\r\n", "\n")
    return visible(without_proxy_password(text))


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


if __name__ == "__main__":
    main()
