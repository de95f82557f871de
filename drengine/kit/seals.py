"""Store sealed bundles in the kit, with the time stamps and reviews that they get later.

A record in `seals/RUN/` names the files of one bundle by their digests, and `bundles/` has those
files. The sealed files are one zip file. Each later addition gets a new record.
"""

import io
import re
import zlib
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Final
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile, ZipInfo

from drengine.common.canonical_json import sha256_hex
from drengine.common.errors import KitRefused, LimitExceeded
from drengine.common.ids import RunId
from drengine.engine.trust.signatures import Signer
from drengine.kit.format.records import KitRecord
from drengine.kit.kit import MAX_OBJECT_BYTES, Kit

SEALS: Final = "seals"
_BUNDLES: Final = "bundles"  # sorts first, so no record is uploaded before its files
_MAX_UNPACKED_BYTES: Final = 2 << 30


@dataclass(frozen=True, slots=True)
class PublishedSeal:
    """A bundle in the kit.

    Attributes:
        manifest: the digest of its manifest, which identifies the bundle.
        archive: the digest of the zip file with the files that it was sealed with.
        additions: name -> digest of each file that was added after sealing.
    """

    run: RunId
    manifest: str
    archive: str
    additions: Mapping[str, str]


def read_seals(kit: Kit, run: str = "") -> list[PublishedSeal]:
    """Return what operators have published, or only for `run`; the newest of each run first."""
    return list(kit.parse_records(f"{SEALS}/{run}" if run else SEALS, _parse_seal))


def _parse_seal(record: KitRecord) -> PublishedSeal:
    body = record.body
    digests = [body["manifest"], body["archive"], *body["additions"].values()]
    if not all(re.fullmatch("[0-9a-f]{64}", digest) for digest in digests):
        raise ValueError("it names a file by something else than its digest")
    run = RunId(str(body["run"]))
    return PublishedSeal(run, body["manifest"], body["archive"], body["additions"])


def put_seal(kit: Kit, seal: PublishedSeal, signer: Signer) -> None:
    """Queue the signed record of a bundle whose files were put, for `Kit.flush`."""
    kit.put_record(f"{SEALS}/{seal.run}", asdict(seal), signer)


def put_bundle_file(kit: Kit, data: bytes) -> str:
    """Queue an archive or an addition for `Kit.flush`, and return its digest."""
    if len(data) > MAX_OBJECT_BYTES:
        raise LimitExceeded(f"a file of the kit can have at most {MAX_OBJECT_BYTES:,} bytes")
    sha256 = sha256_hex(data)
    kit.put_file(f"{_BUNDLES}/{sha256}", data)
    return sha256


def read_bundle_file(kit: Kit, sha256: str) -> bytes:
    """Return an archive or an addition; raise `KitRefused` if it is missing or was changed."""
    name = f"{_BUNDLES}/{sha256}"
    data = kit.read_by_digest(name, sha256)
    if data is None:
        raise KitRefused(f"{name} is missing or was changed")
    return data


def pack(files: Mapping[str, bytes]) -> bytes:
    """Return the archive of a bundle's files. It has no dates, so the same files give the same."""
    buffer = io.BytesIO()
    with ZipFile(buffer, "w") as archive:
        for name, data in sorted(files.items()):
            archive.writestr(ZipInfo(name), data, ZIP_DEFLATED, compresslevel=1)
    return buffer.getvalue()


def unpack(data: bytes) -> dict[str, bytes]:
    """Return an archive's files by their unchecked names; raise `ValueError` if it is malformed."""
    try:
        with ZipFile(io.BytesIO(data)) as archive:
            if sum(entry.file_size for entry in archive.infolist()) > _MAX_UNPACKED_BYTES:
                raise ValueError("its archive is too large")
            return {name: archive.read(name) for name in archive.namelist()}
    except (BadZipFile, zlib.error) as error:
        raise ValueError(str(error)) from None
