"""Starts the takeover of MinIO's drives: imports the identities, and starts a migration of every bucket.

No client is served until this is complete and recorded, so after a crash it simply runs again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

import msgspec

from iam.entities import ROOT
from iam.errors import NodesTooOld
from iam.model import Directory
from node.api.http.asgi import Scope
from node.api.s3.imported_settings import UnsupportedSetting
from node.api.s3.types import S3Services
from node.base.config.feature_levels import LDAP_USERS
from node.base.config.minio_names import BESIDE_MINIO
from node.base.errors import ClientError, NoSuchBucket, Unavailable
from node.base.limits import MIGRATION_CONCURRENCY, MIGRATION_DEADLINE_S
from node.base.model.buckets import MIGRATION, MINIO_DRIVES, RESTORING
from node.base.model.names import is_valid_bucket_name
from node.base.model.versions import VERSIONING
from node.migration import job as jobs
from node.migration.bucket_settings import format_loss, plan_settings
from node.migration.job import MigrationJob, SourceSize, TaskKind
from node.migration.minio_drives.identity_import import add_identities
from node.migration.minio_drives.installation import Installation
from node.migration.minio_drives.state import TakeoverState
from node.migration.minio_drives.stored_identities import StoredIdentities
from node.migration.minio_drives.stored_settings import UnreadableSetting, list_event_targets
from node.migration.service import MigrationService
from node.services.identity.callers import Caller

_NOT_BUCKETS = ("lost+found",)
_INVALID_NAME = ": no bucket can have this name here. If it is one, migrate it live with --into"
_LOCAL: Scope = {"type": "http", "scheme": "http", "path": "/", "query_string": b"", "headers": []}
_with = msgspec.structs.replace


class Takeover:
    def __init__(self, migration: MigrationService, services: S3Services, root_user: str) -> None:
        self._migration = migration
        self._drives = migration.sources.drives
        self._services = services
        self._root = Caller(access_key=root_user, name=root_user, is_root=True, principal=ROOT)

    def _new_deadline(self) -> float:
        return self._services.clock.monotonic() + MIGRATION_DEADLINE_S

    async def run(self, identities: StoredIdentities | None) -> None:
        """`identities` is None if they were imported before."""
        state = await self._drives.load_state()
        notes = list(state.notes)
        if identities is not None:
            notes += await self._import_identities(identities)
        known = state.buckets or ()
        names = await self._drives.run(Installation.list_buckets)
        permits = asyncio.Semaphore(2 * MIGRATION_CONCURRENCY)

        async def start(name: str) -> Sequence[str]:
            async with permits:
                try:
                    return await self._start_bucket(name, is_known=name in known)
                except ClientError as error:
                    return [f"the bucket {name}: {error}"]

        tasks = [asyncio.ensure_future(start(name)) for name in sorted({*names, *known})]
        try:
            notes += (note for found in await asyncio.gather(*tasks) for note in found)
        finally:
            for task in tasks:
                task.cancel()  # if another one failed
        await self._drives.update_state(
            needs_import=False,
            live_target="",
            buckets=tuple(sorted({*names, *known})),
            notes=tuple(dict.fromkeys(notes)),
        )

    async def _import_identities(self, stored: StoredIdentities) -> Sequence[str]:
        identity, lost = self._services.identity, list[str]()
        try:
            identity.replica.committer.require_feature_level(LDAP_USERS)
            stores_ldap = True
        except NodesTooOld:
            stores_ldap = False

        def add(directory: Directory) -> Directory:
            now_s = self._services.clock.now()
            try:
                directory, lost[:] = add_identities(
                    directory,
                    stored,
                    identity.sign_on,
                    self._root.name,
                    now_s,
                    stores_ldap=stores_ldap,
                )
            except UnreadableSetting as error:  # MinIO has run since an interrupted import
                raise Unavailable(f"{error}; rename {BESIDE_MINIO} in each folder") from None
            return directory

        await identity.directory_writer.modify_account(
            ROOT.account, add, deadline=self._new_deadline()
        )
        return lost

    async def _start_bucket(self, name: str, *, is_known: bool) -> Sequence[str]:
        """Returns what is not taken over."""
        if not is_valid_bucket_name(name):
            return [] if name in _NOT_BUCKETS else [f"the folder {name!r}{_INVALID_NAME}"]
        state = await self._drives.load_state()
        store, job_store = self._services.store, self._migration.job_store
        try:
            await store.head_bucket(name, deadline=self._new_deadline())
        except NoSuchBucket:
            return [] if is_known else await self._create_bucket(name)
        job = await job_store.update(
            name, partial(_compare_again, state), deadline=self._new_deadline()
        )
        if job is None or not job.is_takeover or job.ends:
            return [] if is_known else [f"the bucket {name}, because one of this name exists"]
        return [] if is_known else [f"{name}: {line}" for line in job.settings or ()]

    async def _create_bucket(self, name: str) -> Sequence[str]:
        source, deadline = self._migration.sources.for_drives(name), self._new_deadline()
        stored = await source.read_settings()
        # The rules of a target that is not configured yet are kept too, and its events wait for it.
        targets = self._services.event_targets | list_event_targets(stored)
        plan = await plan_settings(
            source,
            replace(self._services, event_targets=targets),
            _LOCAL,
            self._root,
            (name, name),
            of_minio=True,
            deadline=deadline,
        )
        losses = list(plan.losses)
        if stored.problem:
            reason = f"{stored.problem}; the bucket is private, versioned and can lock objects"
            losses.append(UnsupportedSetting("", "settings", reason))
        if plan.default_master_key_id:
            await self._migration.create_key(plan.default_master_key_id, deadline)
        job = MigrationJob(
            bucket=name,
            target=MINIO_DRIVES,
            source=name,
            versioned=VERSIONING in plan.settings,
            begun_s=self._services.clock.now(),
            wanted=(TaskKind.COPY, TaskKind.VERIFY),
            of_minio=True,
            settings=tuple(map(format_loss, losses)),
            lost_settings=tuple(loss.name for loss in losses),
        )
        job_store = self._migration.job_store
        if await job_store.update(name, lambda _: job, deadline=deadline) is None:
            await job_store.create(job, deadline=deadline)
        settings = plan.settings | {MIGRATION: job.source_path, RESTORING: ""}
        await self._services.store.restore_bucket(
            name, stored.created_s or job.begun_s, self._root.owner, settings, deadline=deadline
        )
        return [f"{name}: {line}" for line in job.settings or ()]


def _compare_again(state: TakeoverState, job: MigrationJob) -> MigrationJob | None:
    """MinIO may have written, deleted and tagged objects. After a reclaim, its deletions cannot be told from ours."""
    if not (job.is_takeover or state.continues_live(job)) or job.ends:
        return None
    job = _with(job, target=MINIO_DRIVES)
    if job.deletes_originals:
        job = jobs.replace_tasks(job, TaskKind.RECLAIM, TaskKind.VERIFY)
    else:
        job = jobs.replace_tasks(job, TaskKind.SWITCH, TaskKind.REPAIR, TaskKind.VERIFY)
    now_s = max([job.changed_s, *(report.finished_s for report in job.reports.values())])
    return _with(job, whole=False, ahead=SourceSize(), changed_s=now_s, ends_after_reclaim=False)
