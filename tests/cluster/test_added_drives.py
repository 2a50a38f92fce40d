"""Adds and removes drives of a real node with workers."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from node.cluster.drives.format_file import decode_format
from tests.servers.holdfast import Holdfast
from tests.servers.process import Servers, until

pytestmark = pytest.mark.light


@pytest.fixture
def servers() -> Iterator[Servers]:
    with Servers() as running:
        yield running


def is_in_use(folder: Path) -> bool:
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(descriptor)
    return False


def test_node_moves_off_its_only_listed_drive(servers: Servers) -> None:
    node = Holdfast(servers, "first", HOLDFAST_WORKERS="2")
    first, second, photos = (servers.dir / name for name in ("first", "second", "photos"))
    body = os.urandom(2 << 20)
    node.iam.create_user(UserName="ann")
    node.s3.create_bucket(Bucket="bucket")
    node.s3.put_object(Bucket="bucket", Key="key", Body=body)
    for folder in (second, photos):
        folder.mkdir()
    (photos / "holiday.jpg").touch()
    (servers.dir / "link").symlink_to(first)
    refused = {
        "missing": "not a folder",
        "first/shards": "nested",
        "link": "already",
        "photos": "holiday.jpg",
    }
    for name, reason in refused.items():
        assert reason in node.command("drive", "add", servers.dir / name, "--yes", code=1)
    assert os.listdir(photos) == ["holiday.jpg"]
    (alias := servers.dir / "alias").symlink_to(second)
    assert "same folder" in node.command("drive", "add", second, alias, "--yes", code=1)
    assert not os.listdir(second)

    assert "same disk" in node.command("drive", "add", second, "--yes")
    assert "on one disk" in node.command("layout", "set", "1+1", "--dry-run")
    servers.wait(node.name, node.process, (second / "identity").exists)
    assert (second / "holdfast.env").read_bytes() == (first / "holdfast.env").read_bytes()
    assert str(second) not in node.command("heal", "scrub")
    node.command("drive", "remove", first, "--yes", "--wait")
    servers.wait(node.name, node.process, lambda: not is_in_use(first))
    assert node.s3.get_object(Bucket="bucket", Key="key")["Body"].read() == body
    assert f'holdfast_drive_state{{drive="{first}"' not in node.metrics()
    assert "Traceback" not in node.log() and any(second.glob("slots/*/journal"))

    node.restart()
    assert node.s3.get_object(Bucket="bucket", Key="key")["Body"].read() == body
    node.command("drive", "add", first, "--yes")
    assert [d.path for d in decode_format((second / "format.json").read_bytes()).spares] == [
        str(first)
    ]


def test_a_locked_object_that_is_given_up_stays_unreadable_and_listed(servers: Servers) -> None:
    node, at = Holdfast(servers, "first"), {"Bucket": "locked", "Key": "lost"}
    node.s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    put = node.s3.put_object(**at, Body=os.urandom(2 << 20), ObjectLockLegalHoldStatus="ON")
    (shard,) = node.path.glob("shards/*/*")
    shard.unlink()
    (second := servers.dir / "second").mkdir()
    node.command("drive", "add", second, "--yes")
    node.command("layout", "set", "1+1", "--yes")
    until("the remedy", lambda: "heal give-up" in node.command("layout"), step_s=0.5)
    node.command("heal", "give-up", "--yes")
    node.command("layout", "--wait")

    # No read comes first, because it would report the loss itself.
    assert "locked/lost" in node.command("heal", "unreadable", code=1)
    node.restart()
    until("the list", lambda: "locked/lost" in node.command("heal", "unreadable", code=None))
    with pytest.raises(ClientError, match="AccessDenied"):
        node.s3.delete_object(**at, VersionId=put["VersionId"])
    with pytest.raises(ClientError, match="DataCorrupt"):
        node.s3.get_object(**at)["Body"].read()
