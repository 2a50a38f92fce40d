"""Operation table entries for objects, versions and multipart uploads."""

from __future__ import annotations

from node.api.s3.handlers import (
    acl,
    copying,
    multipart,
    object_attributes,
    object_lock,
    objects,
    restore,
    tagging,
)
from node.api.s3.operations import condition_keys
from node.api.s3.operations.entry_builders import ACL_NOTE, define_operation, define_subresource
from node.api.s3.types import BodyKind, Operation

_READ_PARAMETERS = (
    "partNumber versionId response-cache-control response-content-disposition response-content-encoding "
    "response-content-language response-content-type response-expires"
)

OBJECTS: tuple[Operation, ...] = (
    define_operation(
        "PutObject",
        "PUT /bucket/key",
        objects.put_object,
        body=BodyKind.PAYLOAD,
        note="up to 5 TiB; multipart uploads up to 48.8 TiB",
    ),
    define_operation(
        "CopyObject",
        "PUT /bucket/key",
        copying.copy_object,
        "s3:PutObject",
        headers="x-amz-copy-source",
        slow=True,
    ),
    define_operation(
        "GetObject",
        "GET /bucket/key",
        objects.get_object,
        body=BodyKind.STREAM,
        optional=_READ_PARAMETERS,
        version_action="s3:GetObjectVersion",
    ),
    define_operation(
        "HeadObject",
        "HEAD /bucket/key",
        objects.head_object,
        "s3:GetObject",
        optional=_READ_PARAMETERS,
        version_action="s3:GetObjectVersion",
    ),
    define_operation(
        "DeleteObject",
        "DELETE /bucket/key",
        objects.delete_object,
        optional="versionId",
        version_action="s3:DeleteObjectVersion",
    ),
    define_operation(
        "GetObjectAttributes",
        "GET /bucket/key?attributes",
        object_attributes.get_object_attributes,
        optional="versionId",
        version_action="s3:GetObjectVersionAttributes",
    ),
    define_subresource(
        "GetObjectTagging",
        "GET /bucket/key?tagging",
        tagging.get_tagging,
        version_action="s3:GetObjectVersionTagging",
    ),
    define_subresource(
        "PutObjectTagging",
        "PUT /bucket/key?tagging",
        tagging.put_tagging,
        version_action="s3:PutObjectVersionTagging",
        conditions=condition_keys.tagging_condition_keys,
    ),
    define_subresource(
        "DeleteObjectTagging",
        "DELETE /bucket/key?tagging",
        tagging.delete_tagging,
        version_action="s3:DeleteObjectVersionTagging",
    ),
    define_subresource(
        "RestoreObject",
        "POST /bucket/key?restore",
        restore.restore_object,
        note="for objects that a lifecycle rule has transitioned to cold storage",
    ),
    define_subresource(
        "GetObjectAcl",
        "GET /bucket/key?acl",
        acl.get_object_acl,
        version_action="s3:GetObjectVersionAcl",
    ),
    define_subresource(
        "PutObjectAcl",
        "PUT /bucket/key?acl",
        acl.put_object_acl,
        version_action="s3:PutObjectVersionAcl",
        note=ACL_NOTE,
        conditions=condition_keys.acl_condition_keys,
    ),
    define_subresource(
        "GetObjectRetention", "GET /bucket/key?retention", object_lock.get_retention
    ),
    define_subresource(
        "PutObjectRetention",
        "PUT /bucket/key?retention",
        object_lock.put_retention,
        conditions=condition_keys.retention_condition_keys,
    ),
    define_subresource(
        "GetObjectLegalHold", "GET /bucket/key?legal-hold", object_lock.get_legal_hold
    ),
    define_subresource(
        "PutObjectLegalHold",
        "PUT /bucket/key?legal-hold",
        object_lock.put_legal_hold,
        conditions=condition_keys.legal_hold_condition_keys,
    ),
    define_operation(
        "CreateMultipartUpload", "POST /bucket/key?uploads", multipart.create_upload, "s3:PutObject"
    ),
    define_operation(
        "UploadPart",
        "PUT /bucket/key?partNumber&uploadId",
        multipart.upload_part,
        "s3:PutObject",
        body=BodyKind.PAYLOAD,
    ),
    define_operation(
        "UploadPartCopy",
        "PUT /bucket/key?partNumber&uploadId",
        copying.copy_part,
        "s3:PutObject",
        headers="x-amz-copy-source",
        slow=True,
    ),
    define_operation(
        "CompleteMultipartUpload",
        "POST /bucket/key?uploadId",
        multipart.complete_upload,
        "s3:PutObject",
        body=BodyKind.XML,
        slow=True,
    ),
    define_operation("AbortMultipartUpload", "DELETE /bucket/key?uploadId", multipart.abort_upload),
    define_operation(
        "ListParts",
        "GET /bucket/key?uploadId",
        multipart.list_parts,
        "s3:ListMultipartUploadParts",
        optional="max-parts part-number-marker encoding-type",
    ),
)
