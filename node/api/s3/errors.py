"""Translates exceptions into S3 error codes, HTTP statuses and error documents.

Source: "Error responses" in the Amazon S3 API reference. Access denials (403), other client errors (4xx) and
temporary unavailability (503) never share a code.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from iam.errors import AuthError
from node.api.http.asgi import Headers
from node.base import errors as node_errors
from node.base.xml_writer import element, elements, replace_illegal_characters

SERVER_HEADER = (b"Server", b"Holdfast")
XML_HEADER = (b"Content-Type", b"application/xml")

_BAD_REQUEST = (
    "AccessControlListNotSupported AuthorizationHeaderMalformed AuthorizationQueryParametersError "
    "BadDigest BadRequest EntityTooLarge EntityTooSmall IllegalLocationConstraintException "
    "IllegalVersioningConfigurationException IncompleteBody "
    "InvalidBucketAclWithObjectOwnership MalformedACLError UnresolvableGrantByEmailAddress "
    "InvalidArgument InvalidBucketName InvalidDigest InvalidLocationConstraint InvalidPart "
    "InvalidPartOrder InvalidPolicyDocument InvalidRedirectLocation MalformedPOSTRequest "
    "MaxPostPreDataLengthExceededError "
    "InvalidRequest InvalidRetentionPeriod InvalidStorageClass InvalidTag InvalidToken InvalidURI "
    "InvalidTargetBucketForLogging "
    "KMS.DisabledException KMS.InvalidKeyUsageException "
    "KMS.NotFoundException KeyTooLongError MalformedPolicy MalformedXML MaxMessageLengthExceeded MetadataTooLarge "
    "ExpiredToken InvalidEncryptionAlgorithmError MalformedTrailerError "
    "IdMismatch InvalidConfigurationId InvalidS3DestinationBucket MalformedContinuationToken TooManyConfigurations "
    "MissingSecurityHeader RequestHeaderSectionTooLarge RequestTimeout TooManyBuckets "
    "UnexpectedContent XAmzContentSHA256Mismatch XAmzContentChecksumMismatch"
)
_STATUS: dict[str, int] = {
    **dict.fromkeys(_BAD_REQUEST.split(), 400),
    "AccessDenied": 403,
    "AccessForbidden": 403,
    "InvalidAccessKeyId": 403,
    "InvalidObjectState": 403,
    "QuotaExceeded": 403,
    "RequestTimeTooSkewed": 403,
    "SignatureDoesNotMatch": 403,
    "NoSuchBucket": 404,
    "NoSuchBucketPolicy": 404,
    "NoSuchCORSConfiguration": 404,
    "NoSuchConfiguration": 404,
    "NoSuchLifecycleConfiguration": 404,
    "NoSuchWebsiteConfiguration": 404,
    "ObjectLockConfigurationNotFoundError": 404,
    "OwnershipControlsNotFoundError": 404,
    "ReplicationConfigurationNotFoundError": 404,
    "ServerSideEncryptionConfigurationNotFoundError": 404,
    "NoSuchKey": 404,
    "NoSuchObjectLockConfiguration": 404,
    "NoSuchPublicAccessBlockConfiguration": 404,
    "NoSuchTagSet": 404,
    "NoSuchUpload": 404,
    "NoSuchVersion": 404,
    "MethodNotAllowed": 405,
    "BucketAlreadyExists": 409,
    "BucketAlreadyOwnedByYou": 409,
    "BucketNotEmpty": 409,
    "ConditionalRequestConflict": 409,
    "InvalidBucketState": 409,
    "OperationAborted": 409,
    "MissingContentLength": 411,
    "PreconditionFailed": 412,
    "InvalidPartNumber": 416,
    "InvalidRange": 416,
    "DataCorrupt": 422,  # not 5xx, which clients retry
    "NotModified": 304,
    "InternalError": 500,
    "NotImplemented": 501,
    "ServiceUnavailable": 503,
    "SlowDown": 503,
    "StorageFull": 507,
}

_UNAVAILABLE: tuple[tuple[type[node_errors.Unavailable], str, str], ...] = (
    (node_errors.Shed, "SlowDown", "Please reduce your request rate."),
    (
        node_errors.LockContended,
        "SlowDown",
        "Other requests are writing this key. Please reduce your request rate.",
    ),
    (
        node_errors.OutcomeUnknown,
        "ServiceUnavailable",
        "The write timed out and may or may not have been applied. Please retry.",
    ),
    (
        node_errors.QuorumLost,
        "ServiceUnavailable",
        "Too few drives are reachable for this operation. Nothing was acknowledged. Please retry.",
    ),
    (node_errors.DeadlineExceeded, "ServiceUnavailable", "The operation timed out. Please retry."),
    (
        node_errors.Unavailable,
        "ServiceUnavailable",
        "The service is temporarily unavailable. Please retry.",
    ),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ErrorResponse:
    """The code, HTTP status and message of an S3 error response. `details` become elements of the document."""

    code: str
    status: int
    message: str
    details: Mapping[str, str] = field(default_factory=dict)
    retry_after_s: int = 0
    internal: bool = False  # an unexpected exception, logged with its traceback
    reason: str = ""  # logged, but not sent to the client


# Maps internal names of error details to S3's element names.
_ELEMENTS = {
    "bucket": "BucketName",
    "key": "Key",
    "part": "PartNumber",
    "size": "ProposedSize",
    "upload": "UploadId",
}

# Not 503, because clients would retry it for a long time without success.
_FULL = ErrorResponse(
    code="StorageFull",
    status=507,
    message="Too many drives are full, so the write was not acknowledged. Reads and deletes still "
    "work. Delete data or add capacity.",
)


def http_status_for(code: str) -> int:
    """Returns the HTTP status of an S3 error code, or 400 for an unknown code."""
    return _STATUS.get(code, 400)


def known_error_codes() -> frozenset[str]:
    return frozenset(_STATUS)


def to_error_response(error: BaseException) -> ErrorResponse:
    """Returns the client's view of `error`. An unexpected exception becomes InternalError, without details."""
    if isinstance(error, node_errors.ClientError):
        status = http_status_for(error.code)
        details = {_ELEMENTS.get(name, name): value for name, value in error.data.items()}
        return ErrorResponse(code=error.code, status=status, message=str(error), details=details)
    if isinstance(error, AuthError):
        code, status = error.code, http_status_for(error.code)
        return ErrorResponse(code=code, status=status, message=error.message, details=error.details)
    if isinstance(error, node_errors.Unavailable) and error.drives_full:
        return replace(_FULL, reason=str(error))
    if isinstance(error, node_errors.VaultUnavailable):
        return ErrorResponse(
            code="ServiceUnavailable",
            status=503,
            message=f"The master key is unavailable: {error}. Please retry.",
            retry_after_s=error.retry_after_s,
            reason=str(error),
        )
    for kind, code, message in _UNAVAILABLE:
        if isinstance(error, kind):
            return ErrorResponse(
                code=code,
                status=503,
                message=message,
                retry_after_s=max(1, error.retry_after_s),
                reason=str(error),
            )
    return ErrorResponse(
        code="InternalError",
        status=500,
        message="We encountered an internal error. Please try again.",
        internal=True,
        reason=f"{type(error).__name__}: {error}",
    )


