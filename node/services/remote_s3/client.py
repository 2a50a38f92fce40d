"""Sends signed requests to remote S3 targets and classifies their failures.

Targets and their credentials come from HOLDFAST_REPLICATION_TARGETS. Bucket configurations therefore contain no
secrets, and users can choose only among the targets that the operator has defined.
"""

from __future__ import annotations

import asyncio
import hashlib
import html
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from urllib.parse import quote

from iam.canonical import UNSIGNED_PAYLOAD
from iam.signer import encode_pairs, sign_headers
from node.base.config.options import RemoteTargetConfig
from node.base.errors import CodedError, DeadlineExceeded, TargetDown, TargetFailed, Unavailable
from node.base.limits import KIB
from node.base.model.objects import Subresource
from node.base.model.remote_buckets import identify_server
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import BACKGROUND_CALLS
from node.runtime.guard.remote_waits import RemoteWaits
from node.runtime.interfaces import Clock
from node.runtime.network.http_client import HttpResponse
from node.services.remote_s3.credential_reload import CredentialReloader

MAX_RESPONSE_BYTES = 64 * KIB
PROBE_TIMEOUT_S = 15.0  # for the request that checks a target's credentials and region

Pairs = Sequence[tuple[str, str]]
# Sends (method, url, headers, body, max_bytes=...) and returns the response. Raises Unavailable.
Send = Callable[..., Awaitable[HttpResponse]]
_CODE = re.compile(rb"<Code>([\w.]{1,80})</Code>")
_MESSAGE = re.compile(rb"<Message>([^<\x00-\x1f]{1,300})</Message>")
_ERROR_DOCUMENT = re.compile(rb"\s*(?:<\?xml[^>]*>\s*)?<Error[\s>]")
_REGION = re.compile(r"[A-Za-z0-9_-]{1,40}")
_WRONG_REGION = frozenset(
    {
        "AuthorizationHeaderMalformed",
        "IllegalLocationConstraintException",
        "IncorrectEndpoint",
        "InvalidRegion",
        "PermanentRedirect",
        "TemporaryRedirect",
    }
)
# Errors of the endpoint, its credentials or the bucket, not of the object.
_TARGET_ERRORS = _WRONG_REGION | {
    "AccountProblem",
    "AllAccessDisabled",
    "ExpiredToken",
    "InvalidAccessKeyId",
    "InvalidBucketName",
    "InvalidSecurity",
    "InvalidToken",
    "InvalidTokenId",
    "NoSuchBucket",
    "NotSignedUp",
    "RequestTimeTooSkewed",
    "TokenRefreshRequired",
}
# A policy on one prefix, or one unusual header, causes these as well.
_AMBIGUOUS_ERRORS = frozenset({"AccessDenied", "NotImplemented", "SignatureDoesNotMatch"})

_TRANSIENT_STATUSES = frozenset({408, 429, 500, 502, 503, 504})  # includes SlowDown
_SUBRESOURCES = frozenset(Subresource)
_NO_KEYS = (("max-keys", "0"),)
# Every version of Holdfast refuses this query parameter by name, before it checks permissions. Other servers ignore it.
_PROBE_PARAMETER = "holdfast"
_REFUSAL = f"<Message>The query parameter {_PROBE_PARAMETER} implies".encode()
_ADMIN = "/minio/admin/v3/"  # also served by RustFS and Holdfast
_EMPTY_SHA256 = hashlib.sha256(b"").hexdigest()


class AmbiguousRemoteError(TargetFailed):
    """A remote error, such as AccessDenied, that may affect one object or the whole target. A probe tells which."""


