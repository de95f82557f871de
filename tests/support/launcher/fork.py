"""Turn a fork of the server into the process that a client asked for."""

import atexit
import ctypes
import faulthandler
import fcntl
import importlib
import io
import marshal
import os
import runpy
import secrets
import select
import signal
import socket
import sys
import tempfile
import threading
import time
import traceback
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn

from drengine.common import failpoints
from drengine.common.unexpected import RAISE_VARIABLE
from support.launcher import GUARD, LEAK_LOG, client, shortcuts

_PR_SET_PDEATHSIG = 1
_MOST_DESCRIPTORS = 64
_SPARE_DESCRIPTORS = 512
"""Descriptors are moved to this number and above while the lower ones are rearranged."""
_LAUNCHER_FAILED = 70


def serve_request(descriptor: int) -> NoReturn:
    """Read a request from a connection, call its function, and exit as an interpreter would."""
    code = _LAUNCHER_FAILED
    try:
        request = _take_over(descriptor)
        code = _call(request)
        threading._shutdown()
        atexit._run_exitfuncs()
    except ConnectionError:
        pass  # the client was killed before the fork began
    except BaseException:
        traceback.print_exc()
    finally:
        for stream in (sys.stdout, sys.stderr):
            with suppress(OSError, ValueError, AttributeError):
                stream.flush()
        client.exit_with(code)


def run_module(folder: str, module: str, arguments: list[str]) -> None:
    """Do what `python -m MODULE …` or `python -c CODE …` does; `folder` is the launcher's."""
    if module == "drengine.lab.serve":
        shortcuts.share_rsa_keys(Path(folder), Path(arguments[arguments.index("--home") + 1]))
    if module == "-c":
        sys.argv = [module, *arguments[1:]]
        exec(arguments[0], {"__name__": "__main__"})  # noqa: S102 - a test's own code
        return
    sys.argv = [module, *arguments]
    if not hasattr(sys.modules.get(module), "__path__"):
        sys.modules.pop(module, None)  # runpy warns about a module that is already imported
    runpy.run_module(module, run_name="__main__", alter_sys=True)


def _take_over(descriptor: int) -> dict[str, Any]:
    """Send this process's id, receive the request, and take on the client's state."""
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    os.setsid()
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    with socket.socket(fileno=descriptor) as connection:
        connection.sendall(client.encode_number(os.getpid()))
        size, received, _, _ = socket.recv_fds(connection, client.NUMBER_BYTES, _MOST_DESCRIPTORS)
        body = connection.recv(int.from_bytes(size), socket.MSG_WAITALL)
    if not body:
        raise ConnectionError
    request = marshal.loads(body)  # noqa: S302 - from a test, in a private folder
    current_folder, lifeline, *files = received
    _die_with_client(_move_up(lifeline))
    os.fchdir(current_folder)
    os.umask(request["umask"])
    _replace_descriptors(dict(zip(request["descriptors"], files, strict=True)))
    _replace_environment(request["environment"])
    _reopen_streams(request["descriptors"])
    _reset_signals(request["ignored_signals"])
    return request


def _move_up(descriptor: int) -> int:
    return fcntl.fcntl(descriptor, fcntl.F_DUPFD, _SPARE_DESCRIPTORS)


def _replace_descriptors(descriptors: dict[int, int]) -> None:
    """Give each of the client's files its number, and close all of the server's."""
    moved = {number: _move_up(descriptor) for number, descriptor in descriptors.items()}
    os.closerange(0, _SPARE_DESCRIPTORS)
    for number, descriptor in moved.items():
        os.dup2(descriptor, number)
        os.close(descriptor)


def _replace_environment(environment: dict[str, str]) -> None:
    leak_log = os.environ[LEAK_LOG]
    os.environ.clear()
    os.environ.update({LEAK_LOG: leak_log, RAISE_VARIABLE: "1", **environment})
    folders = environment.get("PYTHONPATH", "").split(os.pathsep)
    sys.path[:0] = [folder for folder in folders if folder and folder not in sys.path]
    if str(GUARD) not in folders:  # for new interpreters that this process starts
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (str(GUARD), *folders)))
    time.tzset()
    tempfile.tempdir = None


def _reopen_streams(descriptors: list[int]) -> None:
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        stream = _open_stream(number) if number in descriptors else None
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def _open_stream(number: int) -> io.TextIOWrapper:
    """Open a standard stream as Python does in a UTF-8 locale."""
    is_stderr = number == 2
    is_unbuffered = number != 0 and bool(os.environ.get("PYTHONUNBUFFERED"))
    mode = "wb" if number else "rb"
    return io.TextIOWrapper(
        open(number, mode, buffering=0 if is_unbuffered else -1, closefd=False),
        encoding="utf-8",
        errors="backslashreplace" if is_stderr else "surrogateescape",
        newline="\n",
        line_buffering=not is_unbuffered and (is_stderr or os.isatty(number)),
        write_through=is_unbuffered,
    )


def _reset_signals(ignored: list[int]) -> None:
    """Ignore what the client ignores, and not what the server does, for example under nohup."""
    for number in (signal.SIGHUP, signal.SIGQUIT, signal.SIGTERM):
        signal.signal(number, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if sys.stderr is not None:
        faulthandler.register(signal.SIGUSR1)
    for number in ignored:
        signal.signal(number, signal.SIG_IGN)


def _die_with_client(lifeline: int) -> None:
    """Have the kernel send SIGKILL to this process when the client's end of a pipe is closed.

    That happens before the client's parent sees it end, so a killed command does nothing more.
    The pipe stays open across `exec`.
    """
    fcntl.fcntl(lifeline, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)
    if select.select([lifeline], [], [], 0)[0]:
        raise ConnectionError


def _call(request: dict[str, Any]) -> int:
    """Call the requested function, and return the exit code."""
    try:
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        _renew_process_values()
        function = getattr(importlib.import_module(request["module"]), request["function"])
        result = function(**request["arguments"])
    except SystemExit as ending:
        result = ending.code
    except BaseException as error:
        traceback.print_exc()
        return -signal.SIGINT if isinstance(error, KeyboardInterrupt) else 1
    if result is None or isinstance(result, int):
        return int(result or 0)
    print(result, file=sys.stderr)
    return 1


def _renew_process_values() -> None:
    """Set again what drengine's modules determine for a process while they are imported."""
    failpoints.arm(os.environ.get(failpoints.VARIABLE, ""))
    if "drengine.runs.drive.fleet_holds" in sys.modules:
        sys.modules["drengine.runs.drive.fleet_holds"]._NEW_HOME = secrets.token_hex(8)
