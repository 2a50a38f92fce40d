"""Implements `holdfast migrate reclaim` for one key: copies its versions, verifies them and deletes their originals."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace

from node.base.errors import ClientError, TargetDown
from node.base.limits import MIB
from node.base.model.operation_pairs import Operation, State, find_obstacle
from node.cluster.quorum.cluster import Cluster
from node.migration.job import MigrationJob
from node.migration.key_diff import KeyDiff
from node.migration.key_result import KeyTaskResult
from node.migration.minio_drives.drive_source import DriveSource, is_foreign
from node.migration.source import Source, Versions
from node.migration.source_versions import SourceVersion
from node.migration.verifier import CopyVerifier

_GROUP_BYTES = 16 * MIB  # a key's versions together may be larger than the free space

KeyWork = Callable[[MigrationJob, Source, KeyDiff, KeyTaskResult], Awaitable[None]]


class Reclaimer:
    def __init__(self, cluster: Cluster, copy_key: KeyWork, verifier: CopyVerifier) -> None:
        self._cluster = cluster
        self._copy_key = copy_key
        self._verifier = verifier

    async def reclaim_key(
        self, job: MigrationJob, source: Source, diff: KeyDiff, outcome: KeyTaskResult
    ) -> None:
        """A version that a client has deleted or replaced needs no copy. A copy is durable once it can be read."""
        assert isinstance(source, DriveSource)
        if any(map(is_foreign, diff.source)):
            await self._copy_key(job, source, diff, outcome)
            return
        versions, verified = diff.source, set[SourceVersion]()
        for group in _group_by_size(versions):
            self._require_all_drives()
            failed = outcome.counters.failed
            await self._copy_key(job, source, replace(diff, source=group), outcome)
            diff = await self._verifier.reload_local_versions(job, diff)
            if outcome.counters.failed > failed:
                if not diff.local:
                    return  # clients would take an older version for the current one
                continue
            compared = KeyTaskResult(diff.key)
            await self._verifier.verify_key(job, source, replace(diff, source=group), compared)
            outcome.problems += compared.problems
            outcome.add_counts(failed=len(compared.problems))
            if compared.problems:
                continue
            self._require_all_drives()
            verified.update(group)
            try:
                await source.delete_originals(versions, verified)
            except ClientError as error:
                outcome.report_problem("", str(error), failed=1)

    def _require_all_drives(self) -> None:
        """Otherwise a copy would have fewer shards than the original that it replaces."""
        cluster = self._cluster
        for view in cluster.views:
            is_degraded = len(cluster.voting_slots(view)) < view.geometry.n
            if is_degraded and (obstacle := find_obstacle(Operation.TAKEOVER, State.REBUILD)):
                raise TargetDown(str(obstacle))


def _group_by_size(versions: Versions) -> Iterator[Versions]:
    start = size = 0
    for end, version in enumerate(versions, start=1):
        size += version.size
        if size >= _GROUP_BYTES or end == len(versions):
            yield versions[start:end]
            start, size = end, 0