def error_from_response(response: HttpResponse, query: Pairs = ()) -> TargetFailed | CodedError:
    """Returns the error of a failed response: TargetFailed if other requests may fail too, else CodedError."""
    match = _CODE.search(response.body)
    code = match[1].decode() if match else ""
    text = f"answered {response.status} {code}".rstrip() + _describe_error(response, code)
    if code in ("AccessDenied", "NotImplemented") and query and query[0][0] in _SUBRESOURCES:
        return CodedError(code, text)  # the key may still be allowed to write objects
    if code in _AMBIGUOUS_ERRORS:
        return AmbiguousRemoteError(text)
    status = response.status
    if code in _TARGET_ERRORS or not 400 <= status < 500 or status in (401, 407, 408, 429):
        return TargetFailed(text)
    return CodedError(code or "InvalidRequest", text)


def _describe_error(response: HttpResponse, code: str) -> str:
    region = response.headers.get("x-amz-bucket-region", "")
    if code in _WRONG_REGION and _REGION.fullmatch(region):
        return f" (the bucket is in the region {region}: the target needs ?region={region})"
    message = _MESSAGE.search(response.body)
    return f" ({html.unescape(message[1].decode(errors='replace'))})" if message else ""


class _UploadStream:
    """A streamed request body that distinguishes a failure to read it from a connection failure."""

    def __init__(self, chunks: AsyncIterator[bytes]) -> None:
        self._chunks = chunks
        self.began = False
        self.failed = False

    async def iter_chunks(self) -> AsyncIterator[bytes]:
        self.began = True
        try:
            async for chunk in self._chunks:
                yield chunk
        except Unavailable:
            self.failed = True
            raise


@dataclass(frozen=True, slots=True)
class RemoteRetryPolicy:
    """Applies a circuit breaker, and the timeout and retries of BACKGROUND_CALLS[row], to each request."""

    guard: Guard
    row: str
    name: str
    waits: RemoteWaits

    async def run(
        self, attempt: Callable[[float], Awaitable[HttpResponse]], now: float
    ) -> HttpResponse:
        policy = BACKGROUND_CALLS[self.row]
        target = self.guard.get_target("remote", f"{self.name} (read)", "remote")
        try:
            async with self.waits.track():
                return await self.guard.run_with_retries(
                    "job", self.row, policy, target, attempt, deadline=now + policy.total_s
                )
        except TargetDown:
            raise TargetDown(f"{self.name} is unresponsive and will be retried later") from None
        except DeadlineExceeded:
            raise TargetFailed(
                f"{self.name} did not respond within {policy.attempt_s:.0f} s"
            ) from None
        except TargetFailed as error:
            raise TargetFailed(f"{self.name} {error}") from None


