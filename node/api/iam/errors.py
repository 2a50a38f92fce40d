"""Translates exceptions into IAM and STS error responses.

Source: "Common errors" in the IAM and STS API references, and the errors of each action there.
"""

from __future__ import annotations

from iam import errors as iam_errors
from node.api.iam.responses import NAMESPACES
from node.api.s3.errors import ErrorResponse
from node.base import errors as node_errors
from node.base.xml_writer import element, elements, replace_illegal_characters
from node.runtime.ldap.interface import LdapUnavailable
from node.services.identity.login_throttle import TooManyAttempts

_STATUS = {
    "AccessDenied": 403,
    "DeleteConflict": 409,
    "EntityAlreadyExists": 409,
    "ExpiredToken": 403,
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
_DIRECTORY: dict[type[iam_errors.DirectoryError], str] = {
    iam_errors.NoSuchUser: "NoSuchEntity",
    iam_errors.NoSuchGroup: "NoSuchEntity",
    iam_errors.NoSuchRole: "NoSuchEntity",
    iam_errors.NoSuchPolicy: "NoSuchEntity",
    iam_errors.NoSuchInlinePolicy: "NoSuchEntity",
    iam_errors.NoSuchProvider: "NoSuchEntity",
    iam_errors.NoSuchAccessKey: "NoSuchEntity",
    iam_errors.NoSuchAccount: "NoSuchEntity",
    iam_errors.NoSuchMfaDevice: "NoSuchEntity",
    iam_errors.NotAttached: "NoSuchEntity",
    iam_errors.NotAMember: "NoSuchEntity",
    iam_errors.UserExists: "EntityAlreadyExists",
    iam_errors.GroupExists: "EntityAlreadyExists",
    iam_errors.RoleExists: "EntityAlreadyExists",
    iam_errors.PolicyExists: "EntityAlreadyExists",
    iam_errors.ProviderExists: "EntityAlreadyExists",
    iam_errors.AccessKeyExists: "EntityAlreadyExists",
    iam_errors.MfaDeviceExists: "EntityAlreadyExists",
    iam_errors.GroupInUse: "DeleteConflict",
    iam_errors.PolicyInUse: "DeleteConflict",
    iam_errors.LastAccessKey: "DeleteConflict",
    iam_errors.MfaDeviceInUse: "DeleteConflict",
    iam_errors.WrongCode: "InvalidAuthenticationCode",
    iam_errors.LimitExceeded: "LimitExceeded",
    iam_errors.PolicyIsBuiltIn: "AccessDenied",
    iam_errors.InvalidName: "ValidationError",
}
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


class IamApiError(node_errors.CodedError):
    """A rejected request. `code` is an IAM or STS error code."""


def _error_response(code: str, message: str, retry_after_s: int = 0) -> ErrorResponse:
    status = _STATUS.get(code, 400)
    return ErrorResponse(code=code, status=status, message=message, retry_after_s=retry_after_s)


def translate_error(error: BaseException) -> ErrorResponse:
    if isinstance(error, TooManyAttempts):
        return _error_response(error.code, str(error), error.retry_after_s)
    if isinstance(error, LdapUnavailable):
        return _error_response("ServiceUnavailable", str(error), error.retry_after_s)
    if isinstance(error, node_errors.ClientError):
        if error.code == "InvalidArgument":  # raised by the marker parser shared with S3
            return _error_response("ValidationError", str(error))
        return _error_response(error.code, str(error))
    if isinstance(error, iam_errors.AuthError):
        # Omit the details, which contain the string to sign and are of no use here.
        code = _AUTHENTICATION.get(error.code, "IncompleteSignature")
        return _error_response(code, error.message)
    if isinstance(error, iam_errors.MalformedPolicy):
        return _error_response("MalformedPolicyDocument", str(error))
    if isinstance(error, iam_errors.DirectoryError):
        return _error_response(_DIRECTORY.get(type(error), "InvalidInput"), str(error))
    if isinstance(error, node_errors.Unavailable):
        what = "The service is temporarily unavailable. Please retry."
        if isinstance(error, node_errors.OutcomeUnknown):
            what = "The change timed out and may or may not have been applied. Check its result before you retry."
        return _error_response("ServiceUnavailable", what, max(1, error.retry_after_s))
    return ErrorResponse(
        code="InternalFailure",
        status=500,
        message="The request processing has failed because of an unknown error.",
        internal=True,
    )


def render_error_xml(response: ErrorResponse, *, service: str, request_id: str) -> bytes:
    kind = "Receiver" if response.status >= 500 else "Sender"
    error = elements(
        Type=kind, Code=response.code, Message=replace_illegal_characters(response.message)
    )
    content = elements(Error=error, RequestId=request_id)
    return element("ErrorResponse", content, attributes={"xmlns": NAMESPACES[service]}).encode("")