def retry_after_headers(seconds: int) -> Headers:
    """Returns the retry delay headers, or none for 0. AWS SDKs read only x-amz-retry-after, in milliseconds."""
    if not seconds:
        return []
    return [(b"Retry-After", b"%d" % seconds), (b"x-amz-retry-after", b"%d" % (seconds * 1000))]


def render_s3_control_error(fault: ErrorResponse, *, request_id: str, host_id: str) -> bytes:
    """Returns an S3 Control error document, which nests the error one level deeper."""
    error = elements(Code=fault.code, Message=replace_illegal_characters(fault.message))
    content = elements(Error=error, RequestId=request_id, HostId=host_id)
    return element("ErrorResponse", content).encode()


def render_error(fault: ErrorResponse, *, resource: str, request_id: str, host_id: str) -> bytes:
    """Returns an S3 error document. Code and Message come before the details."""
    summary = elements(Code=fault.code, Message=replace_illegal_characters(fault.message))
    details = [
        element(name, replace_illegal_characters(text))
        for name, text in fault.details.items()
        if name.isidentifier()
    ]
    resource = replace_illegal_characters(resource)
    origin = elements(Resource=resource, RequestId=request_id, HostId=host_id)
    return element("Error", summary, details, origin).encode()


def bad_request_response(error: node_errors.HoldfastError) -> tuple[int, Headers, bytes]:
    fault = to_error_response(error)
    headers = [SERVER_HEADER, XML_HEADER, *retry_after_headers(fault.retry_after_s)]
    return fault.status, headers, render_error(fault, resource="", request_id="", host_id="")
