"""A bucket of a `NodeWithTargets` and its replica."""

from __future__ import annotations

import uuid

from tests.servers.process import until


class Pair:
    """A bucket with object lock, and one of the same name at the target."""

    def __init__(self, world, name, *, encryption="", rules=True):
        self.name, self.bucket = name, uuid.uuid4().hex
        self.here = world.node.s3
        self.there = world.second.s3 if name == "holdfast" else world.minio.s3
        lock = {"ObjectLockEnabledForBucket": True}
        self.here.create_bucket(Bucket=self.bucket, ObjectOwnership="ObjectWriter", **lock)
        if name == "holdfast":
            self.there.create_bucket(Bucket=self.bucket, **lock)
        else:
            world.create_bucket(self.bucket, encryption=encryption, **lock)
        if rules:
            self.replicate()

    def replicate(self, **more):
        rule = {
            "Status": "Enabled",
            "Priority": 1,
            "Filter": {},
            "DeleteMarkerReplication": {"Status": "Enabled"},
            "Destination": {"Bucket": f"arn:aws:s3:{self.name}::{self.bucket}"},
            **more,
        }
        self.here.put_bucket_replication(
            Bucket=self.bucket, ReplicationConfiguration={"Role": "none", "Rules": [rule]}
        )

    def at(self, key):
        return {"Bucket": self.bucket, "Key": key}

    def put(self, key, body=b"x", **more):
        """Returns the arguments that name the new version."""
        version = self.here.put_object(**self.at(key), Body=body, **more)["VersionId"]
        return {**self.at(key), "VersionId": version}

    def state(self, version):
        return self.here.head_object(**version).get("ReplicationStatus")

    def wait(self, *versions):
        for one in versions:
            until(f"{one} is sent", lambda one=one: self.state(one) not in (None, "PENDING"), 60)
            assert self.state(one) == "COMPLETED", one

    def listing(self):
        return self.there.list_object_versions(Bucket=self.bucket)

    def arrived(self):
        """Returns the arguments that name each version at the target, the newest of a key first."""
        return [
            {**self.at(one["Key"]), "VersionId": one["VersionId"]}
            for one in self.listing().get("Versions", [])
        ]

    def read(self, version):
        return self.there.get_object(**version)["Body"].read()
