"""Runs a MinIO as the remote target of a node, for the tests of cold storage and replication."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from typing import Any

from tests.servers import minio
from tests.servers.holdfast import Holdfast
from tests.servers.process import ROOT, Servers
from tests.servers.proxy import FaultyProxy

REGION = "eu-central-1"
KEYS = ("limited", "limited-secret")


def documented_policy(begin: str, end: str, *, without: str = "\0") -> str:
    """Returns a policy with the actions that the manual lists between two phrases, for objects only."""
    pages = "".join(path.read_text() for path in ROOT.glob("docs/buckets/*.md"))
    text = pages.partition(begin)[2].partition(end)[0]
    lines = [line for line in text.splitlines() if without not in line]
    actions = re.findall(r"`(s3:\w+)`", "\n".join(lines))
    assert actions, begin
    statement = {"Effect": "Allow", "Action": actions, "Resource": "arn:aws:s3:::*/*"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def read_backup_actions(*, without: str = "\0") -> set[str]:
    """Returns the actions that the manual on backups gives the target's key, except for the rows with a phrase."""
    page = (ROOT / "docs/operate/backup.md").read_text()
    table = page.partition("Allow these actions on")[2].partition("The check stores")[0]
    rows = [row for row in table.splitlines() if without not in row]
    actions = set(re.findall(r"`(s3:\w+)`", "\n".join(rows)))
    assert actions
    return actions


def make_policy(actions: Iterable[str], *buckets: str) -> str:
    resources = [f"arn:aws:s3:::{name}{keys}" for name in buckets for keys in ("", "/*")]
    statement = {"Effect": "Allow", "Action": sorted(actions), "Resource": resources}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def create_limited_target(node: Holdfast, policy: str) -> str:
    """Creates the user `limited` with the inline policy `copies`, and returns the node's URL with its key."""
    node.iam.create_user(UserName=KEYS[0])
    node.iam.put_user_policy(UserName=KEYS[0], PolicyName="copies", PolicyDocument=policy)
    key = node.iam.create_access_key(UserName=KEYS[0])["AccessKey"]
    return target_url(node.url, (key["AccessKeyId"], key["SecretAccessKey"]), "us-east-1")


def target_url(url: str, keys: Sequence[str] = KEYS, region: str = REGION) -> str:
    token = f"&session_token={keys[2]}" if len(keys) > 2 else ""
    return url.replace("://", f"://{keys[0]}:{keys[1]}@") + f"?region={region}{token}"


class NodeWithTargets:
    """A node whose targets `minio` and `proxy` lead to the same MinIO, with a user that has only `policy`."""

    def __init__(self, servers: Servers, policy: str) -> None:
        self.servers = servers
        self.minio = minio.Minio(servers, region=REGION)
        (servers.dir / "policy.json").write_text(policy)
        self.minio.mc("admin", "policy", "create", minio.ALIAS, "documented", "policy.json")
        self.minio.mc("admin", "user", "add", minio.ALIAS, *KEYS)
        self.minio.mc("admin", "policy", "attach", minio.ALIAS, "documented", "--user", KEYS[0])
        self.proxy = FaultyProxy(servers, self.minio.url, KEYS, REGION)
        self.file = servers.dir / "targets"
        self.targets = {"minio": target_url(self.minio.url), "proxy": target_url(self.proxy.url)}

    def start(self, **env: Any) -> None:
        self.write()
        self.node = Holdfast(self.servers, HOLDFAST_REPLICATION_TARGETS_FILE=self.file, **env)

    def write(self, **changed: str) -> None:
        lines = [f"{name}={url}\n" for name, url in (self.targets | changed).items()]
        self.file.with_suffix(".new").write_text("".join(lines))
        self.file.with_suffix(".new").replace(self.file)

    def reset(self) -> None:
        self.proxy.flips_uploads = self.proxy.drops_checksums = False
        self.write()

    def create_bucket(self, name: str, *, encryption: str = "", **more: Any) -> None:
        s3 = self.minio.s3
        s3.create_bucket(
            Bucket=name, CreateBucketConfiguration={"LocationConstraint": REGION}, **more
        )
        if encryption:
            key = {"KMSMasterKeyID": minio.KMS_KEY} if encryption == "aws:kms" else {}
            rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": encryption, **key}}
            s3.put_bucket_encryption(
                Bucket=name, ServerSideEncryptionConfiguration={"Rules": [rule]}
            )

    def status(self) -> str:
        """Returns the output of `holdfast status` without its line breaks."""
        return " ".join(self.node.command("status", code=None).split())


def put_parts(s3: Any, parts: Sequence[bytes], *, Bucket: str, Key: str, **more: Any) -> None:
    at = {"Bucket": Bucket, "Key": Key}
    at["UploadId"] = s3.create_multipart_upload(**at, **more)["UploadId"]
    algorithm = {name: more[name] for name in more.keys() & {"ChecksumAlgorithm"}}
    kept = ["ETag", *(f"Checksum{name}" for name in algorithm.values())]
    done = []
    for number, data in enumerate(parts, start=1):
        part = s3.upload_part(**at, PartNumber=number, Body=data, **algorithm)
        done.append({"PartNumber": number, **{name: part[name] for name in kept}})
    s3.complete_multipart_upload(**at, MultipartUpload={"Parts": done})
