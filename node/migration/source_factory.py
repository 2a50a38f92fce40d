"""Opens the source of a migration."""

from __future__ import annotations

from contextlib import nullcontext

from node.base.errors import CodedError
from node.base.model.buckets import MINIO_DRIVES
from node.migration.job import MigrationJob
from node.migration.minio_drives.drive_source import DriveSource
from node.migration.minio_drives.drives import MinioDrives
from node.migration.minio_drives.key_walk import KeyWalker
from node.migration.remote_source import SourceBucket
from node.migration.source import Source, StepFactory
from node.services.remote_s3.client import RemoteTargets, UnknownRemoteTarget


class SourceFactory:
    def __init__(self, endpoints: RemoteTargets, drives: MinioDrives) -> None:
        self._endpoints = endpoints
        self.drives = drives
        self._walker = KeyWalker()

    def for_job(self, job: MigrationJob, step: StepFactory | None = None) -> Source:
        """Returns the job's source for a client or, with `step`, for background work. Raises UnknownRemoteTarget."""
        if job.is_takeover:
            return self.for_drives(job.source, versioned=job.versioned, step=step or nullcontext)
        source = self._create_client(job.target, job.source, job.versioned, step)
        source.restores_originals = job.objects_only
        return source

    def for_drives(
        self, bucket: str, *, versioned: bool = False, step: StepFactory = nullcontext
    ) -> DriveSource:
        name = f"{MINIO_DRIVES}/{bucket}"
        return DriveSource(name, self.drives, self._walker, bucket, versioned, step)

    def for_target(self, target: str, bucket: str = "", *, versioned: bool = False) -> SourceBucket:
        """Returns the source of a migration that has not started. Raises CodedError for an unknown target."""
        try:
            return self._create_client(target, bucket, versioned, None)
        except UnknownRemoteTarget as error:
            raise CodedError("NoSuchTarget", str(error)) from None

    def _create_client(
        self, target: str, bucket: str, versioned: bool, step: StepFactory | None
    ) -> SourceBucket:
        row = "ask_source" if step is None else "read_source"
        retrying = self._endpoints.open_bucket(target, bucket, row=row)
        copy_back = self._endpoints.open_bucket(target, bucket)
        return SourceBucket(
            f"{target}/{bucket}", retrying, copy_back, versioned, step or nullcontext
        )
