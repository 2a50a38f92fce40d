"""Counts shards by reading the files on the drives, without asking a node."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple

from erasure.errors import ShardHeaderError
from erasure.frame import ShardHeader
from erasure.key_ranges import find_owner
from erasure.stripe import HEADER_BYTES
from node.cluster.drives.format_file import ClusterLayout, decode_format

BUCKET = "samples"
# A shard file's header has the size of its object, which identifies a sample. None is small enough to be inline.
SIZES = range(270_001, 270_049)


class Shard(NamedTuple):
    header: ShardHeader
    drive: Path  # in the folder of its node
    inode: int


def make_body(size: int) -> bytes:
    return random.Random(size).randbytes(size)


def write_samples(s3: Any) -> None:
    s3.create_bucket(Bucket=BUCKET)
    for size in SIZES:
        s3.put_object(Bucket=BUCKET, Key=str(size), Body=make_body(size))


def check_samples(s3: Any) -> None:
    for size in SIZES:
        is_right = s3.get_object(Bucket=BUCKET, Key=str(size))["Body"].read() == make_body(size)
        assert is_right, size


def is_left_behind(layout: ClusterLayout, file: Path, size: int) -> bool:
    """A set that stays keeps the files of moved objects for a while, for downloads. They must not hide a gap."""
    folder = file.parents[2]
    place = layout.places_by_slot.get(
        folder.name if folder.parent.name == "slots" else layout.drive_id
    )
    point = layout.key_points.point_of(BUCKET, str(size))
    return place is not None and place[0].index != find_owner(layout.ranges, point)


def find_shards(drives: Iterable[Path]) -> list[Shard]:
    found = []
    for drive in drives:
        layout = decode_format((drive / "format.json").read_bytes())
        for file in (*drive.glob("shards/*/*"), *drive.glob("slots/*/shards/*/*")):
            # Clients are writing and deleting other files.
            with contextlib.suppress(FileNotFoundError, ShardHeaderError), file.open("rb") as data:
                header = ShardHeader.decode(data.read(HEADER_BYTES))
                if header.size_bytes in SIZES and not is_left_behind(
                    layout, file, header.size_bytes
                ):
                    found.append(Shard(header, drive, file.stat().st_ino))
    return found


def check_shards(drives: Iterable[Path], k: int, m: int, nodes: int) -> list[Shard]:
    """Requires exactly one file for each shard of each sample, on different drives of that many nodes."""
    found, n = find_shards(drives), k + m
    for size in SIZES:
        shards = [each for each in found if each.header.size_bytes == size]
        codes = sorted((each.header.k, each.header.n, each.header.shard) for each in shards)
        assert codes == [(k, n, number) for number in range(n)], shards
        assert len({each.header.data_id for each in shards}) == 1, shards
        assert len({each.drive for each in shards}) == n, shards
        assert len({each.drive.parent for each in shards}) == nodes, shards
    return found
