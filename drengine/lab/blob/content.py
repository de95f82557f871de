"""Stored blobs: one document for each blob, with its bytes in separate parts.

This module doesn't deal with HTTP or permissions. Parts let an append blob grow without
rewriting its content: small appends are merged into the last part until that part is full.

Rules:
- a blob's document and its parts change in the same transaction;
- a part is never changed in place: a new key is written and the old one deleted, so a
  document always points to bytes that belong to it.
"""

import secrets
from collections.abc import Iterator
from typing import Any, Final

from drengine.lab.blob.faults import fault
from drengine.lab.http_messages import LabFault
from drengine.lab.store import Tx

CONTAINERS: Final = "storage.container"
BLOBS: Final = "storage.blob"
STAGED: Final = "storage.staged"
DAY_MS: Final = 86_400_000
MERGE_BELOW: Final = 256 * 1024
"""An append to a last part smaller than this is merged into it."""

Blob = dict[str, Any]


def container_key(account: str, container: str) -> str:
    """Return the document key of a container."""
    return f"{account.lower()}/{container.lower()}"


def blob_key(account: str, container: str, name: str) -> str:
    """Return the document key of a blob; its name keeps its case."""
    return f"{container_key(account, container)}/{name}"


def new_container(tx: Tx, metadata: dict[str, str]) -> dict[str, Any]:
    """Return the document of a new container."""
    return {"etag": fresh_etag(), "modified_ms": tx.now_ms, "metadata": metadata, "lease": None}


def fresh_etag() -> str:
    """Return an entity tag that was never used before."""
    return f'"0x8D{secrets.token_hex(7).upper()}"'


def iterate_blobs(tx: Tx, container_prefix: str, prefix: str) -> Iterator[tuple[str, Blob]]:
    """Yield name and document of a container's blobs that start with `prefix`, sorted by name.

    `container_prefix` is the container's document key followed by a slash.
    """
    for key, blob in tx.find(BLOBS, container_prefix + prefix):
        if key.startswith(container_prefix + prefix):
            yield key[len(container_prefix) :], blob


def new_blob(tx: Tx, kind: str, previous: Blob | None) -> Blob:
    """Return the document of an empty blob, with the lease of the `previous` blob, if any."""
    return {
        "type": kind,
        "length": 0,
        "etag": fresh_etag(),
        "modified_ms": tx.now_ms,
        "created_ms": tx.now_ms,
        "headers": {"content-type": "application/octet-stream"},
        "metadata": {},
        "parts": [],
        "blocks": [],
        "block_count": 0,
        "sealed": False,
        "lease": previous["lease"] if previous else None,
        "immutability": None,
        "legal_hold": False,
    }


def touch(tx: Tx, blob: Blob) -> None:
    """Give a changed blob a new entity tag and time."""
    blob["etag"] = fresh_etag()
    blob["modified_ms"] = tx.now_ms


def save(tx: Tx, key: str, blob: Blob) -> None:
    """Write a blob's document. A blob without an immutability policy inherits its container's."""
    container = tx.get(CONTAINERS, "/".join(key.split("/")[:2])) or {}
    days = container.get("immutable_days")
    if days and blob["immutability"] is None:
        until = blob["created_ms"] + days * DAY_MS
        blob["immutability"] = {"until_ms": until, "mode": "Unlocked"}
    tx.put(BLOBS, key, blob)


def add_part(tx: Tx, blob: Blob, data: bytes) -> None:
    """Add bytes at the end of a blob, as a new part."""
    if not data:
        return
    part = f"blob/{secrets.token_hex(16)}"
    tx.put_blob(part, data)
    blob["parts"].append({"key": part, "size": len(data)})
    blob["length"] += len(data)


def append(tx: Tx, blob: Blob, data: bytes) -> None:
    """Append a block to an append blob."""
    parts = blob["parts"]
    if parts and parts[-1]["size"] < MERGE_BELOW:
        last = parts.pop()
        blob["length"] -= last["size"]
        data = (tx.get_blob(last["key"]) or b"") + data
        tx.delete_blob(last["key"])
    add_part(tx, blob, data)
    blob["block_count"] += 1
    touch(tx, blob)


