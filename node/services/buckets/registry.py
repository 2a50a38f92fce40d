"""Creates, configures, lists and deletes buckets, whose metadata is stored in the internal system bucket.

A bucket's generation is the version of its metadata, and every write carries it.
Deleting a bucket first fences its generation on the drives, so no write is acknowledged into a deleted bucket, and
a recreated bucket has a higher generation. The creation time tells buckets of one name apart, also in a backup or on a
standby. Requests read buckets through node.services.buckets.bucket_cache.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from weakref import WeakValueDictionary

from node.base import limits
from node.base.errors import (
    BucketAlreadyExists,
    BucketNotEmpty,
    CodedError,
    DeadlineExceeded,
    LockContended,
    NoSuchBucket,
)
from node.base.model.buckets import BucketInfo, BucketPage, require_same_bucket
from node.base.model.names import check_dns_labels
from node.base.protocol import bucket_labels
from node.base.protocol.bucket_labels import DEFAULT_ACCOUNT, DOCUMENT_PREFIX, EVERY
from node.base.protocol.epoch import epoch_number, placement_revision_of_number
from node.base.protocol.record import Record
from node.cluster.quorum.cluster import Cluster
from node.runtime.guard.shares import Share
from node.services.buckets.bucket_cache import BucketCache
from node.services.buckets.bucket_documents import (
    StoredBucket,
    compute_labels,
    decode_bucket,
    decode_stored_bucket,
    encode_stored_bucket,
    get_stored_labels,
)
from node.services.buckets.bucket_fences import fence_bucket_writes
from node.services.buckets.bucket_limit import BucketLimit
from node.services.buckets.bucket_listing import BucketLister
from node.services.buckets.emptiness import EmptinessUndecided, Fence
from node.services.buckets.listing import KeyLister
from node.services.documents.store import DocumentConflict, DocumentStore, SystemDocument

_RELABEL_PAGE = 32  # buckets that are rewritten concurrently
_READ_BUCKETS = 100  # at a time, because their size is unknown until they are read


class BucketRegistry:
    """Stores the metadata of buckets, and keeps the caches of all nodes current."""

    def __init__(
        self,
        cluster: Cluster,
        documents: DocumentStore,
        keys: KeyLister,
        region: str,
        cache: BucketCache,
        is_account: Callable[[str], bool],
        get_share: Callable[[str], Share | None],
        date_new_bucket: Callable[[str, str, float], float],
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._documents = documents
        self.lister = BucketLister(cluster, documents, keys, is_account)
        self._limit = BucketLimit(self.lister, cluster.clock)
        self.get_share = get_share  # a bucket owner's share of limits
        self._date_new_bucket = date_new_bucket  # from its name, its owner and the clock
        self._region = region
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self.cache = cache
        self.get = cache.get  # every request calls it, so it has no wrapper

    async def list_page(
        self,
        after: str,
        limit: int,
        *,
        setting: str = "",
        label: str = EVERY,
        prefix: str = "",
        deadline: float,
    ) -> BucketPage[BucketInfo]:
        """Returns up to `limit` buckets after the name `after`, optionally only those with a `setting` or `label`.

        The cost depends on the page, not on the other buckets. `self.lister.list_summaries` costs a fraction of it,
        and suffices to learn which buckets have changed. Nothing is cached, so a scan displaces no busy bucket.
        Large settings end a page early.
        """
        label = bucket_labels.make_setting_label(setting) if setting else label
        page = await self.lister.list_summaries(
            after, limit, label=label, prefix=prefix, deadline=deadline
        )
        found = {
            each.name: info
            for each in page.buckets
            if (info := self.cache.get_cached_even_if_stale(each.name))
            and (info.generation, info.created_s) == (each.generation, each.created_s)
        }
        unknown = [each.name for each in page.buckets if each.name not in found]
        next_after, size = page.next_after, 0
        for begin in range(0, len(unknown), _READ_BUCKETS):
            if size > limits.BUCKET_PAGE_BYTES:
                next_after = last = unknown[begin - 1]
                found = {name: info for name, info in found.items() if name <= last}
                break
            batch = unknown[begin : begin + _READ_BUCKETS]
            for info in await self.lister.read_buckets(batch, deadline=deadline):
                size += info.estimate_settings_bytes()
                # The setting may have changed since it was listed.
                if not setting or setting in info.settings:
                    found[info.name] = info
        return BucketPage(tuple(found[name] for name in sorted(found)), next_after)

    async def create(
        self,
        name: str,
        owner: str,
        settings: Mapping[str, str],
        *,
        created_s: float | None = None,
        deadline: float,
    ) -> BucketInfo:
        """A bucket that moves here from another store keeps its `created_s`, and with it its keys and links."""
        check_dns_labels(name)
        share = self.get_share(owner)
        if not await self._limit.admit_bucket(owner, share, deadline=deadline):
            if await self._documents.read(DOCUMENT_PREFIX + name, deadline=deadline) is not None:
                raise BucketAlreadyExists(bucket=name)
            reached = "account has reached its share of the" if share else "cluster has reached its"
            raise CodedError(
                "TooManyBuckets",
                f"The {reached} limit of {limits.MAX_BUCKETS:,} buckets.",
            )
        if created_s is None:
            created_s = self._date_new_bucket(name, owner, self._clock.now())
        stored = StoredBucket(name, created_s, owner, self._region, settings=dict(settings))
        try:
            document = await self._write_bucket(stored, None, deadline)
        except DocumentConflict as error:
            raise BucketAlreadyExists(bucket=name) from error
        info = self.cache.add_bucket(decode_bucket(document))
        # The node that deleted a predecessor may have failed before it told the others.
        await self.cache.invalidate_peer_caches(name, info.generation, deadline)
        return info

    async def restore(
        self,
        name: str,
        created_s: float,
        owner: str,
        settings: Mapping[str, str],
        *,
        deadline: float,
    ) -> None:
        """Creates a bucket of a backup, unless that was done before. The limits for new buckets do not apply."""
        stored = StoredBucket(name, created_s, owner, self._region, settings=dict(settings))
        try:
            self.cache.add_bucket(decode_bucket(await self._write_bucket(stored, None, deadline)))
        except DocumentConflict:
            found = await self.get(name, fresh=True, deadline=deadline)
            if (found.created_s, found.owner) != (created_s, owner):
                raise CodedError("ImportRefused", f"another bucket has the name {name}") from None

    async def replace_lost(
        self, name: str, lost: Record, settings: Mapping[str, str], *, deadline: float
    ) -> None:
        """Rewrites a bucket of whose document only the record is left. Raises DocumentConflict."""
        created_s = bucket_labels.get_creation_time(lost.system) or lost.mtime_ns / 1e9
        stored = StoredBucket(name, created_s, lost.owner, self._region, settings=dict(settings))
        previous = SystemDocument(b"", epoch_number(lost.epoch), lost.mtime_ns, lost.system)
        written = await self._write_bucket(stored, previous, deadline)
        self.cache.add_bucket(decode_bucket(written))
        await self.cache.invalidate_peer_caches(name, written.version, deadline)

    async def _write_bucket(
        self,
        stored: StoredBucket,
        previous: SystemDocument | None,
        deadline: float,
        *,
        add_labels: bool = False,
        in_default_account: bool = False,
    ) -> SystemDocument:
        """Replaces the `previous` document. Raises DocumentConflict if it has changed.

        An unlabeled bucket stays so until `add_labels`, which is how the backfill finds what older releases wrote.
        """
        labels = None if previous is None else get_stored_labels(previous)
        annotations = {}
        if labels is not None or previous is None or add_labels:
            is_default = (
                in_default_account
                or (
                    DEFAULT_ACCOUNT in labels
                    if labels
                    else not self.lister.is_account(stored.owner)
                )
                # An older release would delete the account without relabeling its buckets.
                or not self._cluster.is_upgrade_finalized
            )
            current = compute_labels(stored, in_default_account=is_default)
            annotations = bucket_labels.encode_annotations(current, stored.created_s)
        return await self._documents.write(
            DOCUMENT_PREFIX + stored.name,
            encode_stored_bucket(stored),
            expected=0 if previous is None else previous.version,
            owner=stored.owner,
            annotations=annotations,
            above_deleted=previous is None,  # their generations are fenced
            deadline=deadline,
        )

    async def label_for_default_account(self, owner: str, deadline: float) -> None:
        """Labels an account's buckets so that the default account lists them once the account is deleted."""
        after: str | None = ""
        while after is not None:
            page = await self.lister.list_summaries(
                after, _RELABEL_PAGE, label=bucket_labels.make_owner_label(owner), deadline=deadline
            )
            names = [DOCUMENT_PREFIX + each.name for each in page.buckets]
            documents = await self._documents.read_many(names, deadline=deadline)
            await asyncio.gather(
                *(self._add_default_label(each, deadline) for each in documents.values())
            )
            after = page.next_after

    async def _add_default_label(self, document: SystemDocument | None, deadline: float) -> None:
        while document is not None:
            labels = get_stored_labels(document)
            # Every listing considers an unlabeled bucket.
            if labels is None or DEFAULT_ACCOUNT in labels:
                return
            stored = decode_stored_bucket(document.data)
            try:
                document = await self._write_bucket(
                    stored, document, deadline, in_default_account=True
                )
            except DocumentConflict:
                document = await self._documents.read(
                    DOCUMENT_PREFIX + stored.name, deadline=deadline
                )

    async def configure(
        self,
        name: str,
        change: Callable[[dict[str, str]], None],
        *,
        at_once: bool = False,
        add_labels: bool = False,
        deadline: float,
    ) -> BucketInfo:
        """Changes a bucket's settings and increments its generation. Writes in flight survive this by retrying.

        `at_once` also fences the old generation on the drives, so that no node can write with cached settings.
        Changes of one bucket through this node are serialized, so only other nodes can conflict.
        """
        lock = self._locks.setdefault(name, asyncio.Lock())
        try:
            async with asyncio.timeout(deadline - self._clock.monotonic()):
                await lock.acquire()
        except TimeoutError:
            raise DeadlineExceeded("timed out waiting for other changes to the bucket") from None
        try:
            return await self._update_settings(
                name, change, at_once=at_once, add_labels=add_labels, deadline=deadline
            )
        finally:
            lock.release()

    async def _update_settings(
        self,
        name: str,
        change: Callable[[dict[str, str]], None],
        *,
        at_once: bool,
        add_labels: bool,
        deadline: float,
    ) -> BucketInfo:
        # An attempt only fails because another change succeeded.
        while self._clock.monotonic() < deadline:
            document = await self._documents.read(DOCUMENT_PREFIX + name, deadline=deadline)
            if document is None:
                raise NoSuchBucket(bucket=name)
            stored = decode_stored_bucket(document.data)
            settings = dict(stored.settings)
            change(settings)
            stored.settings = settings
            try:
                written = await self._write_bucket(
                    stored, document, deadline, add_labels=add_labels
                )
            except DocumentConflict:
                continue
            info = self.cache.add_bucket(decode_bucket(written))
            await self.cache.invalidate_peer_caches(name, info.generation, deadline)
            if at_once:
                await fence_bucket_writes(self._cluster, name, document.version, deadline)
            return info
        raise LockContended("too many concurrent changes to the bucket")

    async def delete(
        self, name: str, is_empty: Callable[[Fence | None], Awaitable[bool]], *, deadline: float
    ) -> int:
        """Deletes an empty bucket and returns its last generation.

        Checks for keys, fences, checks again and deletes, so no acknowledged write is lost. The second check uses
        only fenced drives, because another drive may accept a write just after responding.
        """
        document = await self._documents.read(DOCUMENT_PREFIX + name, deadline=deadline)
        if document is None:
            raise NoSuchBucket(bucket=name)
        if not await is_empty(None):
            raise BucketNotEmpty(bucket=name)
        fenced = await fence_bucket_writes(self._cluster, name, document.version, deadline)
        self.cache.evict(name)
        try:
            empty = await is_empty(Fence(document.version, fenced))
        except EmptinessUndecided:
            raise  # the fence keeps the progress valid for a retry, until a write lifts it
        except BaseException:
            self._cluster.spawn_task(self._bump_bucket_generation(document, deadline))
            raise
        if not empty:
            await self._bump_bucket_generation(document, deadline)
            raise BucketNotEmpty(bucket=name)
        try:
            await self._documents.delete(
                DOCUMENT_PREFIX + name, expected=document.version, deadline=deadline
            )
        except DocumentConflict as error:
            current = await self._documents.read(DOCUMENT_PREFIX + name, deadline=deadline)
            if current is None:
                raise NoSuchBucket(bucket=name) from error
            before, now = map(placement_revision_of_number, (document.version, current.version))
            if now > before and current.data == document.data:  # a move gave it a new generation
                return await self.delete(name, is_empty, deadline=deadline)
            raise CodedError(
                "OperationAborted",
                "A conflicting operation is in progress against this bucket. Try again.",
            ) from error
        self.cache.evict(name)
        await self.cache.invalidate_peer_caches(name, document.version + 1, deadline)
        return document.version

    async def lift_deletion_fence(
        self, name: str, generation: int, *, deadline: float
    ) -> BucketInfo:
        """Lifts the fence of a bucket that still exists, for a write that it blocks. Raises NoSuchBucket.

        The DeleteBucket either failed, or is overtaken: its delete is conditional on the document that it read.
        """
        document = await self._documents.read(DOCUMENT_PREFIX + name, deadline=deadline)
        if document is None:
            self.cache.evict(name)
            raise NoSuchBucket(bucket=name)
        if document.version != generation:
            return self.cache.add_bucket(decode_bucket(document))
        try:
            await self._bump_bucket_generation(document, deadline)
        except DocumentConflict:
            self.cache.evict(name)  # another write was faster, or the bucket was deleted
        return await self.get(name, deadline=deadline)

    async def reload_stale_bucket(self, info: BucketInfo, *, deadline: float) -> BucketInfo:
        """Returns the current bucket after the drives refused the generation in `info`. Raises NoSuchBucket."""
        fresh = await self.get(info.name, fresh=True, deadline=deadline)
        if fresh.generation == info.generation:
            fresh = await self.lift_deletion_fence(info.name, info.generation, deadline=deadline)
        require_same_bucket(info, fresh)
        return fresh

    async def _bump_bucket_generation(self, document: SystemDocument, deadline: float) -> None:
        """Rewrites the same document, which gives the bucket a generation above the fence."""
        written = await self._write_bucket(decode_stored_bucket(document.data), document, deadline)
        self.cache.add_bucket(decode_bucket(written))
