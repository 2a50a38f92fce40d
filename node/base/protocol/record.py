"""The metadata record of an object version, which is stored identically in each drive's catalog.

The encoding is a format byte, MessagePack arrays, and an XXH3-64 checksum of both. Fields are only appended, which
needs no new format. A newer format raises `RecordError`; an older one is upgraded by `STEPS`.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import msgspec
import xxhash

from erasure.stripe import StripeLayout
from node.base.protocol import epoch as ep

FORMAT = 1
SYSTEM_BUCKET = ".holdfast.sys"
VERSION_PREFIX = "version/"  # prefix of noncurrent versions in the system bucket
UPLOAD_PREFIX = "multipart/"  # prefix of multipart uploads in the system bucket


class RecordError(Exception):
    """A record that is corrupt or has an unknown format."""


class RecordKind(enum.IntEnum):
    OBJECT = 1
    TOMBSTONE = 2
    MARKER = 3  # a delete marker in a versioned bucket


class Part(msgspec.Struct, array_like=True, frozen=True):
    """Data with its own shard files: a whole object, or one part of a multipart upload."""

    number: int
    size: int
    data_id: bytes  # names the shard files; the first 16 bytes seed the checksums (erasure.frame)
    stripe_bytes: int  # data bytes per stripe (erasure.stripe.StripeLayout)
    etag: str = ""  # hex MD5 of the part
    checksums: dict[str, str] = {}
    piece_bytes: int = 0  # bytes per checksum in shard format 2; 0 is format 1

    def layout(self, k: int) -> StripeLayout:
        """Returns the layout of the part's shard files in an erasure code with k data shards."""
        return StripeLayout(self.size, k, self.stripe_bytes, self.piece_bytes)


# Parts are decoded as a tuple. A large record that a client reads has node.base.protocol.parts.PackedParts instead.
if TYPE_CHECKING:
    Parts = Sequence[Part]
else:
    Parts = tuple[Part, ...]


