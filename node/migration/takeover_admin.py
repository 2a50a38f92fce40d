"""The operator's decisions about a takeover: to delete the originals, or to continue from a running MinIO."""

from __future__ import annotations

import msgspec

from node.base.errors import CodedError
from node.cluster.quorum.cluster import Cluster
from node.migration import job as jobs
from node.migration.job import MigrationJob, TaskKind
from node.migration.job_store import JobStore
from node.migration.minio_drives.drives import MinioDrives
from node.migration.source_factory import SourceFactory

_with = msgspec.structs.replace


class _ServerInfo(msgspec.Struct):
    deployment_id: str = msgspec.field(name="deploymentID")


async def allow_deletion(drives: MinioDrives, cluster: Cluster) -> None:
    """Records first that MinIO's files may be incomplete, so that no later message recommends returning to them."""
    if cluster.topology.durability != "strict":
        raise CodedError(
            "OperationAborted",
            "Originals are not deleted, because this store does not sync its writes.",
        )
    await drives.run(lambda installation: installation.require_enough_drives())
    await drives.update_state(deletes_originals=True)


def start_reclaim(job: MigrationJob) -> MigrationJob:
    is_running = job.task is TaskKind.RECLAIM and not job.is_between_tasks
    if is_running:
        return _with(job, paused=False)
    job = jobs.replace_tasks(job, TaskKind.RECLAIM, TaskKind.VERIFY)
    return _with(job, deletes_originals=True)


async def continue_live(
    job_store: JobStore, sources: SourceFactory, target: str, deadline: float
) -> None:
    """Makes a MinIO that runs on the same drives the source of every bucket. It may be repeated after a failure.

    A version has the same id and time in both, so the copies made so far remain valid.
    """
    every = [job async for job in job_store.iter_jobs(lambda: deadline)]
    takeovers = [job for job in every if job.is_takeover]
    if not takeovers:
        raise CodedError("NoSuchMigration", "No bucket is being taken over from MinIO's drives.")
    state = await sources.drives.load_state()
    if state.deletes_originals:
        raise CodedError(
            "OperationAborted", "Originals have been deleted, so MinIO has only a part of the data."
        )
    if await _fetch_deployment_id(sources, target) != state.deployment_id:
        raise CodedError(
            "SourceRefuses",
            f"{target} is not the MinIO of these drives, or its access key lacks admin:ServerInfo.",
        )

    def make_live(job: MigrationJob) -> MigrationJob:
        return _with(jobs.replace_tasks(job, TaskKind.COPY), target=target, whole=False, reports={})

    await sources.drives.update_state(live_target=target)
    for job in takeovers:
        await job_store.update(job.bucket, make_live, deadline=deadline)


async def _fetch_deployment_id(sources: SourceFactory, target: str) -> str:
    response = await sources.for_target(target).bucket.send_minio_admin_request("info")
    try:
        return msgspec.json.decode(response.body, type=_ServerInfo).deployment_id
    except msgspec.DecodeError:
        return ""
