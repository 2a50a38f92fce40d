"""Finds the numbers and sizes of the parts of a multipart object at the source.

No single request works everywhere. Garage ignores GetObjectAttributes, MinIO reports the encrypted sizes there, and
SeaweedFS responds to a HEAD for a part with the size of the whole object.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Mapping, Sequence

from node.base.errors import TargetFailed
from node.base.limits import MAX_PARTS, MIGRATION_CONCURRENCY
from node.base.protocol.record import Part
from node.migration.listing_parser import parse_integer, parse_xml
from node.runtime.network.http_client import HttpResponse
from node.services.remote_s3.client import Pairs

_PACKAGE_BYTES, _PACKAGE_OVERHEAD = 64 * 1024, 32

# Sends (method, query, headers) for one version, and returns the response whatever its status.
SendRequest = Callable[[str, Pairs, Mapping[str, str]], Awaitable[HttpResponse]]


def part_count_from_etag(etag: str) -> int:
    """Returns the number of parts that an ETag states, or 0 for an object that was not uploaded in parts."""
    _, dash, count = etag.rpartition("-")
    return int(count) if dash and count.isascii() and count.isdigit() and len(count) <= 5 else 0


def compute_etag(md5s: Sequence[bytes], *, is_multipart: bool) -> str:
    """Returns the ETag of an object whose parts have these digests."""
    joined = b"".join(md5s)
    if not is_multipart:
        return joined.hex()
    return f"{hashlib.md5(joined, usedforsecurity=False).hexdigest()}-{len(md5s)}"


async def discover_parts(send: SendRequest, size: int, count: int) -> tuple[Part, ...]:
    """Returns the parts in order, or () if the source does not reveal them."""
    sizes = await _part_sizes_from_attributes(send, count)
    if sum(sizes.values()) > size:
        sizes = {number: _minio_plaintext_size(stored) for number, stored in sizes.items()}
    if sum(sizes.values()) != size or len(sizes) != count:
        numbers = sorted(sizes) if len(sizes) == count else range(1, MAX_PARTS + 1)
        sizes = await _part_sizes_from_head_requests(send, numbers, size, count)
    if sum(sizes.values()) != size or len(sizes) != count:
        return ()
    return tuple(Part(number, sizes[number], b"", 1) for number in sorted(sizes))


def _minio_plaintext_size(stored: int) -> int:
    packages = -(-stored // (_PACKAGE_BYTES + _PACKAGE_OVERHEAD))
    return max(stored - packages * _PACKAGE_OVERHEAD, 0)


async def _part_sizes_from_attributes(send: SendRequest, count: int) -> dict[int, int]:
    """Returns the sizes by part number, as far as GetObjectAttributes gives them."""
    sizes: dict[int, int] = {}
    # The range keeps a source that ignores the subresource from sending the whole object.
    headers = {"x-amz-object-attributes": "ObjectParts", "range": "bytes=0-0"}
    while len(sizes) < count:
        response = await send("GET", (("attributes", ""),), headers)
        try:
            root = parse_xml(response.body if response.status == 200 else b"")
        except TargetFailed:
            break
        page = {
            parse_integer(part.findtext("{*}PartNumber", "")): parse_integer(
                part.findtext("{*}Size") or "0"
            )
            for part in root.iterfind("{*}ObjectParts/{*}Part")
        }
        marker = root.findtext("{*}ObjectParts/{*}NextPartNumberMarker")
        is_new = page.keys() - sizes.keys()
        sizes |= page
        if not is_new or not marker:
            break
        headers["x-amz-part-number-marker"] = marker
    return sizes


async def _part_sizes_from_head_requests(
    send: SendRequest, numbers: Sequence[int], size: int, count: int
) -> dict[int, int]:
    """Returns the sizes by part number, from a HEAD for each number until the parts cover the object."""
    sizes: dict[int, int] = {}
    at = 0
    while at < len(numbers) and len(sizes) < count and sum(sizes.values()) < size:
        batch = numbers[at : at + min(MIGRATION_CONCURRENCY, count - len(sizes))]
        at += len(batch)
        responses = await asyncio.gather(
            *(send("HEAD", (("partNumber", str(number)),), {}) for number in batch)
        )
        for number, response in zip(batch, responses, strict=True):
            if response.status in (400, 416):  # there is no such part, or it is empty
                continue
            if response.status >= 300 or response.headers.get("x-amz-mp-parts-count") != str(count):
                return {}
            sizes[number] = parse_integer(response.headers.get("content-length", "0"))
    # MinIO refuses the HEAD for an empty part, and only the last part can be empty there.
    if len(sizes) == count - 1:
        last = max(sizes, default=0)
        sizes |= dict.fromkeys(numbers[numbers.index(last) + 1 if last else 0 :][:1], 0)
    return sizes
