"""Remember where a person keeps their custodian key and security domain file.

Only paths and labels are stored, never a secret.
"""

from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Final

from drengine.ceremony.crypto.certificates import load_certificate
from drengine.ceremony.documents.register import Enrolment
from drengine.ceremony.domain_file import read_domain_file
from drengine.ceremony.session.contribute import reformat_to_digest
from drengine.ceremony.workers.keys import find_certificate
from drengine.ceremony.workers.messages import KeySource, TokenSource
from drengine.common.canonical_json import canonical, parse_strict, sha256_hex
from drengine.common.errors import DomainError, InputFileError
from drengine.common.files import read_text, replace_file
from drengine.host.home import Home
from drengine.kit.identity import ceremony_key_file, own_folder, signing_key_file

_NAME: Final = "ceremony.json"


@dataclass(frozen=True, slots=True)
class OwnFiles:
    """Absolute paths, named like the options of `join`; empty if unknown."""

    sd_file: str = ""
    custodian_key: str = ""
    cert: str = ""
    module: str = ""
    token_label: str = ""
    signing_key: str = ""

    def key_source(self, secret: bytes | None) -> KeySource | TokenSource:
        """Return the custodian's key with its passphrase, or their token with its PIN."""
        if self.module:
            return TokenSource(
                Path(self.module), self.token_label, Path(self.cert), pin=secret or b""
            )
        return KeySource(Path(self.custodian_key), Path(self.cert) if self.cert else None, secret)


def own_files(home: Home) -> OwnFiles:
    """Return the remembered paths. If the file is missing or damaged, all of them are empty."""
    try:
        return OwnFiles(**parse_strict(read_text(own_folder(home) / _NAME, "your files' paths")))
    except InputFileError, ValueError, TypeError:
        return OwnFiles()


def remember_own_files(home: Home, **changed: Path | str | None) -> None:
    """Store new values for the named fields of `OwnFiles`; None clears a field."""
    texts = {}
    for name, setting in changed.items():
        if isinstance(setting, Path):
            texts[name] = str(setting.absolute())
        else:
            texts[name] = str(setting or "")
    files = replace(own_files(home), **texts)
    replace_file(own_folder(home) / _NAME, canonical(asdict(files)), "your files' paths")


def own_signing_key(home: Home) -> Path:
    """Return the signing key that this custodian has named, or else the `ceremony_key_file`."""
    named = own_files(home).signing_key
    # Earlier releases also remembered their default, which `join --new-key` renames.
    return ceremony_key_file(home) if named in ("", str(signing_key_file(home))) else Path(named)


def choose_certificate(home: Home, enrolment: Enrolment, key: KeySource) -> Path | None:
    """Return a file with the enrolled certificate, unless the one of `key` is for another key.

    A renewed certificate has a new thumbprint, by which the custodian's share can't be found.
    """
    certificate = find_certificate(key)
    enrolled_key = load_certificate(enrolment.certificate).public_key()
    if certificate and certificate.public_key() != enrolled_key:
        return key.certificate
    path = own_folder(home) / "enrolled.cer"
    replace_file(path, enrolment.certificate, "your enrolled certificate")
    return path


def read_expected_domain(path: Path, sha256: str) -> bytes:
    """Return the content of a security domain file that must have a certain SHA-256.

    If only its encoding or line ends were changed, the original bytes are restored.

    Raises:
        DomainError: the file doesn't have the digest `sha256`.
    """
    data = reformat_to_digest(read_domain_file(path, sha256=sha256), sha256)
    if sha256_hex(data) != sha256:
        raise DomainError(
            f"{path} is not the security domain file of this recovery (SHA-256 {sha256[:12]}…)",
            hint="Get an unchanged copy from a custodian.",
        )
    return data
