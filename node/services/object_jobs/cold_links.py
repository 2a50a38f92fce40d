"""Stores one document, a link, for each remote object in cold storage, and commits transitions.

A link is also a lease. The sweep keeps an unreferenced object for COLD_GRACE_S after its link was last written, and a
transition commits only in the first half of that time. A slow upload renews its link.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass

import msgspec

from node.base.errors import HoldfastError, PreconditionFailed
from node.base.limits import COLD_GRACE_S
from node.base.model import cold_storage
from node.base.model.cold_storage import ColdLocation
from node.base.protocol.record import Part, Record
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster
from node.runtime.interfaces import Rng
from node.services.buckets.listing import KeyLister
from node.services.documents.store import DocumentStore
from node.services.object_jobs.cold_transfer import identify_local_data
from node.services.objects.store import ObjectStore

COLD_DEADLINE_S = 30.0  # per document or record
LINKS = "cold/there/"  # followed by the remote name
REMOTE_PREFIX = "holdfast/"

_PAGE = 500
_RENEWALS = 24  # per grace period


class ColdLink(msgspec.Struct, frozen=True, omit_defaults=True):
    """Names the object version whose data a remote object holds. Release 0.3.0 knows the fields up to `begun_s`."""

    bucket: str
    key: str
    version: str
    target: str
    size: int
    begun_s: float = 0.0  # when the lease began or was renewed
    is_marked: bool = False  # the remote objects have OWNER_HEADER
    pages: int = 0  # of block checksums; only large objects have them
    upload_id: str | None = None  # of an open multipart upload; "" if one may exist
    is_hidden: bool = False  # it could not be deleted, and was given a delete marker


@dataclass(slots=True)
class Lease:
    link: ColdLink  # as last written


class ColdLinks:
    """In its methods, `name` is that of the remote object."""

    def __init__(
        self, cluster: Cluster, documents: DocumentStore, lister: KeyLister, rng: Rng
    ) -> None:
        self._clock = cluster.clock
        self._trusted = cluster.trusted_clock
        self._documents = documents
        self._lister = lister
        self._rng = rng

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + COLD_DEADLINE_S

    def make_name(self) -> str:
        return REMOTE_PREFIX + self._rng.bytes(16).hex()

    async def read(self, name: str) -> ColdLink | None:
        document = await self._documents.read(LINKS + name, deadline=self._new_deadline())
        return None if document is None else msgspec.json.decode(document.data, type=ColdLink)

    async def write(self, name: str, link: ColdLink) -> None:
        data = msgspec.json.encode(link)
        await self._documents.write(
            LINKS + name, data, expected=None, deadline=self._new_deadline()
        )

    async def delete(self, name: str) -> None:
        await self._documents.delete(LINKS + name, expected=None, deadline=self._new_deadline())

    async def renew(self, name: str, link: ColdLink) -> Lease:
        """Writes the link of an upload of this release, with the current time."""
        link = msgspec.structs.replace(link, begun_s=self._trusted.latest_s(), is_marked=True)
        await self.write(name, link)
        return Lease(link)

    @contextlib.asynccontextmanager
    async def hold(self, name: str, link: ColdLink) -> AsyncIterator[Lease]:
        """Writes the link and keeps renewing it. A lease that has lapsed stays lapsed: the sweep may have begun."""
        lease = await self.renew(name, link)

        async def keep_renewing() -> None:
            while True:
                await asyncio.sleep(COLD_GRACE_S / _RENEWALS)
                with contextlib.suppress(HoldfastError):
                    renewed = await self.renew(name, link)
                    if not _has_lapsed(lease, self._trusted.latest_s()):
                        lease.link = renewed.link

        task = asyncio.ensure_future(keep_renewing())
        try:
            yield lease
        finally:
            task.cancel()

    def has_expired(self, link: ColdLink) -> bool:
        return self._trusted.measure_age_s(link.begun_s) >= COLD_GRACE_S

    async def list_documents(self, prefix: str, after: str) -> tuple[list[str], str]:
        """Returns a page of names without `prefix`, which may be empty, and the cursor after it, or "" at the end."""
        entries, cursor = await self._lister.list_entries(
            SYSTEM_BUCKET,
            prefix=prefix.encode(),
            after=after.encode(),
            limit=_PAGE,
            deadline=self._new_deadline(),
        )
        names = [entry.key.decode().removeprefix(prefix) for entry in entries]
        return names, (cursor or b"").decode()


def _has_lapsed(lease: Lease, now_s: float) -> bool:
    return now_s > lease.link.begun_s + COLD_GRACE_S / 2


def without_shard_files(parts: Sequence[Part]) -> tuple[Part, ...]:
    return tuple(msgspec.structs.replace(part, data_id=b"") for part in parts)


async def commit_transition(
    objects: ObjectStore, lease: Lease, data_id: str, storage_class: str, location: ColdLocation
) -> None:
    """Rewrites the record, which frees its shards. Raises PreconditionFailed if that is no longer safe."""
    cluster, link = objects.cluster, lease.link

    def leave(now: Record) -> Record:
        is_late = _has_lapsed(lease, cluster.trusted_clock.latest_s())
        if identify_local_data(now) != data_id or is_late:
            raise PreconditionFailed()  # overwritten, or too close to being swept
        return cold_storage.with_cold_location(now, storage_class, location)

    deadline = cluster.clock.monotonic() + COLD_DEADLINE_S
    await objects.update_version_record(
        link.bucket, link.key, link.version, leave, deadline=deadline
    )
