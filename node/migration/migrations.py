"""What operators ask of buckets that migrate (node.console.ports.Migrations): plan, begin, watch, compare, end."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from iam.errors import NodesTooOld
from node.buckets.documents import DocumentConflict
from node.config.levels import MIGRATIONS
from node.console import models
from node.console.models.migrations import MigrationLoss
from node.errors import BucketAlreadyExists, ClientError, CodedError, HoldfastError, NoSuchBucket
from node.features.remote import refusal
from node.http.asgi import Scope
from node.identity.callers import Caller
from node.migration import job as jobs
from node.migration.job import MIGRATION, Job, Report, Task
from node.migration.job_store import JobStore
from node.migration.settings import Drafted, drafted, is_minio, is_versioned
from node.migration.source import Source, Sources
from node.migration.source_listing import document
from node.model.names import check_bucket_name
from node.model.versions import VERSIONING
from node.objects.service import Objects
from node.runtime.ports import Clock
from node.s3.foreign_settings import CRITICAL, LOSS_NAMES
from node.s3.shapes import Services


@dataclass(frozen=True, slots=True)
class _Plan:
    source: Source
    drafted: Drafted


class Migrations:
    """Of all buckets; any node can answer."""

    def __init__(
        self,
        objects: Objects,
        job_store: JobStore,
        sources: Sources,
        services: Services,
        below: Callable[[int], tuple[str, ...]],
        clock: Clock,
    ) -> None:
        """`below(level)` names the nodes that do not support a feature level."""
        self._objects = objects
        self._job_store = job_store
        self._sources = sources
        self._services = services
        self._below = below
        self._clock = clock

    # ---- before it begins -----------------------------------------------------------------------
    async def buckets_there(self, target: str) -> tuple[str, ...]:
        source = self._sources.named(target)
        answer = await source.bucket.ask("GET", "")
        if answer.status != 200:
            raise CodedError("SourceRefuses", f"{target} {refusal(answer)}")
        names = document(answer.body).iterfind("{*}Buckets/{*}Bucket/{*}Name")
        return tuple(sorted(name.text or "" for name in names))

    async def plan(
        self, scope: Scope, caller: Caller, wanted: models.NewMigration, *, deadline: float
    ) -> models.MigrationPlan:
        plan = await self._plan(scope, caller, wanted, deadline)
        return models.MigrationPlan(
            bucket=wanted.into or wanted.bucket,
            source=plan.source.name,
            versioned=plan.source.versioned,
            carried=plan.drafted.carried,
            lost=tuple(map(str, plan.drafted.losses)),
            losses=tuple(
                MigrationLoss(name=loss.name, text=str(loss), critical=loss.name in CRITICAL)
                for loss in plan.drafted.losses
            ),
        )

    async def _plan(
        self, scope: Scope, caller: Caller, wanted: models.NewMigration, deadline: float
    ) -> _Plan:
        if nodes := self._below(
            MIGRATIONS
        ):  # an older node would tell clients that nothing is there
            raise NodesTooOld(MIGRATIONS, nodes)
        into = wanted.into or wanted.bucket
        check_bucket_name(into)
        await self._check_free(into, f"{wanted.target}/{wanted.bucket}", caller, deadline)
        versioned = await is_versioned(self._sources.named(wanted.target, wanted.bucket))
        source = self._sources.named(wanted.target, wanted.bucket, versioned=versioned)
        await _check_rights(source)
        found = await drafted(
            source,
            self._services,
            scope,
            caller,
            (wanted.bucket, into),
            of_minio=await is_minio(source),
            deadline=deadline,
        )
        return _Plan(source, found)

    async def _check_free(self, into: str, place: str, caller: Caller, deadline: float) -> None:
        """Free, or made by this very migration when its node lost power."""
        try:
            info = await self._objects.head_bucket(into, deadline=deadline)
        except NoSuchBucket:
            return
        if info.settings.get(MIGRATION) != place or info.owner != caller.owner:
            raise _taken(into)

    async def begin(
        self, scope: Scope, caller: Caller, wanted: models.NewMigration, *, deadline: float
    ) -> models.Migration:
        """All that can be wrong is found before anything is made."""
        into = wanted.into or wanted.bucket
        plan = await self._plan(scope, caller, wanted, deadline)
        _accepted(plan, wanted)
        job = Job(
            bucket=into,
            target=wanted.target,
            source=wanted.bucket,
            versioned=plan.source.versioned and VERSIONING in plan.drafted.settings,
            begun_s=self._clock.now(),
        )
        # The job first: whoever finds the bucket knows by it that what is not here may be there.
        job = await self._begun(job, deadline)
        settings = plan.drafted.settings | {MIGRATION: job.place}
        try:
            await self._objects.create_bucket(
                into, caller.owner, settings=settings, deadline=deadline
            )
        except BucketAlreadyExists:
            try:
                await self._check_free(into, job.place, caller, deadline)
            except ClientError:
                with suppress(HoldfastError):  # else the nodes forget it in a while
                    await self._job_store.forget(into, deadline=deadline)
                raise
        return _shown(job)

    async def _begun(self, job: Job, deadline: float) -> Job:
        """The same command again goes on with what the first one began."""
        try:
            await self._job_store.begin(job, deadline=deadline)
        except DocumentConflict:
            there = await self._job_store.read(job.bucket, deadline=deadline)
            if there is None or there.place != job.place or there.ends:
                raise _taken(job.bucket) from None
            return there
        return job

    # ---- while it is under way ------------------------------------------------------------------
    async def migrations(self, *, deadline: float) -> tuple[models.Migration, ...]:
        names = await self._job_store.buckets(deadline=deadline)
        found = [await self._job_store.read(name, deadline=deadline) for name in names]
        return tuple(_shown(job) for job in found if job is not None)

    async def migration(self, bucket: str, *, deadline: float) -> models.Migration:
        job = await self._job_store.read(bucket, deadline=deadline)
        if job is None:
            raise _none(bucket)
        return _shown(job)

    async def pause(self, bucket: str, paused: bool, *, deadline: float) -> models.Migration:
        job = await self._job_store.change(
            bucket, lambda job: msgspec.structs.replace(job, paused=paused), deadline=deadline
        )
        if job is None:
            raise _none(bucket)
        return _shown(job)

    async def ask(self, bucket: str, task: str, *, deadline: float) -> models.Migration:
        """Has the nodes go through the bucket for something; answers at once."""
        if task not in (*Task,):
            raise CodedError("InvalidRequest", f"{task} is none of {', '.join(Task)}")
        job = await self._job_store.change(
            bucket, lambda job: jobs.asked(job, Task(task)), deadline=deadline
        )
        if job is None:
            raise _none(bucket)
        return _shown(job)

    async def finish(self, bucket: str, force: bool, *, deadline: float) -> models.Migration:
        """The bucket is one like any other then. PreconditionFailed where it is not proven to be whole."""

        def end(job: Job) -> Job:
            if not force and (why := jobs.clean(job)):
                raise CodedError(
                    "NotProven",
                    f"{bucket} is not proven to be whole: {why}. `holdfast migrate verify {bucket}` compares "
                    "it, --force finishes as it is.",
                )
            return msgspec.structs.replace(job, ends=True)

        job = await self._job_store.change(bucket, end, deadline=deadline)
        if job is None:
            raise _none(bucket)
        return _shown(job)


def _accepted(plan: _Plan, wanted: models.NewMigration) -> tuple[str, ...]:
    """Returns the names of the plan's losses. Raises CodedError unless the operator has accepted each."""
    _check_loss_names(wanted.accept_losses)
    refused = [
        loss
        for loss in plan.drafted.losses
        if loss.name not in wanted.accept_losses and (loss.name in CRITICAL or not wanted.accept)
    ]
    if refused:
        names = ", ".join(dict.fromkeys(loss.name for loss in refused))
        raise CodedError(
            "NotAllCarried",
            f"{plan.source.name} has settings that cannot be carried over: {'; '.join(map(str, refused))}. "
            f"To start anyway, accept these losses by name: {names}.",
        )
    return tuple(dict.fromkeys(loss.name for loss in plan.drafted.losses))


