"""The console on a phone, for a mirror that loses a drive and an object."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from typing import Any

import pytest
from botocore.exceptions import ClientError
from playwright.sync_api import expect

from tests.browser.conftest import Visit, check_access
from tests.cluster.dev_cluster import DevCluster, wait_for_console

KEY = "<b>{x}&?#" + "long" * 40


@pytest.fixture(scope="module")
def world() -> Iterator[DevCluster]:
    with DevCluster(nodes=1, drives=2) as cluster:
        wait_for_console(cluster.members[0].console)
        yield cluster


def test_an_abandoned_upload_is_shown_and_aborted(visit: Visit, s3: Any) -> None:
    at = {"Bucket": "abandoned", "Key": KEY}
    s3.create_bucket(Bucket="abandoned")
    upload = s3.create_multipart_upload(**at)["UploadId"]
    s3.upload_part(**at, UploadId=upload, PartNumber=1, Body=bytes(2048))
    page = visit("/uploads", width=360)
    row = page.get_by_role("row").filter(has_text=KEY)
    expect(row).to_contain_text("2 KiB")
    check_access(page)
    row.get_by_role("button", name="Abort").click()
    page.get_by_role("dialog").get_by_role("button", name="Abort").click()
    expect(row).to_have_count(0)
    assert not s3.list_multipart_uploads(Bucket="abandoned").get("Uploads")


def test_an_unmounted_disk_and_a_lost_version_are_named(
    visit: Visit, s3: Any, world: DevCluster
) -> None:
    at = {"Bucket": "lost", "Key": KEY}
    s3.create_bucket(Bucket="lost")
    s3.put_bucket_versioning(Bucket="lost", VersioningConfiguration={"Status": "Enabled"})
    version = s3.put_object(**at, Body=bytes(500_000))["VersionId"]
    s3.put_object(**at, Body=b"current")
    world.stop(1)
    logged = len(world.log(1))
    shutil.rmtree(world.drive(1, 2))
    world.drive(1, 2).mkdir()
    for shard in (world.drive(1, 1) / "shards").rglob("*"):
        if shard.is_file():
            shard.write_bytes(bytes(shard.stat().st_size))
    world.start(1)
    world.until(lambda: "node serving" in world.log(1)[logged:], "the node to serve reads")
    wait_for_console(world.members[0].console)
    page = visit("/cluster", width=360)
    health = page.get_by_role("region", name="Health")
    expect(health).to_contain_text("Read-only")
    expect(health.get_by_role("listitem").filter(has_text=str(world.drive(1, 2)))).to_have_count(1)
    with pytest.raises(ClientError):
        s3.get_object(**at, VersionId=version)
    expect(health).to_contain_text("1 object cannot be read")
    check_access(page)
    overflow = health.evaluate(
        "(box, path) => { box.querySelector('li').append(path); return box.scrollWidth - box.clientWidth }",
        "/mnt/" + "long" * 40,
    )
    assert overflow == 0
    page.get_by_role("button", name="Accept").click()
    expect(page.get_by_role("dialog")).to_contain_text("system disk")
    page.get_by_role("dialog").get_by_role("button", name="Cancel").click()
    page.get_by_role("link", name="Unreadable objects").click()
    expect(page.get_by_role("row").filter(has_text=f"lost/{KEY}")).to_contain_text(version)
    check_access(page)
    expect(page.get_by_role("cell", name="drives offline: do not delete")).to_be_in_viewport()
