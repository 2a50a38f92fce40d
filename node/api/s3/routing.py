"""Routes a request: parses its bucket, key, query and headers, and selects its entry in the operation table.

The matching entry with the most required query parameters and headers wins. A subresource that the method does not
support is rejected, so `DELETE /bucket/key?policy` never deletes the object. A query parameter that S3 does not
define is ignored, as on AWS; applications add such parameters to defeat caches.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from urllib.parse import unquote_to_bytes

from iam import sigv2
from iam.canonical import split_plain_query
from node.api.s3.messages import codec, header_support
from node.api.s3.messages.headers import CHECKSUM_HEADERS
from node.api.s3.operations.unsupported import FOREIGN_SUBRESOURCES
from node.api.s3.types import Operation, Request, ResourceLevel
from node.base.errors import CodedError
from node.base.model.checksums import new_digest
from node.base.model.names import check_bucket_name, check_object_key

_CHECKSUMS_OF_NOTHING = {
    header: b64encode(new_digest(algorithm).digest()).decode()
    for header, algorithm in CHECKSUM_HEADERS.items()
}
_SIGNATURE = frozenset(
    f"X-Amz-{name}"
    for name in (
        "Algorithm",
        "Credential",
        "Date",
        "Expires",
        "SignedHeaders",
        "Signature",
        "Security-Token",
        "Content-Sha256",
    )
)
_NOT_HOISTED = frozenset(map(str.lower, _SIGNATURE))

_CONTROL = b"/v20180820/"
_TAGS = f"{_CONTROL.decode()}tags/arn:aws:s3:::"


def is_s3_control_request(request: Request) -> bool:
    """Returns whether the request is for S3 Control, the account-level API that shares this endpoint."""
    return request.raw_path.startswith(_CONTROL) and "x-amz-account-id" in request.headers


def bucket_from_host(host: str, *domains: str) -> str:
    """Returns the bucket in a virtual-hosted Host header, or "" for a path-style request."""
    name = host.rpartition(":")[0] if host[-1:].isdigit() and ":" in host else host
    name = name.lower()
    for domain in domains:
        if domain and name.endswith("." + domain):
            return name[: -len(domain) - 1]
    return ""


def parse_query(raw: bytes) -> tuple[dict[str, str], dict[str, CodedError]]:
    """Returns the decoded query, and the error of each parameter that is repeated or not valid UTF-8.

    Such an error matters only if S3 defines the parameter.
    """
    if plain := split_plain_query(raw):
        return dict(plain), {}
    query: dict[str, str] = {}
    invalid: dict[str, CodedError] = {}
    for pair in raw.split(b"&"):
        if not pair:
            continue
        raw_name, _, raw_value = pair.partition(b"=")
        if b"%" in pair or b"+" in pair:
            raw_name, raw_value = _unquote_plus(raw_name), _unquote_plus(raw_value)
        name = raw_name.decode("utf-8", "replace")
        if name in query:
            invalid[name] = CodedError(
                "InvalidArgument",
                f"The query parameter {name} must appear only once",
                ArgumentName=name,
            )
        try:
            query[name] = raw_value.decode("utf-8")
        except UnicodeDecodeError:
            query[name] = ""
            invalid[name] = CodedError("InvalidURI", "The query is not valid UTF-8.")
    return query, invalid


def _unquote_plus(raw: bytes) -> bytes:
    return unquote_to_bytes(raw.replace(b"+", b" "))


def headers_to_dict(header_list: Iterable[tuple[bytes, bytes]]) -> dict[str, str]:
    """Returns the headers by lower-case name. Repeated headers are joined with commas."""
    headers: dict[str, str] = {}
    for raw_name, raw_value in header_list:
        name = raw_name.decode("latin-1")
        value = raw_value.decode("latin-1")
        headers[name] = f"{headers[name]},{value}" if name in headers else value
    return headers


@dataclass(frozen=True, slots=True)
class _CandidateOperations:
    """The operations that share a resource level and an HTTP method, most specific first."""

    rows: tuple[Operation, ...]
    plain: tuple[Operation, ...]  # those without required query parameters


class Router:
    """Selects the S3 operation that an HTTP request calls."""

    def __init__(
        self, operations: Iterable[Operation], domains: tuple[str, ...], website_domain: str = ""
    ) -> None:
        rows = sorted(operations, key=lambda row: len(row.query) + len(row.headers), reverse=True)
        self._domains = domains
        self._website_domain = website_domain.lower()
        self._slots: dict[tuple[ResourceLevel, str], _CandidateOperations] = {}
        self._subresources: dict[ResourceLevel, frozenset[str]] = {}
        # `id` has a meaning only together with a subresource, and applications use that name too.
        required = frozenset().union(*(row.required_query_parameters for row in rows)) - {"id"}
        self._defined = required.union(sigv2.FIELDS, *(row.optional for row in rows)) - {"id"}
        # In lower case, so that a misspelt `?versionid=` does not delete the current version.
        self._selectors = frozenset(map(str.lower, {*required, *FOREIGN_SUBRESOURCES, "versionId"}))
        for level in ResourceLevel:
            here = [row for row in rows if row.level is level]
            self._subresources[level] = required & frozenset().union(
                *(row.required_query_parameters for row in here)
            )
            for method in {row.method for row in here}:
                mine = tuple(row for row in here if row.method == method)
                plain = tuple(row for row in mine if not row.query)
                self._slots[level, method] = _CandidateOperations(mine, plain)

    def route(self, request: Request) -> Operation:
        """Sets the request's bucket, key, query and headers, and returns its operation. Raises ClientError."""
        request.headers = headers_to_dict(request.header_list)
        request.host = request.headers.get("host", "")
        if self._website_domain and (site := bucket_from_host(request.host, self._website_domain)):
            return self._route_website(site, request)
        if "x-amz-account-id" in request.headers and is_s3_control_request(request):
            return self._route_s3_control(request)
        self._parse_bucket_and_key(request)
        invalid: Mapping[str, CodedError] = {}
        if request.raw_query:
            request.query, invalid = parse_query(request.raw_query)
            # minio-java 9 presigns with an empty versionId, which MinIO ignores. It is removed here, so that
            # authorization and the handler both see a request without a version.
            if request.query.get("versionId") == "" and request.services.minio_compatible:
                del request.query["versionId"]
            if "X-Amz-Signature" in request.query:
                if not _SIGNATURE.issuperset(request.query):
                    _copy_presigned_query_to_headers(request.query, request.headers)
            elif "AWSAccessKeyId" in request.query:
                _copy_presigned_query_to_headers(request.query, request.headers)
                for name in sigv2.FIELDS:
                    request.query.pop(name, None)
        if header_support.FORCE_DELETE in request.headers:
            _keep_flag_only_if_true(request.headers, header_support.FORCE_DELETE)
        if request.key:
            level = ResourceLevel.OBJECT
        else:
            level = ResourceLevel.BUCKET if request.bucket else ResourceLevel.SERVICE
        request.operation = row = self._select_operation(level, request)
        for name, error in invalid.items():
            if name in row.repeatable:
                continue
            used = name in row.optional or name in row.required_query_parameters
            if used or name in self._defined or name.lower().startswith("x-amz-"):
                raise error
        if not header_support.are_all_basic(request.headers):
            header_support.reject_unsupported_headers(request.headers, row.headers)
        if request.bucket:
            check_bucket_name(request.bucket)
            check_object_key(request.key)
        return request.operation

    def _route_s3_control(self, request: Request) -> Operation:
        """Routes an S3 Control request, which names its bucket by ARN and may repeat tag keys in the query."""
        path = codec.percent_decode(request.raw_path)
        if not path.startswith(_TAGS):
            raise _method_not_allowed_error(request)
        request.bucket = path.removeprefix(_TAGS)
        check_bucket_name(request.bucket)
        request.operation = self._select_operation(ResourceLevel.CONTROL, request)
        return request.operation

    def _route_website(self, bucket: str, request: Request) -> Operation:
        """Routes a website request. It is anonymous: credentials, the query and x-amz-* headers are ignored."""
        request.bucket, request.virtual_host = bucket, True
        request.key = codec.percent_decode(_require_leading_slash(request.raw_path)[1:])
        request.raw_query = b""
        request.header_list = [
            (name, value)
            for name, value in request.header_list
            if name != b"authorization" and not name.startswith(b"x-amz-")
        ]
        request.headers = headers_to_dict(request.header_list)
        check_bucket_name(bucket)
        check_object_key(request.key)
        request.operation = self._select_operation(ResourceLevel.PAGE, request)
        return request.operation

    def _parse_bucket_and_key(self, request: Request) -> None:
        raw = _require_leading_slash(request.raw_path)
        bucket = bucket_from_host(request.host, *self._domains) if self._domains else ""
        if bucket:
            request.virtual_host = True
            request.bucket = bucket
            raw_key = raw[1:]
        else:
            raw_bucket, slash, raw_key = raw[1:].partition(b"/")
            request.bucket = codec.percent_decode(raw_bucket)
            if slash and not raw_bucket:
                raise CodedError("InvalidBucketName", "The specified bucket is not valid.")
        request.key = codec.percent_decode(raw_key)

    def _select_operation(self, level: ResourceLevel, request: Request) -> Operation:
        slot = self._slots.get((level, request.method))
        if slot is None:
            raise _method_not_allowed_error(request)
        query = request.query
        # A preflight has the query of the request that follows it.
        if _SIGNATURE.issuperset(query) or request.method == "OPTIONS":
            return self._find_first_match(slot.plain, request)
        subresources = self._subresources[level]
        named = query.keys() & subresources
        row = self._find_first_match(slot.rows if named else slot.plain, request)
        self._reject_unexpected_parameters(row, request, named)
        return row

    def _find_first_match(self, rows: tuple[Operation, ...], request: Request) -> Operation:
        query, headers = request.query, request.headers
        for row in rows:
            if all(map(headers.__contains__, row.headers)) and (
                not row.query or all(_has_parameter(query, item) for item in row.query)
            ):
                return row
        raise _method_not_allowed_error(request)

    def _reject_unexpected_parameters(
        self, row: Operation, request: Request, named: frozenset[str] | set[str]
    ) -> None:
        required = row.required_query_parameters
        for name in request.query:
            if name in _SIGNATURE or name in required or name in row.optional:
                continue
            if name in named:
                slot = self._slots[row.level, request.method]
                if required or any(name in other.required_query_parameters for other in slot.rows):
                    raise CodedError(
                        "InvalidArgument",
                        "Conflicting or incomplete query string parameters: "
                        + ", ".join(sorted(named)),
                        ArgumentName=name,
                    )
                raise _method_not_allowed_error(request)
            if name[:2].lower() == "x-":  # x-id, client-defined markers and S3 headers
                header_support.reject_unsupported_headers({name.lower(): request.query[name]})
                continue
            if name in FOREIGN_SUBRESOURCES or (
                name.lower() in self._selectors
                and (request.method not in ("GET", "HEAD") or not request.query[name])
            ):
                raise CodedError(
                    "NotImplemented",
                    FOREIGN_SUBRESOURCES.get(name)
                    or f"The query parameter {name} implies functionality that is not implemented",
                    ArgumentName=name,
                )


