"""Read a security domain from its own file, or out of Terraform's state or outputs.

`FILE#NAME` names one domain in a file of Terraform. Plans record that form, so that a run reads
the same domain again, and never stores the rest of the file. A domain in base64, as a vault
has it, is decoded when it is read, so its digest is that of the original file.
"""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from drengine.ceremony.documents.domain import MAX_DOMAIN_BYTES
from drengine.ceremony.documents.terraform import (
    EmbeddedDomain,
    embedded_domains,
    is_terraform,
    select_embedded_domain,
)
from drengine.common.errors import DomainError, InputFileError
from drengine.common.files import is_litter, read_file
from drengine.common.keyfiles.wrapping import MAX_GROWTH, decode_base64_start, unwrap
from drengine.common.text import utf8_bytes

_MAX_BYTES: Final = 256 * 1024 * 1024
_HEAD_BYTES: Final = 64
_ZIP_MAGIC: Final = b"PK\x03\x04"
_DOMAIN_START: Final = re.compile(rb'\W*\{\W*"(?:Enc|Sha|ver)')
_FILE_DESCRIPTION: Final = "the security-domain file"


def split_reference(path: Path) -> tuple[Path, str]:
    """Split `FILE#NAME` into the file and the name; the name is empty for any other path.

    A path that exists is never split, even if its file name contains a `#`.
    """
    file, _, name = str(path).rpartition("#")
    is_reference = os.path.isfile(file) and not os.path.lexists(path)  # noqa: PTH113 (never raises)
    if is_reference and name:
        return Path(file), name
    return path, ""


def read_domain_file(
    path: Path, *, hsm: str = "", sha256: str = "", allow_pipe: bool = False
) -> bytes:
    """Return the security domain from its own file, or from a Terraform file.

    Parameters:
        hsm, sha256: choose among several domains, unless the path names one.

    Raises:
        InputFileError: the file cannot be read.
        DomainError: a file of Terraform has no domain, or it is unclear which one is meant.
    """
    file, name = split_reference(path)
    data = read_file(file, _FILE_DESCRIPTION, max_bytes=_MAX_BYTES, allow_pipe=allow_pipe)
    if name or is_terraform(data):
        return _choose_domain(file, data, name, hsm, sha256).data
    data = _decode_domain(data)
    if len(data) > MAX_DOMAIN_BYTES:
        raise InputFileError(
            f"reading {_FILE_DESCRIPTION} {path}: it has more than {MAX_DOMAIN_BYTES} bytes, so it"
            " is something else"
        )
    return data


def domain_reference(path: str, hsm: str) -> str:
    """Return the path that a plan records for a security domain.

    That is `FILE#NAME` for a Terraform file, where `hsm` chooses the domain unless the path names
    one. Any other path, also that of an unreadable file, is returned unchanged.

    Raises:
        DomainError: a Terraform file has no domain, it is unclear which one is meant, or the file
            is a saved plan or Terraform's text output.
    """
    file, name = split_reference(Path(path))
    try:
        data = read_file(file, _FILE_DESCRIPTION, max_bytes=_MAX_BYTES)
    except InputFileError:
        return path  # reported together with the other inputs
    if name or is_terraform(data):
        return f"{file}#{_choose_domain(file, data, name, hsm, '').name}"
    # The file is stored with the plan next. A saved Terraform plan and Terraform's text output
    # contain the state's other secrets.
    data = unwrap(data)
    if data.startswith(_ZIP_MAGIC) or b"security_domain_encrypted_data" in utf8_bytes(data):
        raise DomainError(
            f"{file} is a saved plan or the text output of Terraform, or another archive",
            hint="Use the state file, or the output of 'terraform show -json'.",
        )
    return path


def read_input_file(path: Path, what: str, *, max_bytes: int) -> bytes:
    """Read a plan's input file. For `FILE#NAME`, return only that security domain.

    Raises:
        InputFileError: the file cannot be read, or doesn't contain the named domain.
    """
    if not split_reference(path)[1]:
        return _decode_domain(read_file(path, what, max_bytes=max_bytes))
    try:
        return read_domain_file(path)
    except DomainError as error:
        raise InputFileError(error.message, hint=error.hint) from None


def may_be_json(path: Path) -> bool:
    """Return whether a readable file begins like a JSON object, or like a domain in base64.

    The search of a folder reads no other file, so that it reads no custodian's key.
    """
    with suppress(OSError):
        if not path.is_file() or path.stat().st_size > _MAX_BYTES or is_litter(path):
            return False
        with path.open("rb", buffering=0) as stream:  # a buffer would take in a whole key
            head = stream.read(_HEAD_BYTES).replace(b"\0", b"")
        if _DOMAIN_START.match(decode_base64_start(head).replace(b"\0", b"")):
            return True
        head = head.lstrip(b"\xef\xbb\xbf\xff\xfe \t\r\n")  # byte-order marks and whitespace
        return head.startswith((b"{", b'"{'))  # `terraform output -json NAME` writes a string
    return False


def _decode_domain(data: bytes) -> bytes:
    """Return the security domain that a file has in base64; any other file unchanged."""
    # A domain in a JSON string is also what Terraform prints, and plans name it `FILE#output`.
    if len(data) > MAX_DOMAIN_BYTES * MAX_GROWTH or is_terraform(data):
        return data
    content = unwrap(data)
    return content if b'"SharedKeys"' in utf8_bytes(content) else data


def _choose_domain(file: Path, data: bytes, name: str, hsm: str, sha256: str) -> EmbeddedDomain:
    """Return the domain called `name` in a Terraform file, or else choose one by digest or HSM.

    Raises:
        DomainError: the file has no security domain, none that fits, or several that fit.
    """
    domains = embedded_domains(data) if is_terraform(data) else []
    if not domains:
        raise DomainError(
            f"{file} has no security domain from Terraform",
            hint="Terraform has one only if it activated the HSM: look for a version of the state"
            " in which security_domain_encrypted_data is set.",
        )
    if name:
        chosen = next((domain for domain in domains if domain.name == name.lower()), None)
    else:
        chosen = select_embedded_domain(domains, hsm, sha256)
    if chosen is None:
        problem = "several security domains"
        if name or len(domains) == 1:
            problem = f"no security domain named {name or hsm}"
        raise DomainError(
            f"{file} has {problem}; it has: {', '.join(domain.name for domain in domains)}",
            hint=f"Add the name to the path, as in {file}#{domains[0].name}",
        )
    return chosen
