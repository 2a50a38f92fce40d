"""The known differences between MinIO and Holdfast in MinIO mode.

Each topic is the first cell of a row in docs/minio/compatibility.md. It lists its requests, each with what only
MinIO's response has and what only Holdfast's has.
"""

from __future__ import annotations

_UNKNOWN_XML = ("200", "400 MalformedXML")
_REFUSED = ("200", "501 NotImplemented")
_DURATION = ("400 InvalidParameterValue", "400 ValidationError")

DIFFERENCES: dict[str, dict[str, tuple[str, str]]] = {
    "S3 Select": {"select": ("200", "501 NotImplemented")},
    "any other `x-minio-*` header, such as `extract`, `source-mtime` or `force-create`": {
        "get a file in a ZIP archive": _REFUSED,
        "force the creation of a bucket": _REFUSED,
        "put with source-mtime": _REFUSED,
        "put with source-etag": _REFUSED,
        "force DeleteObjects": _REFUSED,
    },
    "`x-amz-meta-snowball-auto-extract` (unpack a tar archive)": {
        "extract a tar archive": ("200", "501 NotImplemented"),
    },
    "versioning with excluded prefixes or folders": {
        "exclude folders from versioning": _UNKNOWN_XML
    },
    "lifecycle rules with `ExpiredObjectAllVersions` or `DelMarkerExpiration`": {
        "put a rule for all versions": _UNKNOWN_XML,
        "put a rule for delete markers": _UNKNOWN_XML,
    },
    "PUT with `If-Match` on a missing key": {"replace a missing key": ("200", "404 NoSuchKey")},
    "DELETE with an `If-Match` that fails": {
        "delete another ETag": ("204", "412 PreconditionFailed")
    },
    "DELETE of a missing key in a versioned bucket": {
        "delete a missing key with versioning": (
            "",
            "x-amz-delete-marker=true; x-amz-version-id=*",
        ),
    },
    "a `versionId` that is repeated or only spaces": {
        "GET /blank/key?versionId=%20": ("200", "400 InvalidArgument"),
        "GET /blank/key?versionId=&versionId=": ("200", "400 InvalidArgument"),
    },
    "a presigned URL with a lifetime of 0, dated up to 15 minutes ahead": {
        "presign for 0 s, dated +60 s": ("200", "403 AccessDenied"),
    },
    "a range that ends before it starts": {"get the range 4-2": ("416 InvalidRange", "200")},
    "forced deletion of a missing bucket": {"force a missing bucket": ("204", "404 NoSuchBucket")},
    "forced deletion of `a/`": {"head a after forcing a/": ("404", "200")},
    "forced deletion of `/a`, which is not stored so": {"force /b": ("204", "400 InvalidRequest")},
    "non-ASCII metadata": {"non-ASCII metadata is encoded": ("value=False", "value=True")},
    "SOSAPI objects of a missing bucket": {
        "get system.xml of a missing bucket": ("200", "404 NoSuchBucket"),
    },
    "keys with `//`, `..` or a segment over 255 bytes": {
        "put a key with two slashes": ("400 XMinioInvalidObjectName", "200"),
        "put a key with dots": ("400 XMinioInvalidResourceName", "200"),
        "put a key with a segment of 300 bytes": ("400 XMinioInvalidObjectName", "200"),
    },
    "AWS's other storage classes": {
        "put as STANDARD_IA": ("400 InvalidStorageClass", "200"),
        "put as GLACIER": ("400 InvalidStorageClass", "200"),
    },
    "PutBucketCors, DeleteBucketCors": {"put CORS rules": ("501 NotImplemented", "200")},
    "ListMultipartUploads with a prefix": {
        "list uploads with a leading slash": ("value=/up/d", "value="),
        "list uploads by prefix": (
            "MaxUploads=10000",
            "MaxUploads=1000; Upload/Initiated=*; Upload/Key=key; Upload/StorageClass=STANDARD; Upload/UploadId=*",
        ),
    },
    "a page of parts or uploads": {
        "list parts": (
            "MaxParts=10000; NextPartNumberMarker=0",
            "MaxParts=1000; NextPartNumberMarker=3",
        ),
        "list the uploads of a key": (
            "MaxUploads=10000",
            "MaxUploads=1000; Upload/StorageClass=STANDARD",
        ),
    },
    "deleting a locked version": {
        "delete a locked version": ("400 InvalidRequest", "403 AccessDenied")
    },
    "a wrong checksum": {
        "put with a wrong checksum": ("400 XAmzContentChecksumMismatch", "400 BadDigest"),
    },
    "completing an upload without parts": {
        "complete without parts": ("400 InvalidRequest", "400 MalformedXML"),
    },
    "a lifecycle rule without an action": {
        "put a rule without an action": ("400 InvalidArgument", "400 InvalidRequest"),
    },
    "AssumeRole with an invalid duration or policy": {
        "assume with a malformed policy": (
            "400 InvalidParameterValue",
            "400 MalformedPolicyDocument",
        ),
        "assume for 1 s": _DURATION,
        "assume for 31536001 s": _DURATION,
    },
    "forced deletion of a key under Object Lock": {
        "force a key under Object Lock": ("400 XMinioAdminInvalidArgument", "400 InvalidRequest"),
    },
    "`/a` in the result of DeleteObjects": {
        "delete several with a leading slash": ("Deleted/Key=up/a", "Deleted/Key=/up/a"),
    },
    "a space in a listing with `encoding-type=url`": {
        "list ?encoding-type=url&list-type=2&prefix=c": (
            "Contents/Key=c+d%2Be",
            "Contents/Key=c%20d%2Be",
        ),
    },
    "`IsPublic` in GetBucketPolicyStatus": {
        "get the unset policyStatus": ("IsPublic=FALSE", "IsPublic=false")
    },
    "a delete marker in a listing": {
        "list versions": ("DeleteMarker/Size=0; DeleteMarker/StorageClass=STANDARD", ""),
    },
    "additional fields": {
        "list buckets": ("", "Buckets/Bucket/BucketRegion=us-east-1"),
        "list default checksums": ("value=", "value=CRC64NVME"),
        "get the null version": ("", "x-amz-version-id=*"),
        "GET /blank/key?tagging&versionId=": ("", "x-amz-version-id=*"),
        "PUT /blank/copy?versionId=": ("", "x-amz-copy-source-version-id=*"),
        "get a copy": ("", "expires=Sun, 01 Jan 2090 00:00:00 GMT"),
    },
}
