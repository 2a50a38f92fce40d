"""The use cases of the object layer (node.objects.api.ObjectStore): which part has which."""

from __future__ import annotations

from collections.abc import Callable

from node.buckets.access_log import AccessLog
from node.errors import CodedError, NoSuchBucket
from node.model.buckets import BucketInfo
from node.model.encryption import Encryption, Method
from node.model.objects import NewObject
from node.objects.use_cases.announcing import Announcements
from node.objects.use_cases.buckets import BucketCases
from node.objects.use_cases.cold import ColdCases
from node.objects.use_cases.deleting import Deletes
from node.objects.use_cases.parts import Parts
from node.objects.use_cases.reading import Reads
from node.objects.use_cases.replicating import ReplicationQueue
from node.objects.use_cases.revising import Revisions
from node.objects.use_cases.uploading import Uploads
from node.objects.use_cases.writing import Writes
from node.observe.log import get_logger
from node.protocol.record import Record
from node.shards.bodies import BytesBody

_PLAIN_TEXT = NewObject(headers={"content-type": "text/plain"})


class Objects:
    """node.objects.api.ObjectStore, and what the node's own jobs ask for beside it."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts

        buckets = BucketCases(parts)
        self.list_buckets, self.usage = buckets.list_buckets, buckets.usage
        self.create_bucket, self.delete_bucket = buckets.create_bucket, buckets.delete_bucket
        self.head_bucket, self.known_bucket = buckets.head_bucket, parts.buckets.get
        self.configure_bucket = buckets.configure_bucket

        reads = Reads(parts)
        self.head, self.get, self.version = reads.head, reads.get, reads.version
        self.list_objects, self.list_versions = reads.list_objects, reads.list_versions

        writes = Writes(parts)
        self.put, self.copy = writes.put, writes.copy

        uploads = Uploads(parts)
        self.create_upload, self.abort_upload = uploads.create_upload, uploads.abort_upload
        self.upload_part, self.copy_part = uploads.upload_part, uploads.copy_part
        self.complete_upload = uploads.complete_upload
        self.list_parts, self.list_uploads = uploads.list_parts, uploads.list_uploads

        deletes = Deletes(parts)
        self.delete, self.delete_all = deletes.delete, deletes.delete_all
        self.expire, self.expire_all = deletes.expire, deletes.expire_all

        queue = ReplicationQueue(parts)
        self.replicate, self.not_enqueued = queue.replicate, queue.not_enqueued

        revisions = Revisions(parts, reads, queue)
        self.revise, self.protect = revisions.revise, revisions.protect
        self.protection = revisions.protection

        self.cold = ColdCases(parts, revisions)
        self.restore = self.cold.restore

        announcements = Announcements(parts, queue, revisions)
        self.announce, self.announce_all = announcements.announce, announcements.announce_all
        self.resync, self.replicated = announcements.resync, announcements.replicated

        self.access_log = AccessLog(
            self.deliver,
            parts.cluster.clock,
            parts.rng,
            parts.observer,
            get_logger("holdfast.access_log"),
        )

    async def check_master_key(self, info: BucketInfo, key_id: str) -> None:
        await self._parts.encrypter.new_key(info, Encryption(method=Method.KMS, key_id=key_id))

    async def require(self, level: int, *, deadline: float) -> None:
        if not self._parts.cluster.supports(level):
            raise CodedError(
                "InvalidRequest",
                f"This needs feature level {level} on every node: upgrade them all first",
            )

    def log_access(self, bucket: str, line: Callable[[BucketInfo], str]) -> None:
        info = self._parts.buckets.remembered(bucket)
        if info is not None and info.settings:
            self.access_log.note(info, line)

    async def deliver(
        self,
        owner: str,
        bucket: str,
        key: str,
        data: bytes,
        deadline: float,
        new: NewObject = _PLAIN_TEXT,
    ) -> Record:
        """Of access logs and inventories. A bucket that somebody else made anew is not the one that was named."""
        info = await self._parts.buckets.get(bucket, deadline=deadline)
        if info.owner != owner:
            raise NoSuchBucket(bucket=bucket)
        return await self.put(bucket, key, BytesBody(data), new, known=info, deadline=deadline)
