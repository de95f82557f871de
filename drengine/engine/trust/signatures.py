"""Sign and verify with a key file, an SSH key or a smart card's certificate.

SSH keys and certificates are used through `ssh-keygen` and `openssl`, so that their private
keys never pass through this process.
"""

import base64
import os
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from drengine.common.errors import InputError, InputFileError
from drengine.common.files import read_file
from drengine.engine.trust.dsse import IN_TOTO, Envelope, Signature, pae
from drengine.engine.trust.keys import PrivateKey, extract_public_key, keyid_of, public_pem, sign
from drengine.engine.trust.trust_folder import key_id

NAMESPACE: Final = "drengine"
_TIMEOUT_SECONDS: Final = 20.0
_SIGNING_SECONDS: Final = 120.0  # a token waits for a touch
_SSHSIG_HEAD: Final = len(b"SSHSIG") + 4
_SSHSIG_STRINGS: Final = 5
_USER_PRESENT: Final = 0x01
_INHERITED_VARIABLES: Final = (
    *("PATH", "HOME", "SSH_AUTH_SOCK", "SSH_ASKPASS", "DISPLAY", "OPENSSL_CONF"),
    *("PKCS11_MODULE_PATH", "PKCS11_PROVIDER_MODULE", "SOFTHSM2_CONF"),
    *("SYSTEMROOT", "PROGRAMDATA", "USERPROFILE", "OPENSSL_WIN32_UTF8"),  # needed on Windows
)
_BY_PROVIDER: Final = ("-provider", "pkcs11", "-provider", "default")
_BY_ENGINE: Final = ("-engine", "pkcs11", "-keyform", "engine")


def ssh_verifies(public: str, signature: bytes, data: bytes) -> bool:
    """Return whether `ssh-keygen -Y verify` accepts a signature as this key's.

    The signature of a security key (`sk-…`) must also show that it was touched: ssh-keygen leaves
    that to its caller, and a key made with `no-touch-required` signs for any program that asks.
    """
    fields = public.split()[:2]
    if fields[0].startswith("sk-") and not _was_touched(signature):
        return False
    with tempfile.TemporaryDirectory(prefix="drengine-ssh-") as name:
        folder = Path(name)
        (folder / "allowed").write_text(
            f'approver namespaces="{NAMESPACE}" {" ".join(fields)}\n', encoding="ascii"
        )
        (folder / "sig").write_bytes(signature)
        arguments = ["-Y", "verify", "-f", str(folder / "allowed"), "-I", "approver"]
        arguments += ["-n", NAMESPACE, "-s", str(folder / "sig")]
        return run(["ssh-keygen", *arguments], data).returncode == 0


def _was_touched(signature: bytes) -> bool:
    """Return whether a security key's signature has the flag of user presence.

    By OpenSSH's PROTOCOL.sshsig, the data is a magic word, a version and five strings: key,
    namespace, reserved, hash and signature. By PROTOCOL.u2f, that last string holds the key type,
    the signature, one byte of flags and a counter.
    """
    try:
        armoured = b"".join(signature.split(b"-----")[2].split())
        remaining_bytes = base64.b64decode(armoured, validate=True)[_SSHSIG_HEAD:]
        strings = []
        for _ in range(_SSHSIG_STRINGS):
            content, remaining_bytes = _split_ssh_string(remaining_bytes)
            strings.append(content)
        _, remaining_bytes = _split_ssh_string(strings[-1])
        _, remaining_bytes = _split_ssh_string(remaining_bytes)
        return bool(remaining_bytes[0] & _USER_PRESENT)
    except IndexError, ValueError:
        return False


def _split_ssh_string(data: bytes) -> tuple[bytes, bytes]:
    """Return the first string in SSH's wire format, and the data after it.

    Raises:
        ValueError: the data ends inside the string.
    """
    end = 4 + int.from_bytes(data[:4], "big")
    if end > len(data):
        raise ValueError("a string of an SSH signature is incomplete")
    return data[4:end], data[end:]


def ssh_sign(key: Path, data: bytes) -> bytes:
    """Sign with an SSH key or, if `key` is a public key, with the agent's or token's private key.

    Raises:
        InputFileError: ssh-keygen did not sign.
    """
    with tempfile.TemporaryDirectory(prefix="drengine-ssh-") as name:
        file = Path(name) / "statement"
        file.write_bytes(data)
        arguments = ["-q", "-Y", "sign", "-f", str(key), "-n", NAMESPACE, str(file)]
        process = run(["ssh-keygen", *arguments], None, seconds=_SIGNING_SECONDS, terminal=True)
        signature_file = file.with_suffix(".sig")
        if process.returncode != 0 or not signature_file.exists():
            raise InputFileError(f"signing with the SSH key {key}: ssh-keygen did not sign")
        return signature_file.read_bytes()


def cms_verifies(certificate: str, signature: bytes, data: bytes) -> bool:
    """Return whether `openssl cms` accepts a detached signature as this certificate's.

    Only this certificate is accepted, not one that the signature contains.
    """
    with tempfile.TemporaryDirectory(prefix="drengine-cms-") as name:
        folder = Path(name)
        pinned = folder / "pinned.pem"
        pinned.write_text(certificate, encoding="ascii")
        (folder / "sig").write_bytes(signature)
        (folder / "data").write_bytes(data)
        arguments = ["cms", "-verify", "-binary", "-inform", "DER", "-in", str(folder / "sig")]
        arguments += ["-content", str(folder / "data"), "-out", os.devnull, "-nointern"]
        # A relative name: on Windows, openssl can't load it from a path that isn't ASCII.
        arguments += ["-certfile", pinned.name, "-CAfile", pinned.name, "-partial_chain"]
        # The register checks at the time of use whether the certificate is still valid.
        arguments += ["-purpose", "any", "-no_check_time"]
        return run(["openssl", *arguments], None, cwd=folder).returncode == 0


