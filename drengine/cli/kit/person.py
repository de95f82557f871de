"""Open or create the key of the person at this terminal."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from drengine.cli import output, streams
from drengine.cli.asking import (
    ask,
    ask_yes,
    repeat_until_valid,
    show_mistake,
)
from drengine.cli.terminal import Terminal, confirm_passphrase, note_key_storage
from drengine.common.errors import InputError, UsageError, Waiting
from drengine.common.files import read_file
from drengine.common.keyfiles.encryption import require_long_passphrase
from drengine.common.secret import Secret
from drengine.engine.trust.keys import PrivateKey, WrongPassphrase, load_key
from drengine.engine.trust.signatures import Signer, key_signer, ssh_signer
from drengine.host.home import Home
from drengine.host.secrets import SecretResolver
from drengine.kit.identity import (
    Identity,
    create_own_key,
    default_key_file,
    identity_with_key,
    read_identity,
    set_keys_aside,
    valid_name,
)

_TRIES: Final = 3
_IF_FORGOTTEN: Final = (
    "Type it again. If you have forgotten it, press Ctrl+C, and run: drengine join --new-key"
)


@dataclass(slots=True)
class TerminalPerson:
    """The person at this terminal, who is asked for their passphrase once unless they mistype it.

    Each key file is decrypted once, and its key stays open as long as this object is kept.

    Attributes:
        passphrase_ref: the value of `--passphrase`.
        keeps_asking: never give up on a wrong passphrase. A run gives up after three tries,
            because it can continue without the key.
        question, if_forgotten: the prompt for the passphrase, and the hint after a wrong one.
    """

    home: Home
    passphrase_ref: str | None
    keeps_asking: bool = False
    question: str = "Your passphrase"
    if_forgotten: str = _IF_FORGOTTEN
    _passphrase: Secret | None = None
    _open_keys: dict[Path, PrivateKey] = field(default_factory=dict, repr=False)

    def passphrase(self, *, is_new: bool = False) -> Secret:
        """Return the passphrase, which is read on first use from `reference` or a prompt.

        With `is_new`, the prompt requires at least 12 characters, typed twice.
        """
        if self._passphrase is not None:
            return self._passphrase
        if self.passphrase_ref:
            self._passphrase = SecretResolver(reporter=Terminal(self.home)).read_untrimmed(
                self.passphrase_ref
            )
        elif is_new:
            self._passphrase = repeat_until_valid(self._choose_passphrase, InputError)
        else:
            self._passphrase = self.ask_secret(self.question)
        return self._passphrase

    def forget_passphrase(self) -> None:
        """Discard a wrong passphrase, so that it is asked again."""
        self._passphrase = None

    def _choose_passphrase(self) -> Secret:
        chosen = self.ask_secret("Choose a passphrase (12 characters or more)")
        confirm_passphrase(chosen.reveal(), "your key")
        return chosen

    def ask_secret(self, question: str) -> Secret:
        """Ask for a passphrase at the terminal; raise `UsageError` if there is no terminal."""
        try:
            return SecretResolver(reporter=Terminal(self.home)).read_untrimmed(f"prompt:{question}")
        except Waiting:
            raise UsageError(
                "your key needs a passphrase, and there is no terminal to ask for it",
                hint="Add --passphrase env:NAME, file:PATH or fd:N.",
            ) from None

    def require_identity(self) -> Identity:
        """Return the identity of the person who has joined in this state directory.

        Raises:
            UsageError: no one has joined.
        """
        identity = read_identity(self.home)
        if identity is None:
            raise UsageError(
                "you have no key on this machine",
                hint="drengine join   # with --key FILE if you have brought your key\n"
                "If your team has no kit, approve in the terminal where 'drengine recover' runs.",
            )
        return identity

    def with_key(self, name: str, key_file: Path | None = None) -> Identity:
        """Return an unsaved identity with the key in `key_file`.

        Without `key_file`, the key in the state directory is used, and created if there is none.
        """
        name = valid_name(name)
        if key_file is None:
            key_file = default_key_file(self.home)
            if not key_file.exists():
                key = create_own_key(self.home, self.passphrase(is_new=True))
                self._open_keys[key_file.absolute()] = key
        return identity_with_key(name, key_file, self._open_key(key_file))

    def with_new_key(self, name: str) -> Identity:
        """Return an unsaved identity with a new key. The earlier key files are renamed."""
        require_long_passphrase(self.passphrase(is_new=True).reveal().encode(), "your key")
        set_keys_aside(self.home)
        return self.with_key(name)

    def signer(self, identity: Identity) -> Signer:
        """Open the key of an identity, and return a signer for it.

        Except for an SSH key, this needs the passphrase, and raises an error if the key file is
        missing or the passphrase is wrong.
        """
        if identity.kind == "ssh":
            return ssh_signer(Path(identity.key_file), identity.public)
        path = Path(identity.key_file)
        moved = "If it has moved, for example to another drive letter: drengine join --key FILE"
        lost = "If it is lost, an owner must admit a new one: drengine join --new-key"
        read_file(path, "your key", if_missing=f"{moved}\n{lost}")
        key = self._open_key(path)
        note_key_storage(path)
        return key_signer(key)

    def _open_key(self, path: Path) -> PrivateKey:
        """Return the key in a file, which is decrypted only on first use, as that is slow."""
        if path.absolute() not in self._open_keys:
            self._open_keys[path.absolute()] = self._unlock(path)
        return self._open_keys[path.absolute()]

    def _unlock(self, path: Path) -> PrivateKey:
        """Decrypt a key file with the passphrase, and ask again for one that was mistyped.

        Raises:
            WrongPassphrase: it came from `reference`, or was wrong three times without
                `keeps_asking`.
        """
        tries = 0
        while True:
            try:
                return load_key(path, self.passphrase().reveal().encode())
            except WrongPassphrase as error:
                tries += 1
                if (
                    self.passphrase_ref
                ):  # reading the reference again would give the same passphrase
                    raise
                if tries == _TRIES and not self.keeps_asking:
                    raise
                error.hint = self.if_forgotten if self.keeps_asking else ""
                show_mistake(error)
                self.forget_passphrase()


def offer_new_key(
    person: TerminalPerson, previous: Identity | None, name: str, why: str, *, asks: bool
) -> Identity | None:
    """Offer a new key to someone who drives a run and has no key that they can open.

    Returns an unsaved identity, as `join` creates it, or None if no key was created. A script gets
    a key only with `--passphrase`, and never replaces one.

    Parameters:
        previous: the person who has joined in this state directory, if any.
        name: the name to suggest, or to use in a script.
        why: the reason why no key is available.
    """
    if not asks:
        return person.with_key(name) if person.passphrase_ref and previous is None else None
    streams.finish(soon=False)
    output.say_to_stderr(f"⚠ No operator's key is available: {why}.")
    output.say_to_stderr(
        "  With a new key, your requests reach the approvers, marked as unverified."
    )
    if previous:
        output.say_to_stderr(
            "  Your old key file is renamed, and an owner must admit the new key later."
        )
    if not ask_yes("Create a new key?", default=previous is None):
        return None
    if previous:
        return person.with_new_key(previous.name)
    return person.with_key(ask("Your name", valid_name, name))
