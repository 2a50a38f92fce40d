"""Maps exceptions to the HTTP status, code, message and advice of console and admin API errors.

Not logged in (401), denied (403), not found (404), conflicts (other 4xx) and an unavailable cluster (503) never
share a status.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from iam import errors as iam
from node.base import errors
from node.services.identity.login_throttle import TooManyAttempts

_MAX_PROBLEMS_SHOWN = 5
_STATUS = {
    "AccessDenied": 403,
    "InvalidAccessKeyId": 403,
    "SignatureDoesNotMatch": 403,
    "RequestTimeTooSkewed": 403,
    "QuotaExceeded": 403,
    "NoSuchBucket": 404,
    "NoSuchKey": 404,
    "NoSuchVersion": 404,
    "NoSuchUpload": 404,
    "NoSuchJob": 404,
    "NoSuchLock": 404,
    "NoSuchMigration": 404,
    "NoSuchPage": 404,
    "MethodNotAllowed": 405,
    "BucketAlreadyOwnedByYou": 409,
    "BucketAlreadyExists": 409,
    "BucketNotEmpty": 409,
    "ImportRefused": 409,
    "NodeNeeded": 409,
    "NotAllCarried": 409,
    "NotProven": 409,
    "OperationAborted": 409,
    "IDPCommunicationError": 503,
    "PlanChanged": 409,
    "StorageClassNotKept": 409,
    "ObjectExists": 409,
    "SourceChanged": 409,
    "WouldBePublic": 409,
    "MissingContentLength": 411,
    "PreconditionFailed": 412,
    "RequestTooLarge": 413,
}
# S3 has a separate error code for each bucket setting that is not configured.
_ABSENT_SETTINGS = ("NotFoundError", "Configuration", "NoSuchBucketPolicy", "NoSuchTagSet")
_CONFLICTS = (
    iam.UserExists,
    iam.GroupExists,
    iam.RoleExists,
    iam.PolicyExists,
    iam.AccountExists,
    iam.AccountInUse,
    iam.NodesTooOld,
    iam.GroupInUse,
    iam.PolicyInUse,
    iam.AccessKeyExists,
    iam.LimitExceeded,
)
_ABSENT = (
    iam.NoSuchUser,
    iam.NoSuchGroup,
    iam.NoSuchAccount,
    iam.NoSuchPolicy,
    iam.NoSuchAccessKey,
    iam.NotAttached,
    iam.NotAMember,
)


class NotLoggedIn(errors.HoldfastError):
    """You are not logged in, or your session has expired."""


class LoginRefused(errors.HoldfastError):
    """The access key or the secret key is incorrect."""


_LATER = "Try again in a moment, or open the console of another node."
_ADVICE = {
    "AccessDenied": "Ask your administrator for permission.",
    "BucketAlreadyExists": "Bucket names are unique across the cluster. Choose another name.",
    "BucketAlreadyOwnedByYou": "You already own this bucket. Open it from the bucket list.",
    "BucketNotEmpty": "Empty the bucket first, including versions, delete markers and incomplete multipart uploads.",
    "NoSuchBucket": "Check the bucket name. The bucket may have been deleted.",
    "NoSuchKey": "The object may have been deleted. Check its versions.",
    "QuotaExceeded": "Delete objects, or ask your administrator to raise the bucket's quota.",
    "StorageFull": "Delete objects, or add capacity on the Layout page.",
    "InternalError": "Search the node's log for the request ID.",
    "ServiceUnavailable": _LATER,
    "SlowDown": _LATER,
}


@dataclass(frozen=True, slots=True)
class HttpErrorDetails:
    status: int
    code: str
    message: str
    retry_after_s: int = 0

    @property
    def advice(self) -> str:
        is_plain = self.message.endswith(("Access Denied", "is not allowed"))
        if (
            self.code == "AccessDenied" and not is_plain
        ):  # it has a reason that no permission removes
            return ""
        return _ADVICE.get(self.code, "")

    @property
    def json_body(self) -> dict[str, str]:
        return {"code": self.code, "message": self.message, "advice": self.advice}


def translate_error(error: BaseException) -> HttpErrorDetails | None:
    """Returns the response for an expected error, or None for one that must be logged and reported as a 500."""
    if isinstance(error, NotLoggedIn | LoginRefused):
        return HttpErrorDetails(401, type(error).__name__, _error_message(error))
    if isinstance(error, TooManyAttempts):
        return HttpErrorDetails(429, "TooManyAttempts", str(error), error.retry_after_s)
    if isinstance(error, errors.Unavailable):
        busy = isinstance(error, errors.Shed | errors.LockContended)
        code = "SlowDown" if busy else "ServiceUnavailable"
        return HttpErrorDetails(503, code, _error_message(error), max(1, error.retry_after_s))
    if isinstance(error, errors.ClientError):
        return HttpErrorDetails(_status_for_code(error.code), error.code, _error_message(error))
    if isinstance(error, iam.AuthError):
        return HttpErrorDetails(_STATUS.get(error.code, 400), error.code, error.message)
    if isinstance(error, iam.DirectoryError):
        status = (
            404 if isinstance(error, _ABSENT) else 409 if isinstance(error, _CONFLICTS) else 400
        )
        return HttpErrorDetails(status, type(error).__name__, error.message)
    if isinstance(error, iam.MalformedPolicy):
        return HttpErrorDetails(400, "MalformedPolicy", str(error))
    return None


def describe_invalid_input(problems: Sequence[Mapping[str, Any]]) -> str:
    """Words Pydantic's errors for a person. A validator's own sentence needs no prefix."""
    texts = []
    for problem in problems[:_MAX_PROBLEMS_SHOWN]:
        field = (
            ".".join(part for part in problem["loc"][1:] if isinstance(part, str)) or "the request"
        )
        message = problem["msg"]
        if problem["type"] == "value_error":
            texts.append(message.removeprefix("Value error, "))
        elif problem["type"] == "missing":
            texts.append(f"{field} is missing")
        elif should := re.fullmatch(r"\w+ (should .*)", message):
            texts.append(f"{field} {should[1]}")
        else:
            texts.append(f"{field} is not valid: {message}")
    if len(problems) > len(texts):
        texts.append(f"and {len(problems) - len(texts)} more")
    return "; ".join(texts)


def _status_for_code(code: str) -> int:
    return _STATUS.get(code, 404 if code.endswith(_ABSENT_SETTINGS) else 400)


def _error_message(error: errors.HoldfastError) -> str:
    return str(error) or (type(error).__doc__ or "").strip()
