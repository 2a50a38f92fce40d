"""The requests with which a standby reads the primary's buckets, keys and data, and their responses."""

from __future__ import annotations

from typing import Protocol

import msgspec

from node.base.errors import Unavailable
from node.base.limits import MIB
from node.base.protocol.record import Record
from node.services.backup.contents import BucketRecord

MAX_RANGE_BYTES = 4 * MIB


class BucketDiffers(Unavailable):
    """A key cannot be copied until its bucket has been."""


class ChangedMeanwhile(Unavailable):
    """One of the two stores has changed since it was read. A repetition reads both again."""


class VersionState(msgspec.Struct, frozen=True, omit_defaults=True):
    """A version without anything that depends on the store (node.services.standby.version_state)."""

    record: Record
    lock: str  # its current ObjectLockState
    lock_annotations: dict[str, str] = {}
    data: bytes = b""  # a response to ReadData for all of it, or empty


class DescribeKey(msgspec.Struct, frozen=True, kw_only=True, tag="describe-key"):
    """Requests the versions whose sort keys are in (after, until]. An empty bound is open."""

    bucket: str
    key: str
    after: str = ""
    until: str = ""
    created_s: float | None = None  # of the standby's bucket, if it has one
    known: dict[str, bytes] = {}  # `digest_data` of the standby's versions, by sort key


class KeyState(msgspec.Struct, frozen=True, kw_only=True, tag="key-state"):
    """Has no versions if the bucket is not the one that the standby has."""

    created_s: float | None = None  # None if the bucket does not exist
    is_versioned: bool = False
    has_object_lock: bool = False
    settings_digest: bytes = b""  # see `digest_settings`
    exists: bool = False  # the key has a version, in or outside the range
    versions: list[VersionState] = []  # newest first
    until: str = ""  # they are complete up to this sort key, or to the end if it is empty


class ReadData(msgspec.Struct, frozen=True, kw_only=True, tag="read-data"):
    """Requests the stored bytes [start, end) of a version, at most MAX_RANGE_BYTES.

    The response is the bytes followed by their digest. It is empty if the version no longer has this data.
    """

    bucket: str
    key: str
    version: str  # an id, or "null"
    data_digest: bytes
    start: int = 0
    end: int = 0


class ListKeys(msgspec.Struct, frozen=True, kw_only=True, tag="list-keys"):
    bucket: str
    after: str = ""
    after_version: str = ""  # continues within the key `after`
    with_stand_ins: bool = False


class KeyPage(msgspec.Struct, frozen=True, kw_only=True, tag="key-page"):
    """Keys, each with the XOR of the fingerprints of its versions in this page.

    `next_key` is empty on the last page. With `next_version`, that key may continue in the next page.
    """

    keys: list[tuple[str, bytes]] = []
    next_key: str = ""
    next_version: str = ""


class DescribeBucket(msgspec.Struct, frozen=True, tag="describe-bucket"):
    name: str


class BucketState(msgspec.Struct, frozen=True, tag="bucket-state"):
    bucket: BucketRecord | None = None


class ListBuckets(msgspec.Struct, frozen=True, tag="list-buckets"):
    after: str = ""


class BucketPage(msgspec.Struct, frozen=True, tag="bucket-page"):
    buckets: list[BucketRecord] = []
    next_after: str | None = None  # None on the last page


class PrimaryData(Protocol):
    """Reads a store's state. Each call sets its own deadline, and raises HoldfastError."""

    async def describe_key(self, request: DescribeKey, /) -> KeyState: ...

    async def read_data(self, request: ReadData, /) -> bytes: ...

    async def list_keys(self, request: ListKeys, /) -> KeyPage: ...

    async def describe_bucket(self, request: DescribeBucket, /) -> BucketState: ...

    async def list_buckets(self, request: ListBuckets, /) -> BucketPage: ...
