"""Finds the files of a sample shard on a real drive."""

from __future__ import annotations

from pathlib import Path

from erasure import frame
from erasure.stripe import StripeLayout
from node.base.limits import KIB
from node.storage_engine import folder_files

KEY = b"bucket\0key"
DATA = b"d" * 16
LAYOUT = StripeLayout(80 * KIB, 2, 16 * KIB)


def shard_file() -> bytes:
    """Returns a shard file with five blocks of 8 KiB."""
    header = frame.ShardHeader.from_layout(LAYOUT, data_id=DATA, shard=1, n=4).encode()
    parts = [header]
    for block in range(LAYOUT.stripes):
        piece = bytearray(LAYOUT.block_bytes(block) + frame.CHECKSUM_BYTES)
        frame.write_checksum(memoryview(piece), data_id=DATA, shard=1, block=block)
        parts.append(bytes(piece))
    return b"".join(parts)


def quarantined(path: Path) -> list[bytes]:
    found = [each for each in path.rglob(f"{DATA.hex()}*") if folder_files.QUARANTINE in each.parts]
    return [each.read_bytes() for each in found]
