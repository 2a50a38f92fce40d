"""What a migration needs of its source: a bucket at a remote target, or one on the drives of a stopped MinIO."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Protocol

from node.base.errors import ClientError, PreconditionFailed
from node.base.limits import MIB
from node.base.model.listings import FIRST_PAGE, ListRequest
from node.base.model.objects import MemoryCredit
from node.base.protocol.record import Part, Record
from node.migration.source_versions import SourceVersion
from node.runtime.network.http_client import HttpResponse

MIGRATION_RANGE_BYTES = 4 * MIB  # read at once and held in memory

StepFactory = Callable[[], AbstractAsyncContextManager[None]]
# Returns a range of this cluster's copy of a version, or None if it has no copy.
ReadCopy = Callable[[int, int], Awaitable[bytes | None]]
Versions = tuple[SourceVersion, ...]


@dataclass(frozen=True, slots=True)
class SourcePage:
    """A listing page with all versions of its keys. `after` is its last key or common prefix; None at the end."""

    keys: dict[str, Versions]
    prefixes: tuple[str, ...]
    after: str | None


class SourceChanged(PreconditionFailed):
    """The listed version was deleted or replaced at the source."""


class Lister(Protocol):
    """Lists a source bucket in byte order."""

    async def list_page(self, request: ListRequest = FIRST_PAGE) -> SourcePage:
        """Returns about `request.limit` versions of the keys after `request.after`."""

    async def list_key_versions(self, key: str) -> Versions:
        """Returns all versions of one key, the newest first."""

    async def find_live_prefixes(self, request: ListRequest) -> Collection[str]:
        """Returns common prefixes of a page that have a current object. Any other may have only delete markers."""


class Source(ABC):
    """A source bucket. Methods raise TargetFailed or TargetDown if it is unreachable, and CodedError if it refuses.

    `versioned` includes suspended versioning.
    """

    name: str
    versioned: bool
    lister: Lister

    @abstractmethod
    async def open(self, version: SourceVersion) -> SourceReader:
        """Returns the version with its description. Raises SourceChanged."""

    @abstractmethod
    async def read_range(self, version: SourceVersion, start: int, end: int) -> bytes: ...

    @abstractmethod
    def check_other_etag_allowed(self, version: SourceVersion) -> None:
        """Raises CodedError if data that does not match the version's ETag must be wrong."""

    @abstractmethod
    async def fetch_metadata(self, version: SourceVersion) -> Record:
        """Returns the version's headers, metadata, tags, protection, encryption, checksum and parts."""

    @abstractmethod
    async def fetch_parts(self, version: SourceVersion) -> tuple[Part, ...]:
        """Returns the parts of a multipart object, or () for any other or if the source does not reveal them."""

    @abstractmethod
    async def has_version(self, key: str, version: str) -> bool:
        """Returns whether the source has this version or delete marker; for version "", a current object.

        A listing alone never justifies a delete. Raises CodedError if the answer is inconclusive.
        """

    @abstractmethod
    async def fetch_setting(self, subresource: str) -> HttpResponse:
        """Returns a setting of the bucket, as S3 does."""

    @abstractmethod
    async def fetch_quota(self) -> HttpResponse:
        """Returns the bucket's quota, as MinIO's admin API does."""

    @abstractmethod
    async def is_minio(self) -> bool: ...


class SourceReader:
    """Implements `ObjectReader` for a source version."""

    def __init__(
        self,
        source: Source,
        version: SourceVersion,
        record: Record,
        start: int,
        end: int,
        head: bytes = b"",
        lost: tuple[str, ...] = (),
    ) -> None:
        """`head` has the object's first bytes, if already fetched. `lost` lists attributes that cannot be copied."""
        self.lost = lost
        self.record = record
        self.start = start
        self.end = end
        self.min_memory_bytes = min(end - start, MIGRATION_RANGE_BYTES)
        self.source = source
        self.version = version
        self._head = head
        self.read_copy: ReadCopy | None = None  # continues a download whose original is deleted

    @property
    def key(self) -> str:
        return self.version.key

    def slice(self, start: int, end: int) -> SourceReader:
        reader = SourceReader(self.source, self.version, self.record, start, end, self._head)
        reader.read_copy = self.read_copy
        return reader

    def new_whole_version_reader(self) -> SourceReader:
        return SourceReader(self.source, self.version, self.record, 0, self.record.size)

    async def chunks(self, credit: MemoryCredit | None = None) -> AsyncIterator[bytes | memoryview]:
        at = self.start
        if at < len(self._head):
            upto = min(self.end, len(self._head))
            yield memoryview(self._head)[at:upto]
            at = upto
        self._head = b""
        while at < self.end:
            upto = min(at + MIGRATION_RANGE_BYTES, self.end)
            try:
                data = await self.source.read_range(self.version, at, upto)
            except ClientError:
                if self.read_copy is None or (copied := await self.read_copy(at, upto)) is None:
                    raise
                data = copied
            yield data
            at = upto

    async def close(self) -> None:
        """Does nothing: no connection is held between ranges."""
