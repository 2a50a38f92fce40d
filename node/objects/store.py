"""The object store: every bucket, object and multipart operation that the API layers and background jobs call.

Operations raise the errors of node.errors: a ClientError for a client's mistake, Unavailable (503) otherwise.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass

from node.buckets.access_log import AccessLog
from node.buckets.listing import Lister
from node.buckets.version_listing import VersionLister
from node.errors import CodedError, HoldfastError
from node.model.buckets import NO_SETTINGS, BucketInfo, BucketUsage
from node.model.encryption import Encryption, Method
from node.model.listings import (
    CompletedPart,
    Listing,
    PartInfo,
    PartListing,
    UploadInfo,
    UploadListing,
    VersionListing,
)
from node.model.notifications import RequestOrigin
from node.model.objects import (
    NO_CONDITIONS,
    Body,
    ByteRange,
    Conditions,
    DeleteResult,
    Deletion,
    NewObject,
    ObjectReader,
    Subresource,
)
from node.model.protection import Protection
from node.model.replication import ResyncScan
from node.objects.use_cases.buckets import BucketOperations
from node.objects.use_cases.cold_storage import ColdStorageOperations
from node.objects.use_cases.deleting import DeleteOperations, ExpiringVersion
from node.objects.use_cases.events import EventQueue
from node.objects.use_cases.metadata import MetadataUpdates
from node.objects.use_cases.multipart_uploads import MultipartOperations
from node.objects.use_cases.reading import ReadOperations
from node.objects.use_cases.writing import WriteOperations
from node.protocol.record import Record


@dataclass(frozen=True, slots=True, kw_only=True)
class UseCases:
    """The implementations of the store's operations."""

    buckets: BucketOperations
    lister: Lister
    version_lister: VersionLister
    reads: ReadOperations
    writes: WriteOperations
    uploads: MultipartOperations
    deletes: DeleteOperations
    revisions: MetadataUpdates
    cold: ColdStorageOperations
    events: EventQueue
    access_log: AccessLog


