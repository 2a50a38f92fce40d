"""Other S3 endpoints, which HOLDFAST_REPLICATION_TARGETS names with their credentials: signed requests, and what their
failures mean.

So no secret lies in a document, and whoever may use an endpoint chooses among what the operator of the nodes has named.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from urllib.parse import quote

from iam.canonical import UNSIGNED_PAYLOAD
from iam.signer import encode_pairs, sign_headers
from node.config.options import Remote
from node.errors import CodedError, DeadlineExceeded, TargetDown, TargetFailed, Unavailable
from node.guard.guard import Guard
from node.guard.policy import JOBS
from node.limits import REPLICATION_ANSWER_BYTES
from node.model.objects import Aspect
from node.runtime.http import Answer
from node.runtime.ports import Clock

Pairs = Sequence[tuple[str, str]]
# (method, url, headers, body, max_bytes=...) -> the answer; Unavailable where there is none.
Send = Callable[..., Awaitable[Answer]]
_CODE = re.compile(rb"<Code>(\w{1,80})</Code>")
# Said of the endpoint, its credentials or the bucket, not of the object.
_OF_ALL = frozenset(
    {
        "AccessDenied",
        "InvalidAccessKeyId",
        "NoSuchBucket",
        "PermanentRedirect",
        "RequestTimeTooSkewed",
        "SignatureDoesNotMatch",
    }
)

_PASSING = frozenset({408, 429, 500, 502, 503, 504})  # SlowDown is one of them
_ASPECTS = frozenset(Aspect)
# A question that each version of Holdfast refuses by its name, and that others pass over: a listing without keys.
_SIGN = "holdfast"
_QUESTION = (("max-keys", "0"), (_SIGN, ""))
_REFUSAL = f"<Message>The query parameter {_SIGN} implies".encode()
_ADMIN = "/minio/admin/v3/"  # RustFS and Holdfast have it, too
_EMPTY_SHA256 = hashlib.sha256(b"").hexdigest()


def refusal(answer: Answer, query: Pairs = ()) -> TargetFailed | CodedError:
    """What an answer says that is no success: TargetFailed where all requests would fail now."""
    match = _CODE.search(answer.body)
    code = match[1].decode() if match else ""
    text = f"answered {answer.status} {code}".rstrip()
    if code == "AccessDenied" and query and query[0][0] in _ASPECTS:
        return CodedError(code, text)  # who may not describe objects may still bring them
    if code in _OF_ALL or not 400 <= answer.status < 500 or answer.status in (408, 429):
        return TargetFailed(text)
    return CodedError(code or "InvalidRequest", text)


@dataclass(frozen=True, slots=True)
class Patience:
    """Each request has a bound, is repeated, and counts for the breaker of the endpoint, as `row` of the jobs says."""

    guard: Guard
    row: str
    name: str

    async def run(self, attempt: Callable[[float], Awaitable[Answer]], now: float) -> Answer:
        policy = JOBS[self.row]
        target = self.guard.target("remote", f"{self.name} (read)", "remote")
        try:
            return await self.guard.run(
                "job", self.row, policy, target, attempt, deadline=now + policy.total_s
            )
        except TargetDown:
            raise TargetDown(f"{self.name} does not answer; it is asked again in a while") from None
        except DeadlineExceeded:
            raise TargetFailed(
                f"{self.name} did not answer within {policy.attempt_s:.0f} s"
            ) from None
        except TargetFailed as error:
            raise TargetFailed(f"{self.name} {error}") from None


class RemoteBucket:
    """A bucket there. A call raises TargetFailed where all would fail now, CodedError where this one is refused."""

    def __init__(
        self,
        remote: Remote,
        bucket: str,
        send: Send,
        clock: Clock,
        patience: Patience | None = None,
    ) -> None:
        """`patience`: None where the caller guards a whole piece of work."""
        self._remote = remote
        self._bucket = bucket  # "": the endpoint itself
        self._send = send
        self._clock = clock
        self._patience = patience

    async def keeps_ids(self) -> bool:
        """Whether it is a Holdfast, where a version finds its place among newer ones."""
        answer = await self.call("HEAD", "")
        if answer.headers.get("server", "").startswith("Holdfast"):
            return True
        answer = await self.ask("GET", "", _QUESTION)  # proxies put their own name there
        if _REFUSAL in answer.body:
            return True
        if answer.status in _PASSING:
            raise TargetFailed(f"answered {answer.status}")
        return False

    async def call(
        self,
        method: str,
        key: str,
        query: Pairs = (),
        headers: Mapping[str, str] | None = None,
        body: bytes | AsyncIterator[bytes] = b"",
        size: int = 0,
        max_bytes: int = REPLICATION_ANSWER_BYTES,
    ) -> Answer:
        """`size`: of the body, in bytes."""
        answer = await self.ask(method, key, query, headers, body, size, max_bytes)
        # To complete an upload may fail behind a status of 200.
        if 200 <= answer.status < 300 and _CODE.search(answer.body) is None:
            return answer
        error = refusal(answer, query)
        if self._patience is None:
            raise error
        text = f"{self._patience.name} {error}"
        raise CodedError(error.code, text) if isinstance(error, CodedError) else TargetFailed(text)

    async def ask(
        self,
        method: str,
        key: str,
        query: Pairs = (),
        headers: Mapping[str, str] | None = None,
        body: bytes | AsyncIterator[bytes] = b"",
        size: int = 0,
        max_bytes: int = REPLICATION_ANSWER_BYTES,
    ) -> Answer:
        """Any answer. TargetFailed where there is none; with patience also where it says to come again."""
        parts = f"{self._bucket}/{key}".split("/") if key else [self._bucket]
        path = "/" + "/".join(_segment(part) for part in parts)
        given = dict(headers or {})
        if method in ("PUT", "POST"):
            given["content-length"] = str(size)

        async def attempt(_deadline: float = 0.0) -> Answer:
            answer = await self._request(method, path, query, given, body, max_bytes)
            if self._patience is not None and answer.status in _PASSING:
                raise refusal(answer)
            return answer

        if self._patience is None:
            return await attempt()
        return await self._patience.run(attempt, self._clock.monotonic())

    async def ask_admin(self, what: str) -> Answer:
        """A question of MinIO's administration protocol about this bucket. TargetFailed where there is no answer."""
        query = (("bucket", self._bucket),)
        return await self._request(
            "GET", _ADMIN + what, query, {}, b"", REPLICATION_ANSWER_BYTES, region="", payload=_EMPTY_SHA256
        )  # fmt: skip

    async def _request(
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
    ) -> Answer:
        remote = self._remote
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
            payload,
        )
        url = remote.endpoint + path + (f"?{encode_pairs(query)}" if query else "")
        try:
            return await self._send(method, url, given | signature, body, max_bytes=max_bytes)
        except Unavailable as error:
            raise TargetFailed(str(error)) from None


class UnknownEndpoint(TargetDown):
    """This node does not know it; others may."""


class Endpoints:
    """All that this node knows, by the names that buckets and commands have for them."""

    def __init__(
        self, remotes: Mapping[str, Remote], send: Send, guard: Guard, clock: Clock
    ) -> None:
        self.names = frozenset(remotes)
        self._remotes = remotes
        self._send = send
        self._guard = guard
        self._clock = clock

    def bucket(self, name: str, bucket: str = "", *, row: str = "") -> RemoteBucket:
        """UnknownEndpoint. `row`: how patient each request is; "": the caller guards his work himself."""
        remote = self._remotes.get(name)
        if remote is None:
            raise UnknownEndpoint(
                f"the target {name} is not in HOLDFAST_REPLICATION_TARGETS of this node"
            )
        patience = Patience(self._guard, row, f"{name}/{bucket}") if row else None
        return RemoteBucket(remote, bucket, self._send, self._clock, patience)


def _segment(part: str) -> str:
    """Of a path. Nobody on the way may take "." and ".." for directories."""
    return part.replace(".", "%2E") if part in (".", "..") else quote(part, safe="-_.~")
