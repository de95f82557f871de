"""Stand in for a fork of the launcher. Usage: python -I -S client.py FOLDER MODULE [ARGUMENT ...]

The fork gets this process's open files, environment, current folder, umask and ignored signals.
This process passes signals on, and ends as the fork does. If it is killed, the kernel kills the
fork.

It imports as little as it can, because it starts once for each command.
"""

import marshal
import os
import signal
import socket
import sys

SOCKET = "socket"
NUMBER_BYTES = 4
NAME_PREFIX = "fork-"
"""The client's process name is this and the fork's process id."""
_PASSED_ON = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1)


def command_line(folder: str, module: str, *arguments: str) -> list[str]:
    """Return the command line of a client of the launcher in `folder`."""
    return [sys.executable, "-I", "-S", __file__, folder, module, *arguments]


class Fork:
    """A fork of the launcher in `folder`. It waits for `begin`, and dies with this process."""

    def __init__(self, folder: str) -> None:
        self.connection = socket.socket(socket.AF_UNIX)
        self.connection.connect(f"{folder}/{SOCKET}")
        self.pid = receive_number(self.connection)
        self._watched_end, self._lifeline = os.pipe()

    def begin(self, request: dict, descriptors: dict[int, int]) -> None:
        """Send the request; `descriptors` has, for each of the fork's, the one in this process."""
        with open("/proc/self/status", "rb") as status:  # noqa: PTH123 - pathlib is slow to import
            umask = next(int(line.split()[1], 8) for line in status if line.startswith(b"Umask:"))
        body = marshal.dumps({**request, "descriptors": list(descriptors), "umask": umask})
        current_folder = os.open(".", os.O_PATH)
        sent = [current_folder, self._watched_end, *descriptors.values()]
        socket.send_fds(self.connection, [encode_number(len(body))], sent)
        self.connection.sendall(body)
        os.close(current_folder)
        os.close(self._watched_end)

    def wait(self) -> int:
        """Wait until the fork has ended; return its exit code, which is negative for a signal."""
        try:
            return receive_number(self.connection)
        finally:
            self.close()

    def close(self) -> None:
        """Kill the fork if it is still running."""
        self.connection.close()
        os.close(self._lifeline)


def encode_number(number: int) -> bytes:
    return number.to_bytes(NUMBER_BYTES, signed=True)


def receive_number(connection: socket.socket) -> int:
    data = connection.recv(NUMBER_BYTES, socket.MSG_WAITALL)
    if len(data) < NUMBER_BYTES:
        raise ConnectionError("the launcher's server has ended")
    return int.from_bytes(data, signed=True)


def _inherited_descriptors() -> list[int]:
    listed = os.listdir("/proc/self/fd")  # noqa: PTH208 - as above
    # The list includes the descriptor that it was read with, which is closed by now.
    return [int(name) for name in listed if os.path.lexists(f"/proc/self/fd/{name}")]


def _pass_signals_on(pid: int) -> None:
    def pass_on(number: int, _frame: object) -> None:
        try:  # noqa: SIM105 - contextlib is slow to import
            os.kill(pid, number)
        except ProcessLookupError:
            pass

    for number in _PASSED_ON:
        signal.signal(number, pass_on)


def exit_with(code: int) -> None:
    """End this process with an exit code or, if it is negative, by that signal."""
    if code < 0:
        if code != -signal.SIGKILL:
            signal.signal(-code, signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    os._exit(code)


def main() -> None:
    # A signal that arrives before the fork exists must wait for it.
    signal.pthread_sigmask(signal.SIG_BLOCK, _PASSED_ON)
    folder, module, *arguments = sys.argv[1:]
    descriptors = _inherited_descriptors()
    request = {
        "module": "support.launcher.fork",
        "function": "run_module",
        "arguments": {"folder": folder, "module": module, "arguments": arguments},
        "environment": dict(os.environ),
        "ignored_signals": [
            int(number) for number in _PASSED_ON if signal.getsignal(number) == signal.SIG_IGN
        ],
    }
    fork = Fork(folder)
    with open("/proc/self/comm", "w", encoding="ascii") as name:  # noqa: PTH123 - as above
        name.write(f"{NAME_PREFIX}{fork.pid}")
    fork.begin(request, {number: number for number in descriptors})
    _pass_signals_on(fork.pid)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    for number in descriptors:  # the other end of a pipe must notice when the fork closes it
        os.close(number)
    exit_with(fork.wait())


if __name__ == "__main__":
    main()
