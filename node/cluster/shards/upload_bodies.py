"""Provides upload bodies that come from memory or from another object (for copies)."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import AsyncIterator

from node.base.errors import TargetFailed
from node.base.model.checksums import Digest, base64_digest, new_digest
from node.base.model.objects import BodyDigests, ObjectReader
from node.base.protocol.parts import split_range_by_part
from node.base.protocol.record import Part


class _HashingBody:
    """Computes a body's MD5 and the requested checksums."""

    checksum = ""  # no client supplied one

    def __init__(self) -> None:
        self._md5: Digest = hashlib.md5(usedforsecurity=False)
        self._digests: dict[str, Digest] = {}

    def enable_checksum(self, algorithm: str) -> None:
        if algorithm and algorithm not in self._digests:
            self._digests[algorithm] = new_digest(algorithm)

    def update_digests(self, view: memoryview) -> None:
        self._md5.update(view)
        for digest in self._digests.values():
            digest.update(view)

    async def finish_and_verify(self) -> BodyDigests:
        checksums = {name: base64_digest(digest) for name, digest in self._digests.items()}
        return BodyDigests(md5_hex=self._md5.digest().hex(), checksums=checksums)


class BytesBody(_HashingBody):
    """An upload body that reads from bytes in memory."""

    def __init__(self, data: bytes) -> None:
        super().__init__()
        self.size = len(data)
        self._data = memoryview(data)
        self._position = 0

    async def readinto(self, view: memoryview) -> int:
        take = min(len(view), self.size - self._position)
        view[:take] = self._data[self._position : self._position + take]
        self._position += take
        return take


class CopySourceBody(_HashingBody):
    """An upload body that reads from another object."""

    def __init__(self, reading: ObjectReader) -> None:
        super().__init__()
        self.size = reading.end - reading.start
        self._chunks: AsyncIterator[bytes | memoryview] = reading.chunks()
        self._left = memoryview(b"")

    async def readinto(self, view: memoryview) -> int:
        filled = 0
        while filled < len(view):
            if not self._left:
                chunk = await anext(self._chunks, None)
                if chunk is None:
                    raise TargetFailed("the source object ended early")
                self._left = memoryview(chunk)
            take = min(len(self._left), len(view) - filled)
            view[filled : filled + take] = self._left[:take]
            self._left = self._left[take:]
            filled += take
        return filled

    async def finish_and_verify(self) -> BodyDigests:
        if self._left or await anext(self._chunks, None) is not None:
            raise TargetFailed("the source object is longer than its declared size")
        return await super().finish_and_verify()


class DigestReusingBody(CopySourceBody):
    """Reads a stored object's plaintext. If the range is exactly one part, that part's digests are not computed again.

    A part has the digests that were computed from its plaintext when it was stored, and the reader verifies each
    byte against the shard checksums. The record's own ETag and checksums are not used: they may be composite, or
    come from a migration's source.
    """

    def __init__(self, reading: ObjectReader) -> None:
        super().__init__(reading)
        part = _find_exact_part(reading)
        self._stored_checksums = {} if part is None else part.checksums
        if part is not None and part.etag:
            self._md5 = _StoredDigest(bytes.fromhex(part.etag))

    def enable_checksum(self, algorithm: str) -> None:
        if stored := self._stored_checksums.get(algorithm):
            self._digests[algorithm] = _StoredDigest(base64.b64decode(stored))
        else:
            super().enable_checksum(algorithm)


class _StoredDigest:
    def __init__(self, value: bytes) -> None:
        self._value = value

    def update(self, data: memoryview, /) -> None:
        """Does nothing, because the value already covers the data."""

    def digest(self) -> bytes:
        return self._value


def _find_exact_part(reading: ObjectReader) -> Part | None:
    slices = split_range_by_part(reading.record, reading.start, reading.end)
    if len(slices) == 1 and slices[0].end - slices[0].start == slices[0].part.size:
        return slices[0].part
    return None
