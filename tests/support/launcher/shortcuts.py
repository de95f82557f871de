"""How drengine is made cheaper in tests. The product has no switch for any of this."""

import hashlib
import os
import sys
import tempfile
import threading
from collections.abc import Callable
from functools import cache
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding

from drengine.ceremony.workers import spawn
from drengine.common import installation, shell
from drengine.common.keyfiles import encryption
from drengine.lab import keypool
from drengine.lab.tls import private_bytes

CHEAP_ROUNDS = 1000
_ENROLL = "drengine.ceremony.workers.enroll"
_PRINTING_COMMANDS = frozenset({"card", "recovery-plan"})

SetAttribute = Callable[[object, str, object], None]


def use_cheap_passphrases(set_attribute: SetAttribute = setattr) -> None:
    """Encrypt new key files with few rounds of PBKDF2, which also makes them cheap to open.

    A custodian's key is created in a worker, which is always a new interpreter.
    """
    real_start_line = spawn.start_line

    def start_line(module: str, arguments: str = "") -> str:
        line = real_start_line(module, arguments)
        if module != _ENROLL:
            return line
        lower = (
            f"from drengine.common.keyfiles import encryption; encryption.ROUNDS = {CHEAP_ROUNDS}"
        )
        return line.replace(f"from {module} import", f"{lower}; from {module} import")

    set_attribute(encryption, "ROUNDS", CHEAP_ROUNDS)
    set_attribute(spawn, "start_line", start_line)


def fork_own_children(
    module_command: Callable[..., list[str]], set_attribute: SetAttribute = setattr
) -> None:
    """Have the launcher start drengine's own child processes: labs, drill engines and senders."""
    set_attribute(shell, "module_command", module_command)


def hash_installation_once(set_attribute: SetAttribute = setattr) -> None:
    """Remember the digest of drengine's own files, which each run and each ceremony records."""
    set_attribute(installation, "files_sha256", cache(installation.files_sha256))


def print_plans_only_on_request() -> None:
    """Lay a recovery plan out as PDF, which takes seconds, only in a command that is there to print.

    The edition that a daily check puts into the kit gets a placeholder, which nobody reads.
    """
    document = sys.modules["drengine.protect.recovery_plan.document"]
    real_pdf_of = document.pdf_of

    def pdf_of(page: str, at_ms: int) -> bytes:
        if _PRINTING_COMMANDS.intersection(sys.argv):
            return real_pdf_of(page, at_ms)
        return f"%PDF-1.7\n% {hashlib.sha256(page.encode()).hexdigest()}\n".encode()

    document.pdf_of = pdf_of


def share_rsa_keys(stock: Path, lab: Path) -> None:
    """Have this process's lab take RSA keys from a stock; generating them is most of its start.

    No lab gets a key twice, even after a restart or as a copy of another lab. Two separate labs do
    get the same keys.
    """
    keypool.KeyPool = lambda: _StockedPool(stock, lab)


class _StockedPool(keypool.KeyPool):
    """Numbered keys of each size, and how many of them one lab has taken."""

    def __init__(self, stock: Path, lab: Path) -> None:
        super().__init__()
        self._stock = stock
        self._lab = lab
        self._counting = threading.Lock()

    def _make(self, bits: int) -> None:
        file = self._stock / f"rsa-{bits}-{self._count(bits)}.der"
        if not file.exists():
            key = rsa.generate_private_key(keypool.PUBLIC_EXPONENT, bits)
            with tempfile.NamedTemporaryFile(dir=self._stock, delete=False) as partial:
                partial.write(private_bytes(key, Encoding.DER))
            Path(partial.name).replace(file)  # another lab must never read half a key
        with self._lock:
            self._ready[bits].append(file.read_bytes())

    def _count(self, bits: int) -> int:
        """Count one more key. The count is a file's length, so a kill can't damage it."""
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND
        counter = os.open(self._lab / f"keys-taken-{bits}", flags, 0o600)
        with self._counting, os.fdopen(counter, "ab", buffering=0) as stream:
            stream.write(b".")
            return stream.tell()
