"""The record of a version: what a drive's catalog stores about an object, the same bytes on each drive.

Encoded as MessagePack arrays behind a format byte and before an XXH3-64 of everything in front of it,
so a record that rotted is found when it is read. Fields are only ever appended, which needs no new format;
a record of a newer one is refused (`RecordError`), an older one is brought up step by step (`STEPS`).
"""

from __future__ import annotations

import enum
from collections.abc import Callable

import msgspec
import xxhash

from node.protocol import epoch as ep

FORMAT = 1
SYSTEM_BUCKET = ".holdfast.sys"
VERSION_PREFIX = "version/"  # version/<bucket>/<key>…: an older version, in the system bucket


class RecordError(Exception):
    """Bytes that are not a record of a known format, or a record that rotted."""


class Kind(enum.IntEnum):
    OBJECT = 1
    TOMBSTONE = 2
    MARKER = 3  # a delete marker: the version of a versioned key that says it is deleted


class Part(msgspec.Struct, array_like=True, frozen=True):
    """One run of data with its own shard files: the whole object, or a part of a multipart upload."""

    number: int
    size: int
    data_id: bytes  # 16 bytes, names the shard files and seeds their checksums (inline ones too)
    stripe_bytes: int  # data bytes a stripe (erasure.stripe.StripeLayout)
    etag: str = ""  # hex MD5 of the part
    checksums: dict[str, str] = {}


class Record(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """One version of one key.

    `k`, `n` and `rotation` give the code and which shard lies at which slot of the set.
    `inline` objects have exactly one part, whose shard travels with the record.
    """

    epoch: bytes
    base: bytes
    kind: int
    mtime_ns: int
    bucket_generation: int = 0
    version_id: str = ""  # "" is the null version
    pool: int = 0
    k: int = 0
    n: int = 0
    rotation: int = 0
    size: int = 0
    etag: str = ""
    inline: bool = False
    parts: tuple[Part, ...] = ()
    headers: dict[str, str] = {}  # content-type and the other stored response headers
    metadata: dict[str, str] = {}  # x-amz-meta-, names without the prefix
    checksums: dict[str, str] = {}  # algorithm -> base64 (composite ones with -N)
    owner: str = ""
    tags: dict[str, str] = {}
    system: dict[str, str] = {}  # the product's own annotations (multipart state, …)


# From each format to the next, pure, for the MessagePack between format byte and checksum. Format 1 is the first.
STEPS: dict[int, Callable[[bytes], bytes]] = {}

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Record)


def encode(record: Record) -> bytes:
    """Format byte, MessagePack, XXH3-64 (big-endian)."""
    body = bytes((FORMAT,)) + _encoder.encode(record)
    return body + xxhash.xxh3_64_digest(body)


def decode(data: bytes) -> Record:
    """The record in `data`; RecordError when it is rotten, cut off, of a newer format or none at all."""
    if len(data) < 10 or xxhash.xxh3_64_digest(data[:-8]) != data[-8:]:
        raise RecordError("record fails its checksum")
    try:
        if data[0] != FORMAT:
            return _decoder.decode(_migrated(data[0], data[1:-8]))
        return _decoder.decode(memoryview(data)[1:-8])
    except msgspec.MsgspecError as error:
        raise RecordError(f"what stands there is no record: {error}") from error


def decode_for_drive(data: bytes) -> Record | RecordHead:
    """`decode`, for half the price where the record names no shard files."""
    body = data[:-8]
    if body.startswith(_HEAD) and xxhash.xxh3_64_digest(body) == data[-8:]:
        try:
            measure = _measures.decode(body[1:])
        except msgspec.MsgspecError as error:
            raise RecordError(f"what stands there is no record: {error}") from error
        if measure.inline or measure.kind != _OBJECT:
            return measure
    return decode(data)


def _migrated(version: int, body: bytes) -> bytes:
    if version > FORMAT:
        raise RecordError(f"record format {version} is newer than this program's {FORMAT}")
    for each in range(version, FORMAT):
        if each not in STEPS:
            raise RecordError(f"there never was a record format {each}")
        body = STEPS[each](body)
    return body


replace = msgspec.structs.replace  # a record with some fields changed


