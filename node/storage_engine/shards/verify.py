"""Verifies the block checksums of a shard file, in full or in chunks."""

from __future__ import annotations

import contextlib
import os

from erasure import frame
from erasure.errors import ErasureError
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.errors import DriveError


def verify_all_blocks(descriptor: int, data_id: bytes) -> None:
    """Verifies the header and every frame. Raises DriveError(CORRUPT)."""
    block, _ = verify_block_range(descriptor, data_id, 0, 1 << 62)
    assert block == 0


def verify_block_range(
    descriptor: int, data_id: bytes, block: int, max_bytes: int
) -> tuple[int, int]:
    """Verifies `max_bytes`, or at least one block, from `block`. Returns (next block or 0, bytes read)."""
    header = read_header(descriptor, data_id)
    layout = header.layout
    full = layout.full_frame_bytes
    buffer = bytearray(full)
    begin = offset = frame.HEADER_BYTES + block * full
    while block < layout.stripes:
        length = layout.frame_bytes(block)
        view = memoryview(buffer)[:length]
        count = os.preadv(descriptor, [view], offset)
        if count != length or not frame.verify(
            view, data_id=data_id, shard=header.shard, block=block, piece_bytes=header.piece_bytes
        ):
            raise DriveError(DriveFault.CORRUPT, f"{data_id.hex()}: block {block}")
        offset += length
        block += 1
        if offset - begin >= max_bytes:
            break
    with contextlib.suppress(OSError):  # keep scrubbed data out of the page cache
        os.posix_fadvise(descriptor, begin, offset - begin, os.POSIX_FADV_DONTNEED)
    return (0 if block >= layout.stripes else block), offset - begin


def read_header(descriptor: int, data_id: bytes) -> frame.ShardHeader:
    try:
        header = frame.ShardHeader.decode(os.pread(descriptor, frame.HEADER_BYTES, 0))
    except ErasureError as error:
        raise DriveError(DriveFault.CORRUPT, f"{data_id.hex()}: {error}") from error
    if header.data_id != data_id[: frame.DATA_ID_BYTES]:
        raise DriveError(DriveFault.CORRUPT, f"{data_id.hex()}: the header belongs to another file")
    return header
