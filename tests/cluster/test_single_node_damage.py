"""Damaged and full drives of a real single node cost no more than they must, and no command gives up the last copy."""

from __future__ import annotations

import json
import random
import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from tests.contract.storage_engine.damaged_drive import damage_file, read_files
from tests.servers.holdfast import Holdfast
from tests.servers.process import Servers, until

BUCKET = {"Bucket": "data"}


@pytest.fixture
def servers() -> Iterator[Servers]:
    with Servers() as started:
        yield started


def put_objects(node: Holdfast, *sizes: int) -> dict[str, bytes]:
    node.s3.create_bucket(**BUCKET)
    bodies = {f"key{n}": random.Random(n).randbytes(size) for n, size in enumerate(sizes)}
    for key, body in bodies.items():
        node.s3.put_object(**BUCKET, Key=key, Body=body)
    return bodies


def find_errors(node: Holdfast, bodies: dict[str, bytes]) -> dict[str, str]:
    errors = {}
    for key, body in bodies.items():
        try:
            assert node.s3.get_object(**BUCKET, Key=key)["Body"].read() == body
        except ClientError as error:
            errors[key] = error.response["Error"]["Code"]
    return errors


def start_damaged(node: Holdfast, remedy: str) -> None:
    """On a busy machine, the rest of the start can take longer than a command waits for it."""
    starts = node.log().count("node serving")
    node.launch()
    until("the remedy", lambda: remedy in node.log())
    until("the start", lambda: node.log().count("node serving") > starts)


def find_file(drive: Path, body: bytes) -> Path:
    (name,) = (name for name, data in read_files(drive).items() if body[:64] in data)
    return drive / name


def test_damage_on_the_only_drive_stays_local(servers: Servers) -> None:
    node, rng = Holdfast(servers, "data"), random.Random(1)
    bodies = put_objects(node, *[900_000] * 3, *[30_000] * 3)
    node.stop()
    damage_file(find_file(node.path, bodies["key0"]), "deletion", rng)
    damage_file(find_file(node.path, bodies["key1"]), "long truncation", rng)
    segment = find_file(node.path, bodies["key3"])
    data = bytearray(segment.read_bytes())
    data[data.index(bodies["key3"])] ^= 1
    segment.write_bytes(data[: data.index(bodies["key5"]) + 10])
    (node.path / "format.json").unlink()
    node.start()
    lost = dict.fromkeys(("key0", "key1", "key3", "key5"), "DataCorrupt")
    assert find_errors(node, bodies) == lost

    name = json.loads(node.command("status", "--json"))["node"]
    node.stop()
    damage_file(min(node.path.glob("catalog/*.sst")), "short truncation", rng)
    remedy = f"holdfast drive salvage {node.path}"
    start_damaged(node, remedy)
    for command in (
        ["status"],
        ["heal", "--scan"],
        ["drive", "rebuild", f"{name}{node.path}", "--force"],
    ):
        shown = " ".join(node.command(*command, code=None if command == ["status"] else 1).split())
        assert remedy in shown and "drive rebuild" not in shown
    assert "drive rebuild" not in node.log() and not (node.path / "retired").exists()
    node.stop()
    assert "data/key0" in node.command("drive", "salvage", node.path, code=1)
    node.start()
    assert find_errors(node, bodies) == lost


@pytest.mark.light
def test_the_second_half_of_a_mirror_is_not_given_up(servers: Servers) -> None:
    node = Holdfast(servers, drives=2)
    bodies = put_objects(node, 100, 30_000, 900_000)
    name, first, second = node.env["HOLDFAST_NODE"], node.dir / "disk1", node.dir / "disk2"
    node.stop()
    (first / "catalog/CURRENT").unlink()
    unmounted = second.rename(node.dir / "unmounted")
    second.mkdir()
    start_damaged(node, "holdfast drive rebuild")
    assert "only copy" in node.command("drive", "rebuild", f"{name}{first}", code=1)
    assert "only copy" in node.command("drive", "accept", f"{name}{second}", code=1)
    assert not (first / "retired").exists() and not (second / "format.json").exists()

    shutil.rmtree(second)
    unmounted.rename(second)
    rebuild = ("drive", "rebuild", f"{name}{first}")
    until("the rebuild", lambda: "Rebuilding" in node.command(*rebuild, code=None))
    node.wait_ready()
    assert not find_errors(node, bodies)


