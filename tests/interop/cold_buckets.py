"""Creates buckets on a `NodeWithTargets`, and transitions their objects to cold storage."""

from __future__ import annotations

import uuid

from tests.interop.remote_targets import put_parts


def bucket_with(world, objects):
    """Returns a new bucket with these objects. A list is uploaded in parts."""
    s3, bucket = world.node.s3, uuid.uuid4().hex
    s3.create_bucket(Bucket=bucket)
    for key, data in objects.items():
        if isinstance(data, list):
            put_parts(s3, data, Bucket=bucket, Key=key)
        else:
            s3.put_object(Bucket=bucket, Key=key, Body=data)
    return bucket


def transition(world, bucket, name):
    rule = {"Status": "Enabled", "Filter": {}, "Transitions": [{"Days": 0, "StorageClass": name}]}
    world.node.s3.put_bucket_lifecycle_configuration(
        Bucket=bucket, LifecycleConfiguration={"Rules": [rule]}
    )


def classes(world, bucket):
    return {one["StorageClass"] for one in world.node.s3.list_objects_v2(Bucket=bucket)["Contents"]}


def read(world, bucket, key):
    return world.node.s3.get_object(Bucket=bucket, Key=key)["Body"].read()
