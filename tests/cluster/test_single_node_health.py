"""A single node with one drive or four reports its health truthfully, survives SIGKILL and runs its background jobs."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import threading
from collections.abc import Iterator

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from node.cli.client import AdminClient, load_client_config
from tests.cluster import growing_data as data
from tests.cluster.growing_clients import read_or_none
from tests.servers.holdfast import ROOT_SETTINGS, Holdfast
from tests.servers.process import Servers, aws_client, until

ONE_DRIVE = "data"
# These alerts describe the load of the machine that runs the test.
OF_THE_MACHINE = {"DrivesSaturated", "DriveFull", "OperationDurationSpike", "DiskStateCheckSlow", "IAMOperationSlow",
                  "ConditionDegraded", "FailurePredicted"}  # fmt: skip


@pytest.fixture(scope="module", params=[ONE_DRIVE, "disk{1...4}"])
def node(request: pytest.FixtureRequest) -> Iterator[Holdfast]:
    with Servers() as servers:
        yield Holdfast(
            servers,
            request.param,
            HOLDFAST_LIFECYCLE_DAY_S="1",
            **data.choose_settings(),
        )


@pytest.mark.light
def test_acknowledged_data_and_identities_survive_sigkill(node: Holdfast) -> None:
    keys, _ = data.create_identities(node.client("iam"))
    app = aws_client("s3", node.url, keys)
    node.command("encryption", "create", "audit")
    data.create_archive(app, "archive")
    archive = data.describe_bucket(app, "archive")
    app.create_bucket(Bucket="killed")
    acknowledged: dict[str, bytes] = {}

    def write() -> None:
        with contextlib.suppress(BotoCoreError, ClientError):
            for number, size in enumerate(itertools.cycle((10, 20_000, 1_500_000))):
                body = os.urandom(size)
                app.put_object(Bucket="killed", Key=str(number), Body=body)
                acknowledged[str(number)] = body

    writer = threading.Thread(target=write, daemon=True)
    writer.start()
    until("20 writes", lambda: len(acknowledged) >= 20)
    node.process.kill()
    node.process.wait(60)
    writer.join(120)
    node.start()
    app = aws_client("s3", node.url, keys)
    assert [
        key for key in acknowledged if read_or_none(app, "killed", key) != acknowledged[key]
    ] == []
    assert data.describe_bucket(app, "archive") == archive


@pytest.mark.light
def test_lifecycle_expires_versions_and_uploads(node: Holdfast) -> None:
    s3, at = node.client("s3"), {"Bucket": "expiring"}
    s3.create_bucket(**at)
    s3.put_bucket_versioning(**at, VersioningConfiguration={"Status": "Enabled"})
    for key in ("old/a", "old/a", "stays"):
        s3.put_object(**at, Key=key, Body=b"x")
    s3.create_multipart_upload(**at, Key="old/upload")
    rule = {
        "Status": "Enabled",
        "Filter": {"Prefix": "old/"},
        "Expiration": {"Days": 1},
        "NoncurrentVersionExpiration": {"NoncurrentDays": 1},
        "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1},
    }
    s3.put_bucket_lifecycle_configuration(**at, LifecycleConfiguration={"Rules": [rule]})

    def is_expired() -> bool:
        left = [each["Key"] for each in s3.list_object_versions(**at)["Versions"]]
        return left == ["stays"] and not s3.list_multipart_uploads(**at).get("Uploads")

    until("the expiration", is_expired)


@pytest.mark.light
def test_status_is_healthy_and_states_the_tolerance(node: Holdfast) -> None:
    s3 = node.client("s3")
    s3.create_bucket(Bucket="healthy")
    s3.put_object(Bucket="healthy", Key="k", Body=os.urandom(2_000_000))
    until(
        "a clean scan",
        lambda: "all objects are healthy" in node.command("heal", "--scan", code=None),
    )
    assert "no errors found" in node.command("heal", "scrub")
    status = json.loads(node.command("status", "--json"))
    is_one = node.path.name == ONE_DRIVE
    assert status["write_ready"] and status["notices"] == []
    assert [each["read_tolerance"] for each in status["sets"]] == [0 if is_one else 2]
    assert status["sets"][0]["shares_disk"] != is_one
    disk_free = max(drive["free_bytes"] for drive in status["nodes"][0]["drives"])
    assert 0 < status["capacity"]["free_bytes"] < disk_free / (1 if is_one else 2)
    shown = node.command("status")
    assert ("No redundancy: if this drive fails" in shown) == is_one
    assert "local:9002" not in shown and "No one is notified" in shown
    admin = AdminClient(load_client_config(ROOT_SETTINGS, endpoint=node.url))

    def has_no_alert() -> bool:
        alerts = admin.request("GET", "/admin/v1/alerts")
        return {each["name"] for each in (*alerts["alerts"], *alerts["pending"])} <= OF_THE_MACHINE

    until("no alert", has_no_alert, 60)
    is_of_machine = [action["kind"] == "alert" for action in status["actions"]]
    assert all(is_of_machine)
    node.command("status", "--check", code=int(any(is_of_machine)))
    node.command("heal", "pause")
    assert "holdfast heal resume" in node.command("status", "--check", code=1)
    node.command("heal", "resume")


@pytest.mark.light
def test_an_abandoned_upload_is_shown_and_aborted(node: Holdfast) -> None:
    s3, at = node.client("s3"), {"Bucket": "abandoned", "Key": "a b/../ü?%2F+"}
    s3.create_bucket(Bucket="abandoned")

    def count_upload_bytes() -> int | None:
        return (json.loads(node.command("status", "--json"))["holds"] or {}).get("upload_bytes")

    upload = s3.create_multipart_upload(**at)["UploadId"]
    for number in (1, 2, 2):
        s3.upload_part(**at, UploadId=upload, PartNumber=number, Body=bytes(1000))
    until("the upload in the usage", lambda: count_upload_bytes() == 2000)
    assert upload in node.command("bucket", "uploads")
    node.command("bucket", "abort-upload", upload)
    assert not s3.list_multipart_uploads(Bucket="abandoned").get("Uploads")
    until("no upload in the usage", lambda: count_upload_bytes() == 0)
    node.command("bucket", "abort-upload", upload, code=1)


@pytest.mark.light
def test_corruption_is_found_and_never_served(node: Holdfast) -> None:
    s3, body = node.client("s3"), os.urandom(3_000_000)
    s3.create_bucket(Bucket="damaged")
    shards = (node.path if node.path.name == ONE_DRIVE else node.path.with_name("disk1")) / "shards"
    before = set(shards.rglob("*"))
    s3.put_object(Bucket="damaged", Key="k", Body=body)
    (file,) = until(
        "the shard", lambda: [f for f in set(shards.rglob("*")) - before if f.is_file()]
    )
    with file.open("r+b") as shard:
        shard.seek(10_000)
        shard.write(b"rot" * 10)
    shown = node.command("heal", "scrub", code=1)
    if node.path.name == ONE_DRIVE:
        assert "cannot be repaired" in shown
        with pytest.raises((ClientError, BotoCoreError)):
            s3.get_object(Bucket="damaged", Key="k")["Body"].read()
        s3.put_object_tagging(
            Bucket="damaged", Key="k", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]}
        )
        assert json.loads(node.command("heal", "unreadable", "--json", code=1))["objects"] == [
            {
                "bucket": "damaged",
                "key": "k",
                "version": "null",
                "reason": "damaged data",
                "remedy": "",
            }
        ]
        s3.put_object(Bucket="damaged", Key="k", Body=body)
    node.command("heal", "unreadable")
    assert read_or_none(s3, "damaged", "k") == body
