"""Formats a request as a line in the Amazon S3 server access log format."""

from __future__ import annotations

import re
import time

from iam.model import canonical_id
from iam.sigv4 import AuthKind
from node.api.s3.messages import codec
from node.api.s3.types import Request, ResourceLevel
from node.base.model.buckets import BucketInfo

_SECRETS = re.compile(r"(?i)\b(signature|x-amz-security-token|customer-key|x-amz-mfa)=[^&]*")
_KINDS = {
    AuthKind.HEADER: ("SigV4", "AuthHeader"),
    AuthKind.PRESIGNED: ("SigV4", "QueryString"),
    AuthKind.POST_POLICY: ("SigV4", "POST"),
}


def format_log_line(
    request: Request,
    info: BucketInfo,
    *,
    status: int,
    code: str,
    sent_bytes: int,
    seconds: float,
    first_byte_s: float | None,
) -> str:
    """Returns the log line, with "-" for unknown fields. `seconds` is the total time of request and response."""
    headers = request.headers
    began_s = request.services.clock.now() - seconds
    signature, auth = _KINDS.get(request.auth.auth.kind, ("-", "-")) if request.auth else ("-", "-")
    if request.auth and request.auth.auth.is_sigv2:
        signature = "SigV2"
    target = request.raw_path.decode("latin-1")
    if request.raw_query:
        target += "?" + _hide_secrets(request.raw_query.decode("latin-1"))
    fields = (
        canonical_id(info.owner),
        info.name,
        time.strftime("[%d/%b/%Y:%H:%M:%S +0000]", time.gmtime(began_s)),
        request.client_ip or "-",
        _format_requester(request),
        request.request_id,
        _format_operation_field(request),
        codec.percent_encode(request.key) or "-",
        _quote_field(f"{request.method} {target} HTTP/1.1"),
        str(status or "-"),
        code or "-",
        str(sent_bytes or "-"),
        _format_object_size(request, status, sent_bytes),
        str(round(seconds * 1000)),
        "-" if first_byte_s is None else str(round(first_byte_s * 1000)),
        _quote_field(_hide_secrets(headers.get("referer", "-"))),
        _quote_field(headers.get("user-agent", "-")),
        _sanitize_field(request.query.get("versionId", "-")),
        request.services.host_id,
        signature,
        "-",  # cipher suite
        auth,
        _sanitize_field(headers.get("host", "-")),
        "-",  # TLS version
        "-",  # access point
        "-",  # ACL required
        "-",  # source region
    )
    return " ".join(fields)


def _hide_secrets(url: str) -> str:
    """Also for the Referer, which is a presigned URL if a page was opened through one."""
    return _SECRETS.sub(r"\1=-", url)


def _format_requester(request: Request) -> str:
    caller = request.caller
    if caller is None or caller.anonymous:
        return "-"
    if caller.owns_created_objects:
        return canonical_id(caller.owner)
    account = request.services.identity.get_account_id(caller.owner)
    return _sanitize_field(f"arn:aws:iam::{account}:user/{caller.name}")


def _format_operation_field(request: Request) -> str:
    """Returns the operation field, such as REST.GET.OBJECT, REST.PUT.PART or REST.GET.VERSIONING."""
    row = request.operation
    if row is None:
        return "-"
    if row.name in ("CopyObject", "UploadPartCopy"):
        return "REST.COPY.PART" if row.name == "UploadPartCopy" else "REST.COPY.OBJECT"
    names = [item.partition("=")[0] for item in row.query if item.partition("=")[0] != "list-type"]
    what = "OBJECT" if row.level is ResourceLevel.OBJECT else "BUCKET"
    if "partNumber" in names:
        what = "PART"
    elif "uploadId" in names:
        what = "UPLOAD"
    elif names:
        name = names[0].upper().replace("-", "_")
        what = f"OBJECT_{name}" if what == "OBJECT" and name != "UPLOADS" else name
    return f"REST.{request.method}.{what}"


def _format_object_size(request: Request, status: int, sent_bytes: int) -> str:
    row = request.operation
    if row is None or status not in (200, 201):
        return "-"
    if row.name in ("PutObject", "UploadPart"):
        headers = request.headers
        size = headers.get("x-amz-decoded-content-length", headers.get("content-length", "-"))
        return _sanitize_field(size)
    return str(sent_bytes) if row.name == "GetObject" else "-"


def _sanitize_field(text: str) -> str:
    """Sanitizes a field, so that client input cannot start another field or line."""
    return re.sub(r"[^\x21-\x7e]", "-", text) or "-"


def _quote_field(text: str) -> str:
    return '"' + re.sub(r'[^\x20-\x7e]|"', "-", text) + '"'
