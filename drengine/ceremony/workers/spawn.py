"""Start a key process, send it one request, and return its answer.

The process is a new interpreter and not a fork, so that nothing of this process is in it.
Secrets never travel in arguments or in the environment, which other processes of the same user
could read. For the same reason, only Windows uses a pipe.

A key process first protects its memory, and then starts a copy of itself. Only the copy gets
secrets, over new sockets, so nothing that another program opened earlier shows them.
"""

import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Any, Final

import drengine
from drengine.ceremony.workers.channel import Traced, accept_channel, read_to_end
from drengine.ceremony.workers.hardening import clear_dumpable
from drengine.ceremony.workers.messages import read_result
from drengine.common.errors import CeremonyError
from drengine.common.shell import invocation
from drengine.common.system import IS_WINDOWS

CHILD_SECONDS: Final[float] = 300
_ENVIRONMENT: Final = ("PATH", "LANG", "LC_ALL", "LC_CTYPE", "LD_LIBRARY_PATH", "SYSTEMROOT")
_TOKEN_ENVIRONMENT: Final = (
    *("HOME", "SOFTHSM2_CONF", "P11_KIT_STRICT"),
    *("USERPROFILE", "APPDATA", "LOCALAPPDATA", "PROGRAMDATA", "PROGRAMFILES", "PROGRAMFILES(X86)"),
)
"""The variables through which PKCS#11 modules find their configuration; only passed for tokens."""
TRACED_HINT: Final = (
    "Find out what that process is, and end it. 'sysctl kernel.yama.ptrace_scope=1' keeps programs "
    "of one user from tracing what they did not start. Then try again."
)


def start_line(module: str, arguments: str = "") -> str:
    """Return the line of Python that a child runs to call `main` of a module.

    `-I` ignores the current folder and PYTHON* variables. The package is loaded from the same
    folder as in this process, so that another installed copy can't take its place.
    """
    return (
        "import sys; from importlib import util;"
        " spec = util.spec_from_file_location('drengine', sys.argv[1] + '/__init__.py',"
        " submodule_search_locations=[sys.argv[1]]);"
        " package = sys.modules['drengine'] = util.module_from_spec(spec);"
        f" spec.loader.exec_module(package); from {module} import main; main({arguments})"
    )


def command_of(start: str) -> list[str]:
    """Return the command line of a child that runs `start`; see `start_line`."""
    package = str(Path(drengine.__file__).parent.absolute())
    return [sys.executable, "-I", "-c", start, package]


def child_environment(*, with_token: bool = False) -> dict[str, str]:
    """Return the few variables of the environment that a child gets."""
    names = (*_ENVIRONMENT, *(_TOKEN_ENVIRONMENT if with_token else ()))
    return {name: os.environ[name] for name in names if name in os.environ}


def run_key_worker(
    module: str, request: bytes, *, with_token: bool, doing: str
) -> tuple[dict[str, Any], int]:
    """Run `main` of `module` in a child process that opens a custodian's key file or token.

    Return the child's response to `request` and when it ended, in nanoseconds, or raise the child's
    error. `doing` starts the error message if there is no response.
    """
    start = start_line(module, "with_token=True" if with_token else "")
    return ask_child(start, request, with_token=with_token, doing=doing)


def ask_child(
    start: str, request: bytes, *, with_token: bool = False, doing: str = "combining"
) -> tuple[dict[str, Any], int]:
    """Run a child for one request; return its response and when it ended, in nanoseconds.

    Parameters:
        start: the line of Python that the child runs, from `start_line`.
        with_token: also pass the environment variables that PKCS#11 modules need.
        doing: the activity, which starts an error message.

    Raises:
        DrError: the child's refusal, as the same kind of error.
        CeremonyError: the child is traced, timed out, or ended without a complete response.
    """
    clear_dumpable()  # the request is in this process, too
    ask = _ask_by_pipes if IS_WINDOWS else _ask_by_socket
    try:
        response, status = ask(start, request, child_environment(with_token=with_token), doing)
    except TimeoutError, subprocess.TimeoutExpired:
        problem = f"did not answer within {CHILD_SECONDS} seconds and was ended"
        raise no_response_error(doing, problem) from None
    ended_ns = time.perf_counter_ns()  # the same clock in all processes; CLOCK_MONOTONIC on Linux
    if status != 0:
        raise no_response_error(doing, how_it_ended(status))
    try:
        return read_result(response), ended_ns
    except ValueError, KeyError, TypeError:
        raise no_response_error(doing, "broke off in the middle of its answer") from None


# On Windows, a pair of sockets would be a TCP connection, which other users' tools can capture.
def _ask_by_pipes(start: str, request: bytes, env: dict[str, str], doing: str) -> tuple[bytes, int]:
    """Run a child with the request as its input; return its last JSON line and its exit status."""
    try:
        completed = subprocess.run(  # noqa: S603 - own interpreter, fixed words, no shell
            command_of(start),
            input=request,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=env,
            timeout=CHILD_SECONDS,
            check=False,
        )
    except OSError as error:
        raise no_response_error(doing, f"could not be started: {error.strerror}") from None
    json_lines = (line for line in reversed(completed.stdout.splitlines()) if line.startswith(b"{"))
    return next(json_lines, b""), completed.returncode


def _ask_by_socket(
    start: str, request: bytes, env: dict[str, str], doing: str
) -> tuple[bytes, int]:
    """Run a child and send it the request over a socket; return its response and exit status.

    The child is always killed at the end, if it is still running.

    Raises:
        TimeoutError: the child didn't respond in time.
        CeremonyError: the child is traced or another process took its place, in which case the
            request isn't sent; or the connection broke.
    """
    control, standard_input = socket.socketpair()
    control.settimeout(CHILD_SECONDS)
    with (
        control,
        subprocess.Popen(  # noqa: S603 - own interpreter, fixed words, no shell
            command_of(start),
            stdin=standard_input.fileno(),
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=env,
        ) as child,
    ):
        standard_input.close()
        try:
            return _exchange(child, control, request), child.wait(CHILD_SECONDS)
        except TimeoutError:
            raise  # an OSError, but the child is still running
        except Traced as error:
            raise no_response_error(doing, f"was not asked: {error}", hint=TRACED_HINT) from None
        except PermissionError as error:
            raise no_response_error(doing, f"was not asked: {error}") from None
        except OSError:
            raise no_response_error(doing, how_it_ended(child.wait(CHILD_SECONDS))) from None
        finally:
            child.kill()


def _exchange(child: subprocess.Popen[bytes], control: socket.socket, request: bytes) -> bytes:
    """Send the request when the child is ready for it, and return the response."""
    channel = accept_channel(control, child.pid)
    if channel is None:  # the child couldn't harden itself, and reports that on standard output
        return child.stdout.read() if child.stdout else b""
    with channel:
        channel.sendall(request)
        channel.shutdown(socket.SHUT_WR)
        return read_to_end(channel)


def how_it_ended(returncode: int) -> str:
    """Return a phrase that says how a child ended without responding."""
    if returncode < 0:
        return f"was ended by {signal.Signals(-returncode).name}"
    return f"ended with status {returncode} before it answered"


def no_response_error(doing: str, what: str, *, hint: str = "") -> CeremonyError:
    """Return the error for a child that gave no response; `what` says what happened to it."""
    return CeremonyError(
        f"{doing}: the process that opens keys {what}; nothing was written",
        hint=hint
        or "Try again. To see whether it can start at all: "
        + invocation([sys.executable, "-I", "-c", "import drengine.ceremony.workers.combine_keys"]),
    )
