"""Request and result types for listing objects, versions, multipart uploads and parts."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

import msgspec

from node.base.limits import MAX_LIST_KEYS
from node.base.protocol.record import Record, RecordKind


@dataclass(frozen=True, slots=True, kw_only=True)
class ListRequest:
    """Selects one page of a bucket's objects, versions or multipart uploads."""

    prefix: str = ""
    delimiter: str = ""
    after: str = ""  # a key or a common prefix
    after_id: str = ""  # a version or upload of `after`; without it, all of them are skipped
    limit: int = MAX_LIST_KEYS
    with_records: bool = False  # for objects; versions always have theirs
    may_truncate: bool = False  # for versions; the other listings can always end a page early


FIRST_PAGE = ListRequest()


class ListedObject(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One object in a listing. A page creates 1,000 of them, and a dataclass would be five times slower."""

    key: str
    size: int
    etag: str
    mtime_ns: int
    owner: str
    checksums: dict[str, str]
    storage_class: str = ""  # "" means STANDARD
    record: Record | None = None  # only if the listing was asked for records


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectListing:
    """One page of objects. The next starts after `next_after`, which is None on the last page.

    A page that ran out of time among deleted keys has fewer entries than requested, or none.
    """

    objects: tuple[ListedObject, ...]
    common_prefixes: tuple[str, ...]
    next_after: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedVersion:
    """A version or a delete marker. `version_id` is "null" if it was written without versioning."""

    key: str
    version_id: str
    is_latest: bool
    record: Record

    @property
    def is_delete_marker(self) -> bool:
        return self.record.kind == RecordKind.MARKER

    @property
    def size(self) -> int:
        return self.record.size

    @property
    def etag(self) -> str:
        return self.record.etag

    @property
    def mtime_ns(self) -> int:
        return self.record.mtime_ns

    @property
    def owner(self) -> str:
        return self.record.owner

    @property
    def tags(self) -> Mapping[str, str]:
        return self.record.tags


@dataclass(frozen=True, slots=True)
class VersionListing:
    """One page of versions. The next starts after `next_key` and `next_version`, which are "" on the last page."""

    versions: tuple[ListedVersion, ...] = ()
    common_prefixes: tuple[str, ...] = ()
    next_key: str = ""
    next_version: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class UploadInfo:
    key: str
    upload_id: str
    initiated_s: float
    owner: str
    checksum_algorithm: str = ""
    checksum_type: str = ""
    encryption: dict[str, str] = field(default_factory=dict)  # as in a record's `system`


@dataclass(frozen=True, slots=True, kw_only=True)
class PartInfo:
    number: int
    size: int
    etag: str
    mtime_ns: int
    checksums: dict[str, str] = field(default_factory=dict)
    encryption: dict[str, str] = field(default_factory=dict)  # as in a record's `system`
    source_version: str = ""  # only for UploadPartCopy


@dataclass(frozen=True, slots=True, kw_only=True)
class CompletedPart:
    number: int
    etag: str
    checksums: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class UploadListing:
    uploads: tuple[UploadInfo, ...]
    common_prefixes: tuple[str, ...]
    next_key: str | None
    next_upload_id: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class PartListing:
    upload: UploadInfo
    parts: tuple[PartInfo, ...]
    next_number: int | None
