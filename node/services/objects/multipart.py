"""Creates, completes and aborts multipart uploads. Uploads and parts are system records in the key's erasure set.

Completion commits one record that references the parts' shard files, and only then deletes the part records. A
drive unlinks a file only when none of its records references it, so neither the cleanup order nor a concurrent
abort can remove a committed object's data. Completion is idempotent, because the object stores its upload id.
It commits only while the upload is open, and an abort fences the key against a delayed commit (decision 0037).
"""

from __future__ import annotations

import asyncio
import binascii
import hashlib
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import pairwise

from node.base.errors import (
    CodedError,
    EntityTooLarge,
    EntityTooSmall,
    InvalidPart,
    InvalidPartOrder,
    NoSuchUpload,
    PlacementChanged,
    PreconditionFailed,
)
from node.base.limits import MAX_OBJECT_BYTES, MIN_PART_BYTES, PART_REPAIR_CONCURRENCY
from node.base.model.buckets import BucketInfo
from node.base.model.checksums import (
    ALGORITHMS,
    DEFAULT,
    check_algorithms_match,
    check_multipart_checksum_settings,
    client_chosen_checksum,
    combine_part_checksums,
    missing_part_checksum_error,
)
from node.base.model.conditions import ConcurrentWrite, build_unchanged_condition
from node.base.model.encryption import SEALS
from node.base.model.listings import CompletedPart, PartInfo, UploadInfo
from node.base.model.objects import Body, NewObjectMetadata
from node.base.model.versions import ORIGIN, is_object_or_delete_marker
from node.base.protocol import record as records
from node.base.protocol.record import Part, Record, RecordKind
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster, SetView
from node.cluster.quorum.coordinator import WriteCoordinator
from node.cluster.quorum.group_commit import tombstone_factory
from node.cluster.quorum.lookup import QuorumLookup
from node.cluster.quorum.placement import (
    follows_placement,
)
from node.cluster.shards.body_writer import BodyWriter
from node.cluster.shards.restaging import restage_body
from node.runtime.interfaces import Rng
from node.services.encryption import (
    DataKeyManager,
    check_customer_key,
    merge_part_encryption_metadata,
)
from node.services.objects.upload_records import (
    ID_BYTES,
    UploadRecords,
    part_record_name,
    to_upload_info,
    upload_record_name,
)
from node.services.repair.multipart_repair import PartRepairer
from node.services.repair.relocate import KeyRelocator

Write = Callable[[SetView, Callable[[bytes, bytes], Record], float], Awaitable[Record]]
_UPLOAD_ONLY = frozenset({"generation", "checksum_algorithm"})  # not kept by the object


def check_declared_size(size: int, expected: int | None) -> None:
    """Raises CodedError if the total size of the parts differs from the size that the client declared."""
    if expected is not None and size != expected:
        raise CodedError(
            "InvalidRequest",
            f"The provided 'x-amz-mp-object-size' header value {expected} does not match what was "
            f"computed: {size}",
        )


