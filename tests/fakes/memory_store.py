"""An object store in memory: a fake of node.model.objects.ObjectStore for tests of the faces.

tests/contract/test_s3_botocore.py says through a real client what a store has to do; it runs over this one.
"""

from __future__ import annotations

import base64
import bisect
import hashlib
import itertools
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

import msgspec
import xxhash
from awscrt import checksums as crt

from node import errors, limits
from node.buckets.access_log import TARGET
from node.buckets.encryption import Encrypter, check_customer_key
from node.model.buckets import NO_SETTINGS, BucketInfo, BucketUsage
from node.model.checksums import DEFAULT, check_algorithm, check_completion, unknown_checksum
from node.model.encryption import Encryption
from node.model.listings import (
    CompletedPart,
    ListedObject,
    ListedVersion,
    Listing,
    PartInfo,
    PartListing,
    UploadInfo,
    UploadListing,
    VersionListing,
)
from node.model.notifications import NOTIFICATION, Event, RequestOrigin, events_of
from node.model.objects import (
    NO_CONDITIONS,
    Body,
    BodyResult,
    ByteRange,
    Conditions,
    DeleteResult,
    Deletion,
    MemoryCredit,
    NewObject,
    Subresource,
)
from node.model.protection import Protection, initial_protection, with_default
from node.model.replication import ResyncScan, as_replica, mark_pending, replica_of
from node.objects.multipart import check_size
from node.protocol import epoch as ep
from node.protocol.record import Kind, Part, Record
from node.s3.messages.codec import http_date
from tests.fakes.virtual_time import SeededRng

CHUNK_BYTES = 64 * limits.KIB


@dataclass
class _Object:
    record: Record
    data: bytes
    protection: Protection | None = None  # said later than when it was written


@dataclass
class _Part:
    info: PartInfo
    data: bytes


@dataclass
class _Upload:
    info: UploadInfo
    new: NewObject
    parts: dict[int, _Part] = field(default_factory=dict)


@dataclass
class _Bucket:
    """`versions`: of each key the newest first; delete markers among them."""

    info: BucketInfo
    versions: dict[str, list[_Object]] = field(default_factory=dict)
    uploads: dict[str, _Upload] = field(default_factory=dict)

    @property
    def objects(self) -> dict[str, _Object]:
        """The current versions that are no delete markers."""
        return {k: v[0] for k, v in self.versions.items() if v[0].record.kind == Kind.OBJECT}

    def latest(self, key: str) -> _Object | None:
        there = self.versions.get(key)
        return there[0] if there and there[0].record.kind == Kind.OBJECT else None

    def store(self, key: str, new: _Object) -> Record:
        """In a bucket whose versioning is on, or was, older versions stay."""
        new.record = with_default(new.record, self.info.settings)
        state = self.info.settings.get("versioning")
        kept = self.versions.get(key, []) if state else []
        if state == "Enabled":
            serial = (1 << 64) - 1 - int.from_bytes(new.record.epoch, "big")
            new.record = msgspec.structs.replace(new.record, version_id=f"{serial:048x}")
            replica = replica_of(new.record)
            if replica is None:
                new.record = mark_pending(new.record, self.info.settings, key)
            else:
                new.record = as_replica(new.record, replica)
        else:
            kept = [one for one in kept if one.record.version_id]
        self.versions[key] = [new, *kept]
        return new.record