class Record(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """One version of one key.

    `k` and `n` define the erasure code, and `rotation` maps shards to slots. An `inline` object has exactly one
    part, whose shard is sent and stored with the record.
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
    parts: Parts = ()
    headers: dict[str, str] = {}  # content-type and the other stored response headers
    metadata: dict[str, str] = {}  # x-amz-meta-, names without the prefix
    checksums: dict[str, str] = {}  # base64 by algorithm; composite checksums end in -N
    owner: str = ""
    tags: dict[str, str] = {}
    system: dict[str, str] = {}  # internal annotations, such as multipart state


# Pure upgrades of the MessagePack body from each format to the next. The first format is 1.
STEPS: dict[int, Callable[[bytes], bytes]] = {}

_encoder = msgspec.msgpack.Encoder(enc_hook=tuple)  # for PackedParts
_decoder = msgspec.msgpack.Decoder(Record)


def encode(record: Record) -> bytes:
    """Returns the format byte, the MessagePack body and its big-endian XXH3-64."""
    body = bytes((FORMAT,)) + _encoder.encode(record)
    return body + xxhash.xxh3_64_digest(body)


def verify_checksum(data: bytes) -> None:
    if xxhash.xxh3_64_digest(memoryview(data)[:-8]) != data[-8:]:
        raise RecordError("record fails its checksum")


def identify(epoch: bytes, data: bytes) -> bytes:
    """Returns the id of an encoded record. It includes the checksum, so nothing relies on one content per epoch."""
    return epoch + data[-8:]


def decode(data: bytes) -> Record:
    """Decodes a record. Raises RecordError if it is corrupt, truncated or of a newer format."""
    if len(data) < 10 or xxhash.xxh3_64_digest(data[:-8]) != data[-8:]:
        raise RecordError("record fails its checksum")
    try:
        if data[0] != FORMAT:
            return _decoder.decode(_upgrade_body(data[0], data[1:-8]))
        return _decoder.decode(memoryview(data)[1:-8])
    except msgspec.MsgspecError as error:
        raise RecordError(f"invalid record: {error}") from error


def decode_head_if_no_shard_files(data: bytes) -> Record | RecordHead:
    """Like `decode`, but returns only the head, at half the cost, if the record has no shard files."""
    body = data[:-8]
    if body.startswith(HEAD) and xxhash.xxh3_64_digest(body) == data[-8:]:
        try:
            head = _head_decoder.decode(body[1:])
        except msgspec.MsgspecError as error:
            raise RecordError(f"invalid record: {error}") from error
        if head.inline or head.kind != _OBJECT:
            return head
    return decode(data)


def _upgrade_body(version: int, body: bytes) -> bytes:
    if version > FORMAT:
        raise RecordError(f"record format {version} is newer than the supported format {FORMAT}")
    for each in range(version, FORMAT):
        if each not in STEPS:
            raise RecordError(f"unknown record format {each}")
        body = STEPS[each](body)
    return body


replace = msgspec.structs.replace  # copies a record with some fields changed


def catalog_key(bucket: str, key: str) -> bytes:
    """Returns the catalog key, which sorts in S3 listing order. Bucket names never contain the NUL separator."""
    return bucket.encode() + b"\0" + key.encode()


def split_catalog_key(name: bytes) -> tuple[str, str]:
    bucket, _, key = name.partition(b"\0")
    return bucket.decode(), key.decode()


# A version's contribution to its bucket's usage: objects, bytes and its term of the key checksum.
UsageDelta = tuple[int, int, int]
NOTHING: UsageDelta = (0, 0, 0)


class RecordHead(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The leading fields of a record. They suffice for usage counting and for records without shard files."""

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


_head_decoder = msgspec.msgpack.Decoder(RecordHead)
_OBJECT, _TOMBSTONE = int(RecordKind.OBJECT), int(RecordKind.TOMBSTONE)  # enum lookups are slow


def decode_head(data: bytes) -> Record | RecordHead:
    """Decodes the head of a record from a verified row. Raises RecordError."""
    return decode(data) if data[0] != FORMAT else _head_decoder.decode(data[1:-8])


def has_inline_shards_above(record: Record | RecordHead, shard_bytes: int) -> bool:
    return record.inline and record.size > record.k * shard_bytes


def usage_contribution(record: Record | RecordHead) -> UsageDelta:
    """Returns the record's contribution to usage. A delete marker counts only in the key checksum.

    That term is positive, so the checksum is zero only without keys, and small enough to add up billions.
    """
    if record.kind == _TOMBSTONE:
        return NOTHING
    term = 1 + (xxhash.xxh3_64_intdigest(record.epoch) >> 34)
    return (1, record.size, term) if record.kind == _OBJECT else (0, 0, term)


# The kind follows the format byte, the array header, the epoch and the base.
HEAD = bytes((FORMAT, 0xDC, 0, len(Record.__struct_fields__)))
KIND_AT = len(HEAD) + 2 * (2 + ep.EPOCH_BYTES)


def is_tombstone(data: bytes) -> bool:
    """Returns whether a record from a verified row is a tombstone. Raises RecordError."""
    kind = data[KIND_AT] if data.startswith(HEAD) else decode(data).kind
    return kind == _TOMBSTONE


def has_shard_files(data: bytes) -> bool:
    """Returns whether a record from a verified row refers to shard files. Raises RecordError."""
    head = decode_head(data)
    return head.kind == _OBJECT and not head.inline


def decode_usage_contribution(data: bytes) -> UsageDelta:
    """Like `usage_contribution`, for an encoded record from a verified row. Raises RecordError."""
    if data.startswith(HEAD) and data[KIND_AT] == _TOMBSTONE:
        return NOTHING
    return usage_contribution(decode_head(data))


class ListingFields(RecordHead, array_like=True, frozen=True, gc=False):
    """The fields of a record that listings need. The others are not decoded."""

    parts: msgspec.Raw
    headers: msgspec.Raw
    metadata: msgspec.Raw
    checksums: dict[str, str] = {}
    owner: str = ""


_listing_decoder = msgspec.msgpack.Decoder(ListingFields)


def decode_listing_fields(data: bytes) -> Record | ListingFields:
    """Decodes the listing fields of a record from a verified row. Raises RecordError."""
    return decode(data) if data[0] != FORMAT else _listing_decoder.decode(memoryview(data)[1:-8])


CLASS_HEADER = "x-amz-storage-class"  # stored only if the class is not STANDARD


def storage_class_of(record: Record | ListingFields) -> str:
    """Returns the object's storage class, or "" for STANDARD."""
    headers = record.headers
    if isinstance(headers, msgspec.Raw):
        if CLASS_HEADER.encode() not in bytes(headers):
            return ""
        headers = msgspec.msgpack.decode(headers, type=dict[str, str])
    return headers.get(CLASS_HEADER, "")


# The generation of the tombstone that replaces a relocated key's previous copy. No deleted bucket rejects it.
MOVED_GENERATION = 1 << 62


def new_tombstone(epoch: bytes, base: bytes, mtime_ns: int, bucket_generation: int) -> Record:
    assert len(epoch) == ep.EPOCH_BYTES
    return Record(
        epoch=epoch,
        base=base,
        kind=RecordKind.TOMBSTONE,
        mtime_ns=mtime_ns,
        bucket_generation=bucket_generation,
    )
