"""Follows docs/operate/growing.md from a single node to four, under load from clients that do not retry."""

from __future__ import annotations

import contextlib
import http.client
import json
import re
import shlex
from collections.abc import Iterator
from urllib.parse import urlsplit

import pytest
from botocore.exceptions import ClientError

from node.base.config.env_files import read_env_file
from tests.cluster import growing_data as data
from tests.cluster.dev_cluster import CREDENTIALS, DevCluster
from tests.cluster.growing_clients import (
    PLAIN,
    VERSIONED,
    CheckingClient,
    SwitchingProxy,
    read_or_none,
)
from tests.servers.holdfast import Holdfast
from tests.servers.process import ROOT, Servers, aws_client, until

pytestmark = pytest.mark.timeout(400)  # about 90 s alone, and it shares the CPU with two clusters
PAGE = (ROOT / "docs/operate/growing.md").read_text()
COMMANDS = "".join(re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)).splitlines()
ROOT_KEYS = (CREDENTIALS.user, CREDENTIALS.password)
SIGV4 = {"signature_version": "s3v4"}
PARTS = (b"1" * 5 * 2**20, b"2")


@contextlib.contextmanager
def put_in_progress(url: str, body: bytes) -> Iterator[None]:
    """Begins a presigned PUT, which the proxy has routed on entry, and completes it on exit."""
    parts = urlsplit(url)
    with contextlib.closing(http.client.HTTPConnection(parts.netloc, timeout=60)) as connection:
        connection.putrequest("PUT", f"{parts.path}?{parts.query}")
        connection.putheader("Content-Length", str(len(body)))
        connection.putheader("Expect", "100-continue")
        connection.endheaders()
        assert connection.sock.recv(1000).startswith(b"HTTP/1.1 100")
        yield
        connection.send(body)
        assert connection.getresponse().status == 200


@contextlib.contextmanager
def upload_in_progress(s3, key: str) -> Iterator[None]:
    """Sends the first part of a multipart upload on entry, and the rest on exit."""
    upload = {"Bucket": PLAIN, "Key": key}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]

    def send(number):
        sent = s3.upload_part(**upload, PartNumber=number, Body=PARTS[number - 1])
        return {"PartNumber": number, "ETag": sent["ETag"]}

    first = send(1)
    yield
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [first, send(2)]})


def set_ownership(s3, bucket: str, ownership: str) -> None:
    controls = {"Rules": [{"ObjectOwnership": ownership}]}
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=controls)