class MultipartUploader:
    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        writer: WriteCoordinator,
        body_writer: BodyWriter,
        uploads: UploadRecords,
        rng: Rng,
        part_repairer: PartRepairer,
        relocator: KeyRelocator,
        encrypter: DataKeyManager,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self._writer = writer
        self._body_writer = body_writer
        self._uploads = uploads
        self._rng = rng
        self._part_repairer = part_repairer
        self._relocator = relocator
        self._encrypter = encrypter

    # ---- the upload -----------------------------------------------------------------------------
    @follows_placement
    async def create(
        self, info: BucketInfo, key: str, new: NewObjectMetadata, *, deadline: float
    ) -> UploadInfo:
        algorithm = new.checksum_algorithm
        if algorithm and not self._cluster.supports_feature_level(ALGORITHMS[algorithm].level):
            raise CodedError(
                "NotImplemented",
                f"{algorithm} requires feature level {ALGORITHMS[algorithm].level} on every node",
            )
        view = self._cluster.set_for_key(info.name, key)
        self._body_writer.check_writable(view, view.system_geometry)
        now_ns = await self._cluster.trusted_clock.make_timestamp_ns()
        # The time prefix makes a key's uploads list in the order of their creation. The cluster's suffix lets a
        # proxy keep an upload at the server that began it during `holdfast migrate adopt`.
        unique = now_ns.to_bytes(8, "big") + self._rng.bytes(ID_BYTES - 8)
        upload_id = (unique[:-4] + self._cluster.cluster_id[:4]).hex()
        system = {
            **new.system,
            "generation": str(info.generation),
            "checksum_algorithm": algorithm,
            "checksum_type": new.checksum_type,
        }
        data_key = await self._encrypter.create_data_key(info, new.encryption)
        if data_key is not None:
            system |= data_key.system
        geometry = view.system_geometry

        def make(epoch: bytes, base: bytes) -> Record:
            return Record(
                epoch=epoch,
                base=base,
                kind=RecordKind.OBJECT,
                mtime_ns=now_ns,
                k=geometry.k,
                n=geometry.n,
                inline=True,
                headers=new.headers,
                metadata=new.metadata,
                tags=new.tags,
                owner=new.owner,
                checksums=new.checksums,
                system=system,
            )

        name = upload_record_name(info.name, key, upload_id)
        written = await self._writer.write(
            view,
            (SYSTEM_BUCKET, name),
            make,
            shards=dict.fromkeys(range(view.n), b""),
            former=view.previous_set_for_key(info.name, key),
            deadline=deadline,
        )
        assert written is not None
        return to_upload_info(key, upload_id, written)

    async def upload_part(
        self,
        bucket: str,
        key: str,
        upload_id: str,
        number: int,
        body: Body,
        customer_key: bytes = b"",
        *,
        deadline: float,
    ) -> PartInfo:
        budget_s = deadline - self._clock.monotonic()
        upload = await self._uploads.find_upload(bucket, key, upload_id, deadline)
        algorithm = upload.system.get("checksum_algorithm", "")
        check_algorithms_match(algorithm, body.checksum)
        body.enable_checksum(algorithm or DEFAULT)
        check_customer_key(upload, customer_key, writes=True)
        await self._encrypter.check_upload_master_key(upload)
        data_key = await self._encrypter.unwrap_data_key(upload, customer_key)
        encrypting = None if data_key is None else self._encrypter.encrypt_body(body, data_key)
        view = self._cluster.set_for_key(bucket, key)
        geometry = view.geometry_for(bucket)
        rotation = self._cluster.shard_rotation(view, bucket, key)
        stored = await self._body_writer.store(
            view,
            geometry,
            rotation,
            encrypting or body,
            number=number,
            may_inline=False,
            is_part=True,
            budget_s=budget_s,
        )
        now_ns = await self._cluster.trusted_clock.make_timestamp_ns()
        system = {} if encrypting is None else {SEALS: encrypting.finish_encryption()}

        def make(epoch: bytes, base: bytes) -> Record:
            return Record(
                epoch=epoch,
                base=base,
                kind=RecordKind.OBJECT,
                mtime_ns=now_ns,
                k=stored.geometry.k,
                n=stored.geometry.n,
                rotation=stored.rotation,
                size=stored.part.size,
                etag=stored.part.etag,
                inline=stored.inline,
                parts=(stored.part,),
                checksums=stored.result.checksums,
                system=system,
            )

        while True:
            try:
                written = await self._writer.write(
                    view,
                    (SYSTEM_BUCKET, part_record_name(upload_id, number)),
                    make,
                    shards=stored.shards,
                    staged=stored.staged,
                    former=view.previous_set_for_key(bucket, key),
                    deadline=self._clock.monotonic() + budget_s,
                )
                break
            except PlacementChanged as error:
                view, stored = await restage_body(
                    self._body_writer, view, (bucket, key), stored, error, budget_s
                )
        assert written is not None
        return PartInfo(
            number=number,
            size=written.size,
            etag=written.etag,
            mtime_ns=now_ns,
            checksums=client_chosen_checksum(written.checksums),
            encryption=data_key.system if data_key is not None else {},
        )

    # ---- completion -----------------------------------------------------------------------------
    @follows_placement
    async def complete(
        self,
        info: BucketInfo,
        key: str,
        upload_id: str,
        parts: tuple[CompletedPart, ...],
        checksums: dict[str, str],
        write: Write,
        *,
        kind: str = "",
        size: int | None = None,
        customer_key: bytes = b"",
        deadline: float,
    ) -> Record:
        bucket = info.name
        view = self._cluster.set_for_key(bucket, key)
        try:
            upload = await self._uploads.find_upload(bucket, key, upload_id, deadline)
        except NoSuchUpload:
            return await self._find_completed_object(view, bucket, key, upload_id, deadline)
        if customer_key:
            check_customer_key(upload, customer_key, writes=True)
        algorithm = upload.system.get("checksum_algorithm", "")
        made_for = upload.system.get("checksum_type", "")
        check_multipart_checksum_settings(
            algorithm, made_for, kind, ((p.number, p.checksums) for p in parts)
        )
        # A migration keeps the parts that the source has, and some servers accept smaller ones than S3.
        min_part_bytes = 0 if ORIGIN in upload.system else MIN_PART_BYTES
        try:
            existing = await self._uploads.read_part_records(
                upload_id, deadline, placed_by=(bucket, key)
            )
            if view.revision != self._cluster.topology.revision:  # parts may be in other sets
                raise PlacementChanged("the layout has changed; try again")
            self._validate_parts(parts, existing, min_part_bytes)
            await self._move_parts_to_current_set(
                view, bucket, key, upload_id, parts, existing, deadline
            )
            found = self._validate_parts(parts, existing, min_part_bytes)
        except InvalidPart:
            # A repeated request may find the cleanup in progress, or interrupted by a power failure.
            with suppress(NoSuchUpload):
                done = await self._find_completed_object(view, bucket, key, upload_id, deadline)
                await self._uploads.delete_upload_deferring_parts(bucket, key, upload_id, deadline)
                return done
            raise
        check_declared_size(sum(part.size for part in found), size)
        encrypted = await self._encrypter.rewrap_data_key(
            merge_part_encryption_metadata(upload, (existing[part.number] for part in parts))
        )
        combined = upload.checksums or combine_part_checksums(algorithm, made_for, found, checksums)
        kept = tuple(
            records.replace(
                part, checksums={n: v for n, v in part.checksums.items() if n in combined}
            )
            for part in found
        )
        geometry = view.geometry_for(bucket)
        now_ns = await self._cluster.trusted_clock.make_timestamp_ns()
        etag = hashlib.md5(
            b"".join(binascii.unhexlify(part.etag) for part in found), usedforsecurity=False
        ).hexdigest()

        def make(epoch: bytes, base: bytes) -> Record:
            return Record(
                epoch=epoch,
                base=base,
                kind=RecordKind.OBJECT,
                mtime_ns=now_ns,
                bucket_generation=info.generation,
                k=geometry.k,
                n=geometry.n,
                rotation=self._cluster.shard_rotation(view, bucket, key),
                size=sum(part.size for part in found),
                etag=f"{etag}-{len(found)}",
                parts=kept,
                headers=upload.headers,
                metadata=upload.metadata,
                tags=upload.tags,
                owner=upload.owner or info.owner,
                checksums=combined,
                system={
                    **{n: value for n, value in upload.system.items() if n not in _UPLOAD_ONLY},
                    "upload_id": upload_id,
                    "checksum_type": made_for,
                    **encrypted,
                },
            )

        keyed_parts = [
            (records.catalog_key(SYSTEM_BUCKET, part_record_name(upload_id, part.number)), part)
            for part in found
        ]
        name = records.catalog_key(bucket, key)
        commit = partial(write, view, make, deadline)
        try:
            written = await self._part_repairer.commit_with_repair(
                view, name, geometry.k, keyed_parts, commit, deadline=deadline
            )
        except PreconditionFailed, NoSuchUpload:
            # The conflicting object may be the result of an earlier attempt of this request.
            with suppress(NoSuchUpload):
                written = await self._find_completed_object(view, bucket, key, upload_id, deadline)
                await self._uploads.delete_upload_deferring_parts(bucket, key, upload_id, deadline)
                return written
            raise
        await self._uploads.delete_upload_deferring_parts(bucket, key, upload_id, deadline)
        return written

    async def _move_parts_to_current_set(
        self,
        view: SetView,
        bucket: str,
        key: str,
        upload_id: str,
        parts: tuple[CompletedPart, ...],
        existing: dict[int, Record],
        deadline: float,
    ) -> None:
        """Moves parts from the key's previous erasure set to its owning set, and updates their records in
        `existing`.
        """
        previous_set = view.previous_set_for_key(bucket, key)
        if previous_set is None:
            return
        limit = asyncio.Semaphore(PART_REPAIR_CONCURRENCY)

        async def migrate(number: int) -> None:
            async with limit:
                name = (SYSTEM_BUCKET, part_record_name(upload_id, number))
                await self._relocator.relocate(
                    name, view, previous_set, (bucket, key), deadline=deadline
                )
                found = await self._lookup.find(view, records.catalog_key(*name), deadline=deadline)
                if found.record is None or found.record.kind != RecordKind.OBJECT:
                    raise InvalidPart(part=str(number))
                existing[number] = found.record

        outcomes = await asyncio.gather(
            *(migrate(part.number) for part in parts), return_exceptions=True
        )
        for outcome in outcomes:
            if outcome is not None:
                raise outcome

    async def _find_completed_object(
        self, view: SetView, bucket: str, key: str, upload_id: str, deadline: float
    ) -> Record:
        name, former = records.catalog_key(bucket, key), view.previous_set_for_key(bucket, key)
        found = await self._lookup.find_in_current_or_previous_set(
            view, name, former, deadline=deadline
        )
        record = found.record
        if (
            record is None
            or record.kind != RecordKind.OBJECT
            or record.system.get("upload_id") != upload_id
        ):
            raise NoSuchUpload(upload=upload_id)
        return record

    @staticmethod
    def _validate_parts(
        parts: tuple[CompletedPart, ...], existing: dict[int, Record], min_part_bytes: int
    ) -> list[Part]:
        if not parts:
            raise InvalidPart()
        numbers = [part.number for part in parts]
        if any(a >= b for a, b in pairwise(numbers)):
            raise InvalidPartOrder()
        found: list[Part] = []
        for wanted in parts:
            record = existing.get(wanted.number)
            if record is None or record.etag != wanted.etag.strip('"'):
                raise InvalidPart(part=str(wanted.number))
            for algorithm, value in wanted.checksums.items():
                if algorithm not in record.checksums:
                    raise missing_part_checksum_error(algorithm, wanted.number)
                if record.checksums[algorithm] != value:
                    raise InvalidPart(part=str(wanted.number))
            if record.size:
                found += record.parts
            else:  # an empty part has no shard files to reference
                found.append(Part(wanted.number, 0, b"", 1, record.etag, record.checksums))
        for part in found[:-1]:
            if part.size < min_part_bytes:
                raise EntityTooSmall(part=str(part.number), size=str(part.size))
        if sum(part.size for part in found) > MAX_OBJECT_BYTES:
            raise EntityTooLarge()
        return found

    @follows_placement
    async def stop_completions(
        self, info: BucketInfo, key: str, *, deadline: float
    ) -> Record | None:
        """Makes completions in progress check their uploads again. Returns the key's current record."""
        view = self._cluster.set_for_key(info.name, key)
        former = view.previous_set_for_key(info.name, key)
        find = partial(
            self._lookup.find_in_current_or_previous_set,
            view,
            records.catalog_key(info.name, key),
            former,
            deadline=deadline,
        )
        found = await find()
        if not is_object_or_delete_marker(found.record):
            # Drives collect a tombstone, but keep the fence of an absent key forever.
            with suppress(ConcurrentWrite):
                return await self._writer.write(
                    view,
                    (info.name, key),
                    tombstone_factory(int(self._clock.now() * 1e9), info.generation),
                    condition=build_unchanged_condition(None),
                    former=former,
                    deadline=deadline,
                )
        try:
            await self._writer.fencer.fence(view, found, former, deadline=deadline)
        except ConcurrentWrite:  # the fence holds nevertheless
            found = await find()
        return found.record
