"""Takes over ext4 drives that real MinIO has filled to 85 %, beside clients and through power cuts."""

import hashlib
import os
import random
import shutil
import time

import pytest

from chaos.lab import find_missing_requirement
from tests.interop.source_data import MIB, put_parts, set_versioning
from tests.servers.process import Servers, until
from tests.servers.takeover import MinioFolders, Successor

from .life_cycle.disk import Disk

pytestmark = pytest.mark.skipif(bool(find_missing_requirement()), reason="needs loop devices")
DISK_MIB = 400


def used_fraction(disk):
    usage = shutil.disk_usage(disk.path)
    return 1 - usage.free / usage.total


def read_all(s3):
    found = {}
    for bucket in ("plain", "versions"):
        for each in s3.list_object_versions(Bucket=bucket).get("Versions", []):
            at = {"Bucket": bucket, "Key": each["Key"], "VersionId": each["VersionId"]}
            found[*at.values()] = hashlib.md5(s3.get_object(**at)["Body"].read()).hexdigest()
    return found


def fill(s3, disks):
    for bucket in ("plain", "versions"):
        s3.create_bucket(Bucket=bucket)
    set_versioning(s3, "versions")
    put_parts(s3, "plain", "parts", {1: 5 * MIB, 2: MIB})
    for number in range(40):
        s3.put_object(Bucket="plain", Key=f"small/{number}", Body=os.urandom(999 * number))
    while used_fraction(disks[0]) < 0.85:  # this key alone is larger than the free space
        s3.put_object(Bucket="versions", Key="backup", Body=os.urandom(5 * MIB))


def count_originals(minio):
    walked = (os.walk(drive / name) for drive in minio.drives for name in ("plain", "versions"))
    return sum(len(files) for walk in walked for _, _, files in walk)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("count", "cuts"), [(1, 2), *(pytest.param(n, 6, marks=pytest.mark.full) for n in (1, 4))]
)
def test_originals_give_way_to_their_copies(tmp_path, count, cuts):
    rng = random.Random(count)
    with Servers() as servers:
        minio = MinioFolders(servers, tmp_path, count)
        disks = [Disk(path, DISK_MIB) for path in minio.drives]
        for disk in disks:
            servers.callback(disk.unmount)
        with minio:
            fill(minio.s3, disks)
            expected = read_all(minio.s3)
        os.sync()
        originals, node = count_originals(minio), Successor(minio)
        node.start()
        until("the pause", lambda: "no room" in node.migrations()["versions"]["waits"])
        assert "holdfast migrate reclaim --all" in node.command("migrate", "status")
        assert used_fraction(disks[0]) < 0.96
        assert read_all(node.s3) == expected
        node.s3.put_object(Bucket="plain", Key="small/1", Body=b"newer")
        node.s3.delete_object(Bucket="plain", Key="small/2")
        expected["plain", "small/1", "null"] = hashlib.md5(b"newer").hexdigest()
        del expected["plain", "small/2", "null"]
        assert count_originals(minio) == originals

        for bucket in ("plain", "versions"):
            node.call_admin("POST", f"/migrations/{bucket}/tasks/reclaim")
        for cut in range(1, cuts + 1):
            left = originals * (1 - cut / (cuts + 1))
            until("progress", lambda left=left: count_originals(minio) <= left, 120, 0.002)
            time.sleep(rng.random() / 50)  # varies the step
            for disk in disks:
                disk.cut_power()
            node.process.kill()
            node.process.wait(60)
            for disk in disks:
                disk.restore_power()
            node.start()
        assert read_all(node.s3) == expected
        node.command("migrate", "reclaim", "--all", "--yes")
        assert "deleted" in node.command("migrate", "switch", "plain", code=1)
        node.finish()
        assert minio.list_entries() == {".holdfast", ".minio.sys", "lost+found"}
        assert read_all(node.s3) == expected
        assert not node.s3.list_multipart_uploads(Bucket="plain").get("Uploads")


@pytest.mark.full
def test_a_dead_drive_is_taken_over_empty_and_an_unmounted_one_is_left_alone(tmp_path):
    with Servers() as servers:
        minio = MinioFolders(servers, tmp_path, 4)
        disks = [Disk(path, DISK_MIB) for path in minio.drives]
        for disk in disks:
            servers.callback(disk.unmount)
        with minio:
            for bucket in ("plain", "versions"):
                minio.s3.create_bucket(Bucket=bucket)
                minio.s3.put_object(Bucket=bucket, Key="key", Body=os.urandom(3 * MIB))
            expected = read_all(minio.s3)
        disks[0].replace()
        with Successor(minio) as node:
            node.wait_until_idle()
            node.finish()
        disks[1].unmount()
        with node:
            assert read_all(node.s3) == expected
            assert not [path for path in minio.drives[1].rglob("*") if path.is_file()]
        disks[1].mount()
        disks[2].replace()
        with node:
            until("the rebuild", lambda: any(minio.drives[2].glob(".holdfast/shards/*/*")))
            assert read_all(node.s3) == expected


@pytest.mark.full
def test_an_object_without_room_stops_a_reclaim_and_is_named_until_it_is_copied(tmp_path):
    with Servers() as servers:
        minio = MinioFolders(servers, tmp_path, 1)
        disk, larger = Disk(minio.drives[0], 120), tmp_path / "larger"
        servers.callback(disk.unmount)
        larger.mkdir()
        with minio:
            for bucket in ("plain", "versions"):
                minio.s3.create_bucket(Bucket=bucket)
            for key, size in (("large", 60 * MIB), ("small", MIB)):
                minio.s3.put_object(Bucket="plain", Key=key, Body=os.urandom(size))
            expected = read_all(minio.s3)
        originals, reclaim = count_originals(minio), ("migrate", "reclaim", "plain", "--yes")
        with Successor(minio) as node:
            until("the pause", lambda: "drive add NEW" in node.migrations()["plain"]["waits"])
            assert "plain/large: it is larger than" in node.command(*reclaim, code=1)
            assert count_originals(minio) == originals

            node.command(*reclaim, "--accept-loss", "objects", code=1)
            assert "incomplete" in node.command("migrate", "status")
            stalled = "1 version not copied"
            until("the status", lambda: stalled in node.command("status", code=None), step_s=1)
            node.command("drive", "add", larger, "--yes", "--wait")
            node.command("drive", "remove", minio.drives[0] / ".holdfast", "--yes")
            until(
                "the move",
                lambda: "keep it" in (text := node.command("layout")) and "MinIO" in text,
            )
            node.command("migrate", "verify", "plain")
            node.finish()
            assert read_all(node.s3) == expected
