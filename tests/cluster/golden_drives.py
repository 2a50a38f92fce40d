"""Generates a folder of tests/golden/releases: drives with one of everything that a release stores, and its
responses.

    python -m tests.cluster.golden_drives tests/golden/releases/0.3.0

The cluster has two pools of one node each. The second node is killed, so that its write-ahead log holds records.
"""

from __future__ import annotations

import hashlib
import json
import sys
import tarfile
from pathlib import Path
from typing import Any

from .dev_cluster import ROOT, DevCluster
from .mixed_requests import MIB, compressible_data
from .snapshots import SSE_C, Key, account_snapshot, identity_snapshot, make_client

NAME = "two-pools"
FOREVER = "2090-01-01T00:00:00Z"
KMS = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "papers"}
# Targets that bucket configurations refer to. Nothing listens there.
SETTINGS = {
    "HOLDFAST_WEBSITE_DOMAIN": "web.example.com",
    "HOLDFAST_WEBHOOKS": "hook=http://127.0.0.1:9/",
    "HOLDFAST_REPLICATION_TARGETS": "far=http://someone:a-secret-of-theirs@127.0.0.1:9",
}


def generate_drives(folder: Path, program: Path = ROOT) -> None:
    with DevCluster(nodes=1, drives=2, pools=2, program=program, **SETTINGS) as world:
        _grow(world)
        world.command("encryption", "create", "papers")
        root = (world.credentials.user, world.credentials.password)
        manifest: dict[str, Any] = {"keys": {"root": root, **_identities(world, root)}}
        s3 = make_client(world.s3_url(1), root)
        manifest |= _objects(s3) | {"locked": _locked(s3)}
        _settings(world, s3)
        make_client(world.s3_url(2), manifest["keys"]["research"]).create_bucket(
            Bucket="research-data"
        )
        manifest |= {
            "cluster_secret": world.credentials.cluster_secret,
            "nodes": world.pool_size,
            "pools": 2,
            "drives": 2,
            "seen": take_snapshot(world, manifest["keys"]),
        }
        world.stop(1)
        world.kill(2)
        folder.mkdir(parents=True, exist_ok=True)
        (folder / f"{NAME}.json").write_text(json.dumps(manifest, indent=1, sort_keys=True) + "\n")
        with tarfile.open(folder / "drives.tar.gz", "w:gz") as archive:
            for drive in sorted(world.dir.glob("node*/disk*")):
                archive.add(drive, f"{NAME}/{drive.relative_to(world.dir)}")


def take_snapshot(world: DevCluster, keys: dict[str, Key]) -> dict[str, Any]:
    """Returns everything that the root and the second account can read from node 1."""
    url = world.s3_url(1)
    found = identity_snapshot(url, keys["root"])
    for who in ("root", "research"):
        found |= account_snapshot(url, who, keys[who], without="reports")  # keeps growing
    for bucket in json.loads(world.command("bucket", "list", "--json"))["buckets"]:
        found[f"quota {bucket['name']}"] = [bucket["quota_bytes"], bucket["quota_objects"]]
    return found


def _grow(world: DevCluster) -> None:
    world.listed_pools = 2
    world.start(2)
    world.stop(1)
    world.start(1)
    world.wait_ready(1)
    # --weaker accepts a pool of one node. The command is refused until that node is online.
    world.until(lambda: world.run("pool", "add", "--weaker").returncode == 0, "the second pool")
    world.wait_ready(1, 2)


