"""Moves a store to a separate one with `holdfast migrate adopt`, as docs/operate/growing.md describes."""

from __future__ import annotations

import json
import re
import shlex

from node.base.config.env_files import read_env_file
from tests.cluster import growing_data as data
from tests.cluster.dev_cluster import CREDENTIALS
from tests.cluster.growing_clients import (
    PARTS,
    PLAIN,
    VERSIONED,
    CheckingClient,
    read_or_none,
    upload_in_progress,
)
from tests.servers.holdfast import Holdfast
from tests.servers.process import ROOT, Servers, until

PAGE = (ROOT / "docs/operate/growing.md").read_text()
COMMANDS = "".join(re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)).splitlines()
ROOT_KEYS = (CREDENTIALS.user, CREDENTIALS.password)


def set_ownership(s3, bucket: str, ownership: str) -> None:
    controls = {"Rules": [{"ObjectOwnership": ownership}]}
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=controls)


def test_documented_steps_lose_nothing() -> None:
    settings = data.choose_settings()
    with Servers() as servers:
        old = Holdfast(servers, "data", **settings)
        target = "old=" + old.url.replace("://", "://{}:{}@".format(*ROOT_KEYS))
        old_id = json.loads(old.command("status", "--json"))["cluster_id"]
        secret = read_env_file(old.path / "holdfast.env")["HOLDFAST_CLUSTER_SECRET"]
        settings["HOLDFAST_ADOPTED_CLUSTER"] = f"{old_id}:{secret}"
        new = Holdfast(servers, "new", HOLDFAST_REPLICATION_TARGETS=target, **settings)

        app_keys, role = data.create_identities(old.iam)
        app, root = old.client("s3", app_keys), old.s3
        old.command("encryption", "create", "audit")
        data.create_archive(app, "archive")
        old.command("bucket", "quota", "archive", "1GiB")
        account = json.loads(old.command("account", "add", "tenant", "--json"))
        tenant_keys = account["access_key"], account["secret_key"]
        tenant = old.client("s3", tenant_keys)
        tenant.create_bucket(Bucket="rented")
        tenant.put_object(Bucket="rented", Key="k", Body=b"tenant")
        for bucket in (PLAIN, VERSIONED):
            root.create_bucket(Bucket=bucket)
        root.put_bucket_versioning(Bucket=VERSIONED, VersioningConfiguration={"Status": "Enabled"})
        for key in ("slow", "late"):
            app.put_object(Bucket=PLAIN, Key=key, Body=b"before")
        key = json.loads(old.command("key", "create", "--bucket", PLAIN, "--json"))
        with_bucket_key = new.client("s3", (key["access_key"], key["secret_key"]))
        identities = data.describe_identities(old.iam)
        archive = data.describe_bucket(app, "archive")

        def assume_role(node: Holdfast) -> tuple[str, ...]:
            sts = node.client("sts", app_keys)
            made = sts.assume_role(RoleArn=role, RoleSessionName="test")["Credentials"]
            return made["AccessKeyId"], made["SecretAccessKey"], made["SessionToken"]

        old_session, moved = new.client("s3", assume_role(old)), new.client("s3", app_keys)
        clients = [CheckingClient(app, bucket, "client/") for bucket in (PLAIN, VERSIONED)]
        for client in clients * 40:
            client.send_request()

        def switch_clients() -> None:
            # A read through the new store must not hide later writes at the old one.
            assert read_or_none(moved, PLAIN, "late") and read_or_none(moved, PLAIN, "slow")
            with upload_in_progress(app, "spanning"):
                (upload,) = app.list_multipart_uploads(Bucket=PLAIN)["Uploads"]
                assert upload["UploadId"].endswith(old_id[:8])  # proxies route by this
                app.delete_object(Bucket=PLAIN, Key="late")
                app.put_object(Bucket=PLAIN, Key="slow", Body=b"during")
            check_last_writes()
            assert data.describe_bucket(moved, "archive") == archive  # nothing is copied yet
            for client in clients:
                client.s3 = moved
                client.start()
                servers.callback(client.stopping.set)
                client.wait_for_requests(10)

        def check_last_writes() -> None:
            assert read_or_none(moved, PLAIN, "slow") == b"during"
            assert read_or_none(with_bucket_key, PLAIN, "slow") == b"during"
            assert read_or_none(moved, PLAIN, "late") is None
            assert read_or_none(moved, PLAIN, "spanning") == b"".join(PARTS)
            assert read_or_none(old_session, "archive", "doc") == b"two"

        set_ownership(tenant, "rented", "ObjectWriter")
        root.delete_bucket_ownership_controls(Bucket="archive")  # this also enables ACLs
        refusal = new.command("migrate", "adopt", "old", old.url, code=1)
        assert ": archive, rented." in refusal and "--accept-loss acl" in refusal
        set_ownership(tenant, "rented", "BucketOwnerEnforced")
        set_ownership(root, "archive", "BucketOwnerEnforced")

        for line in COMMANDS:
            if line.startswith("# Switch"):
                switch_clients()
            else:
                new.command(*shlex.split(line.replace("http://old:9000", old.url))[1:])
        until("the end", lambda: "no bucket is" in new.command("migrate", "status"))
        old.stop()
        for client in clients:
            client.finish()
            client.check_with(new.s3)
        check_last_writes()
        assert data.describe_identities(new.iam) == identities
        assert data.describe_bucket(moved, "archive") == data.with_default_encryption(archive)
        assert "1 GiB" in new.command("bucket", "list")
        tenant = new.client("s3", tenant_keys)
        assert read_or_none(tenant, "rented", "k") == b"tenant"
        assert [each["Name"] for each in tenant.list_buckets()["Buckets"]] == ["rented"]
        assert read_or_none(new.client("s3", assume_role(new)), "archive", "doc") == b"two"
