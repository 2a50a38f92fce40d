"""Tests of the sizes and records (not the data) of the largest S3 object: 10,000 parts of 5 GiB."""

from __future__ import annotations

import asyncio
import base64

import pytest

from erasure.geometry import MAX_SET_DRIVES
from erasure.stripe import StripeLayout
from node.api.s3.messages.xml_bodies import parse_completed_parts
from node.base.limits import (
    GIB,
    KIB,
    LARGE_STRIPE_DATA_BYTES,
    MAX_OBJECT_BYTES,
    MAX_PART_BYTES,
    MAX_PARTS,
    MAX_PUT_BYTES,
    MAX_XML_BYTES,
    MIB,
    PEER_MAX_MESSAGE_BYTES,
    SCAN_PAGE_BYTES,
)
from node.base.model.checksums import ALGORITHMS, combine_part_checksums
from node.base.model.listings import CompletedPart
from node.base.model.objects import ByteRange, NewObjectMetadata
from node.base.protocol import record as records
from node.base.protocol.record import Part, Record, RecordKind
from node.cluster.shards.upload_bodies import BytesBody
from node.services.objects.upload_records import UploadRecords
from node.services.objects.version_reader import resolve_range
from tests.fakes.in_process_cluster import InProcessCluster
from tests.fakes.virtual_time import run_virtual

LAST = MAX_OBJECT_BYTES - 1


def parts(algorithm: str = "SHA512") -> tuple[Part, ...]:
    value = base64.b64encode(b"\xff" * ALGORITHMS[algorithm].digest_bytes).decode()
    sums = {algorithm: value}
    return tuple(
        Part(number, MAX_PART_BYTES, bytes(20), LARGE_STRIPE_DATA_BYTES, "f" * 32, sums, 32 * KIB)
        for number in range(1, MAX_PARTS + 1)
    )


def largest() -> Record:
    """Returns its record, with the maximum of metadata."""
    return Record(
        epoch=bytes(24),
        base=bytes(24),
        kind=RecordKind.OBJECT,
        mtime_ns=1 << 62,
        size=MAX_OBJECT_BYTES,
        etag="f" * 32 + f"-{MAX_PARTS}",
        parts=parts(),
        metadata={"a": "b" * 2000},
        system={"sse-parts": base64.b64encode(bytes(28 * MAX_PARTS)).decode()},
    )


def test_scan_pages_of_a_peer_fit_into_one_message() -> None:
    """A page is one record or at most SCAN_PAGE_BYTES. Each of two nodes may have half of a set's drives."""
    data = records.encode(largest())
    page_bytes = max(len(data), SCAN_PAGE_BYTES) + 8 * KIB  # with the key and the envelope
    assert MAX_SET_DRIVES // 2 * page_bytes < PEER_MAX_MESSAGE_BYTES
    assert (
        records.decode(data).size == records.decode_usage_contribution(data)[1] == MAX_OBJECT_BYTES
    )


def test_last_bytes_are_in_the_last_part() -> None:
    record = largest()
    assert resolve_range(record, ByteRange(first=None, last=1), None) == (LAST, MAX_OBJECT_BYTES)
    assert resolve_range(record, None, MAX_PARTS) == (
        MAX_OBJECT_BYTES - MAX_PART_BYTES,
        MAX_OBJECT_BYTES,
    )
    layout = StripeLayout(MAX_PART_BYTES, 2, MIB)
    assert layout.stripes_in_range(MAX_PART_BYTES - 1, MAX_PART_BYTES) == range(
        5 * 1024 - 1, 5 * 1024
    )


@pytest.mark.parametrize("algorithm", ["CRC32", "CRC32C", "CRC64NVME"])
def test_checksum_is_combined_from_the_parts(algorithm: str) -> None:
    """Combining the checksums of both halves equals combining those of all parts."""
    half = MAX_PARTS // 2

    def joined(pieces: tuple[Part, ...]) -> dict[str, str]:
        return combine_part_checksums(algorithm, "FULL_OBJECT", pieces, {})

    size = MAX_PART_BYTES * half
    halves = [
        records.replace(run[0], size=size, checksums=joined(run))
        for run in (parts(algorithm)[:half], parts(algorithm)[half:])
    ]
    assert joined(tuple(halves)) == joined(parts(algorithm))


def test_complete_request_is_parsed() -> None:
    value = base64.b64encode(bytes(64)).decode()
    entries = "".join(
        f"\n  <Part>\n    <ETag>&quot;{'f' * 32}&quot;</ETag>\n    <PartNumber>{number}</PartNumber>\n"
        f"    <ChecksumSHA512>{value}</ChecksumSHA512>\n  </Part>"
        for number in range(1, MAX_PARTS + 1)
    )
    data = f"<CompleteMultipartUpload>{entries}\n</CompleteMultipartUpload>".encode()
    assert len(data) < MAX_XML_BYTES
    assert len(parse_completed_parts(data)) == MAX_PARTS


def test_object_is_completed_listed_and_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ten parts stand in for the 10,000, each reported as 1,000 times the maximum size."""
    size = MAX_OBJECT_BYTES // 10
    find = UploadRecords.read_part_records

    async def grown(self: UploadRecords, *args: object, **more: object) -> dict[int, Record]:
        found = await find(self, *args, **more)  # type: ignore[arg-type]
        return {
            number: records.replace(
                part, size=size, parts=(records.replace(part.parts[0], size=size),)
            )
            for number, part in found.items()
        }

    monkeypatch.setattr(UploadRecords, "read_part_records", grown)

    async def scenario() -> None:
        async with InProcessCluster() as world:
            await world.on(1, lambda o, d: o.create_bucket("bucket", "me", deadline=d))
            begun = await world.on(
                1, lambda o, d: o.create_upload("bucket", "k", NewObjectMetadata(), deadline=d)
            )
            name, done = ("bucket", "k", begun.upload_id), []
            for number in range(1, 11):
                part = await world.on(
                    1,
                    lambda o, d, n=number: o.upload_part(*name, n, BytesBody(b"data"), deadline=d),
                )
                done.append(CompletedPart(number=number, etag=part.etag, checksums=part.checksums))
            record = await world.on(
                1,
                lambda o, d: o.complete_upload(
                    *name, tuple(done), checksums={}, size=MAX_OBJECT_BYTES, deadline=d
                ),
            )
            assert record.size == MAX_OBJECT_BYTES > 48 * 1024 * GIB > MAX_PUT_BYTES
            await asyncio.sleep(2.0)  # until every drive has the commit notification
            for node in (1, 3):
                listed = await world.on(node, lambda o, d: o.list_objects("bucket", deadline=d))
                assert [entry.size for entry in listed.objects] == [MAX_OBJECT_BYTES]
                usage = await world.on(node, lambda o, d: o.get_usage(["bucket"], deadline=d))
                assert usage["bucket"].size_bytes == MAX_OBJECT_BYTES
            with pytest.raises(Exception, match="larger than the maximum allowable size"):
                await world.on(2, lambda o, d: o.copy("bucket", "k", "bucket", "c", deadline=d))

    run_virtual(scenario())
