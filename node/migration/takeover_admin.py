"""The operator's decisions about a takeover: to delete the originals, or to continue from a running MinIO."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable

import msgspec

from node.api.admin.models.migrations import UnmigratedSetting
from node.api.s3.imported_settings import UnsupportedSetting
from node.base.errors import CodedError
from node.base.limits import MIB
from node.base.model.listings import ListRequest
from node.cluster.quorum.cluster import Cluster
from node.migration import job as jobs
from node.migration.job import MigrationJob, TaskKind
from node.migration.job_store import JobStore
from node.migration.key_diff import KeyDiff, VersionCopyState
from node.migration.minio_drives.drive_source import DriveSourceVersion, is_foreign
from node.migration.minio_drives.drives import MinioDrives
from node.migration.minio_drives.free_space import MAKE_ROOM, FreeSpace
from node.migration.minio_drives.stored_settings import SERVER_SETTING
from node.migration.source import Source
from node.migration.source_factory import SourceFactory

OBJECTS, BUCKETS, IDENTITIES, SERVER_SETTINGS = LOSS_NAMES = (
    "objects",
    "buckets",
    "identities",
    "server-settings",
)
_LOSSES_SHOWN = 10
_UNCOPIED = (VersionCopyState.MISSING, VersionCopyState.PLACEHOLDER)
_with = msgspec.structs.replace

AddLocalSide = Callable[[KeyDiff], Awaitable[KeyDiff]]


class _ServerInfo(msgspec.Struct):
    deployment_id: str = msgspec.field(name="deploymentID")


def list_losses(
    job: MigrationJob, notes: Iterable[str], settings: Iterable[UnsupportedSetting] = ()
) -> list[UnmigratedSetting]:
    """Returns what the start did not carry over, unless that was accepted. `settings` are the bucket's."""
    found = [(loss.name or BUCKETS, f"{job.bucket}: {loss}") for loss in settings]
    found += [(name, note) for note in notes if (name := _classify_note(note))]
    return [
        UnmigratedSetting(name=name, text=text) for name, text in found if name not in job.accepted
    ]


def _classify_note(note: str) -> str:
    """Returns the name of the loss, or "" for a bucket's setting, which may have been made up for since."""
    if note.partition(" ")[0].endswith(":"):
        return ""
    if note.startswith(("the bucket ", "the folder ")):
        return BUCKETS
    return SERVER_SETTINGS if note.startswith(SERVER_SETTING) else IDENTITIES


async def list_uncopyable_objects(
    job: MigrationJob, source: Source, after: str, space: FreeSpace, add_local: AddLocalSide
) -> tuple[list[UnmigratedSetting], str | None]:
    """Returns those on one page of the listing, and the cursor of the next. Damaged data shows only when it is read."""
    if job.whole or OBJECTS in job.accepted:
        return [], None
    page = await source.lister.list_page(ListRequest(after=after))
    lines = [
        jobs.format_report_line(one.key, one.version, f"MinIO's original {one.original.problem}")
        for versions in page.keys.values()
        for one in versions
        if isinstance(one, DriveSourceVersion) and is_foreign(one)
    ]
    room = await space.measure_room_for_reclaim()
    for key, versions in page.keys.items():
        if any(one.size > room for one in versions):
            diff = await add_local(KeyDiff(key=key, source=versions))
            problem = f"it is larger than the {room // MIB:,} MiB that are free: {MAKE_ROOM}"
            lines += [
                jobs.format_report_line(key, one.version, problem)
                for one, state, _ in diff.classify_versions()
                if one.size > room and state in _UNCOPIED
            ]
    return [
        UnmigratedSetting(name=OBJECTS, text=f"{job.bucket}/{line}") for line in lines
    ], page.after


def check_losses_accepted(losses: Iterable[UnmigratedSetting], accepted: Collection[str]) -> None:
    if refused := [loss for loss in losses if loss.name not in accepted]:
        shown = "; ".join(loss.text for loss in refused[:_LOSSES_SHOWN])
        names = ",".join(dict.fromkeys(loss.name for loss in refused))
        raise CodedError(
            "NotAllCarried",
            f"MinIO's files were not deleted, because {len(refused):,} items were not taken over, "
            f"such as: {shown}. To go on without them, run the command with --accept-loss {names}.",
        )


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
    takeovers = [job for job in every if job.is_takeover and not job.ends]
    if not takeovers:
        raise CodedError("NoSuchMigration", "No bucket is being taken over from MinIO's drives.")
    state = await sources.drives.load_state()
    for job in takeovers:
        _require_all_originals(job)
    if await _fetch_deployment_id(sources, target) != state.deployment_id:
        raise CodedError(
            "SourceRefuses",
            f"{target} is not the MinIO of these drives, or its access key lacks admin:ServerInfo.",
        )

    def make_live(job: MigrationJob) -> MigrationJob:
        _require_all_originals(job)
        return _with(jobs.replace_tasks(job, TaskKind.COPY), target=target, whole=False, reports={})

    await sources.drives.update_state(live_target=target)
    for job in takeovers:
        await job_store.update(job.bucket, make_live, deadline=deadline)


def _require_all_originals(job: MigrationJob) -> None:
    """A finished bucket no longer needs MinIO, so it does not stand in the way of the others."""
    if job.deletes_originals:
        raise CodedError(
            "OperationAborted",
            f"Originals of {job.bucket} have been deleted, so MinIO has only a part of its data. "
            "Stop MinIO, and finish that bucket first.",
        )


async def _fetch_deployment_id(sources: SourceFactory, target: str) -> str:
    response = await sources.for_target(target).bucket.send_minio_admin_request("info")
    try:
        return msgspec.json.decode(response.body, type=_ServerInfo).deployment_id
    except msgspec.DecodeError:
        return ""
