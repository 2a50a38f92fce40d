"""Writes versions of the source into buckets here: with their time, in their order, behind what clients did here.

In a bucket with versions each finds its place by its id, wherever that is among the others (node.objects.versions). In
one without, it is written on the condition that nothing of this cluster's clients stands there. That they deleted the
key has to be seen then, too: `hide` leaves a delete marker where there would be nothing. No quota holds up what the
source has already.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from node.buckets.quota import Quotas
from node.errors import PreconditionFailed
from node.migration.source_versions import SourceVersion, mark_of
from node.model.buckets import BucketInfo
from node.model.replication import arrived, replica_of
from node.model.versions import VERSIONING
from node.objects.commits import Commits
from node.objects.use_cases.deleting import Deletes
from node.objects.use_cases.parts import Parts
from node.objects.use_cases.uploading import Uploads
from node.objects.use_cases.writing import Writes
from node.protocol import epoch as ep
from node.protocol import record as records
from node.protocol.record import Kind, Record
from node.quorum.coordinator import Make
from node.quorum.sets import SetView

# In the annotations of a version that is as the source has it: its ETag there; and of one that clients wrote here and
# that was copied back, which version it is there.
ORIGIN, RETURNED = "origin", "returned"


class Superseded(PreconditionFailed):
    """A client has written or deleted the key here."""


@dataclass(frozen=True, slots=True)
class Origin:
    """The version at the source that one here is a copy of."""

    mark: str
    etag: str
    mtime_ns: int


def origin_of(record: Record) -> Origin | None:
    """None of a version that a client wrote or described anew here."""
    if ORIGIN not in record.system:
        return None
    mark, _, mtime_ns = record.system.get(RETURNED, "").partition(" ")
    if not mark:
        return Origin(mark_of(record), record.system[ORIGIN], record.mtime_ns)
    return Origin(mark, record.system[ORIGIN], int(mtime_ns))


def returned(record: Record, there: SourceVersion) -> Record:
    """A version that the source has now, too: from now on the source says what becomes of it."""
    note = {ORIGIN: there.etag, RETURNED: f"{there.mark} {there.mtime_ns}"}
    return records.replace(record, system={**record.system, **note})


def by_client(system: Mapping[str, str]) -> dict[str, str]:
    """The annotations of a version that a client describes anew: changes at the source do not overwrite it."""
    return {name: text for name, text in system.items() if name not in (ORIGIN, RETURNED)}


class _Commits(Commits):
    """Of versions that are copied."""

    async def commit(
        self, view: SetView, info: BucketInfo, key: str, make: Make, **how: Any
    ) -> Record | None:
        replica = replica_of(make(ep.ZERO, ep.ZERO))
        if replica is None or VERSIONING in info.settings:
            return await super().commit(view, info, key, make, **how)

        def only_ours(there: Record | None) -> None:
            if there is not None and ORIGIN not in there.system:
                raise Superseded()

        how["condition"] = only_ours
        return await super().commit(
            view, info, key, lambda epoch, base: arrived(make(epoch, base), replica), **how
        )


class _NoQuotas(Quotas):
    async def admit(self, *_: Any, **__: Any) -> None:
        """Whatever comes."""


class Importer:
    """The use cases of writing, for versions that are copied."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        importing = replace(
            parts,
            commits=_Commits(parts.buckets, parts.writer, parts.versions),
            quotas=_NoQuotas(parts.usages, parts.cluster.clock),
        )
        self.put = Writes(importing).put
        self.delete = Deletes(importing).delete
        uploads = Uploads(importing)
        self.create_upload, self.upload_part = uploads.create_upload, uploads.upload_part
        self.complete_upload, self.abort_upload = uploads.complete_upload, uploads.abort_upload
        self.list_uploads = uploads.list_uploads

    async def hide(self, bucket: str, key: str, *, deadline: float) -> Record:
        """Deletes a key of a bucket without versions, and whatever would be copied there later; -> as `delete`."""
        parts = self._parts
        info = await parts.buckets.get(bucket, deadline=deadline)
        now_ns = int(parts.cluster.clock.now() * 1e9)

        def make(epoch: bytes, base: bytes) -> Record:
            gone = records.tombstone(epoch, base, now_ns, info.generation)
            return records.replace(gone, kind=Kind.MARKER)

        view = parts.cluster.view(bucket, key)
        written = await parts.commits.commit(view, info, key, make, deadline=deadline)
        assert written is not None
        return records.replace(written, kind=Kind.TOMBSTONE)
