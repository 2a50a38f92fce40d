"""Reads the data of a version from MinIO's shards, and returns only blocks whose hashes are right.

A part is cut into blocks, and each block into one shard for each drive. A shard file holds each of its shards behind a
hash. The code is Reed-Solomon with the Vandermonde matrix of the points 0, 1, 2 and so on, in systematic form.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from functools import lru_cache
from itertools import islice

from erasure.field import Matrix, invert, multiplication_table, multiply
from node.migration.minio_drives import s2
from node.migration.minio_drives.highwayhash import HASH_BYTES, hash_block
from node.migration.minio_drives.versions import Original
from node.migration.minio_drives.xl_meta import DriveVersion, StoredPart

METADATA_NAME = "xl.meta"


class UnreadableData(Exception):
    """The message continues a sentence about the object."""


def read_data(original: Original, start: int, end: int) -> bytes:
    """Raises UnreadableData."""
    if original.problem:
        raise UnreadableData(original.problem)
    pieces, part_start = [], 0
    for part in original.metadata.parts:
        low, high = max(start - part_start, 0), min(end - part_start, part.size)
        part_start += part.size
        if low >= high:
            continue
        read = _PartReader(original, part).read
        if not original.metadata.is_compressed:
            pieces.append(read(low, high - low))
            continue
        try:
            pieces.append(s2.read_range(read, part.index, low, high))
        except ValueError as error:
            raise UnreadableData(f"cannot be decompressed ({error})") from None
    data = b"".join(pieces)
    if len(data) != end - start:
        raise UnreadableData("is shorter than its metadata states")
    return data


class _PartReader:
    def __init__(self, original: Original, part: StoredPart) -> None:
        metadata = original.metadata
        self._part = part
        self._k, self._n = metadata.data_shards, metadata.data_shards + metadata.parity_shards
        self._block_bytes = metadata.block_bytes
        self._last: tuple[int, bytes] = (-1, b"")  # a compressed stream is read in small pieces
        self._folder = metadata.data_folder
        self._holders = sorted(original.holders.items(), key=lambda each: each[1].shard)

    def read(self, start: int, count: int) -> bytes:
        end, pieces = min(start + count, self._part.stored_size), []
        while start < end:
            number, offset = divmod(start, self._block_bytes)
            if self._last[0] != number:
                self._last = number, self._read_block(number)
            pieces.append(self._last[1][offset : offset + end - start])
            start += len(pieces[-1])
        return b"".join(pieces)

    def _read_block(self, number: int) -> bytes:
        k, n = self._k, self._n
        size = min(self._block_bytes, self._part.stored_size - number * self._block_bytes)
        shards = dict(islice(self._iter_intact_shards(number, -(-size // k)), k))
        if len(shards) < k:
            raise UnreadableData(
                f"is damaged: block {number} of part {self._part.number} has {len(shards)} intact "
                f"shards and needs {k}"
            )
        chosen, rows = tuple(shards), tuple(shards.values())

        def compute(shard: int) -> bytes:
            return shards.get(shard) or multiply(_solve(k, n, chosen, shard), rows)[0]

        return b"".join(map(compute, range(k)))[:size]

    def _iter_intact_shards(self, number: int, size: int) -> Iterator[tuple[int, bytes]]:
        offset = number * (HASH_BYTES + -(-self._block_bytes // self._k))
        seen = set()
        for folder, held in self._holders:  # data shards first
            if held.shard in seen or not 0 <= held.shard < self._n:
                continue
            try:
                expected, data = self._read_shard(folder, held, offset, size)
            except OSError:
                continue
            if len(data) == size and hash_block(data) == expected:
                seen.add(held.shard)
                yield held.shard, data

    def _read_shard(
        self, folder: str, held: DriveVersion, offset: int, size: int
    ) -> tuple[bytes, bytes]:
        """Returns the stored hash and the data."""
        if isinstance(held.inline, bytes):
            return held.inline[:HASH_BYTES], held.inline[HASH_BYTES:]
        name = METADATA_NAME if held.inline else f"{self._folder}/part.{self._part.number}"
        descriptor, at = os.open(f"{folder}/{name}", os.O_RDONLY), (held.inline or 0) + offset
        try:
            return os.pread(descriptor, HASH_BYTES, at), os.pread(descriptor, size, at + HASH_BYTES)
        finally:
            os.close(descriptor)


@lru_cache(maxsize=256)
def _solve(k: int, n: int, chosen: tuple[int, ...], wanted: int) -> Matrix:
    """Returns the row that computes one shard from the chosen ones. All are values of one polynomial."""
    rows = []
    for point in range(n):
        powers = [1]
        while len(powers) < k:
            powers.append(multiplication_table(point)[powers[-1]])
        rows.append(bytes(powers))
    return multiply((rows[wanted],), invert(tuple(rows[shard] for shard in chosen)))
