"""Import drengine once, and fork for each connection. Usage: python -m … LISTENING_DESCRIPTOR

The server has no threads and opens no database, so a fork is as good as a new process. It ends
when its standard input is closed. It must also work with older versions of drengine.
"""

import ctypes
import gc
import importlib
import os
import pkgutil
import selectors
import socket
import sys
from contextlib import suppress
from pathlib import Path

from jinja2 import TemplateError

import drengine
from drengine.common import installation
from support.launcher import client, fork, shortcuts

# Not azure.cli.core, which reads AZURE_CONFIG_DIR while it is imported; only what it uses.
_LIBRARIES = (
    "azure.identity.aio",
    "azure.keyvault.administration.aio",
    "azure.storage.blob.aio",
    "humanfriendly",
    "knack",
    "msal",
    "msal_extensions",
    "rich.live",
    "weasyprint",
)
_SYS_PIDFD_OPEN = 434


def import_product() -> None:
    """Import all of drengine and its large libraries, and load its runbooks and templates."""
    modules = [module.name for module in pkgutil.walk_packages(drengine.__path__, "drengine.")]
    for name in (*modules, *_LIBRARIES):
        if not name.endswith("__main__"):
            with suppress(ImportError, OSError):  # an extra, or its system library, is missing
                importlib.import_module(name)
    sys.modules["drengine.host.runbooks.library"].roles_of_gates()  # loads every shipped runbook
    for is_html in (True, False):
        templates = sys.modules["drengine.evidence.report.render"]._environment(is_html=is_html)
        for name in templates.list_templates(extensions=["j2"]):
            with suppress(TemplateError):  # it belongs to another environment
                templates.get_template(name)


def serve(listener: socket.socket) -> None:
    """Fork for each connection, and send it the fork's exit code."""
    selector = selectors.PollSelector()
    selector.register(sys.stdin, selectors.EVENT_READ)
    selector.register(listener, selectors.EVENT_READ)
    while True:
        for key, _ in selector.select():
            if key.fileobj is sys.stdin:
                return
            if key.fileobj is listener:
                # A plain descriptor: in later forks, a socket object would close what has its number.
                connection = listener.accept()[0].detach()
                pid = os.fork()
                if not pid:
                    fork.serve_request(connection)
                selector.register(_open_pidfd(pid), selectors.EVENT_READ, (pid, connection))
            else:
                selector.unregister(key.fd)
                os.close(key.fd)
                _report_exit(*key.data)


def _open_pidfd(pid: int) -> int:
    """Do what `os.pidfd_open` does, which conda-forge's Python lacks."""
    descriptor = ctypes.CDLL(None, use_errno=True).syscall(_SYS_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "pidfd_open failed")
    return descriptor


def _report_exit(pid: int, connection: int) -> None:
    _, status = os.waitpid(pid, 0)
    with suppress(OSError):  # the client was killed
        os.write(connection, client.encode_number(os.waitstatus_to_exitcode(status)))
    os.close(connection)


def main() -> None:
    gc.disable()
    import_product()
    folder = str(Path.cwd())
    shortcuts.use_cheap_passphrases()
    shortcuts.print_plans_only_on_request()
    shortcuts.hash_installation_once()
    installation.build_name()  # for all forks
    shortcuts.fork_own_children(lambda *words: client.command_line(folder, *words))
    gc.freeze()  # forks don't scan, and so don't copy, what they have inherited
    gc.enable()
    serve(socket.socket(fileno=int(sys.argv[1])))
    os._exit(0)


if __name__ == "__main__":
    main()