@pytest.mark.light
@pytest.mark.parametrize("drives", [2, pytest.param(3, marks=pytest.mark.full)])
def test_a_damaged_survivor_is_salvaged_and_rebuilds_the_lost_drive(
    servers: Servers, drives: int
) -> None:
    node = Holdfast(servers, drives=drives)
    bodies = put_objects(node, 100, 30_000, 900_000)
    node.iam.create_user(UserName="kept")
    name, first, second = node.env["HOLDFAST_NODE"], node.dir / "disk1", node.dir / "disk2"
    node.stop()
    (first / "catalog/CURRENT").unlink()
    shutil.rmtree(second)
    second.mkdir()
    assert "--last-copy" in node.command("drive", "salvage", first, code=2)
    assert "drive accept" in node.command("drive", "salvage", "--last-copy", first, code=1)
    assert "is intact" in node.command("drive", "salvage", "--last-copy", first)

    def accept(drive: Path) -> bool:
        return f"Accepted {drive}" in node.command("drive", "accept", f"{name}{drive}", code=None)

    node.launch()
    for drive in (first, second):
        until("the accepted drive", partial(accept, drive))
    node.wait_ready()
    until("the rebuild", lambda: "are healthy" in node.command("heal", "--scan", code=None))
    assert not find_errors(node, bodies)
    assert [user["UserName"] for user in node.iam.list_users()["Users"]] == ["kept"]
    node.s3.put_object(**BUCKET, Key="new", Body=b"new")


@pytest.mark.light
@pytest.mark.parametrize("command", ["accept", "rebuild"])
def test_the_old_drive_supplies_what_a_damaged_mirror_cannot(
    servers: Servers, command: str
) -> None:
    node = Holdfast(servers, drives=2)
    bodies = put_objects(node, 30_000, 30_000, 900_000)
    name, first, second = node.env["HOLDFAST_NODE"], node.dir / "disk1", node.dir / "disk2"
    node.stop()
    if command == "rebuild":
        (first / "catalog/CURRENT").unlink()
        old, lost = first / "retired", {"key1"}  # the rebuild reuses shard files
    else:
        old, lost = first.rename(node.dir / "old"), {"key1", "key2"}
        first.mkdir()
    for body in (bodies["key1"], bodies["key2"]):
        file = find_file(second, body)
        file.write_bytes(file.read_bytes().replace(body[:64], bytes(64)))
    node.launch()
    replace = partial(node.command, "drive", command, f"{name}{first}", "--force", code=None)
    until("the rebuild", lambda: "`holdfast heal status`" in replace())
    node.wait_ready()
    assert find_errors(node, bodies).keys() == lost
    until("the remedy", lambda: "--from" in node.command("heal", "unreadable", code=None))

    node.stop()
    salvage, before = partial(node.command, "drive", "salvage", first, "--from"), read_files(old)
    assert "is not the drive" in salvage(second, code=2)
    for restored in (len(lost), 0):
        assert f"restored: {restored}.\n" in salvage(old)
    assert read_files(old) == before
    shutil.rmtree(old)
    node.start()
    assert not find_errors(node, bodies)
    until("the repair", lambda: "are healthy" in node.command("heal", "--scan", code=None))


@pytest.mark.light
def test_a_forced_rebuild_keeps_the_old_files_and_waits_for_a_source(servers: Servers) -> None:
    node = Holdfast(servers, drives=2)
    bodies = put_objects(node, 100, 30_000, 900_000)
    first, second = node.dir / "disk1", node.dir / "disk2"
    node.stop()
    (first / "catalog/CURRENT").unlink()
    shards = [file.relative_to(first) for file in first.glob("shards/**/*") if file.is_file()]
    unmounted = second.rename(node.dir / "unmounted")
    second.mkdir()
    start_damaged(node, "holdfast drive rebuild")
    node.command("drive", "rebuild", f"{node.env['HOLDFAST_NODE']}{first}", "--force")
    assert shards and all((first / "retired" / file).exists() for file in shards)

    shutil.rmtree(second)
    unmounted.rename(second)
    until("the rebuild", lambda: "drive rebuild finished" in node.log())
    node.wait_ready()
    assert all((first / file).exists() for file in shards) and not find_errors(node, bodies)


