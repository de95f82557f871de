"""Store the name and signing key of this machine's user, in `me/` of the state directory."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from pathlib import Path

from drengine.app.home import Home
from drengine.app.keys import create_key
from drengine.errors import InputError, InputFileError
from drengine.files import read_text, replace_file
from drengine.model.canonical import canonical, parse_strict
from drengine.model.secret import Secret
from drengine.system import FOLDER_MODE
from drengine.trust.approvers import TrustedKey
from drengine.trust.keys import load_key, public_pem
from drengine.trust.register import NAME, key_id, not_a_name


@dataclass(frozen=True, slots=True)
class Identity:
    """A person on their own machine.

    Attributes:
        kind: the key's type, `p256` or `ssh`.
        key_file: the file with the private key, or with the public half of a key in an SSH agent.
        kit: the address of the kit that the person joined last.
    """

    name: str
    kind: str
    key_file: str
    public: str
    kit: str = ""

    @property
    def key(self) -> TrustedKey:
        """The public key."""
        return TrustedKey(self.kind, key_id(self.kind, self.public), self.public)


def own_folder(home: Home) -> Path:
    """Return the folder with this person's keys."""
    return home.folder / "me"


def read_identity(home: Home) -> Identity | None:
    """Return the person who has joined in this state directory; None if nobody has.

    Raises:
        InputFileError: the file is unreadable or damaged.
    """
    path = own_folder(home) / "identity.json"
    if not path.exists():
        return None
    try:
        return Identity(**parse_strict(read_text(path, "your identity")))
    except (ValueError, TypeError):
        hint = "Remove it, and run 'drengine join' again; your key is kept."
        raise InputFileError(f"{path} is damaged", hint=hint) from None


def save_identity(home: Home, identity: Identity) -> None:
    """Record who works in this state directory."""
    replace_file(
        _create_own_folder(home) / "identity.json", canonical(asdict(identity)), "your identity"
    )


def default_key_file(home: Home) -> Path:
    """Return where a new key is written."""
    return own_folder(home) / "person.key"


def valid_name(typed: str) -> str:
    """Return a typed name without surrounding whitespace.

    Raises:
        InputError: the name isn't allowed in a trust folder.
    """
    if not NAME.fullmatch(typed.strip()):
        raise InputError(not_a_name(typed), hint="Use a name such as ada or ada.lovelace.")
    return typed.strip()


def identity_with_key(home: Home, name: str, key_file: Path | None, passphrase: Secret) -> Identity:
    """Return an identity with the key in `key_file`.

    Without `key_file`, the state directory's own key is used, and is created if it is missing.
    """
    if key_file is None:
        key_file = default_key_file(home)
        if not key_file.exists():
            _create_own_folder(home)
            create_key(key_file, passphrase)
    public = public_pem(load_key(key_file, passphrase.reveal().encode()))
    return Identity(name, "p256", str(key_file.absolute()), public)


def _create_own_folder(home: Home) -> Path:
    try:
        for folder in (home.folder, own_folder(home)):
            folder.mkdir(mode=FOLDER_MODE, parents=True, exist_ok=True)
    except OSError as error:
        raise InputFileError(f"creating {own_folder(home)}: {error.strerror}") from None
    return own_folder(home)