class MemoryReading:
    """`break_after` bytes the stream fails, as a cluster that loses its drives would."""

    def __init__(self, record: Record, data: bytes, start: int, end: int, break_after: int | None):
        self.record = record
        self.start = start
        self.end = end
        self.closed = False
        self._data = data
        self._break_after = break_after

    @property
    def least_bytes(self) -> int:
        return CHUNK_BYTES

    async def chunks(self, room: MemoryCredit | None = None) -> AsyncIterator[bytes | memoryview]:
        buffer = bytearray(CHUNK_BYTES)
        view = memoryview(buffer)
        sent = 0
        for place in range(self.start, self.end, CHUNK_BYTES):
            if self._break_after is not None and sent >= self._break_after:
                raise errors.QuorumLost("the drives went away")
            part = self._data[place : min(place + CHUNK_BYTES, self.end)]
            view[: len(part)] = part
            yield view[: len(part)]
            view[: len(part)] = bytes(len(part))  # a chunk is valid until the next one is asked for
            sent += len(part)

    async def close(self) -> None:
        self.closed = True


class PlainRing:
    """node.buckets.encryption.KeyRing with one key, and a name that nobody knows: missing."""

    async def wrap(self, key_id: str, key: bytes, context: str) -> tuple[str, bytes]:
        if key_id == "missing":
            raise errors.CodedError("KMS.NotFoundException", "Key 'missing' does not exist")
        return key_id or "holdfast", key[::-1] + context.encode()

    async def unwrap(self, key_id: str, wrapped: bytes, context: str) -> bytes:
        assert wrapped[32:] == context.encode()
        return wrapped[:32][::-1]

    async def renew(self, key_id: str, wrapped: bytes, context: str) -> bytes:
        return wrapped

    async def verify(self, key_id: str, wrapped: bytes) -> None:
        """Its one key is never withdrawn."""