@pytest.mark.full
def test_no_rebuild_is_offered_for_an_unmounted_single_drive(servers: Servers) -> None:
    node = Holdfast(servers, "data")
    node.path.rename(node.path.with_name("unmounted"))
    node.path.mkdir()
    until("the remedy", lambda: "mount the disk" in node.command("status", "--json", code=None))
    assert "drive accept" not in node.command("status", "--check", code=1)


@pytest.mark.light
def test_a_drive_with_shards_that_another_has_missed_is_not_given_up(servers: Servers) -> None:
    node = Holdfast(servers, drives=3)
    first, third = node.dir / "disk1", node.dir / "disk3"
    node.stop()
    unmounted = third.rename(node.dir / "unmounted")
    third.mkdir()
    node.start()
    bodies = put_objects(node, 100, 30_000, 900_000)
    node.stop()
    shutil.rmtree(third)
    unmounted.rename(third)
    (first / "catalog/CURRENT").unlink()
    node.launch()
    until("the loss", lambda: "key1" in node.command("heal", "unreadable", code=None))
    rebuild = ("drive", "rebuild", f"{node.env['HOLDFAST_NODE']}{first}")
    assert "too few shards of" in " ".join(node.command(*rebuild, code=1).split())
    assert not (first / "retired").exists()

    node.command(*rebuild, "--force")
    until("the rebuild", lambda: "drive rebuild finished" in node.log())
    node.stop()
    node.command("drive", "salvage", first, "--from", first / "retired")
    node.start()
    assert not find_errors(node, bodies)
    until("the repair", lambda: "are healthy" in node.command("heal", "--scan", code=None))
    assert "No unreadable" in node.command("heal", "unreadable")


def test_a_full_drive_serves_deletes_and_revocations(servers: Servers) -> None:
    node = Holdfast(servers, "data")
    s3, iam = node.s3, node.iam
    for bucket in ("data", "empty"):
        s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(**BUCKET, VersioningConfiguration={"Status": "Enabled"})
    bodies = [b"oldest", bytes(30_000), bytes(900_000)]
    versions = [s3.put_object(**BUCKET, Key="k", Body=body)["VersionId"] for body in bodies]
    upload = s3.create_multipart_upload(**BUCKET, Key="k")["UploadId"]
    iam.create_user(UserName="leaver")
    key = iam.create_access_key(UserName="leaver")["AccessKey"]
    node.restart(HOLDFAST_DRIVE_RESERVE=f"{shutil.disk_usage(node.path).total >> 20}MiB")

    def refusal(call: Any, **arguments: Any) -> int:
        with pytest.raises(ClientError) as raised:
            call(**arguments)
        return raised.value.response["ResponseMetadata"]["HTTPStatusCode"]

    for name in ("new", "k"):
        assert refusal(s3.put_object, **BUCKET, Key=name, Body=b"x") == 507
    assert (
        refusal(s3.upload_part, **BUCKET, Key="k", UploadId=upload, PartNumber=1, Body=b"x") == 507
    )
    s3.abort_multipart_upload(**BUCKET, Key="k", UploadId=upload)
    s3.delete_object(**BUCKET, Key="k", VersionId=versions[2])
    batch = {"Objects": [{"Key": "k", "VersionId": versions[1]}]}
    assert "Errors" not in s3.delete_objects(**BUCKET, Delete=batch)
    assert not find_errors(node, {"k": b"oldest"})
    s3.put_object_acl(**BUCKET, Key="k", ACL="private")
    s3.put_public_access_block(**BUCKET, PublicAccessBlockConfiguration={"BlockPublicAcls": True})
    s3.delete_bucket(Bucket="empty")
    iam.delete_access_key(UserName="leaver", AccessKeyId=key["AccessKeyId"])
    iam.delete_user(UserName="leaver")
    assert iam.list_users()["Users"] == []