class RemoteBucket:
    """A bucket at a remote target. Raises TargetFailed if the target fails, CodedError if one request is rejected."""

    def __init__(
        self,
        remote: RemoteTargetConfig,
        bucket: str,
        send: Send,
        clock: Clock,
        request_policy: RemoteRetryPolicy | None = None,
        renewed: Callable[[RemoteTargetConfig], Awaitable[RemoteTargetConfig]] | None = None,
    ) -> None:
        """`request_policy` is None if the caller applies its own timeouts. `renewed` returns current credentials."""
        self._refresh_credentials = renewed
        self._remote = remote
        self._bucket = bucket  # "" addresses the endpoint itself
        self._send = send
        self._clock = clock
        self._policy = request_policy

    async def check_connection(self) -> None:
        """Raises TargetFailed if the address, region or credentials are wrong. The key needs no permission for it."""
        _raise_if_target_unusable(await self._send_probe("GET", _NO_KEYS))

    async def preserves_version_ids(self) -> bool:
        """Returns whether the server is Holdfast, which preserves version ids and orders late versions correctly.

        This works behind a proxy that replaces the Server header, and the key needs no permission for it.
        """
        if (await self._get_server_header()).startswith("Holdfast"):
            return True
        response = await self._send_probe("GET", (*_NO_KEYS, (_PROBE_PARAMETER, "")))
        if _REFUSAL in response.body:
            return True
        _raise_if_target_unusable(response)
        return False

    async def is_minio(self) -> bool:
        """Returns whether the server is a MinIO. Behind a proxy, the JSON of its administration API identifies it."""
        server = await self._get_server_header()
        if server.startswith(("MinIO", "AmazonS3")) or await self.preserves_version_ids():
            return server.startswith("MinIO")
        return (await self.send_minio_admin_request("get-bucket-quota")).body.startswith(b"{")

    async def _get_server_header(self) -> str:
        return (await self._send_probe("HEAD", ())).headers.get("server", "")

    async def _send_probe(self, method: str, query: Pairs) -> HttpResponse:
        path = f"/{_encode_path_segment(self._bucket)}"
        try:
            async with asyncio.timeout(PROBE_TIMEOUT_S):
                return await self._sign_and_send(method, path, query, {}, b"", MAX_RESPONSE_BYTES)
        except TimeoutError:
            raise TargetFailed(f"did not respond within {PROBE_TIMEOUT_S:.0f} s") from None

    async def send_or_raise(
        self,
        method: str,
        key: str,
        query: Pairs = (),
        headers: Mapping[str, str] | None = None,
        body: bytes | AsyncIterator[bytes] = b"",
        size: int = 0,
        max_bytes: int = MAX_RESPONSE_BYTES,
    ) -> HttpResponse:
        """Sends a request and raises unless it succeeds. An x-amz-content-sha256 header is signed as the digest."""
        response = await self.send_request(method, key, query, headers, body, size, max_bytes)
        # Completing an upload, or a copy, may fail after a status of 200. The body of a GET is data.
        failed_late = method != "GET" and _ERROR_DOCUMENT.match(response.body)
        if 200 <= response.status < 300 and not failed_late:
            return response
        error = error_from_response(response, query)
        if self._policy is None:
            raise error
        text = f"{self._policy.name} {error}"
        raise CodedError(error.code, text) if isinstance(error, CodedError) else TargetFailed(text)

    async def send_request(
        self,
        method: str,
        key: str,
        query: Pairs = (),
        headers: Mapping[str, str] | None = None,
        body: bytes | AsyncIterator[bytes] = b"",
        size: int = 0,
        max_bytes: int = MAX_RESPONSE_BYTES,
    ) -> HttpResponse:
        """Sends a request and returns any response. With a request policy, transient errors raise TargetFailed."""
        parts = f"{self._bucket}/{key}".split("/") if key else [self._bucket]
        path = "/" + "/".join(_encode_path_segment(part) for part in parts)
        given = dict(headers or {})
        if method in ("PUT", "POST"):
            given["content-length"] = str(size)

        async def attempt(_deadline: float = 0.0) -> HttpResponse:
            response = await self._sign_and_send(method, path, query, given, body, max_bytes)
            if self._policy is not None and response.status in _TRANSIENT_STATUSES:
                raise error_from_response(response)
            return response

        if self._policy is None:
            return await attempt()
        return await self._policy.run(attempt, self._clock.monotonic())

    async def send_minio_admin_request(self, admin_operation: str) -> HttpResponse:
        """Sends a MinIO admin API request about this bucket. Raises TargetFailed if there is no response."""
        query = (("bucket", self._bucket),)
        return await self._sign_and_send(
            "GET", _ADMIN + admin_operation, query, {}, b"", MAX_RESPONSE_BYTES, region="", payload=_EMPTY_SHA256
        )  # fmt: skip

    async def _sign_and_send(
        self,
        method: str,
        path: str,
        query: Pairs,
        headers: Mapping[str, str],
        body: bytes | AsyncIterator[bytes],
        max_bytes: int,
        *,
        region: str | None = None,
        payload: str = UNSIGNED_PAYLOAD,
    ) -> HttpResponse:
        if self._refresh_credentials is not None:
            self._remote = await self._refresh_credentials(self._remote)
        remote = self._remote
        token = remote.session_token.value if remote.session_token else ""
        given = {"host": remote.endpoint.partition("://")[2], **headers}
        signature = sign_headers(
            method,
            path,
            query,
            {name: value for name, value in given.items() if name != "content-length"},
            remote.access_key,
            remote.secret.value,
            remote.region if region is None else region,
            self._clock.now(),
            given.get("x-amz-content-sha256", payload),
            session_token=token,
        )
        url = remote.endpoint + path + (f"?{encode_pairs(query)}" if query else "")
        upload = None if isinstance(body, bytes) else _UploadStream(body)
        sent = body if upload is None else upload.iter_chunks()
        try:
            response = await self._send(method, url, given | signature, sent, max_bytes=max_bytes)
        except Unavailable as error:
            if upload is None or not upload.began:
                raise TargetFailed(str(error)) from None
            if upload.failed:
                raise
            # A server that refuses a large upload resets the connection, and its response is lost.
            await self.check_connection()
            raise AmbiguousRemoteError(
                "closed the connection during an upload: check that the bucket exists and that the access key "
                "may write this object"
            ) from None
        if token and response.status >= 300:  # error documents quote the request, and are logged
            return replace(response, body=response.body.replace(token.encode(), b"********"))
        return response


