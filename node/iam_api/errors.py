"""Translates exceptions into IAM and STS error responses.

Source: "Common errors" in the IAM and STS API references, and the errors of each action there.
"""

from __future__ import annotations

from dataclasses import dataclass

from iam import errors as iam_errors
from node import errors as node_errors
from node.iam_api.responses import NAMESPACES
from node.xml_writer import element, fields, replace_illegal_characters

_STATUS = {
    "AccessDenied": 403,
    "DeleteConflict": 409,
    "EntityAlreadyExists": 409,
    "ExpiredToken": 403,
    "InternalFailure": 500,
    "InvalidAuthenticationCode": 403,
    "InvalidClientTokenId": 403,
    "LimitExceeded": 409,
    "MethodNotAllowed": 405,
    "MissingAuthenticationToken": 403,
    "NoSuchEntity": 404,
    "NotImplemented": 501,
    "ServiceUnavailable": 503,
    "SignatureDoesNotMatch": 403,
    "Throttling": 429,
}
_DIRECTORY: tuple[tuple[tuple[type[iam_errors.DirectoryError], ...], str], ...] = (
    (
        (
            iam_errors.NoSuchUser,
            iam_errors.NoSuchGroup,
            iam_errors.NoSuchRole,
            iam_errors.NoSuchPolicy,
            iam_errors.NoSuchInlinePolicy,
            iam_errors.NoSuchProvider,
            iam_errors.NoSuchAccessKey,
            iam_errors.NoSuchAccount,
            iam_errors.NoSuchMfaDevice,
            iam_errors.NotAttached,
            iam_errors.NotAMember,
        ),
        "NoSuchEntity",
    ),
    (
        (
            iam_errors.UserExists,
            iam_errors.GroupExists,
            iam_errors.RoleExists,
            iam_errors.PolicyExists,
            iam_errors.ProviderExists,
            iam_errors.AccessKeyExists,
            iam_errors.MfaDeviceExists,
        ),
        "EntityAlreadyExists",
    ),
    (
        (
            iam_errors.GroupInUse,
            iam_errors.PolicyInUse,
            iam_errors.LastAccessKey,
            iam_errors.MfaDeviceInUse,
        ),
        "DeleteConflict",
    ),
    ((iam_errors.WrongCode,), "InvalidAuthenticationCode"),
    ((iam_errors.LimitExceeded,), "LimitExceeded"),
    ((iam_errors.PolicyIsBuiltIn,), "AccessDenied"),
    ((iam_errors.InvalidName,), "ValidationError"),
)
# Maps S3 authentication error codes to IAM and STS codes.
_AUTHENTICATION = {
    "AccessDenied": "AccessDenied",
    "ExpiredToken": "ExpiredToken",
    "ExpiredTokenException": "ExpiredTokenException",
    "IDPCommunicationError": "IDPCommunicationError",
    "InvalidIdentityToken": "InvalidIdentityToken",
    "InvalidAccessKeyId": "InvalidClientTokenId",
    "InvalidToken": "InvalidClientTokenId",
    "RequestTimeTooSkewed": "SignatureDoesNotMatch",
    "SignatureDoesNotMatch": "SignatureDoesNotMatch",
    "XAmzContentSHA256Mismatch": "SignatureDoesNotMatch",
}


class Refused(node_errors.CodedError):
    """A rejected request. `code` is an IAM or STS error code."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ErrorResponse:
    """An error as the client sees it. `internal` marks an unexpected exception."""

    code: str
    message: str
    retry_after_s: int = 0
    internal: bool = False

    @property
    def status(self) -> int:
        return _STATUS.get(self.code, 400)


def translate(error: BaseException) -> ErrorResponse:
    if isinstance(error, node_errors.ClientError):
        if error.code == "InvalidArgument":  # raised by the marker parser shared with S3
            return ErrorResponse(code="ValidationError", message=str(error))
        return ErrorResponse(code=error.code, message=str(error))
    if isinstance(error, iam_errors.AuthError):
        # Omit the details, which contain the string to sign and are of no use here.
        code = _AUTHENTICATION.get(error.code, "IncompleteSignature")
        return ErrorResponse(code=code, message=error.message)
    if isinstance(error, iam_errors.MalformedPolicy):
        return ErrorResponse(code="MalformedPolicyDocument", message=str(error))
    for kinds, code in _DIRECTORY:
        if isinstance(error, kinds):
            return ErrorResponse(code=code, message=str(error))
    if isinstance(error, iam_errors.DirectoryError):
        return ErrorResponse(code="InvalidInput", message=str(error))
    if isinstance(error, node_errors.Unavailable):
        what = "The service is temporarily unavailable. Please retry."
        if isinstance(error, node_errors.OutcomeUnknown):
            what = "The change timed out and may or may not have been applied. Check its result before you retry."
        return ErrorResponse(
            code="ServiceUnavailable", message=what, retry_after_s=max(1, error.retry_after_s)
        )
    return ErrorResponse(
        code="InternalFailure",
        message="The request processing has failed because of an unknown error.",
        internal=True,
    )


def error_document(fault: ErrorResponse, *, service: str, request_id: str) -> bytes:
    kind = "Receiver" if fault.status >= 500 else "Sender"
    error = fields(Type=kind, Code=fault.code, Message=replace_illegal_characters(fault.message))
    content = fields(Error=error, RequestId=request_id)
    return element("ErrorResponse", content, attributes={"xmlns": NAMESPACES[service]}).encode("")