def _keep_flag_only_if_true(headers: dict[str, str], name: str) -> None:
    value = headers[name].lower()
    if value in ("false", "f", "0", ""):
        del headers[name]
    elif value not in ("true", "t", "1"):
        raise CodedError("InvalidArgument", f"{name} must be true or false", ArgumentName=name)


def _require_leading_slash(raw_path: bytes) -> bytes:
    if raw_path[:1] != b"/":
        raise CodedError("InvalidURI", "Couldn't parse the specified URI.")
    return raw_path


def _has_parameter(query: Mapping[str, str], item: str) -> bool:
    name, equals, value = item.partition("=")
    found = query.get(name)
    return found is not None and (not equals or found == value)


def _copy_presigned_query_to_headers(query: Mapping[str, str], headers: dict[str, str]) -> None:
    for name, value in query.items():
        lower = name.lower()
        if not lower.startswith("x-amz-") or lower in _NOT_HOISTED:
            continue
        # The JavaScript SDK presigns before it has a body, with the checksum of empty data. Ignore that.
        if value != _CHECKSUMS_OF_NOTHING.get(lower):
            headers.setdefault(lower, value)


def _method_not_allowed_error(request: Request) -> CodedError:
    return CodedError(
        "MethodNotAllowed",
        "The specified method is not allowed against this resource.",
        Method=request.method,
    )
