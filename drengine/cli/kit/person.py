"""Open or create the key of the person at this terminal."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from drengine.app.home import Home
from drengine.app.kit.identity import (
    Identity,
    default_key_file,
    identity_with_key,
    read_identity,
    valid_name,
)
from drengine.app.kit.join import set_keys_aside
from drengine.app.secrets import SecretResolver
from drengine.cli import output
from drengine.cli.terminal import Terminal, confirm_passphrase, note_key_storage
from drengine.errors import InputFileError, UsageError, Waiting
from drengine.files import read_file
from drengine.keyfiles.encryption import require_long
from drengine.model.secret import Secret
from drengine.trust.keys import load_key
from drengine.trust.signatures import Signer, key_signer, ssh_signer

_RETRIES: Final = 2


@dataclass(slots=True)
class Person:
    """Asks for the passphrase at most once; `reference` is the value of `--passphrase`."""

    home: Home
    reference: str | None
    _passphrase: Secret | None = None

    def passphrase(self, *, is_new: bool = False) -> Secret:
        """Return the passphrase. A new one that is typed must be repeated."""
        if self._passphrase is None:
            prompt = "Choose a passphrase (12 characters or more)" if is_new else "Your passphrase"
            resolve = SecretResolver(reporter=Terminal(self.home))
            try:
                self._passphrase = resolve.whole(self.reference or f"prompt:{prompt}")
            except Waiting:
                if self.reference:
                    raise
                raise UsageError(
                    "your key needs a passphrase, and there is no terminal to ask for it",
                    hint="Add --passphrase env:NAME, file:PATH or fd:N.",
                ) from None
            if is_new and not self.reference:
                confirm_passphrase(self._passphrase.reveal(), "your key")
        return self._passphrase

    def joined(self) -> Identity:
        """Return who has joined in this home.

        Raises:
            UsageError: no one has.
        """
        if (identity := read_identity(self.home)) is None:
            raise UsageError(
                "you have no key on this machine",
                hint="drengine join   # with --key FILE if you have brought your key",
            )
        return identity

    def with_key(self, name: str, key_file: Path | None = None) -> Identity:
        """Return an unsaved identity with a given key file, or with this home's own or new one."""
        name, is_new = valid_name(name), not (key_file or default_key_file(self.home).exists())
        return identity_with_key(self.home, name, key_file, self.passphrase(is_new=is_new))

    def with_new_key(self, name: str) -> Identity:
        """Return an unsaved identity with a new key. This home's earlier keys are renamed."""
        require_long(self.passphrase(is_new=True).reveal().encode(), "your key")
        set_keys_aside(self.home)
        return self.with_key(name)

    def signer(self, identity: Identity) -> Signer:
        """Open a person's key."""
        if identity.kind == "ssh":
            return ssh_signer(Path(identity.key_file), identity.public)
        path = Path(identity.key_file)
        moved = "If it has moved, for example to another drive letter: drengine join --key FILE"
        lost = "If it is lost, an owner must admit a new one: drengine join --new-key"
        read_file(path, "your key", if_missing=f"{moved}\n{lost}")
        # A typo must not lose the answers that came before it.
        for _ in range(0 if self.reference else _RETRIES):
            try:
                return self._open(path)
            except InputFileError as error:
                output.talk(f"✗ {error.message}")
                self._passphrase = None
        return self._open(path)

    def _open(self, path: Path) -> Signer:
        key = load_key(path, self.passphrase().reveal().encode())
        note_key_storage(path)
        return key_signer(key)
