"""Encodes, checksums, verifies and reconstructs stripes with synchronous functions that can run in a thread.

A stripe buffer holds n frames (the checksums, then the block) in shard order, so the shards of one node are
usually one slice of it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from erasure import frame
from erasure.codec import get_codec
from erasure.stripe import StripeLayout
from node.base.limits import KIB, MIB, STRIPE_BATCH
from node.runtime.system.buffers import alloc_uninitialized

DRIVE_RUN_BYTES = 2 * MIB  # maximum bytes of one shard in a batch of stripes


def choose_piece_bytes(k: int) -> int:
    """Returns the piece size for shard format 2.

    Larger pieces cost less to hash, but a degraded read fetches its pieces from k shards.
    """
    return 32 * KIB if k <= 2 else 16 * KIB


def shard_payload_views(
    buffer: memoryview, rows: int, layout: StripeLayout, stripe: int
) -> list[memoryview]:
    """Returns the payload (after the checksums) of each row of a stripe buffer."""
    size, at = layout.frame_bytes(stripe), layout.checksum_bytes(stripe)
    return [buffer[row * size + at : (row + 1) * size] for row in range(rows)]


def stripes_per_batch(layout: StripeLayout, *, bulk: bool = False) -> int:
    """Returns the stripes per drive operation. `bulk` is for background work, where only the CPU time matters."""
    fitting = max(1, DRIVE_RUN_BYTES // layout.full_block_bytes)
    return fitting if bulk else min(STRIPE_BATCH, fitting)


def encode_stripe(
    buffer: memoryview,
    layout: StripeLayout,
    stripe: int,
    n: int,
    data_id: bytes,
    digest: Callable[[memoryview], None] | None,
) -> None:
    """Encodes a stripe buffer in place."""
    size = layout.frame_bytes(stripe)
    frames = [buffer[shard * size : (shard + 1) * size] for shard in range(n)]
    encode_frames(frames, layout, stripe, data_id, digest)


def encode_frames(
    frames: Sequence[memoryview],
    layout: StripeLayout,
    stripe: int,
    data_id: bytes,
    digest: Callable[[memoryview], None] | None,
) -> None:
    """Hashes the data rows, zeroes the padding, computes parity and checksums all n frames in place."""
    k, n, at = layout.k, len(frames), layout.checksum_bytes(stripe)
    rows = [each[at:] for each in frames]
    for row, carried in layout.data_bytes_per_row(stripe):
        if digest is not None and carried:
            digest(rows[row][:carried])
        padding = len(rows[row]) - carried
        if padding:
            rows[row][carried:] = bytes(padding)
    if n > k:
        get_codec(k, n).encode(rows[:k], rows[k:])
    for shard, each in enumerate(frames):
        frame.write_checksum(
            each, data_id=data_id, shard=shard, block=stripe, piece_bytes=layout.piece_bytes
        )


def encode_inline_shards(
    data: bytes | bytearray | memoryview, data_id: bytes, k: int, n: int
) -> list[bytes]:
    """Returns the n framed shards of a single-stripe object."""
    if not data:
        return [b""] * n
    if n == 1:
        return [frame.encode_inline(data, data_id=data_id, shard=0)]
    size = -(-len(data) // k)  # block size of a single stripe (erasure.stripe)
    padded = memoryview(data if len(data) == size * k else bytes(data).ljust(size * k, b"\0"))
    rows = [padded[at : at + size] for at in range(0, size * k, size)]
    parity = list(map(bytearray, [size] * (n - k)))
    get_codec(k, n).encode(rows, parity)
    return frame.encode_all_inline((*rows, *parity), data_id=data_id)


def reconstruct_frames(
    buffer: memoryview,
    payloads: Mapping[int, memoryview],
    layout: StripeLayout,
    n: int,
    wanted: Sequence[int],
    data_id: bytes,
    stripe: int,
) -> None:
    """Fills `buffer` with the frames of the wanted shards, computed from any k payloads. Raises NotEnoughShards."""
    size = layout.frame_bytes(stripe)
    rows = shard_payload_views(buffer, len(wanted), layout, stripe)
    get_codec(layout.k, n).reconstruct(payloads, wanted, rows)
    for row, shard in enumerate(wanted):
        target = buffer[row * size : (row + 1) * size]
        frame.write_checksum(
            target, data_id=data_id, shard=shard, block=stripe, piece_bytes=layout.piece_bytes
        )


def reconstruct_shards(
    payloads: Mapping[int, memoryview], k: int, n: int, wanted: Sequence[int]
) -> dict[int, memoryview]:
    """Reconstructs the wanted shards from any k payloads. Raises NotEnoughShards."""
    size = len(next(iter(payloads.values()), b""))
    out = {shard: memoryview(alloc_uninitialized(size)) for shard in wanted}
    get_codec(k, n).reconstruct(payloads, list(wanted), list(out.values()))
    return out


def decode_single_stripe(payloads: Mapping[int, memoryview], size: int, k: int, n: int) -> bytes:
    """Decodes a single-stripe object from at least k payloads. Raises NotEnoughShards."""
    if k == 1 and 0 in payloads:
        return bytes(payloads[0][:size])
    missing = [shard for shard in range(k) if shard not in payloads]
    if missing:
        payloads = {**payloads, **reconstruct_shards(payloads, k, n, missing)}
    return b"".join(map(payloads.__getitem__, range(k)))[:size]
