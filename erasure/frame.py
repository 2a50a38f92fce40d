"""The shard file format: a header followed by checksummed blocks (frames).

    shard file := header (256 bytes) frame*
    frame      := checksum* payload
    checksum   := XXH3-128 of a piece of the payload (16 bytes, big endian)
    header     := magic version shard k n block_bytes stripe_data_bytes size_bytes data_id piece_bytes
                  zeros XXH3-64 of the preceding bytes (8 bytes, little endian)

In format 1, `piece_bytes` is 0 and the whole payload is one piece. In format 2 the payload is divided into pieces of
`piece_bytes`, of which the last may be shorter.

A checksum is seeded with its data id, shard, block and piece number, so a misplaced piece fails like a corrupt
one. XXH3 detects accidental corruption, not tampering by an attacker with write access to the drive. An inline
shard of a small object is stored in the catalog as one frame (block 0) of format 1, without a header.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache

from xxhash import xxh3_64_digest, xxh3_64_intdigest, xxh3_128_digest

from erasure.errors import FrameError, GeometryError, LayoutError, ShardHeaderError
from erasure.geometry import Geometry
from erasure.stripe import CHECKSUM_BYTES, HEADER_BYTES, StripeLayout, checksum_bytes_of_frame

__all__ = [
    "CHECKSUM_BYTES",
    "DATA_ID_BYTES",
    "FORMAT_VERSION",
    "HEADER_BYTES",
    "MAGIC",
    "PIECES_FORMAT_VERSION",
    "ShardHeader",
    "encode_all_inline",
    "encode_inline",
    "seal",
    "seal_all_inline",
    "seal_inline",
    "verified",
    "verify",
    "verify_frames",
    "verify_inline",
    "verify_pieces",
    "write_checksum",
]

MAGIC = b"HFSHARD1"
FORMAT_VERSION = 1
PIECES_FORMAT_VERSION = 2
DATA_ID_BYTES = 16
# A move that reuses shard files appends this many bytes to their id. They name the files, but are not stored in them.
MOVE_SUFFIX_BYTES = 4
DATA_ID_LENGTHS = (DATA_ID_BYTES, DATA_ID_BYTES + MOVE_SUFFIX_BYTES)

_HEADER = struct.Struct("<8sHHHHQQQ16sQ")
_BODY_BYTES = HEADER_BYTES - 8
_SEED = struct.Struct("<16sHQ")  # packing drops the suffix of a move

Buffer = bytes | bytearray | memoryview


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardHeader:
    """The header of a shard file, which is enough to derive its layout.

    `data_id` identifies one upload of an object or part and is never reused. `shard` is the shard's index (0 <=
    shard < n), `size_bytes` the size of the object or part, and `stripe_data_bytes` the data in a full stripe.
    """

    data_id: bytes
    shard: int
    k: int
    n: int
    block_bytes: int
    stripe_data_bytes: int
    size_bytes: int
    piece_bytes: int = 0

    @classmethod
    def from_layout(
        cls, layout: StripeLayout, *, data_id: bytes, shard: int, n: int
    ) -> ShardHeader:
        return cls(
            data_id=data_id[:DATA_ID_BYTES] if len(data_id) in DATA_ID_LENGTHS else data_id,
            shard=shard,
            k=layout.k,
            n=n,
            block_bytes=layout.full_block_bytes,
            stripe_data_bytes=layout.stripe_data_bytes,
            size_bytes=layout.size_bytes,
            piece_bytes=layout.piece_bytes,
        )

    @property
    def layout(self) -> StripeLayout:
        return StripeLayout(self.size_bytes, self.k, self.stripe_data_bytes, self.piece_bytes)

    @property
    def version(self) -> int:
        return PIECES_FORMAT_VERSION if self.piece_bytes else FORMAT_VERSION

    def encode(self) -> bytes:
        """Returns the HEADER_BYTES of the header. Raises ShardHeaderError for values that `decode` would reject."""
        self._validate()
        packed = _HEADER.pack(
            MAGIC,
            self.version,
            self.shard,
            self.k,
            self.n,
            self.block_bytes,
            self.stripe_data_bytes,
            self.size_bytes,
            self.data_id,
            self.piece_bytes,
        )
        body = packed.ljust(_BODY_BYTES, b"\0")
        return body + _header_checksum(body)

    @classmethod
    def decode(cls, encoded: Buffer) -> ShardHeader:
        """Reads the first HEADER_BYTES of `encoded`; raises ShardHeaderError."""
        if len(encoded) < HEADER_BYTES:
            raise ShardHeaderError(f"{len(encoded)} bytes of {HEADER_BYTES}")
        raw = bytes(encoded[:HEADER_BYTES])
        magic, version, shard, k, n, block, stripe, size, data_id, piece = _HEADER.unpack_from(raw)
        if magic != MAGIC:
            raise ShardHeaderError("not a shard file")
        if raw[_BODY_BYTES:] != _header_checksum(raw[:_BODY_BYTES]):
            raise ShardHeaderError("checksum mismatch")
        if version not in (FORMAT_VERSION, PIECES_FORMAT_VERSION):
            raise ShardHeaderError(f"format version {version}, this is {PIECES_FORMAT_VERSION}")
        header = cls(
            data_id=data_id,
            shard=shard,
            k=k,
            n=n,
            block_bytes=block,
            stripe_data_bytes=stripe,
            size_bytes=size,
            piece_bytes=piece,
        )
        if version != header.version:
            raise ShardHeaderError(f"format version {version} with pieces of {piece} bytes")
        header._validate()
        return header

    def _validate(self) -> None:
        if len(self.data_id) != DATA_ID_BYTES:
            raise ShardHeaderError(f"data id of {len(self.data_id)} bytes")
        try:
            Geometry(k=self.k, n=self.n)
            layout = self.layout
        except (GeometryError, LayoutError) as refused:
            raise ShardHeaderError(str(refused)) from refused
        if not 0 <= self.shard < self.n:
            raise ShardHeaderError(f"shard {self.shard} of {self.n}")
        if self.block_bytes != layout.full_block_bytes:
            raise ShardHeaderError(
                f"block size is {self.block_bytes} bytes, but the stripe layout requires "
                f"{layout.full_block_bytes}"
            )

    # Former names, kept for code that calls them.
    of = from_layout


def write_checksum(
    frame: memoryview, *, data_id: bytes, shard: int, block: int, piece_bytes: int = 0
) -> None:
    """Writes the checksums of a frame's payload into the start of the frame, in place.

    `frame` is writable, contiguous, and as long as `StripeLayout.frame_bytes` specifies. No copy is made.
    """
    if len(frame) < CHECKSUM_BYTES:
        raise FrameError(f"a frame of {len(frame)} bytes is too short for its checksum")
    at = checksum_bytes_of_frame(len(frame), piece_bytes)
    checksums = _checksums(frame[at:], _checksum_seed(data_id, shard, block), piece_bytes, 0)
    if len(checksums) != at:
        raise FrameError(f"no frame with pieces of {piece_bytes} bytes has {len(frame)} bytes")
    frame[:at] = checksums


def verify(frame: Buffer, *, data_id: bytes, shard: int, block: int, piece_bytes: int = 0) -> bool:
    """Returns whether the frame is intact and is the given block of the given shard. Makes no copy."""
    return bool(
        verify_frames({shard: frame}, data_id=data_id, block=block, piece_bytes=piece_bytes)
    )


def verify_pieces(
    checksums: Buffer,
    payload: Buffer,
    *,
    data_id: bytes,
    shard: int,
    block: int,
    first: int,
    piece_bytes: int,
) -> bool:
    """Returns whether the pieces of a `PieceSpan`, which starts at piece `first`, are intact. Makes no copy.

    The caller checks the length of the payload: fewer pieces, with their checksums, are intact too.
    """
    seed = _checksum_seed(data_id, shard, block)
    return _checksums(memoryview(payload), seed, piece_bytes, first) == bytes(checksums)


def encode_inline(payload: Buffer, *, data_id: bytes, shard: int) -> bytes:
    return xxh3_128_digest(payload, seed=_checksum_seed(data_id, shard, 0)) + payload


def verify_inline(frame: Buffer, *, data_id: bytes, shard: int) -> bool:
    return verify(frame, data_id=data_id, shard=shard, block=0)


def encode_all_inline(payloads: Iterable[Buffer], *, data_id: bytes) -> list[bytes]:
    _check_data_id(data_id)
    return [
        xxh3_128_digest(payload, xxh3_64_intdigest(_SEED.pack(data_id, shard, 0))) + payload
        for shard, payload in enumerate(payloads)
    ]


def verify_frames(
    frames: Mapping[int, Buffer], *, data_id: bytes, block: int, piece_bytes: int = 0
) -> dict[int, memoryview]:
    """Returns the payloads of the frames that pass `verify`, by shard. Makes no copy."""
    _check_data_id(data_id)
    good = {}
    if piece_bytes:
        for shard, frame in frames.items():
            at = checksum_bytes_of_frame(len(frame), piece_bytes)
            payload = memoryview(frame)[at:]
            seed = xxh3_64_intdigest(_SEED.pack(data_id, shard, block))
            if _checksums(payload, seed, piece_bytes, 0) == bytes(frame[:at]):
                good[shard] = payload
        return good
    for shard, frame in frames.items():
        payload = memoryview(frame)[CHECKSUM_BYTES:]
        seed = xxh3_64_intdigest(_SEED.pack(data_id, shard, block))
        if xxh3_128_digest(payload, seed) == frame[:CHECKSUM_BYTES]:
            good[shard] = payload
    return good


def _checksums(payload: memoryview, block_seed: int, piece_bytes: int, first: int) -> bytes:
    """Returns the checksums of consecutive pieces. An empty payload has one, so it never passes unchecked."""
    if not piece_bytes:
        return xxh3_128_digest(payload, block_seed)
    seed = (block_seed >> 2) + first  # leaves room to count the pieces in a signed 64-bit integer
    if len(payload) <= piece_bytes:
        return xxh3_128_digest(payload, seed)
    count = -(-len(payload) // piece_bytes)
    # No bytecode runs per piece.
    pieces = map(payload.__getitem__, _piece_slices(count, piece_bytes))
    return b"".join(map(xxh3_128_digest, pieces, range(seed, seed + count), strict=False))


@lru_cache(maxsize=32)
def _piece_slices(count: int, piece_bytes: int) -> tuple[slice, ...]:
    return tuple(slice(at, at + piece_bytes) for at in range(0, count * piece_bytes, piece_bytes))


def _checksum_seed(data_id: bytes, shard: int, block: int) -> int:
    _check_data_id(data_id)
    return xxh3_64_intdigest(_SEED.pack(data_id, shard, block))


def _check_data_id(data_id: bytes) -> None:
    # struct would silently cut or pad an id of another length, and two ids would share a seed.
    if len(data_id) not in DATA_ID_LENGTHS:
        raise FrameError(f"data id of {len(data_id)} bytes, not {DATA_ID_BYTES}")


def _header_checksum(body: bytes) -> bytes:
    return xxh3_64_digest(body)[::-1]


# Former names, kept for code that imports them.
seal = write_checksum
seal_inline = encode_inline
seal_all_inline = encode_all_inline
verified = verify_frames
