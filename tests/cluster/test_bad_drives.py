"""Checks that a node names a full, swapped, foreign or damaged drive, gives the remedy and loses no data."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from node.cluster.drives.format_file import decode_format

from .dev_cluster import DevCluster

pytestmark = [pytest.mark.light, pytest.mark.timeout(240)]
KIB, MIB = 1024, 1024 * 1024


@pytest.fixture(scope="module")
def world() -> Iterator[DevCluster]:
    """One node with four drives (2+2), which starts quickly and is enough for every drive state."""
    with DevCluster(nodes=1, drives=4) as world:
        client = world.client()
        client.create_bucket(Bucket="bucket")
        for size in (0, 3 * KIB, 2 * MIB):
            client.put_object(Bucket="bucket", Key=f"k{size}", Body=bytes(size))
        yield world


def check_objects(world: DevCluster) -> None:
    client = world.client()
    for size in (0, 3 * KIB, 2 * MIB):
        assert client.get_object(Bucket="bucket", Key=f"k{size}")["Body"].read() == bytes(size)


def start(world: DevCluster) -> None:
    """Starts the node with an empty log."""
    assert "Traceback" not in world.log(1)
    (world.dir / "node1.log").write_text("")
    world.start(1)


def restart_and_check(world: DevCluster) -> None:
    start(world)
    world.wait_ready(1)
    check_objects(world)


def logged(world: DevCluster, *words: str) -> bool:
    lines = world.log(1).splitlines()
    return any(all(word in line for word in words) for line in lines)


def check_refused(world: DevCluster, *words: str) -> None:
    """Checks that the node logs these words, and then exits or stays unready."""
    start(world)
    world.until(lambda: logged(world, *words), f"a line with {words}")
    assert not world.ready(1)
    if world.processes[1].poll() is None:
        world.stop(1)
    else:
        assert world.processes.pop(1).wait() != 0
    assert "Traceback" not in world.log(1)


def check_excluded(world: DevCluster, wrong: Path) -> None:
    """Checks that the node serves without this drive, logs its name and writes nothing to it."""

    def data() -> dict[Path, bytes]:
        files = (wrong / "format.json", *sorted(wrong.glob("shards/*/*")))
        return {file: file.read_bytes() for file in files}

    before = data()
    start(world)
    world.until(lambda: logged(world, "drives excluded", wrong.name), "a line that names it")
    world.wait_ready(1)
    check_objects(world)
    world.client().put_object(Bucket="bucket", Key="meanwhile", Body=bytes(2 * MIB))
    world.stop(1)
    assert data() == before


def stores_own_path(drive: Path) -> bool:
    stored = decode_format((drive / "format.json").read_bytes())
    return stored.drives_by_id[stored.drive_id].path == str(drive)


def test_swapped_drives_are_found_by_id(world: DevCluster) -> None:
    world.stop(1)
    one, two, aside = world.drive(1, 1), world.drive(1, 2), world.drive(1, 1).with_name("aside")
    for source, target in ((one, aside), (two, one), (aside, two)):
        source.rename(target)
    restart_and_check(world)
    world.until(lambda: stores_own_path(one) and stores_own_path(two), "the new paths")
    for source, target in ((one, aside), (two, one), (aside, two)):  # while the node runs
        source.rename(target)
    world.until(lambda: stores_own_path(one) and stores_own_path(two), "the original paths")
    world.wait_ready(1)
    check_objects(world)
    world.stop(1)
    restart_and_check(world)


def test_drive_of_another_cluster_is_excluded_and_named(world: DevCluster) -> None:
    with DevCluster(nodes=1, drives=4) as other:
        other.stop(1)
        world.stop(1)
        mine, aside = world.drive(1, 3), world.drive(1, 3).with_name("aside")
        mine.rename(aside)
        other.drive(1, 3).rename(mine)
        check_excluded(world, mine)
        mine.rename(other.drive(1, 3))
        aside.rename(mine)
    restart_and_check(world)


def test_directory_with_foreign_files_is_not_written_to(world: DevCluster) -> None:
    world.stop(1)
    mine, aside = world.drive(1, 4), world.drive(1, 4).with_name("aside")
    mine.rename(aside)
    mine.mkdir()
    (mine / "holiday.jpg").write_bytes(b"not ours")
    start(world)
    world.until(lambda: logged(world, "disk4"), "a line about the drive")
    world.wait_ready(1, what="ready")
    check_objects(world)  # three drives are a read quorum
    world.stop(1)
    assert [path.name for path in mine.iterdir()] == ["holiday.jpg"]
    (mine / "holiday.jpg").unlink()
    mine.rmdir()
    aside.rename(mine)
    restart_and_check(world)


def test_unmounted_drive_is_not_rebuilt_by_mistake(world: DevCluster) -> None:
    world.stop(1)
    mine, aside = world.drive(1, 2), world.drive(1, 2).with_name("aside")
    mine.rename(aside)
    mine.mkdir()
    start(world)
    world.until(lambda: logged(world, "disk2", "accept"), "the remedy")
    world.wait_ready(1, what="ready")
    check_objects(world)
    assert list(mine.iterdir()) == []
    world.stop(1)
    mine.rmdir()
    aside.rename(mine)
    restart_and_check(world)


def test_corrupt_catalog_is_reported_and_other_drives_serve(world: DevCluster) -> None:
    world.stop(1)
    current = world.drive(1, 2) / "catalog" / "CURRENT"
    kept = current.read_bytes()
    current.write_bytes(b"nonsense\n")
    start(world)
    world.wait_ready(1)
    check_objects(world)
    world.client().put_object(Bucket="bucket", Key="more", Body=b"v")

    def corrupt() -> bool:
        return "corrupt" in world.run("status").stdout.lower()

    world.until(corrupt, "the status")
    assert logged(world, "disk2", "corrupt", "warning")
    world.stop(1)
    current.write_bytes(kept)
    restart_and_check(world)
    assert world.client().get_object(Bucket="bucket", Key="more")["Body"].read() == b"v"
    assert "Traceback" not in world.log(1)


def rebuild(world: DevCluster, disk: int) -> None:
    """Rebuilds a damaged drive with the operator's command, and waits until all objects are healthy."""
    node = world.name(1)
    done = world.run("drive", "rebuild", f"{node}:{world.drive(1, disk)}")
    assert done.returncode == 0, done.stderr
    world.until(lambda: logged(world, "drive rebuild finished", f"disk{disk}"), "the rebuild")
    world.wait_repaired(90)
    assert (world.drive(1, disk) / "retired" / "format.json").exists(), "the old files must be kept"
    again = world.run("drive", "rebuild", f"{node}:{world.drive(1, disk)}")
    assert again.returncode == 1 and "not a damaged drive" in again.stderr
    check_objects(world)


