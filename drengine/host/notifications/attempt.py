"""Make one attempt to send a message, in a separate process."""

import json
import os
import signal
import subprocess
import threading
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from drengine.azure.proxy import without_proxy_password
from drengine.common import shell
from drengine.common.errors import DrError
from drengine.common.text import shorten, visible
from drengine.host.notifications.addresses import address_name, with_secrets
from drengine.host.notifications.send import SECONDS, Address, SendResult
from drengine.host.secrets import SecretResolver


def address_problems(
    addresses: Sequence[Address], secret: SecretResolver | None = None
) -> list[str]:
    """Return a sentence for each address that this process can't use. Nothing is sent."""
    results = zip(addresses, send_now(addresses, None, secret, lab=False), strict=True)
    return [
        f"{address_name(address)} can't be notified from here: {result.why}"
        for address, result in results
        if result.why
    ]


def send_now(
    addresses: Sequence[Address],
    message: Mapping[str, Any] | None,
    secret: SecretResolver | None = None,
    *,
    lab: bool,
) -> list[SendResult]:
    """Try each address once, without the outbox, and return the result for each.

    Parameters:
        message: None only checks that the addresses can be used.
    """

    def send(address: Address) -> SendResult:
        try:
            resolved = with_secrets(address, secret or SecretResolver())
        except DrError as error:
            remedy = f". To correct it: {error.hint}" if error.hint else ""
            return SendResult(f"{error.message}{remedy}")
        # Without a message, only an apprise URL needs the child process to check it.
        if message is None and "apprise" not in address:
            return SendResult()
        done = threading.Event()
        attempt = SendAttempt(address, resolved, message, done, lab=lab)
        done.wait(2 * SECONDS)
        attempt.stop()
        return attempt.result or SendResult("no response")

    with ThreadPoolExecutor(len(addresses) or 1) as pool:
        return list(pool.map(send, addresses))


class SendAttempt:
    """Sends one message to one address in a child process, starting at once.

    Parameters:
        resolved: the address with its secrets.
        done: is set when `result` is available.
    """

    def __init__(
        self,
        address: Address,
        resolved: Address,
        message: Mapping[str, Any] | None,
        done: threading.Event,
        *,
        lab: bool,
    ) -> None:
        self._lab = lab
        self._message = message
        self.result: SendResult | None = None
        self._process: subprocess.Popen[str] | None = None
        threading.Thread(target=self._work, args=(address, resolved, done), daemon=True).start()

    def stop(self) -> None:
        """End the process, if there is one."""
        if self._process is not None:
            self._process.kill()

    def _work(self, address: Address, resolved: Address, done: threading.Event) -> None:
        """Send the message, store the result with its secrets masked, and set `done`."""
        try:
            result = self._run(resolved)
            why = result.why
            for name, setting in resolved.items():
                if setting != address[name]:  # a secret, which must not appear in the reason
                    why = why.replace(setting, "•••")
            self.result = result._replace(why=visible(shorten(without_proxy_password(why), 200)))
        except Exception as error:  # noqa: BLE001 - such as no memory for a process: it is tried again
            self.result = SendResult(type(error).__name__)
        done.set()

    def _run(self, address: Address) -> SendResult:
        """Run the child process until it ends, and return its result, or why it gave none."""
        # The secrets go through a pipe: a process's arguments and environment can be read.
        with subprocess.Popen(  # noqa: S603 - our own interpreter and module
            shell.module_command("drengine.host.notifications.send"),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            env=_sender_environment(lab=self._lab),
            start_new_session=True,  # Ctrl-C is for the run
        ) as self._process:
            request = json.dumps({"address": address, "message": self._message})
            output, _ = self._process.communicate(request)  # it has its own time limit
        if output:
            return SendResult(*json.loads(output))
        has_timed_out = self._process.returncode == -signal.SIGALRM
        return SendResult(
            f"no answer in {SECONDS} s" if has_timed_out else "the process that sends it died"
        )


def _sender_environment(*, lab: bool) -> dict[str, str]:
    """Return this process's environment; in a lab, without the proxy and certificate variables.

    Those would redirect the notification into the lab.
    """
    lab_suffixes = ("_PROXY", "_CA_BUNDLE", "SSL_CERT_FILE") if lab else ()
    return {
        name: text for name, text in os.environ.items() if not name.upper().endswith(lab_suffixes)
    }
