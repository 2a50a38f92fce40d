"""Operation table entries for objects, versions and multipart uploads."""

from __future__ import annotations

from node.s3.handlers import (
    acl,
    attributes,
    copying,
    multipart,
    object_lock,
    objects,
    restore,
    tagging,
)
from node.s3.operations import condition_keys
from node.s3.operations.entry_builders import ACL_NOTE, operation_entry, subresource_entry
from node.s3.types import BodyKind, Operation

_READ_PARAMETERS = (
    "partNumber versionId response-cache-control response-content-disposition response-content-encoding "
    "response-content-language response-content-type response-expires"
)

OBJECTS: tuple[Operation, ...] = (
    operation_entry(
        "PutObject",
        "PUT /bucket/key",
        objects.put,
        body=BodyKind.PAYLOAD,
        note="up to 5 TiB; multipart uploads up to 48.8 TiB",
    ),
    operation_entry(
        "CopyObject",
        "PUT /bucket/key",
        copying.copy_object,
        "s3:PutObject",
        headers="x-amz-copy-source",
        slow=True,
    ),
    operation_entry(
        "GetObject",
        "GET /bucket/key",
        objects.get,
        body=BodyKind.STREAM,
        optional=_READ_PARAMETERS,
        version_action="s3:GetObjectVersion",
    ),
    operation_entry(
        "HeadObject",
        "HEAD /bucket/key",
        objects.head,
        "s3:GetObject",
        optional=_READ_PARAMETERS,
        version_action="s3:GetObjectVersion",
    ),
    operation_entry(
        "DeleteObject",
        "DELETE /bucket/key",
        objects.delete,
        optional="versionId",
        version_action="s3:DeleteObjectVersion",
    ),
    operation_entry(
        "GetObjectAttributes",
        "GET /bucket/key?attributes",
        attributes.get_attributes,
        optional="versionId",
        version_action="s3:GetObjectVersionAttributes",
    ),
    subresource_entry(
        "GetObjectTagging",
        "GET /bucket/key?tagging",
        tagging.get,
        version_action="s3:GetObjectVersionTagging",
    ),
    subresource_entry(
        "PutObjectTagging",
        "PUT /bucket/key?tagging",
        tagging.put,
        version_action="s3:PutObjectVersionTagging",
        authorizes_itself=True,
    ),
    subresource_entry(
        "DeleteObjectTagging",
        "DELETE /bucket/key?tagging",
        tagging.delete,
        version_action="s3:DeleteObjectVersionTagging",
    ),
    subresource_entry(
        "RestoreObject",
        "POST /bucket/key?restore",
        restore.restore,
        note="for objects that a lifecycle rule has transitioned to cold storage",
    ),
    subresource_entry(
        "GetObjectAcl",
        "GET /bucket/key?acl",
        acl.get_object,
        version_action="s3:GetObjectVersionAcl",
    ),
    subresource_entry(
        "PutObjectAcl",
        "PUT /bucket/key?acl",
        acl.put_object,
        version_action="s3:PutObjectVersionAcl",
        note=ACL_NOTE,
    ),
    subresource_entry("GetObjectRetention", "GET /bucket/key?retention", object_lock.get_retention),
    subresource_entry(
        "PutObjectRetention",
        "PUT /bucket/key?retention",
        object_lock.put_retention,
        conditions=condition_keys.retention,
    ),
    subresource_entry(
        "GetObjectLegalHold", "GET /bucket/key?legal-hold", object_lock.get_legal_hold
    ),
    subresource_entry(
        "PutObjectLegalHold",
        "PUT /bucket/key?legal-hold",
        object_lock.put_legal_hold,
        conditions=condition_keys.legal_hold,
    ),
    operation_entry(
        "CreateMultipartUpload", "POST /bucket/key?uploads", multipart.create, "s3:PutObject"
    ),
    operation_entry(
        "UploadPart",
        "PUT /bucket/key?partNumber&uploadId",
        multipart.upload_part,
        "s3:PutObject",
        body=BodyKind.PAYLOAD,
    ),
    operation_entry(
        "UploadPartCopy",
        "PUT /bucket/key?partNumber&uploadId",
        copying.copy_part,
        "s3:PutObject",
        headers="x-amz-copy-source",
        slow=True,
    ),
    operation_entry(
        "CompleteMultipartUpload",
        "POST /bucket/key?uploadId",
        multipart.complete,
        "s3:PutObject",
        body=BodyKind.XML,
        slow=True,
    ),
    operation_entry("AbortMultipartUpload", "DELETE /bucket/key?uploadId", multipart.abort),
    operation_entry(
        "ListParts",
        "GET /bucket/key?uploadId",
        multipart.list_parts,
        "s3:ListMultipartUploadParts",
        optional="max-parts part-number-marker encoding-type",
    ),
)
