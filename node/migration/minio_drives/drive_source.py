"""A bucket on MinIO's drives as the source of a migration. It describes versions as a running MinIO would."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace
from functools import partial
from urllib.parse import parse_qsl

from node.base.errors import CodedError
from node.base.limits import KIB
from node.base.model.checksums import ALGORITHMS, COMPOSITE, FULL_OBJECT
from node.base.model.listings import FIRST_PAGE, ListRequest
from node.base.model.versions import NULL
from node.base.protocol import record as records
from node.base.protocol.record import CLASS_HEADER, Part, Record
from node.migration.minio_drives import deletion, stored_settings
from node.migration.minio_drives.drives import MinioDrives
from node.migration.minio_drives.installation import Installation
from node.migration.minio_drives.key_walk import LAST_CHARACTER, KeyWalker
from node.migration.minio_drives.object_data import UnreadableData, read_data
from node.migration.minio_drives.s2 import read_varint
from node.migration.minio_drives.versions import TOO_FEW_DRIVES, Original, has_history
from node.migration.source import (
    MIGRATION_RANGE_BYTES,
    Source,
    SourcePage,
    SourceReader,
    StepFactory,
    Versions,
)
from node.migration.source_metadata import record_from_headers
from node.migration.source_parts import compute_etag, part_count_from_etag
from node.migration.source_versions import SourceVersion, assign_sort_keys
from node.runtime.network.http_client import HttpResponse
from node.services.buckets.listing import common_prefix

_PAGE_S = 2.0  # a page from slow drives is shorter
_READ_WITHOUT_THREAD_BYTES = 16 * KIB
# The bits of the number in front of a stored checksum.
_CHECKSUM_BITS = {2: "SHA256", 4: "SHA1", 8: "CRC32", 16: "CRC32C", 256: "CRC64NVME"}
_OF_PARTS, _OF_WHOLE = 64, 512


@dataclass(frozen=True, slots=True, kw_only=True)
class DriveSourceVersion(SourceVersion):
    original: Original = field(compare=False, repr=False)


class UnreadableOriginal(CodedError):
    def __init__(self, problem: str) -> None:
        super().__init__(
            "InvalidObjectState",
            f"MinIO's original {problem}, and was left untouched: see docs/minio/takeover.md for "
            "a live migration from MinIO",
        )


class DriveLister:
    def __init__(
        self, drives: MinioDrives, walker: KeyWalker, bucket: str, versioned: bool
    ) -> None:
        self._drives = drives
        self._walker = walker
        self._bucket = bucket
        self._versioned = versioned
        # A range is listed to claim it, and at once again to copy it.
        self._last: tuple[ListRequest, SourcePage] | None = None
        self._live_prefixes: set[str] = set()  # those whose first key has a current object

    async def list_page(self, request: ListRequest = FIRST_PAGE) -> SourcePage:
        if self._last is None or self._last[0] != request:
            self._last = request, await self._drives.run(partial(self._read_page, request))
        return self._last[1]

    async def find_live_prefixes(self, request: ListRequest) -> set[str]:
        await self.list_page(request)
        return self._live_prefixes

    async def list_key_versions(self, key: str) -> Versions:
        return await self._drives.run(partial(self._read_key, key))

    def _read_page(self, request: ListRequest, installation: Installation) -> SourcePage:
        prefix, after, delimiter = request.prefix, request.after, request.delimiter
        keys: dict[str, Versions] = {}
        prefixes: list[str] = []
        count, clock = 0, self._drives.clock
        until = clock.monotonic() + _PAGE_S
        walk = partial(self._walker.iter_candidates, installation, self._bucket, prefix)
        is_group = bool(after) and common_prefix(after, prefix, delimiter) == after
        candidates = walk(after + LAST_CHARACTER * is_group)
        while (key := next(candidates, None)) is not None:
            if not (versions := self._read_key(key, installation)):
                continue
            if (group := common_prefix(key, prefix, delimiter)) is not None:
                prefixes.append(group)
                if not versions[0].is_marker:
                    self._live_prefixes.add(group)
                candidates = walk(group + LAST_CHARACTER)
            else:
                keys[key] = versions
            count += 1 if group else len(versions)
            if count >= request.limit or clock.monotonic() > until:
                return SourcePage(keys, tuple(prefixes), group or key)
        return SourcePage(keys, tuple(prefixes), None)

    def _read_key(self, key: str, installation: Installation) -> Versions:
        originals = installation.read_key(self._bucket, key)
        if not self._versioned and has_history(originals):  # a copy would lose its delete markers
            newest = replace(originals[0].metadata, version_id=NULL)
            originals = (Original(newest, problem="has versions in a bucket without versioning"),)
        return assign_sort_keys(
            self._describe(key, original, is_latest=not number)
            for number, original in enumerate(originals)
        )

    def _describe(self, key: str, original: Original, *, is_latest: bool) -> DriveSourceVersion:
        metadata, headers = original.metadata, dict(original.metadata.headers)
        return DriveSourceVersion(
            key=key,
            version=""
            if metadata.version_id == NULL and not self._versioned
            else metadata.version_id,
            etag=headers.get("etag", ""),
            size=metadata.size,
            mtime_ns=metadata.mtime_ns // 10**6 * 10**6,  # as in MinIO's listings
            is_marker=metadata.is_marker and not original.problem,
            is_latest=is_latest,
            storage_class=headers.get(CLASS_HEADER, ""),
            original=original,
        )


class DriveSource(Source):
    def __init__(
        self,
        name: str,
        drives: MinioDrives,
        walker: KeyWalker,
        bucket: str,
        versioned: bool,
        step: StepFactory,
    ) -> None:
        self.name = name
        self.versioned = versioned
        self.lister = DriveLister(drives, walker, bucket, versioned)
        self._drives = drives
        self._bucket = bucket
        self._step = step
        self._settings: stored_settings.StoredBucket | None = None

    # ---- objects ----
    async def open(self, version: SourceVersion) -> SourceReader:
        original = _get_original(version)
        if original.problem:
            raise UnreadableOriginal(original.problem)
        head = b""
        if version.size <= _READ_WITHOUT_THREAD_BYTES and original.is_in_memory:
            head = self._read_whole(version)
        elif version.size <= MIGRATION_RANGE_BYTES:
            head = await self._drives.run(lambda _: self._read_whole(version))
        return SourceReader(self, version, _build_record(version), 0, version.size, head)

    async def read_range(self, version: SourceVersion, start: int, end: int) -> bytes:
        async with self._step():
            return await self._drives.run(lambda _: _read(_get_original(version), start, end))

    def _read_whole(self, version: SourceVersion) -> bytes:
        original = _get_original(version)
        data, digests = _read(original, 0, version.size), []
        rest = memoryview(data)
        for part in original.metadata.parts:
            digests.append(hashlib.md5(rest[: part.size], usedforsecurity=False).digest())
            rest = rest[part.size :]
        if compute_etag(digests, is_multipart="-" in version.etag) != version.etag:
            self.check_other_etag_allowed(version)
        return data

    def check_other_etag_allowed(self, version: SourceVersion) -> None:
        """The hashes of the blocks do not show that they are in the right order, and the parity does not always."""
        parts = _get_original(version).metadata.parts
        is_computable = (part_count_from_etag(version.etag) or 1) == len(parts)
        if is_computable and not self._drives.has_random_etags:
            raise UnreadableOriginal(
                "does not match its ETag (unless MinIO ran with --no-compat, which Holdfast then needs too)"
            )

    async def fetch_metadata(self, version: SourceVersion) -> Record:
        """A version on too few drives is described, because an interrupted deletion leaves such versions."""
        problem = _get_original(version).problem
        if problem and not (problem == TOO_FEW_DRIVES and version.etag):
            raise UnreadableOriginal(problem)
        return records.replace(_build_record(version), parts=await self.fetch_parts(version))

    async def fetch_parts(self, version: SourceVersion) -> tuple[Part, ...]:
        parts = _get_original(version).metadata.parts if part_count_from_etag(version.etag) else ()
        return tuple(Part(part.number, part.size, b"", 1) for part in parts)

    async def has_version(self, key: str, version: str) -> bool:
        versions = await self.lister.list_key_versions(key)
        for one in versions:
            if problem := _get_original(one).problem:
                raise UnreadableOriginal(problem)
        if version:
            return any(one.version == version for one in versions)
        return bool(versions) and not versions[0].is_marker

    # ---- settings ----
    async def read_settings(self) -> stored_settings.StoredBucket:
        if self._settings is None:
            read = partial(stored_settings.read_bucket, bucket=self._bucket)
            self._settings = await self._drives.run(read)
        return self._settings

    async def fetch_setting(self, subresource: str) -> HttpResponse:
        document = (await self.read_settings()).documents.get(subresource, b"")
        return HttpResponse(200 if document else 404, {}, document)

    async def fetch_quota(self) -> HttpResponse:
        return await self.fetch_setting(stored_settings.QUOTA)

    async def is_minio(self) -> bool:
        return True

    # ---- deleting ----
    async def delete_originals(self, versions: Versions, copied: Collection[SourceVersion]) -> None:
        """Deletes the data of those of a key's `versions` that are `copied`, and with the last of them the key."""
        key, state = versions[0].key, await self._drives.load_state()
        # Versions share their data after a copy that changes only metadata.
        unused = _list_data_folders(copied)
        unused -= _list_data_folders(one for one in versions if one not in copied)

        def delete(installation: Installation) -> None:
            self._drives.check_unchanged(installation, state)
            try:
                if len(copied) == len(versions):
                    deletion.delete_key(installation, self._bucket, key)
                else:
                    deletion.delete_shards(installation, self._bucket, key, unused)
            except OSError as error:
                raise CodedError(
                    "AccessDenied", f"its original cannot be deleted: {error}"
                ) from None

        await self._drives.run(delete)


