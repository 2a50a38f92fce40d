"""Finds out which permissions a target's access key lacks on a remote bucket, without storing an object there.

A probe object could be locked, and the key need not be allowed to delete versions. So each probe is a request that
the server authorizes and then cannot carry out, such as tagging a key that does not exist. What servers check only on
a write is probed by starting a multipart upload, which is aborted immediately.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import re
import uuid
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum, auto

from node.base.errors import CodedError
from node.base.model.replication import REPLICA_HEADER, ReplicaOrigin
from node.runtime.guard.policy import DAY_S
from node.runtime.network.http_client import HttpResponse
from node.services.remote_s3.client import Pairs, RemoteBucket, error_from_response

_UPLOAD_ID = re.compile(rb"<UploadId>([^<]+)</UploadId>")
_ABSENT = re.compile(rb"<Code>NoSuch(?:Key|Version)</Code>")
_NULL = ("versionId", "null")
_NO_UPLOAD = ("uploadId", "bm9uZQ")
_NO_TAGS = b"<Tagging><TagSet></TagSet></Tagging>"
_REPLICA = {REPLICA_HEADER: str(ReplicaOrigin("f" * 48, 0))}  # the oldest possible version
_IF_EXISTS = {"if-match": "*"}
_MAY_UPLOAD = ("s3:PutObject", "s3:AbortMultipartUpload")

# Returns whether this store has the upload with the given key and id.
IsLocalUpload = Callable[[str, str], Awaitable[bool]]


class ServerKind(Enum):
    HOLDFAST = auto()
    MINIO = auto()
    OTHER = auto()


@dataclass(frozen=True, slots=True)
class _Probe:
    """A request that needs one action. Its denial means nothing unless the key has the actions in `after`."""

    method: str
    query: Pairs = ()
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    after: tuple[str, ...] = ()
    on_bucket: bool = False
    absent_means_denied: bool = False


@dataclass(frozen=True, slots=True)
class PermissionReport:
    """`unchecked` maps an action to the denied ones without which it cannot be probed."""

    denied: frozenset[str]
    unchecked: Mapping[str, tuple[str, ...]]
    is_this_store: bool


def is_denied(response: HttpResponse) -> bool:
    return b"<Code>AccessDenied</Code>" in response.body and response.status == 403


async def send_document(
    remote: RemoteBucket,
    method: str,
    key: str,
    query: Pairs,
    body: bytes = b"",
    headers: Mapping[str, str] | None = None,
) -> HttpResponse:
    """Returns a success, a denial or an error of this request. Raises TargetFailed for an error of the target."""
    headers = dict(headers or {})
    if body:
        digest = hashlib.md5(body, usedforsecurity=False).digest()
        headers["content-md5"] = base64.b64encode(digest).decode()
    response = await remote.send_request(method, key, query, headers, body, len(body))
    if response.status >= 300 and response.status not in (404, 501) and not is_denied(response):
        error = error_from_response(response)
        if not isinstance(error, CodedError):
            raise error
    return response


class PermissionCheck:
    """Probes one remote bucket. A bucket that does not exist may hide denials."""

    def __init__(
        self,
        remote: RemoteBucket,
        kind: ServerKind,
        nonce: bytes,
        now_s: float,
        is_local_upload: IsLocalUpload,
    ) -> None:
        """`nonce` is 16 random bytes, which name a key and a version that do not exist."""
        self._remote = remote
        self._key = f"holdfast-permission-check-{nonce.hex()}"
        self._probes = _define_probes(kind, str(uuid.UUID(bytes=nonce)), now_s)
        self._is_local_upload = is_local_upload
        self._is_this_store = False

    async def run(self, actions: frozenset[str]) -> PermissionReport:
        """Omits the actions for which this kind of server has no harmless probe."""
        probes = {action: self._probes[action] for action in actions if action in self._probes}
        first = {action for action, probe in probes.items() if not probe.after}
        denied = await self._find_denied(first.union(*(probe.after for probe in probes.values())))
        blockers = {
            action: tuple(filter(denied.__contains__, probe.after))
            for action, probe in probes.items()
            if probe.after
        }
        denied |= await self._find_denied({action for action in blockers if not blockers[action]})
        unchecked = {action: missing for action, missing in blockers.items() if missing}
        return PermissionReport(denied & actions, unchecked, self._is_this_store)

    async def _find_denied(self, actions: set[str]) -> frozenset[str]:
        names = sorted(actions)
        # No probe is cancelled because another fails, or it could leave its upload behind.
        results = await asyncio.gather(
            *(self._is_denied(self._probes[name]) for name in names), return_exceptions=True
        )
        for result in results:
            if isinstance(result, BaseException):
                raise result
        return frozenset(name for name, result in zip(names, results, strict=True) if result)

    async def _is_denied(self, probe: _Probe) -> bool:
        key = "" if probe.on_bucket else self._key
        response = await send_document(
            self._remote, probe.method, key, probe.query, probe.body, probe.headers
        )
        if probe.method == "POST" and response.status == 200:
            await self._abort_upload(response)
        is_absent = _ABSENT.search(response.body) is not None
        return is_denied(response) or (probe.absent_means_denied and is_absent)

    async def _abort_upload(self, begun: HttpResponse) -> None:
        for upload_id in map(bytes.decode, _UPLOAD_ID.findall(begun.body)):
            try:
                # Unlike an address, this also reveals a target that leads back here through a proxy.
                if await self._is_local_upload(self._key, upload_id):
                    self._is_this_store = True
            finally:
                await send_document(self._remote, "DELETE", self._key, (("uploadId", upload_id),))


def _define_probes(kind: ServerKind, version: str, now_s: float) -> dict[str, _Probe]:
    # Except at MinIO, a caller who may not list a bucket gets AccessDenied for a missing key.
    may_list = () if kind is ServerKind.MINIO else ("s3:ListBucket",)

    def on_bucket(*query: tuple[str, str]) -> _Probe:
        return _Probe("GET", query, on_bucket=True)

    def read(*query: tuple[str, str]) -> _Probe:
        return _Probe("GET", query, after=may_list)

    def upload(headers: Mapping[str, str]) -> _Probe:
        return _Probe("POST", (("uploads", ""),), headers, after=_MAY_UPLOAD)

    until = f"{datetime.fromtimestamp(now_s + DAY_S, UTC):%Y-%m-%dT%H:%M:%SZ}"
    retention = {
        "x-amz-object-lock-mode": "GOVERNANCE",
        "x-amz-object-lock-retain-until-date": until,
    }
    tagging = ("tagging", "")
    probes = {
        "s3:ListBucket": on_bucket(("max-keys", "1")),
        "s3:ListBucketVersions": on_bucket(("versions", ""), ("max-keys", "1")),
        "s3:GetBucketVersioning": on_bucket(("versioning", "")),
        "s3:GetLifecycleConfiguration": on_bucket(("lifecycle", "")),
        "s3:PutObject": _Probe("PUT", (("partNumber", "1"), _NO_UPLOAD)),
        "s3:AbortMultipartUpload": _Probe("DELETE", (_NO_UPLOAD,)),
        "s3:PutObjectTagging": upload({"x-amz-tagging": "a=b"}),
        "s3:PutObjectRetention": upload(retention),
        "s3:PutObjectLegalHold": upload({"x-amz-object-lock-legal-hold": "OFF"}),
        "s3:PutObjectVersionTagging": _Probe("PUT", (tagging, _NULL), {}, _NO_TAGS, may_list),
        "s3:GetObject": read(),
        "s3:GetObjectVersion": read(_NULL),
        "s3:GetObjectTagging": read(tagging),
        "s3:GetObjectVersionTagging": read(tagging, _NULL),
        "s3:GetObjectRetention": read(("retention", "")),
        "s3:GetObjectLegalHold": read(("legal-hold", "")),
    }
    # A plain DELETE would leave a delete marker, and not every server obeys If-Match.
    if kind is ServerKind.HOLDFAST:
        # A reader gets as far as the invalid part number. Others may only learn that the key is missing.
        no_part = ("partNumber", "0")
        probes |= {
            "s3:GetObject": _Probe("GET", (no_part,), absent_means_denied=True),
            "s3:GetObjectVersion": _Probe("GET", (no_part, _NULL), absent_means_denied=True),
            "s3:DeleteObject": _Probe("DELETE", (), {**_IF_EXISTS, REPLICA_HEADER: "invalid"}),
            "s3:ReplicateDelete": _Probe(
                "DELETE", (), _IF_EXISTS | _REPLICA, after=("s3:DeleteObject", *may_list)
            ),
            "s3:ReplicateObject": upload(_REPLICA),
        }
    elif kind is ServerKind.MINIO:
        # MinIO has one action each for keys and their versions, and checks no legal hold when an upload starts.
        hold = b"<LegalHold><Status>OFF</Status></LegalHold>"
        probes["s3:PutObjectLegalHold"] = _Probe("PUT", (("legal-hold", ""),), {}, hold)
        probes["s3:DeleteObject"] = _Probe("DELETE", (("versionId", version),))
        probes["s3:PutObjectTagging"] = _Probe("PUT", (tagging,), {}, _NO_TAGS)
        del probes["s3:PutObjectVersionTagging"]
    return probes
