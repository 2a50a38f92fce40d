"""What the SDKs' calls show of the differences between MinIO and Holdfast, and the methods that are not called.

Each topic is the first cell of a row in docs/minio/compatibility.md. It lists its steps, each with the outcome on MinIO
and the outcome on Holdfast.
"""

from __future__ import annotations

_MISSING = "error NotImplemented"
_LOCKED = ("error InvalidRequest", "error AccessDenied")
_TARGET = "error XMinioAdminRemoteArnInvalid"
_SDKS = ("py", "js", "java")

SDK_DIFFERENCES: dict[str, dict[str, tuple[str, str]]] = {
    "S3 Select": {
        "py: select": ('"0123456789\\n"', _MISSING),
        "js: select": ('"0123456789\\n"', _MISSING),
        "java: select": ("0123456789\n", _MISSING),
    },
    "`x-amz-meta-snowball-auto-extract` (unpack a tar archive)": {
        "py: snowball": ('"x"', _MISSING),
        "java: snowball": ("x", _MISSING),
    },
    "versioning with excluded prefixes or folders": {
        "py: exclude prefixes": ("null", "error MalformedXML"),
        "js: exclude prefixes": ("null", "error MalformedXML"),
    },
    "appending to an object": {
        "py: append": ("1", _MISSING),
        "py: put at an offset": ('"x"', _MISSING),
        "java: append": ("x", _MISSING),
    },
    "a fan-out upload (one form for several keys)": {
        "java: fan out": ("[fan/1, fan/2]", "error AccessDenied"),
    },
    "GetObjectAttributes": {
        "java: parts of a": ("[null, [10]]", "[FULL_OBJECT, null]"),
        "java: parts of large": ("[null, [5242880, 8]]", "[COMPOSITE, [5242880, 8]]"),
    },
    "PutBucketCors, DeleteBucketCors": {
        "java: refuse to set CORS": (_MISSING, "[[GET] [*]]"),
        "java: refuse to delete CORS": (_MISSING, "[]"),
    },
    "ListMultipartUploads with a prefix": {"js: remove the upload /left": ("[]", '[["left",0]]')},
    "a copy of a `REDUCED_REDUNDANCY` object": {
        "py: the class of a copy": ('"REDUCED_REDUNDANCY"', "null"),
    },
    "`AbortIncompleteMultipartUpload` in a lifecycle rule": {
        "py: abort uploads": ("null", '{"days_after_initiation": 1}'),
    },
    "deleting a locked version": {
        **{f"{sdk}: refuse a locked version": _LOCKED for sdk in _SDKS},
        "py: remove with bypass False": ('["InvalidRequest"]', '["AccessDenied"]'),
    },
    "forced deletion of a key under Object Lock": {
        "js: refuse to force under a lock": (
            "error XMinioAdminInvalidArgument",
            "error InvalidRequest",
        ),
    },
    "replication rules with MinIO's target ARNs": {
        "py: refuse an unknown target": (_TARGET, "error InvalidRequest"),
        "js: refuse an unknown target": (_TARGET, "error InvalidRequest"),
        "java: refuse an unknown target": (_TARGET, "error InvalidRequest"),
    },
    "deleting missing replication rules": {
        f"{sdk}: refuse to delete missing replication": (
            "error XMinioAdminRemoteTargetNotFoundError",
            "null",
        )
        for sdk in _SDKS
    },
    "an unknown tier or Lambda function": {
        "py: refuse an unknown tier": ("error InvalidStorageClass", _MISSING),
        "py: refuse a prompt": ("error BadRequest", "error MethodNotAllowed"),
        "java: refuse a prompt": ("error BadRequest", "error MethodNotAllowed"),
    },
    "the key id of an SSE-KMS object": {
        "py: SSE-KMS headers": (
            '["aws:kms", "arn:aws:kms:minio-key", "eyJhIjoiYiJ9"]',
            '["aws:kms", "minio-key"]',
        ),
    },
}

_LOCAL = "configures the client and sends no request"
# By SDK: each reason, with its methods.
NOT_CALLED: dict[str, dict[str, str]] = {
    "py": {
        _LOCAL: """set_app_info trace_on trace_off enable_accelerate_endpoint disable_accelerate_endpoint
            enable_dualstack_endpoint disable_dualstack_endpoint enable_virtual_style_endpoint
            disable_virtual_style_endpoint""",
    },
    "js": {
        _LOCAL: """setS3TransferAccelerate setRequestOptions setAppInfo setCredentialsProvider traceOn
            traceOff""",
        "is a step of methods that are called; JavaScript does not hide it": """
            applyBucketLifecycle calculatePartSize checkAndRefreshCreds copyObjectV1 copyObjectV2
            getAccelerateEndPointIfSet getRequestOptions listIncompleteUploadsQuery listObjectsQuery
            listObjectsV2Query listObjectsV2WithMetadataGen listObjectsV2WithMetadataQuery listPartsQuery logHTTP
            makeRequestAsync makeRequestAsyncOmit makeRequestStreamAsync removeTagging setTagging
            uploadBuffer uploadStream""",
        "is the deprecated callback form of a method that runs": """
            getBucketRegion makeRequest makeRequestStream""",
    },
    "java": {
        _LOCAL: """builder close setTimeout setRetry ignoreCertCheck setAppInfo traceOn traceOff
            setAwsS3Prefix enableDualStackEndpoint disableDualStackEndpoint enableVirtualStyleEndpoint
            disableVirtualStyleEndpoint""",
    },
}
