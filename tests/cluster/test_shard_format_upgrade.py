"""Upgrades a store of release 0.3.0 to shard format 2, which starts only with `upgrade finalize`."""

from __future__ import annotations

import json
import random
import shutil
from pathlib import Path
from typing import Any

import pytest

from erasure.frame import ShardHeader

from .dev_cluster import ROOT, DevCluster
from .release import OLDEST_PEER, unpack_release
from .snapshots import result_or_code

pytestmark = pytest.mark.timeout(600)
KIB, MIB = 1 << 10, 1 << 20
BUCKET = "data"
REFUSED = "was started with 0.3.0"


class Objects:
    """Writes objects that are large enough for shard files, and remembers their bodies."""

    def __init__(self, world: DevCluster) -> None:
        self.world, self.bodies, self.chance = world, dict[str, bytes](), random.Random(1)
        world.client(1).create_bucket(Bucket=BUCKET)

    def put(self, key: str, node: int = 1) -> None:
        self.bodies[key] = self.chance.randbytes(5 * MIB + 123)
        self.world.client(node).put_object(Bucket=BUCKET, Key=key, Body=self.bodies[key])

    def begin_upload(self, key: str) -> dict[str, str]:
        at = {"Bucket": BUCKET, "Key": key}
        return {**at, "UploadId": self.world.client(1).create_multipart_upload(**at)["UploadId"]}

    def put_part(self, upload: dict[str, str], number: int) -> tuple[dict[str, Any], bytes]:
        body = self.chance.randbytes(5 * MIB + number)
        etag = self.world.client(1).upload_part(**upload, PartNumber=number, Body=body)["ETag"]
        return {"PartNumber": number, "ETag": etag}, body

    def complete(self, upload: dict[str, str], *parts: tuple[dict[str, Any], bytes]) -> None:
        listed = {"Parts": [part for part, _ in parts]}
        self.world.client(1).complete_multipart_upload(**upload, MultipartUpload=listed)
        self.bodies[upload["Key"]] = b"".join(body for _, body in parts)

    def verify(self, node: int = 1) -> None:
        """Reads each object whole and in ranges, of which one crosses the end of a first part."""
        s3 = self.world.client(node)
        for key, body in self.bodies.items():
            assert s3.get_object(Bucket=BUCKET, Key=key)["Body"].read() == body, key
            for first in (0, self.chance.randrange(len(body)), 5 * MIB - KIB, len(body) - 1):
                wanted = f"bytes={first}-{first + 16 * KIB - 1}"
                found = s3.get_object(Bucket=BUCKET, Key=key, Range=wanted)["Body"].read()
                assert found == body[first : first + 16 * KIB], (key, wanted)


def read_files(folder: Path, pattern: str = "**/*") -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in folder.glob(pattern) if file.is_file()}


def read_shards(world: DevCluster) -> dict[Path, bytes]:
    return read_files(world.dir, "node*/disk*/shards/**/*")


def list_formats(shards: dict[Path, bytes]) -> set[int]:
    return {ShardHeader.decode(data).version for data in shards.values()}


def upgrade_status(world: DevCluster) -> Any:
    return json.loads(world.command("upgrade", "status", "--json"))


def read_status(world: DevCluster) -> str:
    return " ".join(world.run("status").stdout.split())


def restart(world: DevCluster, node: int, program: Path, **settings: str) -> None:
    assert world.stop(node) == 0
    world.programs[node] = program
    world.start(node, **settings)
    world.wait_ready(*world.numbers)


def assert_release_refuses_drives(world: DevCluster, node: int) -> None:
    """Starts 0.3.0 on a stopped node, and stops it again."""
    folder, logged = world.drive(node, 1).parent, len(world.log(node))
    before = read_files(folder, "disk*/**/*")
    world.programs[node] = unpack_release(OLDEST_PEER)
    world.start(node)
    refusal = "has version 5, but this release supports versions 1 to 4"
    world.until(lambda: refusal in world.log(node)[logged:], "0.3.0 to refuse the drives")
    assert not world.ready(node, "ready")
    world.kill(node)
    assert read_files(folder, "disk*/**/*") == before


