"""Removes the state of a finished migration. Its job is deleted last, so an interrupted cleanup is repeated."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial

from node.base.errors import HoldfastError, NoSuchBucket
from node.base.limits import MIGRATION_DEADLINE_S
from node.base.model.buckets import MIGRATION, RESTORING
from node.migration.job import MigrationJob
from node.migration.job_store import JobStore
from node.migration.minio_drives.deletion import delete_remains
from node.migration.minio_drives.drives import MinioDrives
from node.migration.stand_ins import remove_all_stand_ins
from node.runtime.interfaces import Clock
from node.runtime.observe.log import Log
from node.services.objects.store import ObjectStore

_DELETE_REMAINS_S = 600.0


def _clear_migration_setting(settings: dict[str, str]) -> None:
    settings.pop(MIGRATION, None)
    settings.pop(RESTORING, None)


class MigrationCleanup:
    """Cleans up after a migration. Idempotent."""

    def __init__(
        self,
        objects: ObjectStore,
        job_store: JobStore,
        drives: MinioDrives,
        clock: Clock,
        log: Log,
    ) -> None:
        self._objects = objects
        self._job_store = job_store
        self._drives = drives
        self._clock = clock
        self._log = log

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + MIGRATION_DEADLINE_S

    async def run(self, job: MigrationJob) -> None:
        await self.release_bucket(job.bucket, self._new_deadline)
        await self._job_store.clear_all_client_deletions(job.bucket, deadline=self._new_deadline())
        if self._began_as_takeover(job):
            await self._leave_minio_drives(job)
        await self._job_store.delete(job.bucket, deadline=self._new_deadline())

    async def release_bucket(self, bucket: str, new_deadline: Callable[[], float]) -> None:
        """Makes the bucket an ordinary one. Its job must be marked as ending."""
        with suppress(NoSuchBucket):
            await self._objects.configure_bucket(
                bucket, _clear_migration_setting, at_once=True, deadline=new_deadline()
            )
            await remove_all_stand_ins(self._objects, bucket, new_deadline)

    def _began_as_takeover(self, job: MigrationJob) -> bool:
        state = self._drives.state
        return job.is_takeover or (state is not None and state.continues_live(job))

    async def _leave_minio_drives(self, job: MigrationJob) -> None:
        try:
            if job.deletes_originals:
                delete = partial(delete_remains, bucket=job.source)
                if left := await self._drives.run(delete, _DELETE_REMAINS_S):
                    self._log.warning("files of MinIO were left in place", folders=left)
            elif job.is_takeover:
                self._log.warning("files of MinIO were left in place", bucket=job.source)
        except (HoldfastError, OSError) as error:  # a forced finish must not need the drives
            self._log.warning("files of MinIO were left in place", reason=str(error))
        async for other in self._job_store.iter_jobs(self._new_deadline):
            if self._began_as_takeover(other) and other.bucket != job.bucket:
                return
        await self._drives.update_state(has_ended=True)