class ObjectStore:
    """Serves the buckets and objects that this cluster stores. Clients use the subclass ReadThrough.

    `deadline` is a time on the node's monotonic clock. `known` is the bucket, if the caller has already read it.
    `version` is a version id, "null" for the null version or "" for the current one. An unknown id raises
    NoSuchVersion. A delete marker raises IsDeleteMarker, or Deleted (a NoSuchKey) if it is the current version.
    """

    def __init__(self, cases: UseCases) -> None:
        self.cases = cases
        self.cold = cases.cold
        self.not_enqueued = cases.events.queue.not_enqueued
        self._buckets = cases.buckets.buckets

    async def require(self, level: int, *, deadline: float) -> None:
        """Raises CodedError unless every node supports the feature level."""
        if not self.cases.buckets.cluster.supports(level):
            raise CodedError(
                "InvalidRequest",
                f"This operation requires feature level {level} on every node. Upgrade all nodes first.",
            )

    async def check_master_key(self, info: BucketInfo, key_id: str) -> None:
        """Raises the error that an upload to the bucket under this master key would get."""
        await self.cases.writes.encrypter.new_key(
            info, Encryption(method=Method.KMS, key_id=key_id)
        )

    # ---- buckets --------------------------------------------------------------------------------
    def known_bucket(self, bucket: str, *, deadline: float) -> Awaitable[BucketInfo]:
        """Returns the bucket from this node's cache, at most BUCKET_CACHE_S old."""
        return self._buckets.get(bucket, deadline=deadline)

    async def head_bucket(self, bucket: str, *, deadline: float) -> BucketInfo:
        return await self._buckets.get(bucket, fresh=True, deadline=deadline)

    async def create_bucket(
        self, bucket: str, owner: str, *, settings: Mapping[str, str] = NO_SETTINGS, deadline: float
    ) -> BucketInfo:
        return await self._buckets.create(bucket, owner, settings, deadline=deadline)

    async def configure_bucket(
        self,
        bucket: str,
        change: Callable[[dict[str, str]], None],
        *,
        at_once: bool = False,
        deadline: float,
    ) -> BucketInfo:
        """Applies `change` to a copy of the bucket's settings, repeating it after a concurrent update.

        With `at_once`, no write under the old settings is acknowledged after this returns.
        """
        return await self.cases.buckets.configure_bucket(
            bucket, change, at_once=at_once, deadline=deadline
        )

    async def delete_bucket(self, bucket: str, *, deadline: float) -> None:
        await self.cases.buckets.delete_bucket(bucket, deadline=deadline)

    async def list_buckets(self, *, deadline: float) -> tuple[BucketInfo, ...]:
        return await self.cases.buckets.list_buckets(deadline=deadline)

    async def usage(self, buckets: Sequence[str], *, deadline: float) -> dict[str, BucketUsage]:
        """Returns the usage of the named buckets, existing or not. Raises QuorumLost if too few drives report it."""
        return await self.cases.buckets.usages.of(buckets, deadline=deadline)

    def log_access(self, bucket: str, line: Callable[[BucketInfo], str]) -> None:
        """Records a finished request. Calls `line` only if the bucket has access logging enabled."""
        info = self._buckets.remembered(bucket)
        if info is not None and info.settings:
            self.cases.access_log.note(info, line)

    # ---- objects --------------------------------------------------------------------------------
    def put(
        self,
        bucket: str,
        key: str,
        body: Body,
        new: NewObject,
        *,
        known: BucketInfo | None = None,
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Awaitable[Record]:
        return self.cases.writes.put(
            bucket, key, body, new, known=known, conditions=conditions, deadline=deadline
        )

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
        """Copies an object. `describe` returns the copy's metadata or raises; by default the source's is used."""
        return await self.cases.writes.copy(
            source_bucket,
            source_key,
            bucket,
            key,
            describe,
            encryption=encryption,
            source_version=source_version,
            source_customer_key=source_customer_key,
            source_conditions=source_conditions,
            conditions=conditions,
            deadline=deadline,
        )

    async def deliver(
        self, owner: str, bucket: str, key: str, data: bytes, deadline: float, new: NewObject
    ) -> Record:
        return await self.cases.writes.deliver(owner, bucket, key, data, deadline, new)

    async def head(
        self,
        bucket: str,
        key: str,
        *,
        version: str = "",
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Record:
        return await self.cases.reads.head(
            bucket, key, version=version, conditions=conditions, deadline=deadline
        )

    def get(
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
    ) -> Awaitable[ObjectReader]:
        return self.cases.reads.get(
            bucket,
            key,
            byte_range=byte_range,
            part_number=part_number,
            version=version,
            customer_key=customer_key,
            conditions=conditions,
            deadline=deadline,
        )

    async def version(
        self, bucket: str, key: str, version: str, *, deadline: float
    ) -> Record | None:
        return await self.cases.reads.version(bucket, key, version, deadline=deadline)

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
        """Returns the delete marker or tombstone that was written, or the version that was deleted by id.

        `system` annotates the marker. Deleting a missing key succeeds. A locked version raises Protected.
        """
        return await self.cases.deletes.delete(
            bucket,
            key,
            version=version,
            conditions=conditions,
            bypass_governance=bypass_governance,
            system=system,
            deadline=deadline,
        )

    async def delete_all(
        self, bucket: str, deletions: Sequence[Deletion], *, deadline: float
    ) -> list[DeleteResult]:
        """Runs the deletions in order, with batched commits."""
        return await self.cases.deletes.delete_all(bucket, deletions, deadline=deadline)

    async def expire(
        self,
        bucket: str,
        key: str,
        version: str,
        still: Callable[[Record, bool], bool],
        *,
        deadline: float,
    ) -> bool:
        return await self.cases.deletes.expire(bucket, key, version, still, deadline=deadline)

    async def expire_all(
        self, bucket: str, expiries: Sequence[ExpiringVersion], *, deadline: float
    ) -> list[HoldfastError | None]:
        return await self.cases.deletes.expire_all(bucket, expiries, deadline=deadline)

    async def revise(
        self,
        bucket: str,
        key: str,
        change: Callable[[Record], Record],
        *,
        version: str = "",
        deadline: float,
    ) -> Record:
        """Rewrites an object's record (tags, ACL) and keeps its data.

        `change` runs again after a concurrent write. If it raises, nothing is written.
        """
        return await self.cases.revisions.revise(
            bucket, key, change, version=version, deadline=deadline
        )

    async def protection(
        self, bucket: str, key: str, record: Record, *, deadline: float
    ) -> Protection:
        """Returns the version's retention and legal hold."""
        return await self.cases.revisions.object_lock.read(bucket, key, record, deadline=deadline)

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
        """Changes retention or legal hold. After it returns, no unfinished delete finds the version unprotected."""
        return await self.cases.revisions.protect(
            bucket, key, change, aspect=aspect, version=version, deadline=deadline
        )

    async def restore(
        self, bucket: str, key: str, version: str, until_s: float, *, deadline: float
    ) -> bool:
        return await self.cold.restore(bucket, key, version, until_s, deadline=deadline)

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
        await self._buckets.get(bucket, deadline=deadline)
        return await self.cases.lister.page(
            bucket, prefix=prefix, delimiter=delimiter, after=after, limit=limit, deadline=deadline
        )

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
        await self._buckets.get(bucket, deadline=deadline)
        return await self.cases.version_lister.page(
            bucket,
            prefix=prefix,
            delimiter=delimiter,
            after=after,
            after_version=after_version,
            limit=limit,
            deadline=deadline,
        )

    # ---- notifications and replication ----------------------------------------------------------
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
        await self.cases.events.announce(bucket, key, event, record, origin, known=known)

    async def announce_all(
        self, bucket: str, written: Mapping[int, tuple[str, str, Record]], origin: RequestOrigin
    ) -> dict[int, HoldfastError]:
        return await self.cases.events.announce_all(bucket, written, origin)

    async def replicated(
        self,
        bucket: str,
        key: str,
        version: str,
        note: Callable[[Record], Record],
        *,
        deadline: float,
    ) -> None:
        await self.cases.events.replicated(bucket, key, version, note, deadline=deadline)

    async def replicate(self, bucket: str, key: str, record: Record, *, late: bool = False) -> None:
        await self.cases.events.queue.replicate(bucket, key, record, late=late)

    async def resync(self, bucket: str, *, deadline: float) -> ResyncScan:
        """Starts replicating all versions that match the bucket's rules and are missing at their destinations."""
        await self._buckets.get(bucket, fresh=True, deadline=deadline)
        return await self.cases.events.walks.begin(bucket, everything=True, deadline=deadline)

    # ---- multipart uploads ----------------------------------------------------------------------
    async def create_upload(
        self, bucket: str, key: str, new: NewObject, *, deadline: float
    ) -> UploadInfo:
        return await self.cases.uploads.create_upload(bucket, key, new, deadline=deadline)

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
        return await self.cases.uploads.upload_part(
            bucket, key, upload_id, number, body, customer_key=customer_key, deadline=deadline
        )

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
        return await self.cases.uploads.copy_part(
            source_bucket,
            source_key,
            byte_range,
            bucket,
            key,
            upload_id,
            number,
            customer_key=customer_key,
            source_version=source_version,
            source_customer_key=source_customer_key,
            source_conditions=source_conditions,
            deadline=deadline,
        )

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
        """Assembles the object. Validates `checksums`, their `kind` (COMPOSITE or FULL_OBJECT) and `size`, if given."""
        return await self.cases.uploads.complete_upload(
            bucket,
            key,
            upload_id,
            parts,
            checksums=checksums,
            kind=kind,
            size=size,
            customer_key=customer_key,
            conditions=conditions,
            deadline=deadline,
        )

    async def abort_upload(self, bucket: str, key: str, upload_id: str, *, deadline: float) -> None:
        await self._buckets.get(bucket, deadline=deadline)
        await self.cases.uploads.multipart.abort(bucket, key, upload_id, deadline=deadline)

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
        await self._buckets.get(bucket, deadline=deadline)
        return await self.cases.uploads.uploads.list_parts(
            bucket, key, upload_id, after=after, limit=limit, deadline=deadline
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
        await self._buckets.get(bucket, deadline=deadline)
        return await self.cases.uploads.uploads.list_uploads(
            bucket,
            prefix=prefix,
            delimiter=delimiter,
            after_key=after_key,
            after_upload_id=after_upload_id,
            limit=limit,
            deadline=deadline,
        )