def _raise_if_target_unusable(probe_response: HttpResponse) -> None:
    """Raises TargetFailed for a target-wide error. A target that accepts objects may still refuse listings."""
    if probe_response.status in (200, 501):
        return
    error = error_from_response(probe_response)
    if isinstance(error, TargetFailed) and b"<Code>AccessDenied</Code>" not in probe_response.body:
        raise TargetFailed(str(error))


class UnknownRemoteTarget(TargetDown):
    """The remote target is not configured on this node, although it may be on others."""


class RemoteTargets:
    """The remote targets configured on this node, by name."""

    def __init__(
        self,
        remotes: Mapping[str, RemoteTargetConfig],
        send: Send,
        guard: Guard,
        clock: Clock,
        file: CredentialReloader | None = None,
    ) -> None:
        """`file` is the file that `remotes` were read from, if any."""
        self._file = file
        self.names = frozenset(remotes)
        self.servers = {name: identify_server(each.endpoint) for name, each in remotes.items()}
        self._remotes = remotes
        self._waits = {name: RemoteWaits(f"the target {name}") for name in remotes}
        self._send = send
        self._guard = guard
        self._clock = clock

    async def get_current_config(self, name: str) -> RemoteTargetConfig | None:
        remote = self._remotes.get(name)
        if remote is None or self._file is None:
            return remote
        return await self._file.with_current_credentials(name, remote)

    def get_limits(self, name: str) -> tuple[int | None, int | None]:
        """Returns the bandwidth and the concurrency, as `get_current_config` or a request last loaded them."""
        remote = self._remotes.get(name)
        if remote is not None and self._file is not None:
            remote = self._file.get_last_loaded(name, remote)
        return (None, None) if remote is None else (remote.bandwidth, remote.concurrency)

    def open_bucket(self, name: str, bucket: str = "", *, row: str = "") -> RemoteBucket:
        """Returns a bucket client. Raises UnknownRemoteTarget. `row` names the job policy for each request, if any."""
        remote = self._remotes.get(name)
        if remote is None:
            raise UnknownRemoteTarget(
                f"the target {name} is not in HOLDFAST_REPLICATION_TARGETS of this node"
            )
        request_policy = (
            RemoteRetryPolicy(self._guard, row, f"{name}/{bucket}", self._waits[name])
            if row
            else None
        )
        renewed = None if self._file is None else partial(self._file.with_current_credentials, name)
        return RemoteBucket(remote, bucket, self._send, self._clock, request_policy, renewed)


def _encode_path_segment(part: str) -> str:
    """Encodes a path segment. "." and ".." are escaped, so that no proxy or client normalizes them."""
    return part.replace(".", "%2E") if part in (".", "..") else quote(part, safe="-_.~")
