"""Translates exceptions into the error codes that MinIO admin clients expect."""

from __future__ import annotations

from dataclasses import dataclass

import msgspec

from iam import errors as iam
from node.errors import ClientError
from node.s3 import errors as s3

_STATUS = {
    "ImportRefused": 409,
    "NodeNeeded": 409,
    "XMinioAdminNoSuchUser": 404,
    "XMinioAdminNoSuchGroup": 404,
    "XMinioAdminNoSuchPolicy": 404,
    "XMinioInvalidIAMCredentials": 404,
}
_DIRECTORY: tuple[tuple[tuple[type[iam.IamError], ...], str], ...] = (
    ((iam.NoSuchUser,), "XMinioAdminNoSuchUser"),
    ((iam.NoSuchGroup,), "XMinioAdminNoSuchGroup"),
    ((iam.NoSuchPolicy,), "XMinioAdminNoSuchPolicy"),
    ((iam.NoSuchAccessKey,), "XMinioInvalidIAMCredentials"),
    ((iam.GroupInUse,), "XMinioAdminGroupNotEmpty"),
    ((iam.PolicyInUse,), "XMinioIAMPolicyInUse"),
    ((iam.MalformedPolicy,), "XMinioMalformedIAMPolicy"),
    ((iam.DirectoryError,), "XMinioAdminInvalidArgument"),
)
# Some clients match these messages.
_MESSAGES = {
    "XMinioAdminNoSuchUser": "The specified user does not exist.",
    "XMinioAdminNoSuchGroup": "The specified group does not exist.",
    "XMinioAdminNoSuchPolicy": "The canned policy does not exist.",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """An error as the client sees it. `internal` marks an unexpected exception."""

    code: str
    status: int
    message: str
    retry_after_s: int = 0
    internal: bool = False


def translate(error: BaseException) -> Fault:
    for kinds, code in _DIRECTORY:
        if isinstance(error, kinds):
            message = _MESSAGES.get(code, str(error))
            return Fault(code=code, status=_STATUS.get(code, 400), message=message)
    if isinstance(error, ClientError) and (
        error.code in _STATUS or error.code not in s3.known_codes()
    ):
        return Fault(code=error.code, status=_STATUS.get(error.code, 400), message=str(error))
    fault = s3.translate(error)
    return Fault(
        code=fault.code,
        status=fault.status,
        message=fault.message,
        retry_after_s=fault.retry_after_s,
        internal=fault.internal,
    )


def document(fault: Fault, *, resource: str, request_id: str) -> bytes:
    return msgspec.json.encode(
        {
            "Code": fault.code,
            "Message": fault.message,
            "Resource": resource,
            "RequestId": request_id,
            "HostId": "",
        }
    )