@pytest.mark.parametrize("drives", [1, pytest.param(4, marks=pytest.mark.full)])
def test_node_downgrades_until_finalized_and_keeps_its_old_shards(
    tmp_path: Path, drives: int
) -> None:
    released = unpack_release(OLDEST_PEER)
    with DevCluster(nodes=1, drives=drives, program=released) as world:
        objects = Objects(world)
        objects.put("released")
        assert "is finalized" in world.command("upgrade", "finalize")

        restart(world, 1, ROOT)
        objects.put("upgraded")
        objects.verify()
        assert upgrade_status(world)["piece_checksums"] == "off"
        assert list_formats(read_shards(world)) == {1}
        restart(world, 1, released)
        objects.verify()
        upload = objects.begin_upload("both")
        first = objects.put_part(upload, 1)

        restart(world, 1, ROOT, HOLDFAST_WORKERS="2")
        old = read_shards(world)
        assert "is finalized" in world.command("upgrade", "finalize", "--yes")
        objects.put("finalized")
        objects.complete(upload, first, objects.put_part(upload, 2))
        objects.verify()
        world.command("heal", "scrub")
        world.wait_repaired()
        shards = read_shards(world)
        new = {file: data for file, data in shards.items() if file not in old}
        assert (len(old), len(new)) == (3 * drives, 2 * drives)
        assert old.items() <= shards.items() and list_formats(new) == {2}

        assert world.stop(1) == 0
        assert_release_refuses_drives(world, 1)
        folders = [str(world.drive(1, drive)) for drive in range(1, drives + 1)]
        world.command("recover", *folders, "--to", str(tmp_path))
        assert {f.name: data for f, data in read_files(tmp_path / BUCKET).items()} == objects.bodies


@pytest.mark.full
def test_cluster_finalizes_after_its_last_node_and_then_excludes_0_3(tmp_path: Path) -> None:
    released = unpack_release(OLDEST_PEER)
    with DevCluster(drives=1, program=released) as world:
        objects = Objects(world)
        objects.put("released")
        for node in (1, 2, 3):
            world.wait_redundant()
            restart(world, node, ROOT, HOLDFAST_WORKERS=str(1 + node % 2))
        assert "feature level 7" in world.command("upgrade", "finalize", "--yes")
        for node in world.numbers:
            objects.put(f"mixed-{node}", node)
        for node in (1, 4):
            objects.verify(node)
        world.wait_repaired()
        old = read_shards(world)
        assert list_formats(old) == {1}

        assert world.stop(4) == 0
        shutil.copytree(drive := world.drive(4, 1), stale := tmp_path / "stale")
        world.programs[4] = ROOT
        world.start(4)
        world.wait_ready(4)
        world.until(lambda: not upgrade_status(world)["piece_checksum_blockers"], "level 8")
        world.command("upgrade", "finalize", "--yes")
        objects.put("finalized")
        world.command("heal", "scrub")
        world.wait_repaired()
        shards = read_shards(world)
        assert old.items() <= shards.items() and list_formats(shards) == {1, 2}
        assert world.stop(4) == 0
        assert_release_refuses_drives(world, 4)

        # Without a drive that it refuses, 0.3.0 starts, but stays outside the cluster.
        for name, prepare in (("stale", lambda: stale.rename(drive)), ("empty", drive.mkdir)):
            shutil.rmtree(drive)
            prepare()
            before, logged = read_files(drive, "shards/**/*"), len(world.log(4))
            world.start(4)
            world.wait_ready(4, what="live")
            world.until(lambda: REFUSED in world.log(4)[logged:], "the reason")  # noqa: B023
            world.until(lambda: REFUSED in read_status(world), "the problem")
            objects.put(f"beside-{name}")
            objects.verify(2)
            refusal = result_or_code(world.client(4).get_object, Bucket=BUCKET, Key="released")
            assert refusal in ("ServiceUnavailable", "SlowDown") and not world.ready(4, "ready")
            world.kill(4)
            assert read_files(drive, "shards/**/*") == before
        assert not (drive / "format.json").exists()

        # A rebuild gives each shard the format of its part.
        world.programs[4] = ROOT
        world.start(4)
        world.wait_ready(4, what="live")
        world.until(
            lambda: not world.run("drive", "accept", f"{world.name(4)}{drive}").returncode,
            "the empty drive to be accepted",
        )
        world.wait_repaired()
        rebuilt = read_files(drive, "shards/**/*").values()
        assert {data for file, data in shards.items() if drive in file.parents} <= set(rebuilt)
        assert REFUSED not in read_status(world)
        objects.verify(4)
