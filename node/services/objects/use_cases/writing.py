"""PutObject and CopyObject: stores the body, then commits its record."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from node.base.errors import (
    ClientError,
    CodedError,
    HoldfastError,
    LockContended,
    NoSuchBucket,
    PlacementChanged,
    QuorumLost,
    Undecided,
)
from node.base.limits import MAX_PUT_BYTES
from node.base.model.buckets import BucketInfo
from node.base.model.checksums import ALGORITHMS, DEFAULT
from node.base.model.cold_storage import headers_without_class_and_restore
from node.base.model.conditions import build_write_condition, check_copy_preconditions
from node.base.model.encryption import DEFAULT_ENCRYPTION, SEALS, EncryptionSettings, SseMethod
from node.base.model.objects import NO_CONDITIONS, Body, Conditions, NewObjectMetadata
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.cluster import Cluster
from node.cluster.shards.body_writer import THROTTLED_SHARD_BYTES, BodyWriter
from node.cluster.shards.restaging import restage_body
from node.cluster.shards.upload_bodies import BytesBody, DigestReusingBody
from node.services.buckets.quota import QUOTA, QuotaEnforcer
from node.services.buckets.registry import BucketRegistry
from node.services.encryption import DataKeyManager, ObjectEncryptionKey
from node.services.objects.object_committer import ObjectCommitter
from node.services.objects.use_cases.base import StoreOperations

PLAIN_TEXT = NewObjectMetadata(headers={"content-type": "text/plain"})
_DEFAULT_ONLY = frozenset({DEFAULT})  # checksums that every node supports


@dataclass(kw_only=True, eq=False, repr=False)
class WriteOperations(StoreOperations):
    cluster: Cluster
    body_writer: BodyWriter
    buckets: BucketRegistry
    quotas: QuotaEnforcer
    encrypter: DataKeyManager
    commits: ObjectCommitter

    async def put(
        self,
        bucket: str,
        key: str,
        body: Body,
        new: NewObjectMetadata,
        *,
        known: BucketInfo | None = None,
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Record:
        if conditions is not NO_CONDITIONS:
            await self._prefetch_if_conditional_write(bucket, key, conditions, deadline)
        budget_s = deadline - self.cluster.clock.monotonic()
        body.enable_checksum(self._choose_checksum_algorithm(body.checksum))
        info = known or await self.buckets.get(bucket, deadline=deadline)
        if QUOTA in info.settings:
            await self.quotas.admit_write(info, body.size, deadline=deadline)
        data_key = None
        if new.encryption or DEFAULT_ENCRYPTION in info.settings:
            data_key = await self.encrypter.create_data_key(info, new.encryption, provisional=True)
        return await self._store_and_commit(info, key, body, new, data_key, conditions, budget_s)

    async def copy(
        self,
        source_bucket: str,
        source_key: str,
        bucket: str,
        key: str,
        describe: Callable[[Record], Awaitable[NewObjectMetadata]] | None = None,
        *,
        encryption: EncryptionSettings | None = None,
        source_version: str = "",
        source_customer_key: bytes = b"",
        source_conditions: Conditions = NO_CONDITIONS,
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Record:
        """Copies an object. `describe` returns the copy's metadata or raises; by default the source's is used."""
        await self._prefetch_if_conditional_write(bucket, key, conditions, deadline)
        budget_s = deadline - self.cluster.clock.monotonic()
        info = await self.buckets.get(bucket, deadline=deadline)

        async def check_and_describe(source: Record) -> NewObjectMetadata:
            source = records.replace(source, headers=headers_without_class_and_restore(source))
            check_copy_preconditions(source, source_conditions)
            if describe is None:
                new = NewObjectMetadata(
                    headers=source.headers, metadata=source.metadata, tags=source.tags
                )
            else:
                new = await describe(source)
            if source.size > MAX_PUT_BYTES:
                raise CodedError(
                    "InvalidRequest",
                    "The specified copy source is larger than the maximum allowable size for a copy source: "
                    f"{MAX_PUT_BYTES}",
                )
            return new

        found = await self._find_copy_source(
            source_bucket, source_key, source_version, check_and_describe, deadline
        )
        source = found.record
        assert source is not None
        new = await check_and_describe(source)
        await self.quotas.admit_write(info, source.size, deadline=deadline)
        reading = await self.reader.open(
            found, 0, source.size, source_customer_key, deadline=deadline
        )
        try:
            data_key = await self.encrypter.create_data_key(info, encryption, provisional=True)
            body = DigestReusingBody(reading)
            requested = new.checksum_algorithm
            for algorithm in (requested,) if requested else tuple(source.checksums) or ("",):
                body.enable_checksum(self._choose_checksum_algorithm(algorithm))
            return await self._store_and_commit(
                info, key, body, new, data_key, conditions, budget_s
            )
        finally:
            await reading.close()

    async def put_log_or_inventory_file(
        self,
        owner: str,
        bucket: str,
        key: str,
        data: bytes,
        deadline: float,
        new: NewObjectMetadata = PLAIN_TEXT,
        *,
        bucket_id: str = "",
    ) -> Record:
        """Writes an access log or inventory file. Raises NoSuchBucket if the bucket has another owner or id now."""
        info = await self.buckets.get(bucket, deadline=deadline)
        if info.owner != owner or bucket_id not in ("", info.incarnation):
            raise NoSuchBucket(bucket=bucket)
        return await self.put(bucket, key, BytesBody(data), new, known=info, deadline=deadline)

    async def check_master_key_usable(self, info: BucketInfo, key_id: str) -> None:
        """Raises the error that an upload to the bucket under this master key would get."""
        await self.encrypter.create_data_key(
            info, EncryptionSettings(method=SseMethod.KMS, key_id=key_id)
        )

    def _choose_checksum_algorithm(self, algorithm: str) -> str:
        """Returns the requested checksum algorithm, or the default if none was requested or not every node has it."""
        if algorithm and self.cluster.supports_feature_level(ALGORITHMS[algorithm].level):
            return algorithm
        return DEFAULT

    async def _store_and_commit(
        self,
        info: BucketInfo,
        key: str,
        body: Body,
        new: NewObjectMetadata,
        data_key: ObjectEncryptionKey | None,
        conditions: Conditions,
        budget_s: float,
    ) -> Record:
        body_writer, cluster = self.body_writer, self.cluster
        view = cluster.set_for_key(info.name, key)
        encrypting = None if data_key is None else self.encrypter.encrypt_body(body, data_key)
        geometry = view.geometry_for(info.name)
        rotation = cluster.shard_rotation(view, info.name, key)
        stored = await body_writer.store(
            view, geometry, rotation, encrypting or body, budget_s=budget_s
        )
        system = new.system
        if encrypting is not None and data_key is not None:
            try:
                wrapped = await self.encrypter.rewrap_data_key(data_key.system)
            except HoldfastError:
                body_writer.discard_staged(view, stored)
                raise
            system = {**system, **wrapped, SEALS: encrypting.finish_encryption()}
        checksums = stored.result.checksums
        if new.checksums or checksums.keys() != _DEFAULT_ONLY:
            found = {**new.checksums, **checksums}
            checksums = {
                name: found[name] for name in found if self._choose_checksum_algorithm(name) == name
            }
        mtime_ns = await cluster.trusted_clock.make_timestamp_ns()

        def make(epoch: bytes, base: bytes) -> Record:
            return Record(
                epoch=epoch,
                base=base,
                kind=RecordKind.OBJECT,
                mtime_ns=mtime_ns,
                bucket_generation=info.generation,
                k=stored.geometry.k,
                n=stored.geometry.n,
                rotation=stored.rotation,
                size=stored.part.size,
                etag=stored.part.etag,
                inline=stored.inline,
                parts=(stored.part,),
                headers=new.headers,
                metadata=new.metadata,
                tags=new.tags,
                owner=new.owner or info.owner,
                checksums=checksums,
                system=dict(system),
            )

        release = None
        if stored.inline and stored.part.size > stored.geometry.k * THROTTLED_SHARD_BYTES:
            release = await body_writer.commit_window.acquire()
        try:
            condition = None if conditions is NO_CONDITIONS else build_write_condition(conditions)
            while True:
                try:
                    written = await self.commits.commit(
                        view,
                        info,
                        key,
                        make,
                        shards=stored.shards,
                        staged=stored.staged,
                        condition=condition,
                        # Receiving the body does not count against the commit's time budget.
                        deadline=cluster.clock.monotonic() + budget_s,
                    )
                    break
                except PlacementChanged as error:
                    view, stored = await restage_body(
                        body_writer, view, (info.name, key), stored, error, budget_s
                    )
        except ClientError, LockContended, QuorumLost, Undecided:
            # No attempt can still commit. After OutcomeUnknown one can, so the shards must be kept.
            body_writer.discard_staged(view, stored)
            raise
        finally:
            if release is not None:
                release()
        assert written is not None
        if stored.part not in written.parts:  # the replica already existed
            body_writer.discard_staged(view, stored)
        return written
