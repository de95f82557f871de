"""Copy a sealed bundle to immutable blob storage.

The bundle is verified first, because it cannot be corrected there.
"""

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from drengine.azure.archive import ArchiveSummary, BlobArchive, Retention
from drengine.azure.blocking_calls import run_in_loop
from drengine.common.canonical_json import sha256_hex
from drengine.common.errors import (
    AzureError,
    DrError,
    GuardError,
    InputError,
    NotAuthorized,
    VerificationError,
)
from drengine.common.shell import command
from drengine.engine.trust.trust_folder import read_trust
from drengine.evidence.bundle.layout import MANIFEST, SUMS, is_outside_seal, read_sums
from drengine.evidence.bundle.verify_bundle import verify_bundle, verify_without_trust
from drengine.evidence.bundle.verify_folder import FolderCheck
from drengine.host.azure_session import open_azure_session
from drengine.host.home import Home
from drengine.host.sign_in import SignIn
from drengine.runbook.durations import parse_duration

_NOT_FOUND: Final = 404
_ADDRESS: Final = re.compile(
    r"azblob://(?P<account>[a-z0-9-]{3,63})/(?P<container>[a-z0-9-]{3,63})(?:/(?P<prefix>[\w./-]*))?"
)


@dataclass(frozen=True, slots=True)
class ArchiveRequest:
    """What to archive, where, and how it is protected.

    Attributes:
        address: `azblob://ACCOUNT/CONTAINER[/PREFIX]`.
        retain: how long the blobs can't be deleted, such as `2190d`.
        trust: the trust folder; without it, whose key sealed the bundle is not checked.
        lock: lock the immutability policy, so that it can never be shortened.
    """

    bundle: Path
    address: str
    retain: str
    trust: Path | None = None
    lock: bool = False
    legal_hold: bool = False


def archive(home: Home, request: ArchiveRequest, sign_in: SignIn) -> dict[str, Any]:
    """Verify a sealed bundle, upload it to immutable blob storage, and return a summary.

    In the summary, `until` is the end of the retention. `verified` is `trust` if the sealing key
    was checked against a trust folder, or else `seal`.

    Raises:
        InputError: the address or duration is invalid, or the folder is not a sealed bundle.
        VerificationError: the bundle does not verify; nothing was sent.
    """
    bundle = request.bundle
    address = request.address
    trust = request.trust
    match = _ADDRESS.fullmatch(address)
    if match is None:
        raise InputError(
            f"{address.partition('?')[0]!r} is not an address of blobs",
            hint="azblob://ACCOUNT/CONTAINER[/PREFIX]",
        )
    files = _read_sealed_files(bundle)
    _verify(bundle, trust)
    retention = _parse_retention(home, request)
    parent_prefix = (match["prefix"] or "").rstrip("/")
    prefix = (
        f"{parent_prefix}/{bundle.resolve().name}/"
        if parent_prefix
        else f"{bundle.resolve().name}/"
    )
    archived = run_in_loop(
        _upload(home, files, match["account"], match["container"], prefix, retention, sign_in)
    )
    return {
        "blobs": archived.blobs,
        "size_bytes": archived.size_bytes,
        "until": archived.until,
        "legal_hold": archived.legal_hold,
        "prefix": prefix,
        "verified": "seal" if trust is None else "trust",
    }


def _parse_retention(home: Home, request: ArchiveRequest) -> Retention:
    """Return the retention, counted from now; raise `InputError` for a bad or zero duration."""
    now_ms = home.clock().now_ms()
    try:
        retain_ms = parse_duration(request.retain)
    except ValueError as error:
        raise InputError(f"--retain {request.retain!r}: {error}") from None
    if retain_ms <= 0:
        raise InputError(f"--retain {request.retain}: the time must be longer than zero")
    return Retention(now_ms + retain_ms, request.lock, request.legal_hold)


def _verify(bundle: Path, trust: Path | None) -> None:
    """Refuse a bundle that doesn't verify. Without `trust`, whose key sealed it isn't checked.

    Raises:
        VerificationError: names the first problem and counts the others.
    """
    if trust is None:
        problems = verify_without_trust(bundle).problems
        verify_command = command(t"drengine verify {bundle} --trust FOLDER")
    else:
        problems = verify_bundle(bundle, read_trust(trust)).problems
        verify_command = command(t"drengine verify {bundle} --trust {trust}")
    if problems:
        others_note = f" and {len(problems) - 1} more" if len(problems) > 1 else ""
        raise VerificationError(
            f"{bundle} does not verify: {problems[0]}{others_note}; nothing was sent",
            hint=verify_command,
        )


def _read_sealed_files(bundle: Path) -> dict[str, bytes]:
    """Read the files of a sealed bundle, and check them against its checksums.

    Raises:
        InputError: it is not a sealed bundle, or a file was removed, changed or added.
    """
    if not (bundle / MANIFEST).is_file():
        raise InputError(f"{bundle} is not a sealed bundle", hint="drengine evidence seal RUN")
    if links := sorted(file.name for file in bundle.rglob("*") if file.is_symlink()):
        raise InputError(
            f"{bundle} holds a symbolic link ({links[0]}): it was not sealed; nothing was sent",
            hint=command(t"drengine verify {bundle} --trust FOLDER"),
        )
    try:
        check = FolderCheck(bundle)
        check.list_files()  # ignores the files of file managers; `_verify` checks the rest
        files = {name: file.read_bytes() for name, file in sorted(check.files.items())}
        sealed_digests = read_sums(files.get(SUMS, b""))
    except (OSError, ValueError) as error:
        raise InputError(f"reading {bundle}: {error}; nothing was sent") from None
    actual_digests = {
        name: sha256_hex(data) for name, data in files.items() if not is_outside_seal(name)
    }
    if changed_files := sorted(name for name, _ in sealed_digests.items() ^ actual_digests.items()):
        raise InputError(
            f"{bundle} is not as it was sealed ({changed_files[0]}); nothing was sent",
            hint=command(t"drengine verify {bundle} --trust FOLDER"),
        )
    return files


async def _upload(
    home: Home,
    files: dict[str, bytes],
    account: str,
    container: str,
    prefix: str,
    retention: Retention,
    sign_in: SignIn,
) -> ArchiveSummary:
    """Upload files below `prefix` in a container, and protect them as `retention` says.

    After an error, its hint says how many blobs are already stored, and what to do.
    """
    session = await open_azure_session(home, sign_in)
    try:
        where = await session.whoami()
        url = f"https://{account}.blob.{where.storage_suffix}/{container}"
        store = BlobArchive(session.pipeline(), url)
        try:
            return await store.keep(files, prefix, retention)
        except DrError as error:
            progress = f"{store.kept} of {len(files)} blobs are kept and protected."
            error.hint = f"{progress} {_advice_for_error(error)}"
            raise
    finally:
        await session.close()


def _advice_for_error(error: DrError) -> str:
    if isinstance(error, NotAuthorized):
        return "You need the role Storage Blob Data Owner on the container."
    if isinstance(error, AzureError) and error.status == _NOT_FOUND:
        return (
            "The container must exist, with version-level immutability (az storage container-rm"
            " create --enable-vlw true)."
        )
    if isinstance(error, GuardError):
        return error.hint
    return "Run the same command again: it continues where this one stopped."
