"""Serves the two virtual objects of Veeam's Smart Object Storage API (SOSAPI), which MinIO has in every bucket."""

from __future__ import annotations

import hashlib

from node.api.s3.messages import headers as wire
from node.api.s3.response_fields import build_object_headers
from node.api.s3.types import Reply, Request
from node.base.model.conditions import check_read_preconditions
from node.base.model.objects import ByteRange
from node.base.protocol import epoch
from node.base.protocol.record import Record, RecordKind
from node.base.xml_writer import Xml, element, elements
from node.services.buckets.quota import get_quota
from node.services.objects.capacity import read_capacity

_FOLDER = ".system-d26a9498-cb7c-4a87-a44a-8ae204f5ba6c"
_SYSTEM, _CAPACITY = f"{_FOLDER}/system.xml", f"{_FOLDER}/capacity.xml"
KEYS = frozenset({_SYSTEM, _CAPACITY})
_BLOCK_KIB = 4096  # large blocks mean fewer objects and requests

# The quotation marks are part of the protocol.
_SYSTEM_INFO = element(
    "SystemInfo",
    elements(
        ProtocolVersion='"1.0"',
        ModelName='"Holdfast"',
        ProtocolCapabilities=elements(CapacityInfo=True, UploadSessions=False, IAMSTS=False),
        SystemRecommendations=elements(KbBlockSize=_BLOCK_KIB),
    ),
)


async def serve_virtual_object(request: Request, byte_range: ByteRange | None) -> Reply:
    """Answers an authorized GetObject or HeadObject request for one of KEYS."""
    await request.load_bucket_info()
    body = (_SYSTEM_INFO if request.key == _SYSTEM else await _describe_capacity(request)).encode()
    record = Record(
        epoch=epoch.ZERO,
        base=epoch.ZERO,
        kind=RecordKind.OBJECT,
        mtime_ns=int(request.services.clock.now() * 1e9),
        size=len(body),
        etag=hashlib.md5(body, usedforsecurity=False).hexdigest(),
        headers={"content-type": "application/xml"},
    )
    check_read_preconditions(record, wire.parse_conditional_headers(request.headers))
    reply = Reply(headers=build_object_headers(request, record), body=body)
    if byte_range is not None:
        start, end = wire.resolve_range(byte_range, len(body))
        reply.status, reply.body = 206, body[start:end]
        reply.headers.append((b"Content-Range", f"bytes {start}-{end - 1}/{len(body)}".encode()))
    if request.method == "HEAD":
        reply.headers.append((b"Content-Length", str(len(reply.body)).encode()))
    return reply


async def _describe_capacity(request: Request) -> Xml:
    """Reports the bucket's usage, and the cluster's space or the bucket's quota, whichever is less."""
    store, bucket = request.store, request.bucket
    capacity, available = read_capacity(store.cluster)
    usage = (await store.get_usage([bucket], deadline=request.deadline))[bucket]
    used = usage.size_bytes + usage.older_bytes
    if quota := get_quota((await request.load_bucket_info()).settings).size_bytes:
        capacity, available = min(capacity, quota), min(available, max(0, quota - used))
    return element("CapacityInfo", elements(Capacity=capacity, Available=available, Used=used))