def _identities(world: DevCluster, root: Key) -> dict[str, Key]:
    iam = make_client(world.s3_url(1), root, "iam")

    def allow(*actions: str, on: str) -> str:
        statement = {"Effect": "Allow", "Action": actions, "Resource": on}
        return json.dumps({"Version": "2012-10-17", "Statement": [statement]})

    for name in ("reader", "writer"):
        iam.create_user(UserName=name, Tags=[{"Key": "of", "Value": "golden"}])
    readers = iam.create_policy(
        PolicyName="read-plain",
        PolicyDocument=allow("s3:GetObject", "s3:ListBucket", on="arn:aws:s3:::plain*"),
    )["Policy"]["Arn"]
    iam.create_group(GroupName="staff")
    iam.attach_group_policy(GroupName="staff", PolicyArn=readers)
    iam.add_user_to_group(GroupName="staff", UserName="reader")
    iam.put_user_policy(
        UserName="writer", PolicyName="inline", PolicyDocument=allow("s3:*", on="*")
    )
    trust = {"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "sts:AssumeRole"}
    iam.create_role(
        RoleName="job",
        AssumeRolePolicyDocument=json.dumps({"Version": "2012-10-17", "Statement": [trust]}),
    )
    keys = {
        name: iam.create_access_key(UserName=name)["AccessKey"] for name in ("reader", "writer")
    }
    research = json.loads(world.command("account", "add", "research", "--json"))
    return {name: (key["AccessKeyId"], key["SecretAccessKey"]) for name, key in keys.items()} | {
        "research": (research["access_key"], research["secret_key"])
    }


def _objects(s3: Any) -> dict[str, Any]:
    s3.create_bucket(Bucket="plain")
    for size in (0, 100, 5_000, 300_000, 3 * MIB):
        at = {"Bucket": "plain", "Key": "small" if size == 100 else f"{size} ö+"}
        s3.put_object(**at, Body=compressible_data(at["Key"], size), Metadata={"of": "golden"})
    s3.put_object(Bucket="plain", Key="sealed by a client", Body=b"x" * 9000, **SSE_C)
    s3.put_object(Bucket="plain", Key="sealed by a master key", Body=b"x" * 200_000, **KMS)
    s3.create_bucket(Bucket="versions")
    s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
    for number in range(3):
        s3.put_object(Bucket="versions", Key="doc", Body=b"%d" % number)
    s3.put_object(Bucket="versions", Key="deleted", Body=b"")
    s3.delete_object(Bucket="versions", Key="deleted")
    upload = {"Bucket": "plain", "Key": "under-way"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    bodies = (compressible_data("first", 5 * MIB), compressible_data("second", 777))
    parts = [
        {
            "PartNumber": number,
            "ETag": s3.upload_part(**upload, PartNumber=number, Body=body)["ETag"],
        }
        for number, body in enumerate(bodies, 1)
    ]
    digest = hashlib.sha256(b"".join(bodies)).hexdigest()
    pending = {"key": upload["Key"], "id": upload["UploadId"], "parts": parts, "sha256": digest}
    return {"upload": pending}


def _locked(s3: Any) -> tuple[str, str]:
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    held = s3.put_object(Bucket="locked", Key="held", Body=b"held")["VersionId"]
    on = {"Status": "ON"}
    s3.put_object_legal_hold(Bucket="locked", Key="held", VersionId=held, LegalHold=on)
    locked = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": FOREVER}
    return "worm", s3.put_object(Bucket="locked", Key="worm", Body=b"worm", **locked)["VersionId"]


def _settings(world: DevCluster, s3: Any) -> None:
    """Creates a bucket with every kind of configuration."""
    at = {"Bucket": "settled"}
    s3.create_bucket(Bucket="reports")
    s3.create_bucket(**at, ObjectOwnership="BucketOwnerPreferred")
    s3.put_object(**at, Key="index.html", Body=b"hello", ACL="bucket-owner-full-control")
    s3.put_bucket_versioning(**at, VersioningConfiguration={"Status": "Enabled"})
    s3.put_bucket_tagging(**at, Tagging={"TagSet": [{"Key": "of", "Value": "golden"}]})
    for call, argument, document in CONFIGURATIONS:
        getattr(s3, f"put_{call}")(**at, **{argument: document})
    s3.put_bucket_inventory_configuration(**at, Id="daily", InventoryConfiguration=INVENTORY)
    s3.put_object(**at, Key="by default", Body=b"x" * 200_000)
    world.command("encryption", "rotate", "papers")
    s3.put_object(**at, Key="after the rotation", Body=b"x")
    world.command("bucket", "quota", "settled", "10GiB", "--objects", "1000")


CONFIGURATIONS: tuple[tuple[str, str, dict[str, Any]], ...] = (
    (
        "bucket_cors",
        "CORSConfiguration",
        {"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["https://example.com"]}]},
    ),
    (
        "bucket_encryption",
        "ServerSideEncryptionConfiguration",
        {
            "Rules": [
                {
                    "ApplyServerSideEncryptionByDefault": {
                        "SSEAlgorithm": "aws:kms",
                        "KMSMasterKeyID": "papers",
                    }
                }
            ]
        },
    ),
    (
        "bucket_lifecycle_configuration",
        "LifecycleConfiguration",
        {
            "Rules": [
                {
                    "ID": "old",
                    "Status": "Enabled",
                    "Filter": {"Prefix": "tmp/"},
                    "Expiration": {"Days": 36500},
                    "NoncurrentVersionExpiration": {"NoncurrentDays": 36500},
                }
            ]
        },
    ),
    (
        "bucket_logging",
        "BucketLoggingStatus",
        {"LoggingEnabled": {"TargetBucket": "reports", "TargetPrefix": "log/"}},
    ),
    (
        "bucket_notification_configuration",
        "NotificationConfiguration",
        {
            "QueueConfigurations": [
                {
                    "Id": "created",
                    "QueueArn": "arn:aws:sqs:us-east-1:000000000000:hook",
                    "Events": ["s3:ObjectCreated:*"],
                    "Filter": {"Key": {"FilterRules": [{"Name": "prefix", "Value": "in/"}]}},
                }
            ]
        },
    ),
    (
        "bucket_replication",
        "ReplicationConfiguration",
        {
            "Role": "arn:aws:iam::000000000000:role/any",
            "Rules": [
                {
                    "ID": "copies",
                    "Priority": 1,
                    "Status": "Enabled",
                    "Filter": {"Prefix": "out/"},
                    "Destination": {"Bucket": "arn:aws:s3:far::copies"},
                    "DeleteMarkerReplication": {"Status": "Enabled"},
                }
            ],
        },
    ),
    ("bucket_request_payment", "RequestPaymentConfiguration", {"Payer": "Requester"}),
    (
        "bucket_website",
        "WebsiteConfiguration",
        {"IndexDocument": {"Suffix": "index.html"}, "ErrorDocument": {"Key": "error.html"}},
    ),
    (
        "public_access_block",
        "PublicAccessBlockConfiguration",
        {
            "BlockPublicAcls": True,
            "IgnorePublicAcls": False,
            "BlockPublicPolicy": True,
            "RestrictPublicBuckets": False,
        },
    ),
)
INVENTORY = {
    "Id": "daily",
    "IsEnabled": True,
    "IncludedObjectVersions": "All",
    "Schedule": {"Frequency": "Weekly"},
    "Destination": {"S3BucketDestination": {"Bucket": "arn:aws:s3:::reports", "Format": "CSV"}},
}


if __name__ == "__main__":
    generate_drives(Path(sys.argv[1]), *map(Path, sys.argv[2:3]))