def _check_loss_names(names: tuple[str, ...]) -> None:
    for name in names:
        if name not in LOSS_NAMES:
            raise CodedError(
                "InvalidArgument",
                f"There is no loss named {name[:100]!r}. The names are: {', '.join(LOSS_NAMES)}.",
            )


async def _check_rights(source: Source) -> None:
    """To list, and to read the first object."""
    try:
        page = await source.page(limit=2)
    except HoldfastError as error:
        right = "s3:ListBucketVersions" if source.versioned else "s3:ListBucket"
        raise CodedError(
            "SourceRefuses", f"{error}; to list it, the access key there needs {right}"
        ) from None
    first = next((one for key in page.keys.values() for one in key if not one.is_marker), None)
    if first is None:
        return
    if not await source.may_read(first):
        raise CodedError(
            "SourceRefuses",
            f"{source.name}: {first.key} cannot be read; the access key there needs s3:GetObject"
            + (" and s3:GetObjectVersion" if source.versioned else ""),
        )


def _none(bucket: str) -> CodedError:
    return CodedError("NoSuchMigration", f"{bucket} is not being migrated")


def _taken(bucket: str) -> CodedError:
    return CodedError(
        "BucketAlreadyExists",
        f"There is a bucket {bucket} here already. Nothing was changed: delete it if it is empty, or "
        "name another one by --into.",
    )


def _shown(job: Job) -> models.Migration:
    versions_per_s, bytes_per_s = jobs.rate(job)
    return models.Migration(
        bucket=job.bucket,
        source=job.place,
        begun_s=job.begun_s,
        state=_state(job),
        task=job.task,
        wanted=job.wanted,
        whole=job.whole,
        waits=job.waits,
        unproven=jobs.clean(job),
        versions=job.tally.versions,
        size_bytes=job.tally.size_bytes,
        expected_versions=job.ahead.versions,
        expected_bytes=job.ahead.size_bytes,
        counted=job.ahead.after is None,
        versions_per_s=versions_per_s,
        bytes_per_s=bytes_per_s,
        left_s=jobs.left_s(job),
        nodes=tuple(sorted({key_range.node for key_range in job.ranges})),
        reports={name: _report(one) for name, one in job.reports.items()},
    )


def _state(job: Job) -> models.MigrationState:
    if job.ends:
        return "ending"
    if job.paused:
        return "paused"
    if job.waits:
        return "waiting"
    return "resting" if job.is_resting and not job.wanted else "working"


def _report(one: Report) -> models.MigrationReport:
    return models.MigrationReport(
        begun_s=one.begun_s,
        finished_s=one.finished_s,
        named=one.named,
        **msgspec.structs.asdict(one.tally),
    )
