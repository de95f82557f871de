"""Send one request to a key process, and answer one request in it.

Other processes of the same user can open the standard input of a process that is still
starting, and then keep it open. So the key process first hardens itself, then makes a new pair
of sockets and passes one end to its parent. No secret is sent earlier.

Windows can neither fork nor keep a user's processes apart, so standard input and output are used.
"""

import json
import os
import socket
import struct
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, NoReturn

from drengine.ceremony.workers.hardening import Hardening, continue_in_fork, harden
from drengine.ceremony.workers.messages import write_refusal
from drengine.common.errors import DrError, InternalError
from drengine.common.system import IS_WINDOWS

_READY: Final = b"\n"
_CHUNK_BYTES: Final = 1 << 16


class Traced(PermissionError):
    """Another process is tracing the process that would receive a secret."""


# Sockets and not pipes, because a pipe can be opened again through /proc.
def offer_channel() -> socket.socket:
    """Create a socket pair, send one end to the parent over standard input, and return the other.

    Raises:
        OSError: standard input is not a socket.
    """
    own_end, parent_end = socket.socketpair()
    with parent_end, socket.socket(fileno=os.dup(0)) as parent:
        socket.send_fds(parent, [_READY], [parent_end.fileno()])
    return own_end


def accept_channel(control: socket.socket, child: int) -> socket.socket | None:
    """Return the socket that a child sends; None if the child ended without sending one.

    Parameters:
        control: the other end of the child's standard input, with a timeout.
        child: the process id of the child.

    Raises:
        TimeoutError: the child sent nothing in time.
        PermissionError: another process sent the socket.
        Traced: another process traces the child, or the fork that created the socket.
    """
    received, descriptors, _, _ = socket.recv_fds(control, len(_READY), 1)
    if received != _READY or len(descriptors) != 1:
        return None
    os.set_inheritable(descriptors[0], False)
    channel = socket.socket(fileno=descriptors[0])
    channel.settimeout(control.gettimeout())
    try:
        if sys.platform == "linux":
            require_untraced(_peer_pid(channel), child)
    except BaseException:
        channel.close()
        raise
    return channel


# A process that is traced from its start may have its forks traced, too. A tracer of the parent
# itself is not checked for: it sees every message anyway.
def require_untraced(worker: int, child: int) -> None:
    """Check that `worker` is a fork of `child`, and that no other process traces either.

    Raises:
        PermissionError: `worker` is not a fork of `child`.
        Traced: another process traces one of them.
    """
    if _status_number("PPid", worker) != child:
        raise PermissionError("another process answered in the place of the one that was started")
    own_tracer = _status_number("TracerPid", os.getpid())
    for pid in (worker, child):
        tracer = _status_number("TracerPid", pid)
        if tracer not in (0, own_tracer):
            raise Traced(f"process {tracer} traces it and would see its secrets")


def _peer_pid(channel: socket.socket) -> int:
    """Return the id of the process that created a socket pair."""
    size = struct.calcsize("3i")
    credentials = channel.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, size)
    pid: int = struct.unpack("3i", credentials)[0]
    return pid


def _status_number(name: str, pid: int) -> int:
    """Return a numeric field of /proc/PID/status; 0 if there is no such field."""
    for line in Path(f"/proc/{pid}/status").read_text(encoding="utf-8").splitlines():
        if line.startswith(f"{name}:"):
            return int(line.split()[1])
    return 0


def read_to_end(channel: socket.socket) -> bytes:
    """Read until the other side shuts down its end of the socket."""
    content = bytearray()
    while chunk := channel.recv(_CHUNK_BYTES):
        content += chunk
    return bytes(content)


Perform = Callable[[bytes, Hardening], dict[str, Any]]


def serve_once(perform: Perform, *, may_write_files: bool = False) -> NoReturn:
    """Harden this process, serve one request and exit, with status 0 if a response was written.

    The request is served in a fork, over a new socket; on Windows, over standard input and output.
    An error of `perform` is sent as the response.

    Parameters:
        may_write_files: don't limit the file size, for token modules that keep lock or state files
            of their own.
    """
    if IS_WINDOWS:
        hardening = harden()
        _print_and_exit(answer_to(sys.stdin.buffer.read(), perform, hardening))
    try:
        harden(may_write_files=may_write_files)
        continue_in_fork()
        hardening = harden(may_write_files=may_write_files)
        channel = offer_channel()
    except Exception as error:  # noqa: BLE001 - as in `answer_to`
        _print_and_exit(encode_refusal(error))
    channel.sendall(answer_to(read_to_end(channel), perform, hardening))
    channel.close()
    # Skip finalizers: nothing may run, log or write after the response.
    os._exit(0)


def _print_and_exit(response: bytes) -> NoReturn:
    # On a line of its own, because a token's module may have printed something.
    sys.stdout.buffer.write(b"\n" + response + b"\n")
    sys.stdout.buffer.flush()
    os._exit(0)


def answer_to(request: bytes, perform: Perform, hardening: Hardening) -> bytes:
    """Return the result of `perform` as JSON; if it raises, return the encoded error instead."""
    try:
        return json.dumps(perform(request, hardening)).encode("ascii")
    except Exception as error:  # noqa: BLE001 - its text may quote a secret and stays here
        return encode_refusal(error)


def encode_refusal(error: Exception) -> bytes:
    """Encode an error for the parent. The text of an unexpected exception is withheld."""
    return write_refusal(error if isinstance(error, DrError) else unexpected_error(error))


def error_location(error: BaseException) -> str:
    """Return the file and line that raised an exception, whose text could quote a secret."""
    place = "an unknown place"
    traceback = error.__traceback__
    while traceback is not None:
        place = f"{Path(traceback.tb_frame.f_code.co_filename).name}:{traceback.tb_lineno}"
        traceback = traceback.tb_next
    return place


def unexpected_error(error: Exception) -> InternalError:
    """Return an error that names an unexpected exception's type and location, but not its text."""
    return InternalError(
        f"the process that opens keys failed with {type(error).__name__} at"
        f" {error_location(error)}; "
        "nothing was made, and its text is withheld because it could quote a secret",
        hint="Report this place. With all keys in one place the blob can also be made with "
        "'az keyvault security-domain restore-blob'.",
    )