class MemoryStore:
    def __init__(self, now: Callable[[], float] = lambda: 1_700_000_000.25) -> None:
        self._now = now
        self.events: list[Event] = []
        self.resyncs: list[str] = []
        self._buckets: dict[str, _Bucket] = {}
        self.access_lines: list[str] = []
        self._serial = itertools.count(1)
        self.failure: BaseException | None = None  # raised by the next calls until it is cleared
        self.break_after: int | None = None
        self.readings: list[MemoryReading] = []
        self.bodies_read = 0
        self._encrypter = Encrypter(
            PlainRing(), SeededRng(7)
        )  # keys are checked, data is not sealed

    # ---- inside ---------------------------------------------------------------------------------
    def held(self, name: str) -> _Bucket:
        if self.failure is not None:
            raise self.failure
        try:
            return self._buckets[name]
        except KeyError:
            raise errors.NoSuchBucket(BucketName=name) from None

    def _object(self, bucket: str, key: str, version: str = "") -> _Object:
        there = self.held(bucket).versions.get(key, [])
        if version:
            found = next((v for v in there if _id(v.record) == version), None)
            if found is None:
                raise errors.NoSuchVersion(Key=key, VersionId=version)
            if found.record.kind == Kind.MARKER:
                raise errors.IsDeleteMarker(version)
            return found
        if not there:
            raise errors.NoSuchKey(Key=key)
        if there[0].record.kind == Kind.MARKER:
            raise errors.Deleted(key, _id(there[0].record))
        return there[0]

    def _upload(self, bucket: str, key: str, upload_id: str) -> _Upload:
        found = self.held(bucket).uploads.get(upload_id)
        if found is None or found.info.key != key:
            raise errors.NoSuchUpload(UploadId=upload_id)
        return found

    def _stamp_ns(self) -> int:
        return round(self._now() * 1e9)

    async def _read(self, body: Body) -> tuple[bytes, BodyResult]:
        self.bodies_read += 1
        data = bytearray(body.size)
        view = memoryview(data)
        place = 0
        while place < body.size:
            piece = view[place : place + CHUNK_BYTES]
            count = await body.readinto(piece)
            body.digest(piece[:count])
            place += count
            if count < len(piece):
                break
        return bytes(data[:place]), await body.finish()

    def _record(
        self,
        size: int,
        etag: str,
        new: NewObject,
        *,
        system: dict[str, str] | None = None,
        **more: object,
    ) -> Record:
        return Record(
            epoch=next(self._serial).to_bytes(ep.EPOCH_BYTES, "big"),
            base=bytes(ep.EPOCH_BYTES),
            kind=Kind.OBJECT,
            mtime_ns=self._stamp_ns(),
            size=size,
            etag=etag,
            headers=dict(new.headers),
            metadata=dict(new.metadata),
            tags=dict(new.tags),
            owner=new.owner,
            system={**new.system, **(system or {})},
            **more,  # type: ignore[arg-type]
        )

    async def check_master_key(self, info: BucketInfo, key_id: str) -> None:
        await self._system(info, Encryption(method="aws:kms", key_id=key_id))

    async def _system(self, info: BucketInfo, wanted: Encryption | None) -> dict[str, str]:
        key = await self._encrypter.new_key(info, wanted)
        return {} if key is None else key.system

    # ---- buckets --------------------------------------------------------------------------------
    async def list_buckets(self, *, deadline: float) -> tuple[BucketInfo, ...]:
        if self.failure is not None:
            raise self.failure
        return tuple(self._buckets[name].info for name in sorted(self._buckets))

    async def usage(self, buckets: Sequence[str], *, deadline: float) -> dict[str, BucketUsage]:
        return {name: self._usage(name) for name in buckets}

    def _usage(self, bucket: str) -> BucketUsage:
        versions = self._buckets[bucket].versions.values()
        objects = [each[0].record.size for each in versions if _is_object(each[0])]
        older = [one.record.size for each in versions for one in each[1:] if _is_object(one)]
        return BucketUsage(
            objects=len(objects),
            size_bytes=sum(objects),
            older_versions=len(older),
            older_bytes=sum(older),
        )

    def log_access(self, bucket: str, line: Callable[[BucketInfo], str]) -> None:
        there = self._buckets.get(bucket)
        if there is not None and there.info.settings.get(TARGET):
            self.access_lines.append(line(there.info))

    async def create_bucket(
        self,
        bucket: str,
        owner: str,
        *,
        settings: Mapping[str, str] = NO_SETTINGS,
        deadline: float,
    ) -> BucketInfo:
        if self.failure is not None:
            raise self.failure
        if bucket in self._buckets:
            raise errors.BucketAlreadyExists(BucketName=bucket)
        info = BucketInfo(
            name=bucket, created_s=self._now(), generation=1, owner=owner, settings=dict(settings)
        )
        self._buckets[bucket] = _Bucket(info)
        return info

    async def head_bucket(self, bucket: str, *, deadline: float) -> BucketInfo:
        return self.held(bucket).info

    async def announce(
        self,
        bucket: str,
        key: str,
        event: str,
        record: Record,
        origin: RequestOrigin,
        *,
        known: BucketInfo | None = None,
    ) -> None:
        info = self.held(bucket).info
        if NOTIFICATION in info.settings:
            self.events += events_of(info, key, event, record, origin, self._stamp_ns() / 1e9)

    async def announce_all(
        self, bucket: str, written: Mapping[int, tuple[str, str, Record]], origin: RequestOrigin
    ) -> dict[int, errors.HoldfastError]:
        for key, event, record in written.values():
            await self.announce(bucket, key, event, record, origin)
        return {}

    async def resync(self, bucket: str, *, deadline: float) -> ResyncScan:
        self.held(bucket)
        self.resyncs.append(bucket)
        return ResyncScan(begun_s=self._now(), everything=True)

    async def known_bucket(self, bucket: str, *, deadline: float) -> BucketInfo:
        return self.held(bucket).info

    async def configure_bucket(
        self,
        bucket: str,
        change: Callable[[dict[str, str]], None],
        *,
        at_once: bool = False,
        deadline: float,
    ) -> BucketInfo:
        found = self.held(bucket)
        settings = dict(found.info.settings)
        change(settings)
        generation = found.info.generation + 1
        found.info = replace(found.info, settings=settings, generation=generation)
        return found.info

    async def delete_bucket(self, bucket: str, *, deadline: float) -> None:
        if self.held(bucket).versions:
            raise errors.BucketNotEmpty(BucketName=bucket)
        del self._buckets[bucket]

    # ---- objects --------------------------------------------------------------------------------
    async def put(
        self,
        bucket: str,
        key: str,
        body: Body,
        new: NewObject,
        *,
        known: BucketInfo | None = None,
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Record:
        found = self.held(bucket)
        body.want(body.checksum or DEFAULT)
        data, result = await self._read(body)
        _check_write(found.latest(key), conditions)
        system = await self._system(found.info, new.encryption)
        record = self._record(
            len(data), result.md5_hex, new, checksums=result.checksums, system=system
        )
        return found.store(key, _Object(record, data))

    async def head(
        self,
        bucket: str,
        key: str,
        *,
        version: str = "",
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Record:
        found = self._object(bucket, key, version)
        _check_read(found.record, conditions)
        return found.record

    async def restore(
        self, bucket: str, key: str, version: str, until_s: float, *, deadline: float
    ) -> bool:
        """As if every object lay at another endpoint, with a copy here."""
        self._object(bucket, key, version)
        return True

    async def get(
        self,
        bucket: str,
        key: str,
        *,
        byte_range: ByteRange | None = None,
        part_number: int | None = None,
        version: str = "",
        customer_key: bytes = b"",
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> MemoryReading:
        found = self._object(bucket, key, version)
        check_customer_key(found.record, customer_key)
        record = found.record
        _check_read(record, conditions)
        start, end = 0, record.size
        if byte_range is not None:
            start, end = _resolve(byte_range, record.size)
        elif part_number is not None:
            start, end = _part_range(record, part_number)
        reading = MemoryReading(record, found.data, start, end, self.break_after)
        self.readings.append(reading)
        return reading

    async def delete(
        self,
        bucket: str,
        key: str,
        *,
        version: str = "",
        conditions: Conditions = NO_CONDITIONS,
        bypass_governance: bool = False,
        system: Mapping[str, str] = NO_SETTINGS,
        deadline: float,
    ) -> Record | None:
        found = self.held(bucket)
        if version:
            there = found.versions.get(key, [])
            gone = next((v for v in there if _id(v.record) == version), None)
            if gone is None:
                return None
            if gone.record.kind != Kind.MARKER:
                protection = gone.protection or initial_protection(gone.record)
                protection.check_delete(self._stamp_ns(), bypass=bypass_governance)
            there.remove(gone)
            if not there:
                del found.versions[key]
            return gone.record
        if conditions:
            _check_write(found.latest(key), conditions)
        if "versioning" not in found.info.settings:
            if found.versions.pop(key, None) is None:
                return None
            return msgspec.structs.replace(self._record(0, "", NewObject()), kind=Kind.TOMBSTONE)
        about = NewObject(system=dict(system))
        record = msgspec.structs.replace(self._record(0, "", about), kind=Kind.MARKER)
        return found.store(key, _Object(record, b""))

    async def delete_all(
        self, bucket: str, deletions: Sequence[Deletion], *, deadline: float
    ) -> list[DeleteResult]:
        outcomes: list[DeleteResult] = []
        for one in deletions:
            try:
                gone = await self.delete(
                    bucket,
                    one.key,
                    version=one.version,
                    conditions=one.conditions,
                    bypass_governance=one.bypass_governance,
                    deadline=deadline,
                )
            except errors.HoldfastError as error:
                outcomes.append(error)
            else:
                outcomes.append(gone)
        return outcomes

    async def copy(
        self,
        source_bucket: str,
        source_key: str,
        bucket: str,
        key: str,
        describe: Callable[[Record], Awaitable[NewObject]] | None = None,
        *,
        encryption: Encryption | None = None,
        source_version: str = "",
        source_customer_key: bytes = b"",
        source_conditions: Conditions = NO_CONDITIONS,
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Record:
        source = self._object(source_bucket, source_key, source_version)
        check_customer_key(source.record, source_customer_key)
        _check_source(source.record, source_conditions)
        target = self.held(bucket)
        _check_write(target.latest(key), conditions)
        old = source.record
        if describe is None:
            new = NewObject(headers=old.headers, metadata=old.metadata, tags=old.tags)
        else:
            new = await describe(old)
        etag = hashlib.md5(source.data).hexdigest()
        asked = (new.checksum_algorithm,) if new.checksum_algorithm else old.checksums
        checksums = {name: checksum(name, source.data) for name in asked or (DEFAULT,)}
        system = await self._system(target.info, encryption)
        record = self._record(len(source.data), etag, new, checksums=checksums, system=system)
        return target.store(key, _Object(record, source.data))

    async def revise(
        self,
        bucket: str,
        key: str,
        change: Callable[[Record], Record],
        *,
        version: str = "",
        deadline: float,
    ) -> Record:
        found = self._object(bucket, key, version)
        found.record = change(found.record)
        return found.record

    async def protection(
        self, bucket: str, key: str, record: Record, *, deadline: float
    ) -> Protection:
        found = self._object(bucket, key, _id(record))
        return found.protection or initial_protection(found.record)

    async def protect(
        self,
        bucket: str,
        key: str,
        change: Callable[[Protection], Protection],
        *,
        aspect: Subresource,
        version: str = "",
        deadline: float,
    ) -> Protection:
        found = self._object(bucket, key, version)
        found.protection = change(found.protection or initial_protection(found.record))
        return found.protection

    async def list_objects(
        self,
        bucket: str,
        *,
        prefix: str = "",
        delimiter: str = "",
        after: str = "",
        limit: int = 1000,
        deadline: float,
    ) -> Listing:
        objects = self.held(bucket).objects
        if limit <= 0:
            return Listing(objects=(), common_prefixes=(), next_after=None)
        keys = sorted((key for key in objects if key.startswith(prefix)), key=str.encode)
        found: list[ListedObject] = []
        prefixes: list[str] = []
        last = ""
        for key in keys[bisect.bisect_right([k.encode() for k in keys], after.encode()) :]:
            common = _common_prefix(key, prefix, delimiter)
            if common and (common == after or (prefixes and prefixes[-1] == common)):
                continue
            if len(found) + len(prefixes) == limit:
                return Listing(
                    objects=tuple(found), common_prefixes=tuple(prefixes), next_after=last
                )
            if common:
                prefixes.append(common)
                last = common
                continue
            record = objects[key].record
            found.append(
                ListedObject(
                    key=key,
                    size=record.size,
                    etag=record.etag,
                    mtime_ns=record.mtime_ns,
                    owner=record.owner,
                    checksums=record.checksums,
                )
            )
            last = key
        return Listing(objects=tuple(found), common_prefixes=tuple(prefixes), next_after=None)

    async def list_versions(
        self,
        bucket: str,
        *,
        prefix: str = "",
        delimiter: str = "",
        after: str = "",
        after_version: str = "",
        limit: int = 1000,
        deadline: float,
    ) -> VersionListing:
        there = self.held(bucket).versions
        found: list[ListedVersion] = []
        prefixes: list[str] = []
        last = ("", "")
        behind = not after_version
        for key in sorted((k for k in there if k.startswith(prefix)), key=str.encode):
            common = _common_prefix(key, prefix, delimiter)
            if common and (common == after or common in prefixes[-1:]):
                continue
            if key.encode() < after.encode() or (key == after and not after_version):
                continue
            for version in [None] if common else there[key]:
                if version is not None and key == after and not behind:
                    behind = _id(version.record) == after_version
                    continue
                if len(found) + len(prefixes) == limit:
                    return VersionListing(tuple(found), tuple(prefixes), *last)
                if version is None:
                    prefixes.append(common)
                    last = (common, "")
                    continue
                record = version.record
                last = (key, _id(record))
                found.append(
                    ListedVersion(
                        key=key,
                        version_id=_id(record),
                        is_latest=version is there[key][0],
                        record=record,
                    )
                )
        return VersionListing(tuple(found), tuple(prefixes))

    # ---- multipart ------------------------------------------------------------------------------
    async def create_upload(
        self, bucket: str, key: str, new: NewObject, *, deadline: float
    ) -> UploadInfo:
        found = self.held(bucket)
        encryption = await self._system(found.info, new.encryption)
        info = UploadInfo(
            key=key,
            upload_id=f"upload-{next(self._serial):06d}",
            initiated_s=self._now(),
            owner=new.owner,
            checksum_algorithm=new.checksum_algorithm,
            checksum_type=new.checksum_type,
            encryption=encryption,
        )
        found.uploads[info.upload_id] = _Upload(info, new)
        return info

    async def upload_part(
        self,
        bucket: str,
        key: str,
        upload_id: str,
        number: int,
        body: Body,
        *,
        customer_key: bytes = b"",
        deadline: float,
    ) -> PartInfo:
        upload = self._upload(bucket, key, upload_id)
        check_algorithm(upload.info.checksum_algorithm, body.checksum)
        data, result = await self._read(body)
        return self._keep_part(upload, number, data, result.checksums)

    def _keep_part(
        self, upload: _Upload, number: int, data: bytes, checksums: dict[str, str]
    ) -> PartInfo:
        algorithm = upload.info.checksum_algorithm or DEFAULT
        if algorithm not in checksums:
            checksums = {**checksums, algorithm: checksum(algorithm, data)}
        info = PartInfo(
            number=number,
            size=len(data),
            etag=hashlib.md5(data).hexdigest(),
            mtime_ns=self._stamp_ns(),
            checksums=checksums,
        )
        upload.parts[number] = _Part(info, data)
        return info

    async def copy_part(
        self,
        source_bucket: str,
        source_key: str,
        byte_range: ByteRange | None,
        bucket: str,
        key: str,
        upload_id: str,
        number: int,
        *,
        customer_key: bytes = b"",
        source_version: str = "",
        source_customer_key: bytes = b"",
        source_conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> PartInfo:
        upload = self._upload(bucket, key, upload_id)
        source = self._object(source_bucket, source_key, source_version)
        _check_source(source.record, source_conditions)
        start, end = 0, len(source.data)
        if byte_range is not None:
            if byte_range.last is None or byte_range.last >= len(source.data):
                raise errors.CodedError("InvalidArgument", "Range specified is not valid")
            start, end = _resolve(byte_range, len(source.data))
        return self._keep_part(upload, number, source.data[start:end], {})

    async def complete_upload(
        self,
        bucket: str,
        key: str,
        upload_id: str,
        parts: tuple[CompletedPart, ...],
        *,
        checksums: dict[str, str],
        kind: str = "",
        size: int | None = None,
        customer_key: bytes = b"",
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Record:
        upload = self._upload(bucket, key, upload_id)
        asked, made_for = upload.info.checksum_algorithm, upload.info.checksum_type
        check_completion(asked, made_for, kind, ((p.number, p.checksums) for p in parts))
        chosen: list[_Part] = []
        for wanted in parts:
            part = upload.parts.get(wanted.number)
            if part is None or part.info.etag != wanted.etag:
                raise errors.InvalidPart(PartNumber=str(wanted.number))
            for name, value in wanted.checksums.items():
                if name not in part.info.checksums:
                    raise unknown_checksum(name, wanted.number)
                if part.info.checksums[name] != value:
                    raise errors.InvalidPart(PartNumber=str(wanted.number))
            if wanted is not parts[-1] and part.info.size < limits.MIN_PART_BYTES:
                raise errors.EntityTooSmall(PartNumber=str(wanted.number))
            chosen.append(part)
        target = self.held(bucket)
        _check_write(target.latest(key), conditions)
        data = b"".join(part.data for part in chosen)
        check_size(len(data), size)
        computed = _upload_checksums(upload, chosen, data)
        for name, value in checksums.items():
            if computed.get(name, value) != value:
                raise errors.CodedError("BadDigest", f"The {name} you specified did not match")
        digests = b"".join(bytes.fromhex(part.info.etag) for part in chosen)
        etag = f"{hashlib.md5(digests).hexdigest()}-{len(chosen)}"
        record = self._record(
            len(data),
            etag,
            upload.new,
            checksums=computed,
            system=dict(upload.info.encryption),
            parts=tuple(
                Part(
                    number=part.info.number,
                    size=part.info.size,
                    data_id=bytes(16),
                    stripe_bytes=limits.STRIPE_DATA_BYTES,
                    etag=part.info.etag,
                    checksums=part.info.checksums,
                )
                for part in chosen
            ),
        )
        record = target.store(key, _Object(record, data))
        del target.uploads[upload_id]
        return record

    async def abort_upload(self, bucket: str, key: str, upload_id: str, *, deadline: float) -> None:
        self._upload(bucket, key, upload_id)
        del self.held(bucket).uploads[upload_id]

    async def list_parts(
        self,
        bucket: str,
        key: str,
        upload_id: str,
        *,
        after: int = 0,
        limit: int = 1000,
        deadline: float,
    ) -> PartListing:
        upload = self._upload(bucket, key, upload_id)
        left = [upload.parts[n].info for n in sorted(upload.parts) if n > after]
        page = left[:limit]
        more = len(left) > limit
        return PartListing(
            upload=upload.info,
            parts=tuple(page),
            next_number=page[-1].number if more else None,
        )

    async def list_uploads(
        self,
        bucket: str,
        *,
        prefix: str = "",
        delimiter: str = "",
        after_key: str = "",
        after_upload_id: str = "",
        limit: int = 1000,
        deadline: float,
    ) -> UploadListing:
        uploads = sorted(
            (upload.info for upload in self.held(bucket).uploads.values()),
            key=lambda info: (info.key.encode(), info.upload_id),
        )
        found: list[UploadInfo] = []
        prefixes: list[str] = []
        last: tuple[str, str] = ("", "")
        for info in uploads:
            if not info.key.startswith(prefix) or not _is_behind(info, after_key, after_upload_id):
                continue
            common = _common_prefix(info.key, prefix, delimiter)
            if common and (common == after_key or (prefixes and prefixes[-1] == common)):
                continue
            if len(found) + len(prefixes) == limit:
                return UploadListing(
                    uploads=tuple(found),
                    common_prefixes=tuple(prefixes),
                    next_key=last[0],
                    next_upload_id=last[1],
                )
            if common:
                prefixes.append(common)
                last = (common, "")
            else:
                found.append(info)
                last = (info.key, info.upload_id)
        return UploadListing(
            uploads=tuple(found),
            common_prefixes=tuple(prefixes),
            next_key=None,
            next_upload_id=None,
        )


def _is_behind(info: UploadInfo, after_key: str, after_upload_id: str) -> bool:
    if not after_key:
        return True
    if info.key == after_key:
        return bool(after_upload_id) and info.upload_id > after_upload_id
    return info.key.encode() > after_key.encode()


def _common_prefix(key: str, prefix: str, delimiter: str) -> str:
    if not delimiter:
        return ""
    place = key.find(delimiter, len(prefix))
    return key[: place + len(delimiter)] if place >= 0 else ""


def _resolve(wanted: ByteRange, size: int) -> tuple[int, int]:
    if wanted.first is None:
        start, end = max(0, size - (wanted.last or 0)), size
    else:
        start = wanted.first
        end = size if wanted.last is None else min(size, wanted.last + 1)
    if start >= end and not (wanted.first is None and wanted.last):
        raise errors.InvalidRange(ActualObjectSize=str(size))
    return start, end


def _part_range(record: Record, number: int) -> tuple[int, int]:
    if "-" not in record.etag and number == 1:
        return 0, record.size
    start = 0
    for part in record.parts:
        if part.number == number:
            return start, start + part.size
        start += part.size
    raise errors.InvalidPartNumber(ActualPartCount=str(len(record.parts)))


def _matches(etag: str, wanted: tuple[str, ...]) -> bool:
    return "*" in wanted or etag in wanted


def _read_failure(record: Record, conditions: Conditions) -> str:
    """ "" | "failed" | "unmodified", by the precedence of RFC 9110."""
    second = record.mtime_ns // 1_000_000_000
    if conditions.if_match:
        if not _matches(record.etag, conditions.if_match):
            return "failed"
    elif conditions.if_unmodified_since_s is not None and second > conditions.if_unmodified_since_s:
        return "failed"
    if conditions.if_none_match:
        if _matches(record.etag, conditions.if_none_match):
            return "unmodified"
    elif conditions.if_modified_since_s is not None and second <= conditions.if_modified_since_s:
        return "unmodified"
    return ""


def _check_read(record: Record, conditions: Conditions) -> None:
    failure = _read_failure(record, conditions)
    if failure == "failed":
        raise errors.PreconditionFailed()
    if failure == "unmodified":
        raise errors.NotModified(
            **{
                "ETag": f'"{record.etag}"',
                "Last-Modified": http_date(record.mtime_ns // 1_000_000_000),
            }
        )


def _check_source(record: Record, conditions: Conditions) -> None:
    if _read_failure(record, conditions):
        raise errors.PreconditionFailed()


def _check_write(existing: _Object | None, conditions: Conditions) -> None:
    if conditions.if_match:
        if existing is None:
            raise errors.NoSuchKey()
        if not _matches(existing.record.etag, conditions.if_match):
            raise errors.PreconditionFailed()
    if (
        conditions.if_none_match
        and existing is not None
        and _matches(existing.record.etag, conditions.if_none_match)
    ):
        raise errors.PreconditionFailed()


def raw_checksum(algorithm: str, data: bytes) -> bytes:
    match algorithm:
        case "CRC32":
            return zlib.crc32(data).to_bytes(4, "big")
        case "CRC32C":
            return int(crt.crc32c(data)).to_bytes(4, "big")
        case "CRC64NVME":
            return int(crt.crc64nvme(data)).to_bytes(8, "big")
        case "XXHASH3" | "XXHASH64" | "XXHASH128":
            return {
                "XXHASH3": xxhash.xxh3_64_digest,
                "XXHASH64": xxhash.xxh64_digest,
                "XXHASH128": xxhash.xxh3_128_digest,
            }[algorithm](data)
        case _:
            return hashlib.new(algorithm, data).digest()


def checksum(algorithm: str, data: bytes) -> str:
    return base64.b64encode(raw_checksum(algorithm, data)).decode()


def _upload_checksums(upload: _Upload, parts: list[_Part], data: bytes) -> dict[str, str]:
    algorithm = upload.info.checksum_algorithm or DEFAULT
    if upload.new.checksums:
        return upload.new.checksums
    if algorithm == DEFAULT or upload.info.checksum_type == "FULL_OBJECT":
        return {algorithm: checksum(algorithm, data)}
    joined = b"".join(raw_checksum(algorithm, part.data) for part in parts)
    return {algorithm: f"{checksum(algorithm, joined)}-{len(parts)}"}


__all__ = ["MemoryReading", "MemoryStore", "checksum", "raw_checksum"]


def _id(record: Record) -> str:
    return record.version_id or "null"


def _is_object(there: _Object) -> bool:
    return there.record.kind == Kind.OBJECT
