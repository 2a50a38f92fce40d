"""Pages of listings: objects, versions, uploads and parts."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import msgspec

from node.protocol.record import Kind, Record

if TYPE_CHECKING:
    pass


class ListedObject(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A thousand of them are made for a page; a dataclass would take five times as long."""

    key: str
    size: int
    etag: str
    mtime_ns: int
    owner: str
    checksums: dict[str, str]
    storage_class: str = ""  # STANDARD


@dataclass(frozen=True, slots=True, kw_only=True)
class Listing:
    """One page. `next_after`: the key (or common prefix) to go on behind, None on the last page."""

    objects: tuple[ListedObject, ...]
    common_prefixes: tuple[str, ...]
    next_after: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedVersion:
    """One version, or a delete marker. `version_id` "null": of a time without versioning."""

    key: str
    version_id: str
    is_latest: bool
    record: Record

    @property
    def is_marker(self) -> bool:
        return self.record.kind == Kind.MARKER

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
    """One page. Go on behind `next_version` of `next_key` (or behind that common prefix); "" on the last page."""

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
    source_version: str = ""  # of a part that was just copied: what it was copied from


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
