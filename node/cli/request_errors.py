"""The errors of requests, in words that say what happened and what to do. The error code comes last."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence

_EXPLANATIONS = {
    "SignatureDoesNotMatch": "the secret key in HOLDFAST_ROOT_PASSWORD is wrong for the access key in "
    "HOLDFAST_ROOT_USER. Correct it, or unset both to use the root credentials of a node on this machine",
    "InvalidAccessKeyId": "HOLDFAST_ROOT_USER is not the root user or an active access key of this store. "
    "Check it, and that --endpoint or HOLDFAST_ENDPOINT selects the right node",
    "NoSuchPage": "the node does not know this request, and probably runs an older version than this "
    "command. Upgrade the node",
}
_ADVICE = {
    "NoSuchBucket": "`holdfast bucket list` shows the buckets",
    "NoSuchUser": "`holdfast user list` shows the users",
    "NoSuchGroup": "`holdfast group list` shows the groups",
    "NoSuchPolicy": "`holdfast policy list` shows the policies",
    "NoSuchAccount": "`holdfast account list` shows the accounts",
    "NoSuchAccessKey": "`holdfast key list` shows the access keys",
    "NoSuchJob": "`holdfast jobs` shows the jobs",
    "InvalidBucketName": "Use 3 to 63 lowercase letters, digits, dots and hyphens",
    "BucketAlreadyExists": "Choose another name",
    "RequestTimeTooSkewed": "Set the clocks of this machine and the node",
    "InternalError": "`holdfast logs` shows the cause",
    "ServiceUnavailable": "Try again in a moment; `holdfast status` shows what is offline",
    "SlowDown": "Try again in a moment",
}
_SETTING_PERMISSIONS = {
    "cors": "BucketCORS",
    "lifecycle": "LifecycleConfiguration",
    "policy": "BucketPolicy",
    "publicAccessBlock": "BucketPublicAccessBlock",
    "tagging": "BucketTagging",
    "versioning": "BucketVersioning",
}
_DENIAL = re.compile(r"Access Denied[.:]? ?(.*)", re.DOTALL)
_MISSING_PERMISSION = re.compile(r"(\w+:\w+) is not allowed")


class RequestFailed(Exception):
    """A request that failed. `status` is the HTTP status, or 0 if there was no response.

    `code` and `reason` are the error code and the message as the server sent them.
    """

    def __init__(self, message: str, status: int = 0, code: str = "", reason: str = "") -> None:
        super().__init__(message)
        self.status, self.code, self.reason = status, code, reason


class ConnectionFailed(RequestFailed):
    """A request that failed because the port is closed or speaks another protocol."""


def build_error(status: int, code: str, reason: str, *, permission: str = "") -> RequestFailed:
    """`permission` is the IAM action of the request, for a refusal that does not name it."""
    text = _EXPLANATIONS.get(code) or reason.strip().removesuffix(".")
    if denial := _DENIAL.fullmatch(text):
        if missing := _MISSING_PERMISSION.fullmatch(denial[1]):
            permission = missing[1]
        text = f"access denied: {denial[1]}"
        if missing or not denial[1]:
            lacks = f"the permission {permission}" if permission else "the permission for this"
            text = (
                f"access denied: this access key does not have {lacks}. Use the root credentials, "
                "or ask an administrator for a policy that allows it"
            )
    if not text:
        text = "the server gave no reason for its error. Check that the endpoint is a Holdfast node"
    if code in _ADVICE and "`holdfast " not in text:
        text += f". {_ADVICE[code]}"
    return RequestFailed(f"{text} ({code or f'HTTP {status}'})", status, code, reason)


def parse_admin_error(status: int, content: bytes) -> RequestFailed:
    try:
        body = json.loads(content)
    except ValueError:
        body = {}
    if not isinstance(body, dict):
        body = {}
    detail = body.get("detail")
    body = detail if isinstance(detail, dict) else body
    reason = body.get("message") or (detail if isinstance(detail, str) else "")
    return build_error(status, str(body.get("code", "")), str(reason))


def parse_s3_error(status: int, content: bytes, *, permission: str = "") -> RequestFailed:
    from xml.etree.ElementTree import ParseError

    from defusedxml.ElementTree import fromstring

    try:
        body = fromstring(content)
        code, reason = body.findtext("{*}Code", ""), body.findtext("{*}Message", "")
    except ParseError:  # the response to HEAD has no body
        code, reason = {403: ("AccessDenied", "Access Denied"), 404: ("NotFound", "not found")}.get(
            status, ("", "")
        )
    if name := code == "NoSuchBucket" and body.findtext("{*}BucketName"):
        reason = f"the bucket {name} does not exist"
    return build_error(status, code, reason, permission=permission)


def name_s3_permission(method: str, path: str, query: Sequence[tuple[str, str]]) -> str:
    """Returns the IAM action of a common request for a bucket, or "". S3's refusals do not name it."""
    if path == "/":
        return "s3:ListAllMyBuckets"
    if "/" in path.strip("/"):
        return ""
    if not query:
        return {"PUT": "s3:CreateBucket", "DELETE": "s3:DeleteBucket"}.get(method, "s3:ListBucket")
    setting = _SETTING_PERMISSIONS.get(query[0][0])
    verb = "Get" if method == "GET" else "Put"
    if (method, setting) == ("DELETE", "BucketPolicy"):
        verb = "Delete"
    return f"s3:{verb}{setting}" if setting else ""
