"""A read of some pieces of a shard file fetches little more than those from the device."""

from __future__ import annotations

import os
import random
from pathlib import Path

from node.base.limits import KIB, MIB
from node.storage_engine.vectored_io import read_extents


def count_device_bytes() -> int:
    fields = dict(
        line.split(": ") for line in Path("/proc/thread-self/io").read_text().splitlines()
    )
    return int(fields["read_bytes"])


def test_consecutive_ranges_start_no_read_ahead(tmp_path: Path) -> None:
    path, data = tmp_path / "shard", random.Random(1).randbytes(4 * MIB)
    with path.open("wb", buffering=0) as file:
        file.write(data)
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    checksum, piece = bytearray(16), bytearray(32 * KIB)
    for number in range(32):
        checksum_at, piece_at = 256 + 16 * number, 2304 + len(piece) * number
        extents = [(checksum_at, memoryview(checksum)), (piece_at, memoryview(piece))]
        with path.open("rb", buffering=0) as file:
            before = count_device_bytes()
            assert read_extents(file.fileno(), extents) == len(checksum) + len(piece)
            assert count_device_bytes() - before <= 2 * len(piece)
        assert (checksum, piece) == (data[checksum_at:][:16], data[piece_at:][: len(piece)])
