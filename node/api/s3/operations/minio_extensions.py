"""Operation table entries for MinIO's extensions of the S3 API."""

from __future__ import annotations

from dataclasses import replace

from node.api.s3.handlers import listen
from node.api.s3.operations.entry_builders import define_subresource
from node.api.s3.types import Operation

MINIO_EXTENSIONS: tuple[Operation, ...] = tuple(
    replace(
        define_subresource(
            name,
            f"GET {path}?events",
            listen.listen,
            optional="prefix suffix ping",
            note="MinIO's extension for `mc watch`: "
            f"[streams the events](../buckets/events.md#watching-events) of {scope}",
            authorizes_itself=True,  # also while the stream runs
        ),
        repeatable=frozenset({"events"}),
    )
    for name, path, scope in (
        ("ListenNotification", "/", "the account's buckets"),
        ("ListenBucketNotification", "/bucket", "the bucket"),
    )
)