def cms_sign(certificate: Path, key: str, data: bytes) -> bytes:
    """Sign with a certificate's key: a file or a `pkcs11:` address (RFC 7512) of a smart card.

    Raises:
        InputFileError: openssl did not sign.
        InputError: the address contains a PIN, or openssl can't open it on this machine.
    """
    pkcs11_options = _pkcs11_options(key) if key.startswith("pkcs11:") else ()
    with tempfile.TemporaryDirectory(prefix="drengine-cms-") as name:
        file = Path(name) / "statement"
        signature_file = Path(name) / "statement.p7s"
        file.write_bytes(data)
        signer = Path(name) / "signer.pem"
        signer.write_text(
            extract_public_key(read_file(certificate, "the certificate")), encoding="ascii"
        )
        arguments = ["cms", "-sign", "-binary", "-md", "sha256", "-outform", "DER"]
        arguments += ["-in", str(file), "-signer", str(signer), "-inkey", key]
        arguments += ["-out", str(signature_file), *pkcs11_options]
        process = run(["openssl", *arguments], None, seconds=_SIGNING_SECONDS, terminal=True)
        if process.returncode != 0 or not signature_file.exists():
            raise InputFileError(
                f"signing with the certificate {certificate}: openssl did not sign:"
                f" {process.stderr.decode('utf-8', 'replace').strip()[:200]}"
            )
        return signature_file.read_bytes()


def _pkcs11_options(address: str) -> Sequence[str]:
    """Return the options that make openssl open a `pkcs11:` address.

    They select the PKCS #11 provider if openssl has it, and otherwise the engine.

    Raises:
        InputError: the address contains a PIN, or openssl has neither.
    """
    if "pin-value=" in address:
        raise InputError(
            "--certificate-key contains a PIN, and every user of this machine can read a command"
            " line",
            hint="Leave the PIN out to be asked for it, or name a file: pin-source=file:/path",
        )
    if run(["openssl", "list", "-providers", *_BY_PROVIDER[:2]], None).returncode == 0:
        return _BY_PROVIDER
    if run(["openssl", "engine", "pkcs11"], None).returncode == 0:
        return _BY_ENGINE
    raise InputError(
        "openssl cannot open a pkcs11: address on this machine",
        hint="Install pkcs11-provider or libengine-pkcs11-openssl, and set the card's module:"
        " the environment variable PKCS11_PROVIDER_MODULE or PKCS11_MODULE_PATH",
    )


def run(
    command: Sequence[str],
    data: bytes | None,
    *,
    seconds: float = _TIMEOUT_SECONDS,
    terminal: bool = False,
    more: Mapping[str, str] | None = None,
    cwd: Path | None = None,
) -> subprocess.CompletedProcess[bytes]:
    """Run a program without a shell, with a time limit and a minimal environment.

    Parameters:
        data: the program's standard input, or None for no input.
        terminal: without `data`, let the program read this process's standard input.
        more: additional environment variables.

    Raises:
        InputFileError: there is no such program, or it did not end in time.
    """
    environ = {name: os.environ[name] for name in _INHERITED_VARIABLES if name in os.environ}
    try:
        return subprocess.run(  # noqa: S603 - a fixed program, its arguments as a list
            list(command),
            input=data,
            cwd=cwd,
            stdin=None if data is not None or terminal else subprocess.DEVNULL,
            capture_output=True,
            timeout=seconds,
            check=False,
            env={**environ, "LC_ALL": "C", **(more or {})},
        )
    except FileNotFoundError:
        raise InputFileError(
            f"the program {command[0]} is not installed",
            hint=f"Install {command[0]}, and add its folder to PATH.",
        ) from None
    except subprocess.TimeoutExpired:
        raise InputFileError(f"{command[0]} did not end within {seconds:.0f} s") from None


@dataclass(frozen=True, slots=True)
class Signer:
    """A key that can sign: the id of its public half, and the function that signs with it."""

    keyid: str
    sign: Callable[[bytes], bytes]


def key_signer(key: PrivateKey) -> Signer:
    """Return the signer of a P-256 key in this process."""
    return Signer(keyid_of(public_pem(key)), partial(sign, key))


def ssh_signer(path: Path, public: str) -> Signer:
    """Return the signer of an SSH key: a file, or a key of an agent or token by its public half."""
    return Signer(key_id("ssh", public), partial(ssh_sign, path))


def cms_signer(path: Path, certificate: str, key: str) -> Signer:
    """Return the signer of a certificate; `key` is the location of its private key."""
    return Signer(key_id("cms", certificate), partial(cms_sign, path, key))


def sign_envelope(payload: bytes, signer: Signer, payload_type: str = IN_TOTO) -> Envelope:
    """Sign a payload, and return it in an envelope with that one signature."""
    signature = Signature(signer.keyid, signer.sign(pae(payload_type, payload)))
    return Envelope(payload_type, payload, (signature,))
