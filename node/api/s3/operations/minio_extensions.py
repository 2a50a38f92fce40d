"""Operation table entries for MinIO's extensions of the S3 API."""

from __future__ import annotations

from dataclasses import replace

from node.api.s3.handlers import forced_deletes, listen
from node.api.s3.messages.header_support import FORCE_DELETE
from node.api.s3.operations.entry_builders import define_operation, define_subresource
from node.api.s3.types import Operation

_LISTENING = tuple(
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

_FORCED = "MinIO's [forced deletion](../minio/compatibility.md#forced-deletion)"

MINIO_EXTENSIONS: tuple[Operation, ...] = (
    *_LISTENING,
    define_operation(
        "ForceDeleteBucket",
        "DELETE /bucket",
        forced_deletes.force_delete_bucket,
        headers=FORCE_DELETE,
        policy="DeleteObjects",
        note=_FORCED,
    ),
    define_operation(
        "ForceDeleteObject",
        "DELETE /bucket/key",
        forced_deletes.force_delete_object,
        "s3:DeleteObject",
        headers=FORCE_DELETE,
        optional="versionId",  # without effect, as in MinIO
        policy="DeleteObjects",
        note=_FORCED,
    ),
)
