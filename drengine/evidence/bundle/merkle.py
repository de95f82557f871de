"""Compute Merkle trees (RFC 6962): one root for many records, and a short proof for each.

A leaf contains the SHA-256 of a record's line, which the next record contains too.
"""

import hashlib
from collections.abc import Iterable, Sequence
from typing import Final

_BATCH_SIZE: Final = 1024


def content_of(line: bytes) -> bytes:
    """Return the content of a record's leaf: the 32 bytes of its line's SHA-256."""
    return hashlib.sha256(line).digest()


# Leaves are prefixed with 0x00 and inner nodes with 0x01, so that neither can pass for the other.
def leaf_hash(data: bytes) -> bytes:
    """Return the hash of a leaf."""
    return hashlib.sha256(b"\x00" + data).digest()


def _node(left: bytes, right: bytes) -> bytes:
    return hashlib.sha256(b"\x01" + left + right).digest()


class MerkleTree:
    """A Merkle tree that grows leaf by leaf and keeps only one hash per level.

    Leaves are hashed in batches, which is faster than one at a time.
    """

    def __init__(self, leaves: Iterable[bytes] = ()) -> None:
        self._new_leaves: list[bytes] = []
        self._unpaired: list[bytes | None] = []  # per level, the node that has no sibling yet
        for leaf in leaves:
            self.add(leaf)

    def add(self, data: bytes) -> None:
        """Add the next leaf."""
        self._new_leaves.append(data)
        if len(self._new_leaves) == _BATCH_SIZE:
            self._hash_new_leaves()

    def _hash_new_leaves(self) -> None:
        """Hash the buffered leaves, and pair nodes level by level until each has at most one."""
        sha256 = hashlib.sha256
        row = [sha256(b"\x00" + leaf).digest() for leaf in self._new_leaves]
        self._new_leaves.clear()
        level = 0
        while row:
            if level == len(self._unpaired):
                self._unpaired.append(None)
            left_sibling = self._unpaired[level]
            if left_sibling is not None:
                row.insert(0, left_sibling)
            self._unpaired[level] = row.pop() if len(row) % 2 else None
            pairs = iter(row)
            row = [sha256(b"\x01" + left + next(pairs)).digest() for left in pairs]
            level += 1

    def root(self) -> str:
        """Return the root of the leaves so far as hex digits."""
        self._hash_new_leaves()
        peaks = [node for node in self._unpaired if node is not None]
        if not peaks:
            return hashlib.sha256(b"").hexdigest()
        top = peaks[0]
        for peak in peaks[1:]:
            top = _node(peak, top)
        return top.hex()


def _left_size(size: int) -> int:
    """Return the number of leaves in the left subtree: the largest power of two below `size`."""
    return 1 << ((size - 1).bit_length() - 1)


class AuditPaths:
    """The audit paths of a whole tree; each inner node is computed once for all of them."""

    def __init__(self, hashes: Sequence[bytes]) -> None:
        self._hashes = hashes
        self._roots: dict[tuple[int, int], bytes] = {}

    def path_of(self, index: int) -> list[str]:
        """Return a leaf's audit path: the hex hashes of its siblings, from the leaf upwards."""
        path: list[str] = []
        begin, end = 0, len(self._hashes)
        while end - begin > 1:
            cut = begin + _left_size(end - begin)
            if index < cut:
                path.append(self._root(cut, end).hex())
                end = cut
            else:
                path.append(self._root(begin, cut).hex())
                begin = cut
        return path[::-1]

    def _root(self, begin: int, end: int) -> bytes:
        """Return the root of the subtree with the leaves from `begin` up to, but without, `end`."""
        if end - begin == 1:
            return self._hashes[begin]
        if (begin, end) not in self._roots:
            cut = begin + _left_size(end - begin)
            self._roots[begin, end] = _node(self._root(begin, cut), self._root(cut, end))
        return self._roots[begin, end]


def root_from(data: bytes, index: int, size: int, path: Sequence[str]) -> str:
    """Return the root that a leaf and its audit path lead to (RFC 9162, 2.1.3.2).

    Raises:
        ValueError: `index` is not among the `size` leaves, or the path has the wrong length.
    """
    if not 0 <= index < size:
        raise ValueError(f"there is no leaf {index} among {size}")
    position, last = index, size - 1
    node = leaf_hash(data)
    for sibling_hex in path:
        if last == 0:
            raise ValueError("the path is too long")
        sibling = bytes.fromhex(sibling_hex)
        if position & 1 or position == last:
            node = _node(sibling, node)
            while not position & 1 and position:
                position, last = position >> 1, last >> 1
        else:
            node = _node(node, sibling)
        position, last = position >> 1, last >> 1
    if last != 0:
        raise ValueError("the path is too short")
    return node.hex()