def is_foreign(version: SourceVersion) -> bool:
    """Returns whether the original is of a kind that only MinIO can read. Such a key is never deleted."""
    return _get_original(version).problem not in ("", TOO_FEW_DRIVES)


def _get_original(version: SourceVersion) -> Original:
    assert isinstance(version, DriveSourceVersion)
    return version.original


def _list_data_folders(versions: Iterable[SourceVersion]) -> set[str]:
    return {_get_original(one).metadata.data_folder for one in versions}


def _read(original: Original, start: int, end: int) -> bytes:
    try:
        return read_data(original, start, end)
    except UnreadableData as error:
        raise UnreadableOriginal(str(error)) from None


def _build_record(version: SourceVersion) -> Record:
    metadata = _get_original(version).metadata
    headers = dict(metadata.headers) | _parse_checksum(metadata.checksum)
    tags = dict(parse_qsl(headers.get("x-amz-tagging", ""), keep_blank_values=True))
    return record_from_headers(version, headers, tags)


def _parse_checksum(stored: bytes) -> dict[str, str]:
    """Returns the headers of the checksum that the uploader sent, if any."""
    bits, at = read_varint(stored or b"\0", 0)
    for bit, name in _CHECKSUM_BITS.items():
        if bits & bit:
            digest = stored[at : at + ALGORITHMS[name].digest_bytes]
            is_composite = bits & _OF_PARTS and not bits & _OF_WHOLE and name != "CRC64NVME"
            return {
                f"x-amz-checksum-{name.lower()}": base64.b64encode(digest).decode(),
                "x-amz-checksum-type": COMPOSITE if is_composite else FULL_OBJECT,
            }
    return {}
