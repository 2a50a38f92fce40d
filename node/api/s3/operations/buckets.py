"""Operation table entries that create, delete and list buckets and their contents."""

from __future__ import annotations

from node.api.s3.handlers import (
    bucket_listing,
    buckets,
    bulk_deletes,
    listing,
    multipart,
    post_object,
)
from node.api.s3.operations import condition_keys
from node.api.s3.operations.entry_builders import (
    DEFAULT_POLICY,
    define_operation,
    define_subresource,
)
from node.api.s3.types import BodyKind, Operation

_METADATA_NOTE = (
    "MinIO's `metadata=true` adds "
    "[metadata and tags](../minio/client.md#finding-objects-by-tag-or-metadata)"
)

BUCKETS: tuple[Operation, ...] = (
    define_operation(
        "ListBuckets",
        "GET /",
        bucket_listing.list_buckets,
        "s3:ListAllMyBuckets",
        optional="max-buckets continuation-token prefix bucket-region",
        authorizes_itself=True,  # a MinIO policy may show some buckets without this permission
    ),
    define_operation(
        "CreateBucket",
        "PUT /bucket",
        buckets.create_bucket,
        body=BodyKind.XML,
        conditions=condition_keys.create_bucket_condition_keys,
        note="Object Lock, ownership controls, an ACL and tags each need their own permission. If "
        "the owner creates the bucket again, `us-east-1` returns 200 and resets the ACL; "
        "other regions return 409",
    ),
    define_operation("HeadBucket", "HEAD /bucket", buckets.head_bucket, "s3:ListBucket"),
    define_operation("DeleteBucket", "DELETE /bucket", buckets.delete_bucket),
    define_operation("GetBucketLocation", "GET /bucket?location", buckets.get_bucket_location),
    define_subresource("GetBucketVersioning", "GET /bucket?versioning", buckets.get_versioning),
    define_subresource(
        "PutBucketVersioning",
        "PUT /bucket?versioning",
        buckets.put_versioning,
        note="MFA delete is not supported",
    ),
    define_operation(
        "ListObjects",
        "GET /bucket",
        listing.list_objects,
        "s3:ListBucket",
        optional="prefix delimiter marker max-keys encoding-type",
    ),
    define_operation(
        "ListObjectsV2",
        "GET /bucket?list-type=2",
        listing.list_objects_v2,
        "s3:ListBucket",
        optional="prefix delimiter max-keys encoding-type start-after continuation-token fetch-owner metadata",
        note=_METADATA_NOTE,
    ),
    define_operation(
        "ListObjectVersions",
        "GET /bucket?versions",
        listing.list_versions,
        "s3:ListBucketVersions",
        optional="prefix delimiter max-keys encoding-type key-marker version-id-marker metadata",
        note=_METADATA_NOTE,
        policy=DEFAULT_POLICY,
    ),
    define_operation(
        "ListMultipartUploads",
        "GET /bucket?uploads",
        multipart.list_uploads,
        "s3:ListBucketMultipartUploads",
        optional="prefix delimiter max-uploads encoding-type key-marker upload-id-marker",
    ),
    define_operation(
        "DeleteObjects",
        "POST /bucket?delete",
        bulk_deletes.delete_objects,
        "s3:DeleteObject",
        body=BodyKind.XML,
        authorizes_itself=True,  # authorizes each key
    ),
    define_operation(
        "PostObject",
        "POST /bucket",
        post_object.post_object,
        "s3:PutObject",
        body=BodyKind.PAYLOAD,
        authorizes_itself=True,  # the credentials are in the form
        note="HTML form upload; a file of 5 MiB or more gets a multipart ETag",
    ),
)