def test_truncated_catalog_is_named_and_rebuilt_on_command(
    world: DevCluster,
) -> None:
    world.stop(1)
    (manifest,) = (world.drive(1, 2) / "catalog").glob("MANIFEST-*")
    manifest.write_bytes(manifest.read_bytes()[: manifest.stat().st_size // 2])
    start(world)
    world.wait_ready(1)
    world.until(
        lambda: logged(world, "disk2", "corrupt", "holdfast drive rebuild"), "the remedy", 45
    )
    check_objects(world)
    rebuild(world, 2)


def test_missing_catalog_is_not_treated_as_empty(world: DevCluster) -> None:
    world.stop(1)
    shutil.rmtree(world.drive(1, 3) / "catalog")
    start(world)
    world.wait_ready(1)
    world.until(
        lambda: logged(world, "disk3", "catalog is missing", "holdfast drive rebuild"), "the remedy"
    )
    check_objects(world)
    assert not (world.drive(1, 3) / "catalog").exists(), "left alone"
    rebuild(world, 3)


@pytest.mark.parametrize("size", [0, 100])
def test_truncated_format_file_is_named_and_left_unchanged(world: DevCluster, size: int) -> None:
    world.stop(1)
    file = world.drive(1, 4) / "format.json"
    kept = file.read_bytes()
    file.write_bytes(kept[:size])
    start(world)
    world.wait_ready(1)
    world.until(
        lambda: logged(world, "disk4", "format.json is damaged", "holdfast drive rebuild"),
        "the remedy",
    )
    check_objects(world)
    assert file.read_bytes() == kept[:size]
    world.stop(1)
    file.write_bytes(kept)
    restart_and_check(world)


def test_truncated_segments_of_a_mirror_are_repaired_without_a_scrub() -> None:
    data = os.urandom(20 * KIB)
    with DevCluster(nodes=1, drives=2) as mirror:
        mirror.client().create_bucket(Bucket="bucket")
        mirror.client().put_object(Bucket="bucket", Key="k", Body=data)
        mirror.stop(1)
        (segment,) = mirror.drive(1, 2).glob("segments/*")
        os.truncate(segment, 0)
        mirror.up()
        mirror.wait_repaired()
        assert any(data in file.read_bytes() for file in segment.parent.iterdir())


def test_drive_of_a_newer_format_is_refused_and_left_unchanged(world: DevCluster) -> None:
    world.stop(1)
    path = world.drive(1, 4)
    kept = (path / "format.json").read_bytes()
    newer = kept.replace(b'"version": 5', b'"version": 99')
    assert newer != kept
    (path / "format.json").write_bytes(newer)
    before = {f: f.stat().st_mtime_ns for f in sorted(path.rglob("*"))}
    start(world)
    world.wait_ready(1)
    world.until(lambda: logged(world, "disk4", "version 99", "newer"), "a message")
    node = world.name(1)
    refused = world.run("drive", "rebuild", f"{node}:{path}")
    assert refused.returncode == 1, "a rebuild would throw away what a newer program can read"
    check_objects(world)
    assert {f: f.stat().st_mtime_ns for f in sorted(path.rglob("*"))} == before
    world.stop(1)
    (path / "format.json").write_bytes(kept)
    restart_and_check(world)


def test_stored_layout_overrides_the_list_and_the_parity(world: DevCluster) -> None:
    world.stop(1)
    volumes = world.members[0].environment["HOLDFAST_VOLUMES"].split()
    world.settings = {"HOLDFAST_VOLUMES": " ".join([volumes[1], volumes[0], *volumes[2:]])}
    world.settings["HOLDFAST_PARITY"] = "1"
    restart_and_check(world)
    assert logged(world, "HOLDFAST_PARITY ignored")
    world.stop(1)
    world.settings = {"HOLDFAST_DURABILITY": "relaxed"}
    check_refused(world, "HOLDFAST_DURABILITY")
    world.settings = {}
    restart_and_check(world)


@pytest.fixture
def small_drives(tmp_path: Path) -> Iterator[DevCluster]:
    """One node whose drives 1 and 2 are file systems of 96 MiB."""
    if os.geteuid() != 0:
        pytest.skip("a full drive needs a mount, and that needs root")
    world = DevCluster(nodes=1, drives=4)
    mounted: list[Path] = []
    try:
        for drive in (1, 2):
            path = world.drive(1, drive)
            done = subprocess.run(
                ["mount", "-t", "tmpfs", "-o", "size=96m", "holdfast-test", str(path)],
                capture_output=True,
            )
            if done.returncode:
                pytest.skip(f"no mounts here: {done.stderr.decode()}")
            mounted.append(path)
        world.up()
        yield world
    finally:
        for node in list(world.processes):
            world.kill(node)
        for path in mounted:
            subprocess.run(["umount", "-l", str(path)], check=False)
        world.down()


@pytest.mark.full  # in CI: test_full_cluster and test_lab_faults
def test_full_drives_refuse_writes_and_serve_reads(small_drives: DevCluster) -> None:
    world = small_drives
    client = world.client()
    client.create_bucket(Bucket="bucket")
    kept: dict[str, bytes] = {}
    refused: Any = None
    for number in range(200):
        key, data = f"k{number:03}", os.urandom(8 * MIB)
        try:
            client.put_object(Bucket="bucket", Key=key, Body=data)
        except ClientError as error:
            refused = error.response
            break
        kept[key] = data
    assert refused is not None, "two of four drives are full: a quorum of three cannot write"
    assert refused["ResponseMetadata"]["HTTPStatusCode"] == 507, refused
    assert refused["Error"]["Code"] == "StorageFull" and "full" in refused["Error"]["Message"]
    assert refused["ResponseMetadata"]["RetryAttempts"] == 0, "repeating it would not help"
    world.until(lambda: logged(world, "drive full", "disk1", "reserve_bytes"), "a line in the log")
    assert "full" in world.run("status").stdout
    assert len(kept) >= 10
    for key, data in kept.items():
        assert client.get_object(Bucket="bucket", Key=key)["Body"].read() == data
    assert client.list_objects_v2(Bucket="bucket")["KeyCount"] == len(kept)
    assert client.list_buckets()["Buckets"]
    for key in list(kept)[:8]:
        client.delete_object(Bucket="bucket", Key=key)
        del kept[key]

    def writable() -> bool:
        try:
            client.put_object(Bucket="bucket", Key="again", Body=bytes(4 * MIB))
        except ClientError:
            return False
        return True

    world.until(writable, "free space after the deletes", 30)
    for key, data in kept.items():
        assert client.get_object(Bucket="bucket", Key=key)["Body"].read() == data
