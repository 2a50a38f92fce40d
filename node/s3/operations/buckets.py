"""Operation table entries that create, delete and list buckets and their contents."""

from __future__ import annotations

from node.s3.handlers import buckets, bulk_deletes, listing, multipart, post_object
from node.s3.operations import condition_keys
from node.s3.operations.entry_builders import DEFAULT_POLICY, operation_entry, subresource_entry
from node.s3.types import BodyKind, Operation

BUCKETS: tuple[Operation, ...] = (
    operation_entry(
        "ListBuckets",
        "GET /",
        buckets.list_buckets,
        "s3:ListAllMyBuckets",
        optional="max-buckets continuation-token prefix bucket-region",
        authorizes_itself=True,  # a MinIO policy may show some buckets without this permission
    ),
    operation_entry(
        "CreateBucket",
        "PUT /bucket",
        buckets.create,
        body=BodyKind.XML,
        conditions=condition_keys.new_bucket,
        note="Object Lock, ownership controls, an ACL and tags each need their own permission. If "
        "the owner creates the bucket again, `us-east-1` returns 200 and resets the ACL; "
        "other regions return 409",
    ),
    operation_entry("HeadBucket", "HEAD /bucket", buckets.head, "s3:ListBucket"),
    operation_entry("DeleteBucket", "DELETE /bucket", buckets.delete),
    operation_entry("GetBucketLocation", "GET /bucket?location", buckets.location),
    subresource_entry("GetBucketVersioning", "GET /bucket?versioning", buckets.get_versioning),
    subresource_entry(
        "PutBucketVersioning",
        "PUT /bucket?versioning",
        buckets.put_versioning,
        note="MFA delete is not supported",
    ),
    operation_entry(
        "ListObjects",
        "GET /bucket",
        listing.list_objects,
        "s3:ListBucket",
        optional="prefix delimiter marker max-keys encoding-type",
    ),
    operation_entry(
        "ListObjectsV2",
        "GET /bucket?list-type=2",
        listing.list_objects_v2,
        "s3:ListBucket",
        optional="prefix delimiter max-keys encoding-type start-after continuation-token fetch-owner",
    ),
    operation_entry(
        "ListObjectVersions",
        "GET /bucket?versions",
        listing.list_versions,
        "s3:ListBucketVersions",
        optional="prefix delimiter max-keys encoding-type key-marker version-id-marker",
        policy=DEFAULT_POLICY,
    ),
    operation_entry(
        "ListMultipartUploads",
        "GET /bucket?uploads",
        multipart.list_uploads,
        "s3:ListBucketMultipartUploads",
        optional="prefix delimiter max-uploads encoding-type key-marker upload-id-marker",
    ),
    operation_entry(
        "DeleteObjects",
        "POST /bucket?delete",
        bulk_deletes.delete_many,
        "s3:DeleteObject",
        body=BodyKind.XML,
        authorizes_itself=True,  # authorizes each key
    ),
    operation_entry(
        "PostObject",
        "POST /bucket",
        post_object.post,
        "s3:PutObject",
        body=BodyKind.PAYLOAD,
        authorizes_itself=True,  # the credentials are in the form
        note="HTML form upload; a file of 5 MiB or more gets a multipart ETag",
    ),
)
