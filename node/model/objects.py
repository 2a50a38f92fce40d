"""An object as requests bring it and take it: its body, its conditions, a range of it, its end."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

import msgspec

from node.errors import HoldfastError
from node.model.encryption import Encryption
from node.protocol.record import Record


class BodyResult(msgspec.Struct, frozen=True, kw_only=True):
    """What a body turned out to be, once its last byte was digested and everything it promised was verified."""

    md5_hex: str
    checksums: dict[str, str] = {}  # algorithm -> base64


class Body(Protocol):
    """A request's payload, framing already removed. Its decoded size is always known.

    The object layer fills its own stripe buffers from it: `readinto` fills `view` wholly unless the body
    ends (returns the count); then `digest` is called on the same bytes, in order, in a worker thread,
    and `finish` once after the last of them. `readinto` and `finish` raise ClientError (IncompleteBody,
    BadDigest, XAmzContentSHA256Mismatch, …); nothing is committed before `finish` returned.
    """

    size: int

    @property
    def checksum(self) -> str:
        """The algorithm of the checksum that the client chose for it; "": none."""
        ...

    def want(self, algorithm: str) -> None:
        """Compute this checksum too ("" : none), before any byte is read; it comes with the result."""
        ...

    async def readinto(self, view: memoryview) -> int: ...

    def digest(self, view: memoryview) -> None: ...

    async def finish(self) -> BodyResult: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Conditions:
    """RFC 9110 conditions, ETags without quotes, times in seconds since 1970; '*' stands for any."""

    if_match: tuple[str, ...] = ()
    if_none_match: tuple[str, ...] = ()
    if_modified_since_s: float | None = None
    if_unmodified_since_s: float | None = None

    def __bool__(self) -> bool:
        return bool(
            self.if_match
            or self.if_none_match
            or self.if_modified_since_s is not None
            or self.if_unmodified_since_s is not None
        )


NO_CONDITIONS = Conditions()


@dataclass(frozen=True, slots=True, kw_only=True)
class NewObject:
    """What a client says about the object it writes."""

    headers: dict[str, str] = field(default_factory=dict)  # content-type, cache-control, …
    metadata: dict[str, str] = field(default_factory=dict)
    tags: dict[str, str] = field(default_factory=dict)
    owner: str = ""
    checksum_algorithm: str = ""  # of an upload in parts or a copy: one of node.model.checksums
    checksum_type: str = ""  # COMPOSITE or FULL_OBJECT
    checksums: dict[str, str] = field(default_factory=dict)
    system: dict[str, str] = field(default_factory=dict)  # annotations of the record: its ACL, …
    encryption: Encryption | None = None  # None: as the bucket has it


@dataclass(frozen=True, slots=True, kw_only=True)
class MetadataEdit:
    """Changes to the metadata of an object. Everything that is not named here is kept."""

    content_type: str | None = None
    metadata: dict[str, str] = field(default_factory=dict)  # user metadata to add or replace
    removed: frozenset[str] = frozenset()  # keys of user metadata


@dataclass(frozen=True, slots=True, kw_only=True)
class ByteRange:
    """`first` None: the last `last` bytes (suffix range). `last` None: to the end. Both inclusive."""

    first: int | None
    last: int | None


class MemoryCredit(Protocol):
    """Memory that a reading may use beside its least: lent for as long as nobody else needs it."""

    def borrow(self, nbytes: int, recall: Callable[[], None]) -> bool:
        """False: there is none now. `recall` asks for it back; it may be called at any time until then."""
        ...

    def keep(self, nbytes: int) -> None:
        """No more than this is used any longer of what was lent."""
        ...


class ObjectReader(Protocol):
    """An open object: `start` (inclusive) and `end` (exclusive) are the bytes that `chunks` gives.

    `chunks` raises in mid-stream when the bytes cannot be had: the API layer must abort the connection then,
    never end the body cleanly. Close it in any case.
    """

    record: Record
    start: int
    end: int

    @property
    def least_bytes(self) -> int:
        """What it holds in memory in any case."""
        ...

    def chunks(self, credit: MemoryCredit | None = None) -> AsyncIterator[bytes | memoryview]:
        """Each chunk is valid until the next one is asked for. `credit` None: it may read ahead as it likes."""
        ...

    async def close(self) -> None: ...


class Subresource(StrEnum):
    """What of a version may be changed after it was written, by the name of its sub-resource."""

    TAGS = "tagging"
    ACL = "acl"
    RETENTION = "retention"
    LEGAL_HOLD = "legal-hold"


@dataclass(frozen=True, slots=True, kw_only=True)
class Deletion:
    """One of many; see ObjectStore.delete."""

    key: str
    version: str = ""
    conditions: Conditions = NO_CONDITIONS
    bypass_governance: bool = False


DeleteResult = Record | None | HoldfastError  # what ObjectStore.delete returns, or would raise
