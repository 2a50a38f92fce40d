"""The migration operations of the admin API: plan, start, pause, verify and finish."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace

import msgspec

from iam.errors import AuthError, NodesTooOld
from node.api.admin import models
from node.api.admin.models.migrations import (
    MigrationTaskOptions,
    UnmigratedSetting,
)
from node.api.http.asgi import Scope
from node.api.s3.imported_settings import CRITICAL, LOSS_NAMES, UnsupportedSetting
from node.api.s3.types import S3Services
from node.base.config.feature_levels import MIGRATIONS, RECHECKS
from node.base.errors import (
    BucketAlreadyExists,
    ClientError,
    CodedError,
    HoldfastError,
    NoSuchBucket,
    TargetDown,
    TargetFailed,
)
from node.base.limits import MAX_BUCKETS_LISTED, MIB
from node.base.model.buckets import MIGRATION
from node.base.model.listings import ListRequest
from node.base.model.names import check_bucket_name
from node.base.model.versions import VERSIONING
from node.migration import job as jobs
from node.migration import takeover_admin
from node.migration.api_models import to_api_migration
from node.migration.bucket_owner import find_owner
from node.migration.bucket_settings import (
    PlannedSettings,
    diff_settings,
    format_loss,
    is_versioned,
    plan_settings,
)
from node.migration.copier import CreateKey
from node.migration.job import ATTRIBUTES, COMPARISONS, MigrationJob, TaskKind
from node.migration.job_store import JobStore
from node.migration.key_scanner import read_local_side
from node.migration.listing_parser import parse_xml
from node.migration.remote_source import SourceBucket
from node.migration.restored_buckets import check_can_fill, start_filling
from node.migration.source import Source
from node.migration.source_factory import SourceFactory
from node.migration.worker import MigrationWorker
from node.runtime.interfaces import Clock
from node.services.documents.store import DocumentConflict
from node.services.identity.callers import Caller
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import error_from_response

MIGRATION_SOURCE_BUCKETS = 1_000_000  # that `migrate plan` lists at a source

_with = msgspec.structs.replace


@dataclass(frozen=True, slots=True)
class _MigrationPlan:
    source: Source
    drafted: PlannedSettings
    of_minio: bool
    owner: str = ""  # of the bucket here
    created_s: float | None = None  # set if it is the source's bucket that moves here


class MigrationAdmin:
    """Handles the admin API's requests about bucket migrations, on any node."""

    def __init__(
        self,
        objects: ObjectStore,
        job_store: JobStore,
        sources: SourceFactory,
        services: S3Services,
        below: Callable[[int], tuple[str, ...]],
        clock: Clock,
        *,
        create_key: CreateKey,
        worker: MigrationWorker,
    ) -> None:
        """`below(level)` returns the nodes that lack a feature level."""
        self._create_key = create_key
        self._worker = worker
        self._objects = objects
        self._job_store = job_store
        self._sources = sources
        self._services = services
        self._nodes_below_level = below
        self._clock = clock

    async def list_source_buckets(self, target: str) -> tuple[str, ...]:
        source = self._sources.for_target(target)
        names: list[str] = []
        token = ""
        while True:
            # AWS refuses a request without paging parameters if there are more buckets than a page.
            query: tuple[tuple[str, str], ...] = (("max-buckets", str(MAX_BUCKETS_LISTED)),)
            query += (("continuation-token", token),) if token else ()
            response = await source.bucket.send_request("GET", "", query, max_bytes=16 * MIB)
            if response.status != 200:
                raise CodedError("SourceRefuses", f"{target} {error_from_response(response)}")
            root = parse_xml(response.body)
            page = [name.text or "" for name in root.iterfind("{*}Buckets/{*}Bucket/{*}Name")]
            names += page
            token = root.findtext("{*}ContinuationToken", "")
            if not token:
                return tuple(sorted(names))
            if not page or len(names) > MIGRATION_SOURCE_BUCKETS:
                raise CodedError(
                    "SourceRefuses",
                    f"the list of buckets at {target} does not end within {MIGRATION_SOURCE_BUCKETS:,} entries: "
                    "name the buckets",
                )

    async def plan(
        self, scope: Scope, caller: Caller, options: models.NewMigration, *, deadline: float
    ) -> models.MigrationPlan:
        plan = await self._build_plan(scope, caller, options, deadline)
        return models.MigrationPlan(
            bucket=options.into or options.bucket,
            source=plan.source.name,
            versioned=plan.source.versioned,
            carried=plan.drafted.carried,
            lost=tuple(map(str, plan.drafted.losses)),
            losses=tuple(
                UnmigratedSetting(name=loss.name, text=str(loss), critical=loss.name in CRITICAL)
                for loss in plan.drafted.losses
            ),
        )

    async def _build_plan(
        self, scope: Scope, caller: Caller, options: models.NewMigration, deadline: float
    ) -> _MigrationPlan:
        self._require_feature_level(MIGRATIONS)  # an older node would return 404 for uncopied keys
        into = options.into or options.bucket
        check_bucket_name(into)
        if options.objects_only:
            source = await self._open_source(options.target, options.bucket)
            await check_can_fill(self._objects, into, source, deadline)
            await _check_source_access(source)
            return _MigrationPlan(source, PlannedSettings({}, (), ()), await source.is_minio())
        source_path, names = f"{options.target}/{options.bucket}", (options.bucket, into)
        owner = await self._choose_owner(caller, options, deadline)
        await self._check_bucket_name_available(into, source_path, owner, deadline)
        source = await self._open_source(options.target, options.bucket)
        plan = await self._inspect_source(scope, caller, source, names, deadline)
        await _check_source_access(source)
        created_s = options.created_s if options.keep_owner else None
        return replace(plan, owner=owner, created_s=created_s)

    async def _choose_owner(
        self, caller: Caller, options: models.NewMigration, deadline: float
    ) -> str:
        """The caller also gets the buckets of owners who were deleted at the source."""
        if not options.keep_owner:
            return caller.owner
        if not caller.is_root:
            raise AuthError("AccessDenied", "Access Denied: only root can keep a bucket's owner")
        source = self._sources.for_target(options.target, options.bucket)
        directory = await self._services.identity.get_directory(deadline=deadline)
        return await find_owner(source, directory) or caller.owner

    async def _open_source(self, target: str, bucket: str) -> SourceBucket:
        versioned = await is_versioned(self._sources.for_target(target, bucket))
        return self._sources.for_target(target, bucket, versioned=versioned)

    async def _inspect_source(
        self, scope: Scope, caller: Caller, source: Source, names: tuple[str, str], deadline: float
    ) -> _MigrationPlan:
        """Reads the source's settings. `names` are those of the bucket at the source and here."""
        of_minio = await source.is_minio()
        found = await plan_settings(
            source, self._services, scope, caller, names, of_minio=of_minio, deadline=deadline
        )
        return _MigrationPlan(source, found, of_minio)

    async def _check_bucket_name_available(
        self, into: str, source_path: str, owner: str, deadline: float
    ) -> None:
        """Checks that the bucket name is unused, or was created by an interrupted start of this migration."""
        try:
            info = await self._objects.head_bucket(into, deadline=deadline)
        except NoSuchBucket:
            return
        if info.settings.get(MIGRATION) != source_path or info.owner != owner:
            raise _bucket_exists_error(into)

    async def start(
        self, scope: Scope, caller: Caller, options: models.NewMigration, *, deadline: float
    ) -> models.Migration:
        """Starts a migration. All validation happens before anything is created."""
        into = options.into or options.bucket
        plan = await self._build_plan(scope, caller, options, deadline)
        accepted = _check_setting_losses_accepted(plan, options)
        if plan.drafted.default_master_key_id:
            await self._create_key(plan.drafted.default_master_key_id, deadline)
        job = MigrationJob(
            bucket=into,
            target=options.target,
            source=options.bucket,
            versioned=plan.source.versioned
            and (options.objects_only or VERSIONING in plan.drafted.settings),
            begun_s=self._clock.now(),
            accepted=accepted,
            of_minio=plan.of_minio,
            objects_only=options.objects_only,
        )
        if options.paused:
            job = _with(job, paused=True, wanted=())
        # The job is written first, so a node that finds the bucket also knows to read through to the source.
        job = await self._create_job(job, deadline)
        if options.objects_only:
            await start_filling(self._objects, into, job.source_path, deadline)
        else:
            await self._create_bucket(job, plan, deadline)
        self._worker.wake()
        return self._describe_job(job)

    async def _create_bucket(
        self, job: MigrationJob, plan: _MigrationPlan, deadline: float
    ) -> None:
        into = job.bucket
        settings = plan.drafted.settings | {MIGRATION: job.source_path}
        try:
            await self._objects.create_bucket(
                into, plan.owner, settings=settings, created_s=plan.created_s, deadline=deadline
            )
        except BucketAlreadyExists:
            try:
                await self._check_bucket_name_available(into, job.source_path, plan.owner, deadline)
            except ClientError:
                with suppress(HoldfastError):  # otherwise the worker deletes it later
                    await self._job_store.delete(into, deadline=deadline)
                raise

    async def _create_job(self, job: MigrationJob, deadline: float) -> MigrationJob:
        """Stores the job, or returns the existing one if the same command ran before."""
        try:
            await self._job_store.create(job, deadline=deadline)
        except DocumentConflict:
            existing = await self._job_store.read(job.bucket, deadline=deadline)
            if (
                existing is None
                or existing.source_path != job.source_path
                or existing.objects_only != job.objects_only
                or existing.ends
                or existing.recheck
            ):
                raise _bucket_exists_error(job.bucket) from None
            return existing
        return job

    async def list_migrations(self, *, deadline: float) -> tuple[models.Migration, ...]:
        found = self._job_store.iter_jobs(lambda: deadline)
        return tuple([self._describe_job(job) async for job in found])

    async def get_migration(self, bucket: str, *, deadline: float) -> models.Migration:
        job = await self._job_store.read(bucket, deadline=deadline)
        if job is None:
            raise _no_migration_error(bucket)
        return self._describe_job(job)

    async def set_paused(self, bucket: str, paused: bool, *, deadline: float) -> models.Migration:
        return await self._update_job(bucket, lambda job: _with(job, paused=paused), deadline)

    async def request_task(
        self,
        scope: Scope,
        caller: Caller,
        bucket: str,
        task: str,
        options: MigrationTaskOptions,
        *,
        deadline: float,
    ) -> models.Migration:
        """Requests a pass over the bucket and returns without waiting for it.

        The bucket's settings are compared here, because that needs the caller's permissions.
        """
        if task not in (*TaskKind,):
            raise CodedError("InvalidRequest", f"{task[:100]} is none of {', '.join(TaskKind)}")
        work = TaskKind(task)
        _check_accept_loss_values(options.accept_losses)
        if work is TaskKind.REPAIR:
            self._require_feature_level(RECHECKS)  # an older node could not read the document
        job = await self._job_store.read(bucket, deadline=deadline)
        if job is None and options.target and work in COMPARISONS:
            job = await self._create_post_migration_job(caller, bucket, options, deadline)
        if job is None:
            raise _no_migration_error(bucket)
        _check_task_allowed(job, work, options)
        plan, differing = None, None
        if work not in (TaskKind.COPY, TaskKind.SWITCH):
            plan, differing = await self._compare_bucket_settings(scope, caller, job, deadline)
        info = await self._objects.head_bucket(bucket, deadline=deadline)
        if work is TaskKind.RECLAIM:
            await self._allow_deletion(job, options.accept_losses, differing or ())

        def request(now: MigrationJob) -> MigrationJob:
            _check_task_allowed(now, work, options)
            now = _accept_losses(now, options.accept_losses)
            if differing is not None:
                unaccepted = [loss for loss in differing if loss.name not in now.accepted]
                now = _with(now, settings=tuple(map(format_loss, unaccepted)))
            if plan is not None:  # versioning may have been enabled on both sides since the start
                has_versions = plan.source.versioned and VERSIONING in info.settings
                now = _with(now, versioned=now.versioned or has_versions, of_minio=plan.of_minio)
            if work is TaskKind.REPAIR:
                now = _with(now, prefix=options.prefix)
            if work is TaskKind.RECLAIM:
                return takeover_admin.start_reclaim(now)
            return jobs.queue_task_if_absent(now, work)

        return await self._update_job(bucket, request, deadline)

    async def _compare_bucket_settings(
        self, scope: Scope, caller: Caller, job: MigrationJob, deadline: float
    ) -> tuple[_MigrationPlan | None, list[UnsupportedSetting]]:
        """A failure counts as a difference that cannot be accepted, and does not stop the rest of the task."""
        if job.objects_only:
            return None, []
        try:
            source = (
                self._sources.for_job(job)
                if job.is_takeover
                else await self._open_source(job.target, job.source)
            )
            plan = await self._inspect_source(
                scope, caller, source, (job.source, job.bucket), deadline
            )
        except (AuthError, ClientError, TargetDown, TargetFailed) as error:
            return None, [UnsupportedSetting("", "settings", f"cannot be compared: {error}")]
        info = await self._objects.head_bucket(job.bucket, deadline=deadline)
        differing = diff_settings(plan.drafted, info.settings)
        if job.is_takeover:  # the drives do not change, so any other difference was made here
            return None, [loss for loss in differing if loss.name in job.lost_settings]
        return plan, differing

    async def _create_post_migration_job(
        self, caller: Caller, bucket: str, options: MigrationTaskOptions, deadline: float
    ) -> MigrationJob:
        """Creates the record for comparing a bucket whose migration has ended. The bucket itself is not changed."""
        self._require_feature_level(RECHECKS)  # an older node would not know that it must not copy
        check_bucket_name(bucket)
        info = await self._objects.head_bucket(bucket, deadline=deadline)
        if info.owner != caller.owner:
            raise AuthError("AccessDenied", f"Access Denied: {bucket} has another owner")
        if MIGRATION in info.settings:
            raise CodedError(
                "OperationAborted",
                f"The start of the migration of {bucket} was interrupted: start it again.",
            )
        name = options.source_bucket or bucket
        source = await self._open_source(options.target, name)
        await _check_source_access(source)
        job = MigrationJob(
            bucket=bucket,
            target=options.target,
            source=name,
            versioned=source.versioned,
            begun_s=max(self._clock.now(), info.created_s),
            wanted=(),
            recheck=True,
        )
        with suppress(DocumentConflict):  # the same request at another node
            await self._job_store.create(job, deadline=deadline)
        return job

    async def list_losses(
        self, scope: Scope, caller: Caller, bucket: str, after: str, *, deadline: float
    ) -> models.TakeoverLosses:
        job = await self._job_store.read(bucket, deadline=deadline)
        if job is None:
            raise _no_migration_error(bucket)
        if not job.is_takeover:
            return models.TakeoverLosses()
        losses, next_after = await takeover_admin.list_uncopyable_objects(
            job,
            self._sources.for_job(job),
            after,
            self._worker.space,
            lambda diff: read_local_side(
                self._objects, self._job_store, bucket, diff, lambda: deadline
            ),
        )
        if not after:
            _, settings = await self._compare_bucket_settings(scope, caller, job, deadline)
            state = await self._sources.drives.load_state()
            losses += takeover_admin.list_losses(job, state.notes, settings)
        return models.TakeoverLosses(losses=tuple(losses), next_after=next_after)

    async def _allow_deletion(
        self,
        job: MigrationJob,
        accepted: tuple[str, ...],
        settings: Iterable[UnsupportedSetting] = (),
    ) -> None:
        state = await self._sources.drives.load_state()
        losses = takeover_admin.list_losses(job, state.notes, settings)
        takeover_admin.check_losses_accepted(losses, accepted)
        await takeover_admin.allow_deletion(self._sources.drives, self._objects.cluster)

    async def finish(
        self, bucket: str, force: bool, accept_losses: tuple[str, ...] = (), *, deadline: float
    ) -> models.Migration:
        """Ends the migration. Raises NotProven if the bucket has not passed verification, unless `force` is set.

        A takeover first deletes its originals, unless it is forced. That raises NotAllCarried if it has a loss that
        was not accepted.
        """
        _check_accept_loss_values(accept_losses)

        def end(job: MigrationJob) -> MigrationJob:
            job = _accept_losses(job, accept_losses)
            if not force and (why := self._reason_cannot_finish(job)):
                raise CodedError(
                    "NotProven",
                    f"{bucket} has not passed verification: {why}. Run `holdfast migrate "
                    f"verify {bucket}`, or use --force to finish anyway.",
                )
            if job.is_takeover and not (force or job.ends):
                return _with(takeover_admin.start_reclaim(job), ends_after_reclaim=True)
            return _with(job, ends=True)

        job = await self._job_store.read(bucket, deadline=deadline)
        if job is not None and end(job).ends_after_reclaim and not force:
            await self._allow_deletion(job, accept_losses)
        return await self._update_job(bucket, end, deadline)

    async def continue_live(self, target: str, *, deadline: float) -> tuple[models.Migration, ...]:
        await takeover_admin.continue_live(self._job_store, self._sources, target, deadline)
        self._worker.wake()
        return await self.list_migrations(deadline=deadline)

    async def _update_job(
        self, bucket: str, change: Callable[[MigrationJob], MigrationJob], deadline: float
    ) -> models.Migration:
        job = await self._job_store.update(bucket, change, deadline=deadline)
        if job is None:
            raise _no_migration_error(bucket)
        self._worker.wake()
        return self._describe_job(job)

    def _require_feature_level(self, level: int) -> None:
        if nodes := self._nodes_below_level(level):
            raise NodesTooOld(level, nodes)

    def _reason_cannot_finish(self, job: MigrationJob) -> str:
        """Returns why the migration cannot finish, or "". Ending a recheck needs no verification."""
        if job.recheck:
            return ""
        return jobs.reason_not_verified(job, complete=not self._nodes_below_level(RECHECKS))

    def _describe_job(self, job: MigrationJob) -> models.Migration:
        if self._worker.is_paused and (job.wanted or job.ends or not job.is_between_tasks):
            job = _with(
                job, waits="all migrations are paused: run `holdfast jobs resume migration`"
            )
        return to_api_migration(job, self._reason_cannot_finish(job))