def catalog_key(bucket: str, key: str) -> bytes:
    """The catalog's name of a key: sorts as S3 lists. Bucket names have no NUL; keys may not start a new one."""
    return bucket.encode() + b"\0" + key.encode()


def split_catalog_key(name: bytes) -> tuple[str, str]:
    """(bucket, key) of a catalog key."""
    bucket, _, key = name.partition(b"\0")
    return bucket.decode(), key.decode()


# What a version adds to the counts of its bucket: objects, and their bytes.
Counted = tuple[int, int]
NOTHING: Counted = (0, 0)


class RecordHead(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The first fields of a record: all that is counted, and all that a drive needs of one without shard files."""

    epoch: bytes
    base: bytes
    kind: int
    mtime_ns: int
    bucket_generation: int
    version_id: str
    pool: int
    k: int
    n: int
    rotation: int
    size: int
    etag: str
    inline: bool


_measures = msgspec.msgpack.Decoder(RecordHead)
_OBJECT, _TOMBSTONE = int(Kind.OBJECT), int(Kind.TOMBSTONE)  # members of enums are slow to look up


def head_of(data: bytes) -> Record | RecordHead:
    """Of an encoded record whose row was verified. RecordError."""
    return decode(data) if data[0] != FORMAT else _measures.decode(data[1:-8])


def counted(record: Record | RecordHead) -> Counted:
    """Tombstones and delete markers are no objects."""
    return (1, record.size) if record.kind == _OBJECT else NOTHING


# Format, head of the array, epoch and base: then comes the kind.
_HEAD = bytes((FORMAT, 0xDC, 0, len(Record.__struct_fields__)))
_KIND_AT = len(_HEAD) + 2 * (2 + ep.EPOCH_BYTES)


def is_tombstone(data: bytes) -> bool:
    """Of an encoded record whose row was verified. RecordError."""
    kind = data[_KIND_AT] if data.startswith(_HEAD) else decode(data).kind
    return kind == _TOMBSTONE


def names_files(data: bytes) -> bool:
    """Whether an encoded record whose row was verified refers to shard files. RecordError."""
    measure = head_of(data)
    return measure.kind == _OBJECT and not measure.inline


def counted_of(data: bytes) -> Counted:
    """`counted` of an encoded record whose row was verified. RecordError."""
    if data.startswith(_HEAD) and data[_KIND_AT] != _OBJECT:
        return NOTHING
    return counted(head_of(data))


class Summary(RecordHead, array_like=True, frozen=True, gc=False):
    """A record as far as listings show it; the rest is skipped."""

    parts: msgspec.Raw
    headers: msgspec.Raw
    metadata: msgspec.Raw
    checksums: dict[str, str] = {}
    owner: str = ""


_summaries = msgspec.msgpack.Decoder(Summary)


def summary_of(data: bytes) -> Record | Summary:
    """Of an encoded record whose row was verified. RecordError."""
    return decode(data) if data[0] != FORMAT else _summaries.decode(memoryview(data)[1:-8])


CLASS_HEADER = "x-amz-storage-class"  # among the headers of an object whose class is not STANDARD


def storage_class_of(record: Record | Summary) -> str:
    """Returns the object's storage class, or "" for STANDARD."""
    headers = record.headers
    if isinstance(headers, msgspec.Raw):
        if CLASS_HEADER.encode() not in bytes(headers):
            return ""
        headers = msgspec.msgpack.decode(headers, type=dict[str, str])
    return headers.get(CLASS_HEADER, "")


def counted_in(name: bytes) -> tuple[bytes, bool] | None:
    """(bucket, whether it is an older version) of a catalog key; None for the system's own."""
    bucket, _, key = name.partition(b"\0")
    if bucket != _SYSTEM:
        return bucket, False
    if key.startswith(_VERSION):
        return key[len(_VERSION) :].partition(b"/")[0], True
    return None


_SYSTEM, _VERSION = SYSTEM_BUCKET.encode(), VERSION_PREFIX.encode()


def tombstone(epoch: bytes, base: bytes, mtime_ns: int, bucket_generation: int) -> Record:
    """The record of a delete."""
    assert len(epoch) == ep.EPOCH_BYTES
    return Record(
        epoch=epoch,
        base=base,
        kind=Kind.TOMBSTONE,
        mtime_ns=mtime_ns,
        bucket_generation=bucket_generation,
    )