def replace_block_blob(tx: Tx, key: str, previous: Blob | None, data: bytes) -> Blob:
    """Store `data` as a block blob, replacing the `previous` blob, and return its document."""
    if previous is not None:
        drop_parts(tx, previous)
    drop_staged(tx, key)
    blob = new_blob(tx, "BlockBlob", previous)
    add_part(tx, blob, data)
    save(tx, key, blob)
    return blob


def drop_parts(tx: Tx, blob: Blob) -> None:
    """Delete the bytes of a blob."""
    for part in blob["parts"]:
        tx.delete_blob(part["key"])


def remove(tx: Tx, key: str, blob: Blob) -> None:
    """Delete a blob, its bytes and its staged blocks."""
    drop_parts(tx, blob)
    drop_staged(tx, key)
    tx.delete(BLOBS, key)


def read_range(tx: Tx, blob: Blob, start: int, end: int) -> bytes:
    """Return the bytes from `start` up to but not including `end`."""
    pieces = []
    offset = 0
    for part in blob["parts"]:
        size = part["size"]
        if offset + size > start and offset < end:
            data = tx.get_blob(part["key"]) or b""
            pieces.append(data[max(0, start - offset) : end - offset])
        offset += size
    return b"".join(pieces)


def stage(tx: Tx, key: str, block_id: str, data: bytes) -> None:
    """Store an uncommitted block of a block blob."""
    staged = tx.get(STAGED, key) or {"blocks": {}}
    previous = staged["blocks"].get(block_id)
    if previous is not None:
        tx.delete_blob(previous["key"])
    part = f"blob/{secrets.token_hex(16)}"
    tx.put_blob(part, data)
    staged["blocks"][block_id] = {"key": part, "size": len(data)}
    tx.put(STAGED, key, staged)


def staged_blocks(tx: Tx, key: str) -> dict[str, Any]:
    """Return the uncommitted blocks of a blob by block id."""
    staged = tx.get(STAGED, key)
    return {} if staged is None else dict(staged["blocks"])


def drop_staged(tx: Tx, key: str) -> None:
    """Delete the uncommitted blocks of a blob."""
    for block in staged_blocks(tx, key).values():
        tx.delete_blob(block["key"])
    tx.delete(STAGED, key)


def commit_blocks(
    tx: Tx, key: str, previous: Blob | None, requested: list[tuple[str, str]]
) -> Blob:
    """Build a blob from staged and committed blocks, in the requested order.

    `requested` has source (`committed`, `uncommitted` or `latest`) and id of each block. Blocks
    that aren't listed are deleted. Raise a 400 if a listed block doesn't exist.
    """
    staged = staged_blocks(tx, key)
    committed = {block["id"]: block for block in previous["blocks"]} if previous else {}
    blocks = [_find_block(source, block_id, staged, committed) for source, block_id in requested]
    kept_keys = {block["key"] for block in blocks}
    blob = new_blob(tx, "BlockBlob", previous)
    blob["blocks"] = blocks
    blob["parts"] = [{"key": block["key"], "size": block["size"]} for block in blocks]
    blob["length"] = sum(block["size"] for block in blocks)
    for block in [*staged.values(), *(previous["parts"] if previous else [])]:
        if block["key"] not in kept_keys:
            tx.delete_blob(block["key"])
    tx.delete(STAGED, key)
    save(tx, key, blob)
    return blob


def _find_block(
    source: str, block_id: str, staged: dict[str, Any], committed: dict[str, Any]
) -> dict[str, Any]:
    """Return id, storage key and size of a block of a block list; raise a 400 if there is none.

    With the source `latest`, a staged block is preferred to a committed one.
    """
    for kind, blocks in (("uncommitted", staged), ("committed", committed)):
        if source in (kind, "latest") and block_id in blocks:
            return {
                "id": block_id,
                "key": blocks[block_id]["key"],
                "size": blocks[block_id]["size"],
            }
    raise LabFault(400, "InvalidBlockList", "The specified block list is invalid.")


def check_mutable(blob: Blob, now_ms: int) -> None:
    """Raise a 409 if a blob has a legal hold or an unexpired immutability policy."""
    policy = blob.get("immutability")
    if blob.get("legal_hold") or (policy and policy["until_ms"] > now_ms):
        raise fault("BlobImmutableDueToPolicy")