def _check_setting_losses_accepted(
    plan: _MigrationPlan, options: models.NewMigration
) -> tuple[str, ...]:
    """Returns the names of the plan's losses. Raises CodedError unless the operator has accepted each."""
    _check_accept_loss_values(options.accept_losses)
    refused = [
        loss
        for loss in plan.drafted.losses
        if loss.name not in options.accept_losses and (loss.name in CRITICAL or not options.accept)
    ]
    if refused:
        missing = ", ".join(dict.fromkeys(loss.name for loss in refused))
        raise CodedError(
            "NotAllCarried",
            f"{plan.source.name} has settings that cannot be carried over: {'; '.join(map(str, refused))}. "
            f"To start anyway, accept these losses by name: {missing}.",
        )
    names = [loss.name for loss in plan.drafted.losses]
    return tuple(dict.fromkeys(names + [ATTRIBUTES] * (ATTRIBUTES in options.accept_losses)))


def _check_task_allowed(job: MigrationJob, task: TaskKind, options: MigrationTaskOptions) -> None:
    """Raises CodedError if the request does not fit the migration."""
    source_path = f"{options.target}/{options.source_bucket or job.bucket}"
    is_repairing = TaskKind.REPAIR in job.wanted or (
        job.task is TaskKind.REPAIR and not job.is_between_tasks
    )
    refusals = {
        "its migration is being finished": job.ends,
        f"its source is {job.source_path}": options.target and source_path != job.source_path,
        "its migration has ended, so it can only be verified and repaired": (
            job.recheck and task not in (*COMPARISONS, TaskKind.REPAIR)
        ),
        "only a takeover of MinIO's drives has originals to delete": (
            task is TaskKind.RECLAIM and not job.is_takeover
        ),
        "its originals are being deleted, so it can only be reclaimed, verified and finished": (
            job.deletes_originals and task in (TaskKind.SWITCH, TaskKind.BACK)
        ),
        "MinIO's files are never written: start MinIO, and run `holdfast migrate live` first": (
            job.is_takeover and task is TaskKind.BACK
        ),
        "only a repair takes a prefix": options.prefix and task is not TaskKind.REPAIR,
        "a repair with another prefix is in progress": (
            task is TaskKind.REPAIR and is_repairing and options.prefix != job.prefix
        ),
    }
    for reason, applies in refusals.items():
        if applies:
            raise CodedError("OperationAborted", f"{job.bucket}: {reason}.")


