"""Measures the shard bytes that a change of real drives writes, from nothing but inodes and file sizes."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from tests.cluster.growing_nodes import PlainNode
from tests.servers.process import Servers

pytestmark = pytest.mark.timeout(300)
OBJECTS = 200  # three percentage points are then four standard deviations


@pytest.fixture
def servers() -> Iterator[Servers]:
    with Servers() as started:
        yield started


def collect_files(drives: Sequence[Path], kept: Path) -> int:
    """Returns the size of all shard files seen so far. A link in `kept` prevents the reuse of each one's inode."""
    for drive in drives:
        with contextlib.suppress(FileNotFoundError):  # a slot is being deleted
            for file in (*drive.glob("shards/*/*"), *drive.glob("slots/*/shards/*/*")):
                with contextlib.suppress(FileNotFoundError, FileExistsError):
                    (kept / str(file.stat().st_ino)).hardlink_to(file)
    return sum(file.stat().st_size for file in kept.iterdir())


def make_body(number: int) -> bytes:
    return random.Random(number).randbytes(270_000)


@pytest.mark.full  # in CI: test_shard_reuse and test_planner
@pytest.mark.parametrize("changes", ["add", "add remove"])
def test_one_of_five_drives_moves_a_fifth_of_the_bytes(servers: Servers, changes: str) -> None:
    node, kept = PlainNode(servers, "node"), servers.dir / "kept"
    drives = [node.path, *(node.path.with_name(name) for name in "bcde")]
    for folder in (*drives, kept):
        folder.mkdir(parents=True)
    s3 = node.start(*map(str, drives[1:4]), HOLDFAST_PARITY=2).client()
    s3.create_bucket(Bucket="large")
    for number in range(OBJECTS):
        s3.put_object(Bucket="large", Key=str(number), Body=make_body(number))
    stored_bytes = collect_files(drives, kept)
    assert stored_bytes == pytest.approx(2 * OBJECTS * len(make_body(0)), rel=0.01)
    for change, drive in zip(changes.split(), (drives[4], drives[1]), strict=False):
        before = collect_files(drives, kept)
        with ThreadPoolExecutor(1) as pool:
            command = pool.submit(node.command, "drive", change, drive, "--yes", "--wait")
            while wait([command], timeout=2).not_done:
                collect_files(drives, kept)
        share = (collect_files(drives, kept) - before) / stored_bytes
        print(command.result(), f"{change}: {share:.1%} of the shard bytes were written")
        assert 0.17 <= share <= 0.23
    for number in range(OBJECTS):
        body = s3.get_object(Bucket="large", Key=str(number))["Body"].read()
        is_right = body == make_body(number)
        assert is_right, number
