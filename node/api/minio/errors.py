"""Translates exceptions into the error codes that MinIO admin clients expect."""

from __future__ import annotations

import msgspec

from iam import errors as iam
from node.api.iam.ldap_lookups import NoSuchLdapGroup, NoSuchLdapUser
from node.api.s3 import errors as s3
from node.api.s3.errors import ErrorResponse
from node.base.errors import ClientError
from node.runtime.ldap.interface import LdapUnavailable

_STATUS = {
    "ImportRefused": 409,
    "NodeNeeded": 409,
    "XMinioAdminVersionMismatch": 426,
    "XMinioAdminNoSuchUser": 404,
    "XMinioAdminNoSuchGroup": 404,
    "XMinioAdminNoSuchPolicy": 404,
    "XMinioInvalidIAMCredentials": 404,
}
_DIRECTORY: dict[type[BaseException], str] = {
    iam.NoSuchUser: "XMinioAdminNoSuchUser",
    iam.NoSuchGroup: "XMinioAdminNoSuchGroup",
    NoSuchLdapUser: "XMinioAdminNoSuchUser",
    NoSuchLdapGroup: "XMinioAdminNoSuchGroup",
    iam.NoSuchPolicy: "XMinioAdminNoSuchPolicy",
    iam.NoSuchAccessKey: "XMinioInvalidIAMCredentials",
    iam.AccessKeyExists: "XMinioIAMServiceAccountNotAllowed",
    iam.GroupInUse: "XMinioAdminGroupNotEmpty",
    iam.PolicyInUse: "XMinioIAMPolicyInUse",
    iam.MalformedPolicy: "XMinioMalformedIAMPolicy",
}
# Some clients match these messages.
_MESSAGES = {
    "XMinioAdminNoSuchUser": "The specified user does not exist.",
    "XMinioAdminNoSuchGroup": "The specified group does not exist.",
    "XMinioAdminNoSuchPolicy": "The canned policy does not exist.",
}


def translate_error(error: BaseException) -> ErrorResponse:
    if isinstance(error, iam.DirectoryError | iam.MalformedPolicy):
        code = _DIRECTORY.get(type(error), "XMinioAdminInvalidArgument")
        message = _MESSAGES.get(code, str(error))
        return ErrorResponse(code=code, status=_STATUS.get(code, 400), message=message)
    if isinstance(error, ClientError) and (
        error.code in _STATUS or error.code not in s3.known_error_codes()
    ):
        return ErrorResponse(
            code=error.code, status=_STATUS.get(error.code, 400), message=str(error)
        )
    if isinstance(error, LdapUnavailable):  # only authorized callers get this far
        return ErrorResponse(code="ServiceUnavailable", status=503, message=str(error))
    return s3.to_error_response(error)


def encode_error_body(fault: ErrorResponse, *, resource: str, request_id: str) -> bytes:
    return msgspec.json.encode(
        {
            "Code": fault.code,
            "Message": fault.message,
            "Resource": resource,
            "RequestId": request_id,
            "HostId": "",
        }
    )