def _accept_losses(job: MigrationJob, names: tuple[str, ...]) -> MigrationJob:
    return _with(job, accepted=tuple(dict.fromkeys((*job.accepted, *names))))


def _check_accept_loss_values(names: tuple[str, ...]) -> None:
    known = (*LOSS_NAMES, ATTRIBUTES, *takeover_admin.LOSS_NAMES)
    for name in names:
        if name not in known:
            raise CodedError(
                "InvalidArgument",
                f"There is no loss named {name[:100]!r}. The names are: {', '.join(known)}.",
            )


async def _check_source_access(source: SourceBucket) -> None:
    """Checks that the source's credentials can list the bucket and read its first object."""
    try:
        page = await source.lister.list_page(ListRequest(limit=2))
    except HoldfastError as error:
        right = "s3:ListBucketVersions" if source.versioned else "s3:ListBucket"
        raise CodedError(
            "SourceRefuses", f"{error}; to list it, the source's access key needs {right}"
        ) from None
    first = next((one for key in page.keys.values() for one in key if not one.is_marker), None)
    if first is not None and not await source.can_read(first):
        raise CodedError(
            "SourceRefuses",
            f"{source.name}: {first.key} cannot be read; the source's access key needs s3:GetObject"
            + (" and s3:GetObjectVersion" if source.versioned else ""),
        )


def _no_migration_error(bucket: str) -> CodedError:
    return CodedError(
        "NoSuchMigration",
        f"{bucket} is not being migrated. `holdfast migrate verify {bucket} --source NAME` compares a bucket "
        "whose migration has ended.",
    )


def _bucket_exists_error(bucket: str) -> CodedError:
    return CodedError(
        "BucketAlreadyExists",
        f"The bucket {bucket} already exists. Nothing was changed: delete it if it is empty, "
        "or choose another name with --into.",
    )
