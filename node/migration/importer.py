"""Writes source versions into local buckets, keeping their ids and times. Quotas do not apply to copies."""

from __future__ import annotations

from dataclasses import dataclass

from node.base.config.feature_levels import SOURCE_NAMES
from node.base.model.conditions import build_write_condition
from node.base.model.objects import NO_CONDITIONS, Conditions
from node.base.model.versions import (
    AT_SOURCE,
    ORIGIN,
    SHOWS_SOURCE_ID,
    SOURCE_ID,
    is_foreign_version_id,
)
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.placement import follows_placement
from node.migration.import_commits import DataReplacingCommitter, ImportCommitter
from node.migration.job_store import JobStore
from node.migration.source_versions import SourceVersion
from node.services.buckets.quota import QuotaEnforcer
from node.services.objects.object_committer import ObjectCommitter
from node.services.objects.store import ObjectStore
from node.services.objects.use_cases.deleting import DeleteOperations
from node.services.objects.use_cases.multipart_uploads import MultipartOperations
from node.services.objects.use_cases.writing import WriteOperations


class _UnlimitedQuotas(QuotaEnforcer):
    async def admit_write(self, *_: object, **__: object) -> None:
        """Admits every write."""


@dataclass(kw_only=True, eq=False, repr=False)
class _ImportOperations(WriteOperations, MultipartOperations, DeleteOperations):
    """The groups of operations that an import needs."""


class VersionImporter(_ImportOperations):
    """Writes versions from the migration source, keeping their ids and times and ignoring quotas."""

    def __init__(
        self, local: ObjectStore, job_store: JobStore, commits: ObjectCommitter | None = None
    ) -> None:
        self._local = local
        self._job_store = job_store
        commits = commits or ImportCommitter(local, job_store)
        quotas = _UnlimitedQuotas(local.usage_reader, local.cluster.clock)
        components = local.components_for(_ImportOperations)
        components.update(commits=commits, quotas=quotas)
        super().__init__(**components)

    @property
    def preserves_source_ids(self) -> bool:
        """Whether copies may carry the source's version id and an ETag that is not an MD5.

        An older node would refuse that id, and would send that ETag to a replication target as Content-MD5.
        """
        return self._local.cluster.supports_feature_level(SOURCE_NAMES)

    def build_copy_origin_metadata(self, version: SourceVersion) -> dict[str, str]:
        found = {
            ORIGIN: version.etag,
            SOURCE_ID: "" if version.is_null_version else version.version,
        }
        if is_foreign_version_id(version.version) and self.preserves_source_ids:
            found[SHOWS_SOURCE_ID] = ""
        return found

    def for_replacing_data_of(self, old: Record) -> VersionImporter:
        return VersionImporter(
            self._local, self._job_store, DataReplacingCommitter(self._local, old)
        )

    @follows_placement
    async def put_placeholder(
        self, bucket: str, key: str, described: Record, *, deadline: float
    ) -> None:
        """Stores the record without data, unless the version has one. Raises SupersededByClient."""
        info = await self.buckets.get(bucket, deadline=deadline)
        view = self.cluster.set_for_key(bucket, key)
        geometry = view.geometry_for(bucket)

        def make(epoch: bytes, base: bytes) -> Record:
            return records.replace(
                described,
                epoch=epoch,
                base=base,
                k=geometry.k,
                n=geometry.n,
                rotation=self.cluster.shard_rotation(view, bucket, key),
                parts=(),
                owner=info.owner,
                system={**described.system, AT_SOURCE: ""},
            )

        await self.commits.commit(view, info, key, make, deadline=deadline)

    async def delete_and_block_recopy(
        self, bucket: str, key: str, *, conditions: Conditions = NO_CONDITIONS, deadline: float
    ) -> Record:
        """Deletes a key in an unversioned bucket and blocks later copies of it. Returns the same as `delete`."""
        local = self._local
        info = await local.buckets.get(bucket, deadline=deadline)
        now_ns = await local.cluster.trusted_clock.make_timestamp_ns()

        def make(epoch: bytes, base: bytes) -> Record:
            gone = records.new_tombstone(epoch, base, now_ns, info.generation)
            return records.replace(gone, kind=RecordKind.MARKER)

        view = local.cluster.set_for_key(bucket, key)
        written = await local.commits.commit(
            view, info, key, make, condition=build_write_condition(conditions), deadline=deadline
        )
        assert written is not None
        return records.replace(written, kind=RecordKind.TOMBSTONE)
