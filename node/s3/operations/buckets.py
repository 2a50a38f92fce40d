"""Operation table entries that create, delete and list buckets and their contents."""

from __future__ import annotations

from node.s3.handlers import buckets, bulk_deletes, listing, multipart, post_object
from node.s3.operations import condition_keys
from node.s3.operations.entry_builders import DEFAULT_POLICY, operation_entry, subresource_entry
from node.s3.types import BodyKind, Operation, ResourceLevel

BUCKETS: tuple[Operation, ...] = (
    operation_entry(
        "ListBuckets",
        "GET",
        ResourceLevel.SERVICE,
        "s3:ListAllMyBuckets",
        buckets.list_buckets,
        optional="max-buckets continuation-token prefix bucket-region",
        authorizes_itself=True,  # a MinIO policy may show some buckets without this permission
    ),
    operation_entry(
        "CreateBucket",
        "PUT",
        ResourceLevel.BUCKET,
        "s3:CreateBucket",
        buckets.create,
        body=BodyKind.XML,
        conditions=condition_keys.new_bucket,
        note="Object Lock, ownership controls, an ACL and tags each need their own permission. If "
        "the owner creates the bucket again, `us-east-1` returns 200 and resets the ACL; "
        "other regions return 409",
    ),
    operation_entry("HeadBucket", "HEAD", ResourceLevel.BUCKET, "s3:ListBucket", buckets.head),
    operation_entry(
        "DeleteBucket", "DELETE", ResourceLevel.BUCKET, "s3:DeleteBucket", buckets.delete
    ),
    operation_entry(
        "GetBucketLocation",
        "GET",
        ResourceLevel.BUCKET,
        "s3:GetBucketLocation",
        buckets.location,
        query="location",
    ),
    subresource_entry(
        "GetBucketVersioning",
        "GET",
        "s3:GetBucketVersioning",
        buckets.get_versioning,
        "versioning",
    ),
    subresource_entry(
        "PutBucketVersioning",
        "PUT",
        "s3:PutBucketVersioning",
        buckets.put_versioning,
        "versioning",
        "MFA delete is not supported",
    ),
    operation_entry(
        "ListObjects",
        "GET",
        ResourceLevel.BUCKET,
        "s3:ListBucket",
        listing.list_objects,
        optional="prefix delimiter marker max-keys encoding-type",
    ),
    operation_entry(
        "ListObjectsV2",
        "GET",
        ResourceLevel.BUCKET,
        "s3:ListBucket",
        listing.list_objects_v2,
        query="list-type=2",
        optional="prefix delimiter max-keys encoding-type start-after continuation-token fetch-owner",
    ),
    operation_entry(
        "ListObjectVersions",
        "GET",
        ResourceLevel.BUCKET,
        "s3:ListBucketVersions",
        listing.list_versions,
        query="versions",
        optional="prefix delimiter max-keys encoding-type key-marker version-id-marker",
        policy=DEFAULT_POLICY,
    ),
    operation_entry(
        "ListMultipartUploads",
        "GET",
        ResourceLevel.BUCKET,
        "s3:ListBucketMultipartUploads",
        multipart.list_uploads,
        query="uploads",
        optional="prefix delimiter max-uploads encoding-type key-marker upload-id-marker",
    ),
    operation_entry(
        "DeleteObjects",
        "POST",
        ResourceLevel.BUCKET,
        "s3:DeleteObject",
        bulk_deletes.delete_many,
        query="delete",
        body=BodyKind.XML,
        authorizes_itself=True,  # authorizes each key
    ),
    operation_entry(
        "PostObject",
        "POST",
        ResourceLevel.BUCKET,
        "s3:PutObject",
        post_object.post,
        body=BodyKind.PAYLOAD,
        authorizes_itself=True,  # the credentials are in the form
        note="HTML form upload; a file of 5 MiB or more gets a multipart ETag",
    ),
)