def test_documented_steps_lose_nothing_and_fail_no_request() -> None:
    settings = data.choose_settings()
    with Servers() as servers:
        old = Holdfast(servers, "data", **settings)
        target = "old=" + old.url.replace("://", "://{}:{}@".format(*ROOT_KEYS))
        old_id = json.loads(old.command("status", "--json"))["cluster_id"]
        secret = read_env_file(old.path / "holdfast.env")["HOLDFAST_CLUSTER_SECRET"]
        settings["HOLDFAST_ADOPTED_CLUSTER"] = f"{old_id}:{secret}"
        cluster = servers.enter_context(
            DevCluster(drives=1, HOLDFAST_REPLICATION_TARGETS=target, **settings)
        )
        hosts = {f"node{n}:9000": urlsplit(cluster.s3_url(n)).netloc for n in cluster.numbers}
        hosts |= {"old:9000": urlsplit(old.url).netloc, "ID8": old_id[:8]}
        proxy = SwitchingProxy(servers, PAGE.partition("```nginx\n")[2].partition("```")[0], hosts)
        root, iam = (aws_client(name, proxy.url, ROOT_KEYS) for name in ("s3", "iam"))

        app_keys, role = data.create_identities(iam)
        app = aws_client("s3", proxy.url, app_keys, **SIGV4)
        old.command("encryption", "create", "audit")
        data.create_archive(app, "archive")
        old.command("bucket", "quota", "archive", "1GiB")
        account = json.loads(old.command("account", "add", "tenant", "--json"))
        tenant = aws_client("s3", proxy.url, (account["access_key"], account["secret_key"]))
        tenant.create_bucket(Bucket="rented")
        tenant.put_object(Bucket="rented", Key="k", Body=b"tenant")
        for bucket in (PLAIN, VERSIONED):
            root.create_bucket(Bucket=bucket)
        root.put_bucket_versioning(Bucket=VERSIONED, VersioningConfiguration={"Status": "Enabled"})
        app.put_object(Bucket=PLAIN, Key="slow", Body=b"before")
        app.put_object(Bucket=PLAIN, Key="late", Body=b"deleted just before the switch")
        identities, archive = data.describe_identities(iam), data.describe_bucket(app, "archive")
        sts = aws_client("sts", proxy.url, app_keys)

        def assume_role() -> tuple[str, ...]:
            made = sts.assume_role(RoleArn=role, RoleSessionName="test")["Credentials"]
            return made["AccessKeyId"], made["SecretAccessKey"], made["SessionToken"]

        old_session = aws_client("s3", proxy.url, assume_role())
        clients = [
            CheckingClient(aws_client("s3", proxy.url, app_keys), bucket, f"client{number}/")
            for bucket in (PLAIN, VERSIONED)
            for number in (1, 2)
        ]
        for client in clients:
            client.start()
            servers.callback(client.stopping.set)

        def keep_working(requests: int = 10) -> None:
            for client in clients:
                client.wait_for_requests(requests)

        def switch_clients() -> None:
            # Neither a read through the cluster nor the switch may hide these two writes at the old node.
            assert read_or_none(cluster.client(), PLAIN, "late")
            app.delete_object(Bucket=PLAIN, Key="late")
            link = app.generate_presigned_url("put_object", {"Bucket": PLAIN, "Key": "slow"})
            with upload_in_progress(app, "spanning"), put_in_progress(link, b"during"):
                proxy.flag.touch()
                assert read_or_none(app, PLAIN, "slow") == b"before"
            assert read_or_none(old.s3, PLAIN, "slow") == b"during"
            assert read_or_none(app, PLAIN, "slow") == b"during"
            assert read_or_none(app, PLAIN, "late") is None
            assert data.describe_bucket(app, "archive") == archive  # nothing is copied yet
            assert read_or_none(app, PLAIN, "spanning") == b"".join(PARTS)
            assert read_or_none(old_session, "archive", "doc") == b"two"
            with upload_in_progress(app, "new"):
                assert "Uploads" not in old.s3.list_multipart_uploads(Bucket=PLAIN)

        abandoned = {"Bucket": VERSIONED, "Key": "abandoned"}
        abandoned["UploadId"] = app.create_multipart_upload(**abandoned)["UploadId"]

        set_ownership(tenant, "rented", "ObjectWriter")
        root.delete_bucket_ownership_controls(Bucket="archive")  # this also enables ACLs
        refusal = cluster.command("migrate", "adopt", "old", old.url, code=1)
        assert ": archive, rented." in refusal and "--accept-loss acl" in refusal
        set_ownership(tenant, "rented", "BucketOwnerEnforced")
        set_ownership(root, "archive", "BucketOwnerEnforced")

        keep_working(40)
        for line in COMMANDS:
            keep_working()
            if line == "touch /etc/nginx/use-cluster":
                switch_clients()
            elif line == "touch /etc/nginx/only-cluster":
                proxy.flag.with_name("only-cluster").touch()
                # The old node must acknowledge nothing that the copy could miss.
                with pytest.raises(ClientError, match="NoSuchUpload"):
                    app.upload_part(**abandoned, PartNumber=1, Body=b"too late")
            else:
                program, *words = shlex.split(line.replace("http://old:9000", old.url))
                assert program == "holdfast"
                cluster.command(*words)
        until("the end", lambda: "no bucket is" in cluster.command("migrate", "status"))
        old.stop()
        keep_working()
        for client in clients:
            client.stopping.set()
            client.join(60)
            assert client.failure is None and not client.is_alive()
        print(f"{sum(client.requests for client in clients)} requests, none failed")

        independent = cluster.client(3)
        for client in clients:
            client.check_with(independent)
        assert read_or_none(independent, PLAIN, "slow") == b"during"
        assert read_or_none(independent, PLAIN, "late") is None
        assert data.describe_identities(iam) == identities
        assert data.describe_bucket(app, "archive") == data.with_default_encryption(archive)
        assert "1 GiB" in cluster.command("bucket", "list")
        assert read_or_none(tenant, "rented", "k") == b"tenant"
        assert [each["Name"] for each in tenant.list_buckets()["Buckets"]] == ["rented"]
        assert read_or_none(aws_client("s3", proxy.url, assume_role()), "archive", "doc") == b"two"
        assert read_or_none(old_session, "archive", "doc") == b"two"
        for key in ("spanning", "new"):
            assert read_or_none(independent, PLAIN, key) == b"".join(PARTS)
