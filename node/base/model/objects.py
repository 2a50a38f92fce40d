"""Types for reading and writing objects: request bodies, conditions, byte ranges, readers and deletions."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

import msgspec

from node.base.errors import HoldfastError
from node.base.model.encryption import EncryptionSettings
from node.base.protocol.record import Record


class BodyDigests(msgspec.Struct, frozen=True, kw_only=True):
    """The digests of a request body that was fully read and verified."""

    md5_hex: str
    checksums: dict[str, str] = {}  # base64 by algorithm


class Body(Protocol):
    """A request body without its chunked encoding. Its decoded size is always known.

    `readinto` fills `view` completely unless the body ends. The object layer then calls `update_digests` on the same
    bytes, in order, in a worker thread, and `finish_and_verify` once at the end. `readinto` and `finish_and_verify`
    raise ClientError (such as IncompleteBody or BadDigest). Nothing is committed before `finish_and_verify` has
    returned.
    """

    size: int

    @property
    def checksum(self) -> str:
        """The checksum algorithm that the client chose, or ""."""

    def enable_checksum(self, algorithm: str) -> None:
        """Adds a checksum ("" for none) to the result. Must be called before the first read."""

    async def readinto(self, view: memoryview) -> int: ...

    def update_digests(self, view: memoryview) -> None: ...

    async def finish_and_verify(self) -> BodyDigests: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Conditions:
    """RFC 9110 preconditions. ETags are unquoted, '*' matches any, and times are Unix seconds."""

    if_match: tuple[str, ...] = ()
    if_none_match: tuple[str, ...] = ()
    if_modified_since_s: float | None = None
    if_unmodified_since_s: float | None = None
    if_same_version_as: Record | None = None  # narrows `if_match` of a write; no header sets it

    def __bool__(self) -> bool:
        return bool(
            self.if_match
            or self.if_none_match
            or self.if_modified_since_s is not None
            or self.if_unmodified_since_s is not None
        )


NO_CONDITIONS = Conditions()


@dataclass(frozen=True, slots=True, kw_only=True)
class NewObjectMetadata:
    """The metadata that a client specifies for a new object."""

    headers: dict[str, str] = field(default_factory=dict)  # content-type, cache-control, …
    metadata: dict[str, str] = field(default_factory=dict)
    tags: dict[str, str] = field(default_factory=dict)
    owner: str = ""
    checksum_algorithm: str = ""  # for a multipart upload or a copy; see node.base.model.checksums
    checksum_type: str = ""  # COMPOSITE or FULL_OBJECT
    checksums: dict[str, str] = field(default_factory=dict)
    system: dict[str, str] = field(default_factory=dict)  # record annotations, such as the ACL
    encryption: EncryptionSettings | None = None  # None: the bucket's default


@dataclass(frozen=True, slots=True, kw_only=True)
class MetadataEdit:
    """Changes to the metadata of an object. Everything that is not named here is kept."""

    content_type: str | None = None
    metadata: dict[str, str] = field(default_factory=dict)  # user metadata to add or replace
    removed: frozenset[str] = frozenset()  # keys of user metadata


@dataclass(frozen=True, slots=True, kw_only=True)
class ByteRange:
    """An inclusive byte range. Without `first`, the last `last` bytes; without `last`, up to the end."""

    first: int | None
    last: int | None


class MemoryCredit(Protocol):
    """Spare memory that a reader may borrow for read-ahead until another request needs it."""

    def borrow(self, nbytes: int, recall: Callable[[], None]) -> bool:
        """Returns False if no memory is free. `recall` may be called at any time to request the memory back."""

    def shrink_loan_to(self, nbytes: int) -> None:
        """Releases all borrowed memory above `nbytes`."""


class ObjectReader(Protocol):
    """An open object. `chunks` yields the bytes from `start` (inclusive) to `end` (exclusive). Always close it.

    `chunks` raises in mid-stream if data is unavailable. The API layer must then abort the connection, and never
    end the body cleanly.
    """

    record: Record
    start: int
    end: int

    @property
    def min_memory_bytes(self) -> int:
        """The minimum memory that the reader holds."""

    def chunks(self, credit: MemoryCredit | None = None) -> AsyncIterator[bytes | memoryview]:
        """Yields chunks that are each valid until the next is requested. Without `credit`, read-ahead is unlimited."""

    async def close(self) -> None: ...


class Subresource(StrEnum):
    """The subresources of a version that can change after it was written."""

    TAGS = "tagging"
    ACL = "acl"
    RETENTION = "retention"
    LEGAL_HOLD = "legal-hold"


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteRequest:
    """One entry of a batch delete, with the arguments of ObjectStore.delete."""

    key: str
    version: str = ""
    conditions: Conditions = NO_CONDITIONS
    bypass_governance: bool = False


DeleteResult = Record | None | HoldfastError  # the result or error of ObjectStore.delete
