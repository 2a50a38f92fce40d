"""Imports bucket settings from the archive that `mc admin cluster bucket export` writes.

Each setting is applied as the S3 call that it corresponds to, first to an in-memory draft of its bucket. So every
problem is known before anything changes, and each bucket then changes once.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial

import msgspec

from iam.errors import AuthError
from node.api.http.asgi import Scope
from node.api.s3 import imported_settings as foreign
from node.api.s3.authorization.authorizer import PUBLIC_ACCESS_BLOCK, parse_public_access_block
from node.api.s3.imported_settings import UnsupportedSetting
from node.api.s3.local_client import LocalS3Client
from node.api.s3.types import S3Services
from node.base.errors import ClientError, CodedError, NoSuchBucket
from node.base.model import setting_kinds as kinds
from node.base.model.archives import InvalidArchive, unpack_archive
from node.base.model.bucket_import import ImportOptions
from node.base.model.buckets import NO_SETTINGS, BucketInfo, Quota
from node.base.model.encryption import DEFAULT_ENCRYPTION
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.setting_kinds import SettingKind
from node.services.buckets.quota import get_quota, set_quota
from node.services.identity import portable_accounts
from node.services.identity.callers import Caller
from node.services.identity.steps import iter_in_steps
from node.services.objects.store import ObjectStore

_VERSIONING, _LOCK, _POLICY = "versioning.xml", "object-lock.xml", "policy.json"
# The file, its setting and its title, in the order in which they depend on each other.
SETTING_FILES = (
    (_VERSIONING, kinds.VERSIONING, "versions"),
    (_LOCK, kinds.OBJECT_LOCK, "object lock"),
    ("public-access-block.xml", kinds.PUBLIC_ACCESS_BLOCK, "public access block"),
    ("request-payment.xml", kinds.PAYMENT, "Requester Pays"),  # it refuses anonymous requests
    (_POLICY, kinds.POLICY, "policy"),
    ("lifecycle.xml", kinds.LIFECYCLE, "lifecycle rules"),
    ("tagging.xml", kinds.TAGS, "tags"),
    ("bucket-encryption.xml", kinds.ENCRYPTION, "encryption"),
    ("cors.xml", kinds.CORS, "CORS rules"),
    ("notification.xml", kinds.NOTIFICATIONS, "notifications"),
)
QUOTA_FILE, _REPLICATION, _TARGETS = "quota.json", "replication.xml", "bucket-targets.json"
# Holdfast adds this file to each bucket that it exports. AWS_POLICY is true in it for a policy in AWS's dialect.
HOLDFAST_MARKER, AWS_POLICY = "holdfast.json", "awsPolicy"
_KNOWN = frozenset(
    {name for name, *_ in SETTING_FILES} | {QUOTA_FILE, _REPLICATION, _TARGETS, HOLDFAST_MARKER}
)
_OF_OBJECTS = "bucket-acl.json"  # RustFS writes one for every bucket, even if no ACL is set
_LOST_SHOWN = 20  # in the error; a dry run returns all


class _MinioQuota(msgspec.Struct):
    quota: int | None = 0  # RustFS writes null for no quota
    size: int = 0
    rate: int = 0
    requests: int = 0


class DryRunStore(ObjectStore):
    """An object store that keeps bucket changes in memory. `client` runs S3 operations against it."""

    def __init__(self, services: S3Services) -> None:
        self._store = services.store
        super().__init__(**self._store.components_for(ObjectStore))
        self.drafts: dict[str, BucketInfo] = {}
        self.client = LocalS3Client(
            replace(services, get_store=lambda: self, get_write_gate=lambda: None)
        )

    def log_access(self, bucket: str, line: object) -> None:
        """Logs nothing, because a draft changes nothing."""

    async def head_bucket(self, bucket: str, *, deadline: float) -> BucketInfo:
        if bucket not in self.drafts:
            self.drafts[bucket] = await self._store.head_bucket(bucket, deadline=deadline)
        return self.drafts[bucket]

    def get_cached_bucket(self, bucket: str, *, deadline: float) -> Awaitable[BucketInfo]:
        return self.head_bucket(bucket, deadline=deadline)

    async def create_bucket(
        self,
        bucket: str,
        owner: str,
        *,
        settings: Mapping[str, str] = NO_SETTINGS,
        created_s: float | None = None,
        deadline: float,
    ) -> BucketInfo:
        made = BucketInfo(
            name=bucket, created_s=created_s or 0, generation=0, owner=owner, settings={**settings}
        )
        self.drafts[bucket] = made
        return made

    async def configure_bucket(
        self,
        bucket: str,
        change: Callable[[dict[str, str]], None],
        *,
        at_once: bool = False,
        deadline: float,
    ) -> BucketInfo:
        info = await self.head_bucket(bucket, deadline=deadline)
        settings = dict(info.settings)
        change(settings)
        self.drafts[bucket] = replace(info, settings=settings, generation=info.generation + 1)
        return self.drafts[bucket]

    @asynccontextmanager
    async def without_new_policy_block(
        self, bucket: str, before: BucketInfo | None, deadline: float
    ) -> AsyncIterator[None]:
        """Lifts a BlockPublicPolicy that the bucket did not have `before`: the imported policy may predate it."""
        block = self.drafts[bucket].settings.get(PUBLIC_ACCESS_BLOCK, "")
        previous = before.settings.get(PUBLIC_ACCESS_BLOCK, "") if before else ""
        added = parse_public_access_block(block) - parse_public_access_block(previous)
        if "BlockPublicPolicy" not in added:
            yield
            return
        configure = partial(self.configure_bucket, bucket, deadline=deadline)
        await configure(lambda settings: settings.update({PUBLIC_ACCESS_BLOCK: ""}))
        try:
            yield
        finally:
            await configure(lambda settings: settings.update({PUBLIC_ACCESS_BLOCK: block}))


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportResult:
    """The settings that were imported (or would be, in a dry run), and those that Holdfast cannot import."""

    done: tuple[str, ...]
    lost: tuple[str, ...]


def read_bucket_settings(archive: bytes) -> dict[str, dict[str, str]]:
    """Returns each bucket's files in the archive, by name. Raises InvalidArchive."""
    found: dict[str, dict[str, str]] = {}
    for path, text in unpack_archive(archive).items():
        *_, bucket, name = ("", *path.split("/"))
        if bucket:
            found.setdefault(bucket, {})[name] = text
    found = {bucket: files for bucket, files in found.items() if files.keys() & _KNOWN}
    if not found:
        raise InvalidArchive(
            "the archive contains no bucket settings; create it with `mc admin cluster bucket export`"
        )
    return dict(sorted(found.items()))


def _buckets_with_unknown_object_lock(buckets: Mapping[str, Mapping[str, str]]) -> set[str]:
    """Returns the buckets whose versioning and Object Lock state the archive does not reveal.

    Some MinIO releases export both as enabled for every bucket, whatever is set. Their archives look like those of
    a server on which every bucket is locked. A default retention or suspended versioning is always genuine.
    """
    if not all(_LOCK in files and HOLDFAST_MARKER not in files for files in buckets.values()):
        return set()
    plain = {name for name, files in buckets.items() if not _has_xml_element(files[_LOCK], "Rule")}
    is_contradictory = any(_is_versioning_suspended(files) for files in buckets.values())
    return plain if len(plain) > 1 or is_contradictory else set()


def _has_aws_policy(files: Mapping[str, str]) -> bool:
    try:
        marker = msgspec.json.decode(files.get(HOLDFAST_MARKER, "{}"), type=dict[str, object])
    except (msgspec.DecodeError, RecursionError) as error:
        raise InvalidArchive(f"{HOLDFAST_MARKER} in the archive is not valid: {error}") from None
    return marker.get(AWS_POLICY) is True


def _is_versioning_suspended(files: Mapping[str, str]) -> bool:
    return _has_xml_element(files.get(_VERSIONING, ""), "Status[.='Suspended']")


def _has_xml_element(text: str, path: str) -> bool:
    try:
        return foreign.parse_xml(text.encode()).find(path) is not None
    except ClientError:  # reported when the setting is applied
        return False


def parse_quota(files: Mapping[str, str]) -> Quota:
    """Returns the bucket's quota. Raises CodedError if it is malformed or unsupported."""
    try:
        quota = msgspec.json.decode(files.get(QUOTA_FILE, "{}"), type=_MinioQuota)
    except (msgspec.DecodeError, RecursionError) as error:
        raise CodedError("InvalidArchive", f"the file is not in MinIO's format: {error}") from None
    if quota.rate or quota.requests:
        raise CodedError(
            "NotImplemented", "quotas on bandwidth and request counts are not supported"
        )
    return Quota(size_bytes=quota.size or quota.quota or 0)


async def import_bucket_settings(
    services: S3Services,
    scope: Scope,
    caller: Caller,
    archive: bytes,
    options: ImportOptions,
    *,
    dry_run: bool,
    deadline: float,
) -> ImportResult:
    importer = BucketImporter(DryRunStore(services), scope, caller, options, deadline)
    await importer.stage(archive)
    if not dry_run:
        await importer.commit(services.store)
    return ImportResult(done=tuple(importer.done), lost=tuple(importer.lost))


class BucketImporter:
    """Stages an import in a DryRunStore and then commits it."""

    def __init__(
        self,
        draft: DryRunStore,
        scope: Scope,
        caller: Caller,
        options: ImportOptions,
        deadline: float,
    ) -> None:
        self._draft = draft
        self._scope = scope
        self._caller = caller
        self._options = options
        self._deadline = deadline
        self._before: dict[str, BucketInfo | None] = {}
        self._new_keys: list[str] = []
        self.done: list[str] = []
        self.lost: list[str] = []

    async def stage(self, archive: bytes) -> None:
        """Applies the archive to the draft. Raises InvalidArchive, or AuthError if a permission is missing."""
        buckets = read_bucket_settings(archive)
        all_locked = self._options.all_locked
        ambiguous = set() if all_locked else _buckets_with_unknown_object_lock(buckets)
        async for bucket, files in iter_in_steps(buckets.items()):
            await self._ensure_bucket(bucket)
            kept = self._without_object_lock_files(bucket, files) if bucket in ambiguous else files
            await self._stage_setting_files(bucket, await self._with_own_account_ids(kept))

    async def _with_own_account_ids(self, files: Mapping[str, str]) -> Mapping[str, str]:
        if HOLDFAST_MARKER not in files or _POLICY not in files:
            return files
        identity = self._draft.client.services.identity
        directory = await identity.get_directory(deadline=self._deadline)
        own = directory.directories_by_account[self._caller.principal.account]
        new_ids = portable_accounts.map_archived_ids(own, identity.store_id, files[HOLDFAST_MARKER])
        return {**files, _POLICY: portable_accounts.replace_ids(files[_POLICY], new_ids)}

    async def _ensure_bucket(self, bucket: str) -> None:
        try:
            self._before[bucket] = await self._draft.head_bucket(bucket, deadline=self._deadline)
        except NoSuchBucket:
            self._before[bucket] = None
            await self._draft.client.create_bucket(
                self._scope, self._caller, bucket, deadline=self._deadline
            )
            self.done.append(f"bucket {bucket}")

    def _without_object_lock_files(self, bucket: str, files: Mapping[str, str]) -> dict[str, str]:
        """Drops the ambiguous files. Enabling Object Lock cannot be undone, so it is not done on a guess."""
        if _is_versioning_suspended(files):
            return {name: text for name, text in files.items() if name != _LOCK}
        if OBJECT_LOCK not in self._draft.drafts[bucket].settings:
            self.lost.append(
                f"versions and object lock of {bucket}: the archive marks every bucket as locked, which some MinIO "
                "releases do whatever is set. Add --all-locked if that is true; otherwise enable them yourself"
            )
        return {name: text for name, text in files.items() if name not in (_VERSIONING, _LOCK)}

    async def _stage_setting_files(self, bucket: str, files: Mapping[str, str]) -> None:
        of_minio = _OF_OBJECTS not in files and not _has_aws_policy(files)
        for name, setting, title in SETTING_FILES:
            if name not in files:
                continue
            description = f"{title} of {bucket}"
            if files[name].strip():
                work = self._apply_setting(bucket, setting, files[name].encode(), of_minio)
                await self._apply_and_record_result(description, bucket, work)
            else:
                self.lost.append(f"{description}: {name} is empty; the export probably failed")
        work = self._apply_quota(bucket, files)
        await self._apply_and_record_result(f"quota of {bucket}", bucket, work)
        self.lost += [
            f"{name} of {bucket}: Holdfast does not recognize this file"
            for name in files
            if name not in _KNOWN and name != _OF_OBJECTS
        ]
        if _REPLICATION in files:
            self.lost.append(
                f"replication of {bucket}: configure it again, with targets from HOLDFAST_REPLICATION_TARGETS"
            )

    async def _apply_and_record_result(
        self, description: str, bucket: str, work: Awaitable[list[UnsupportedSetting]]
    ) -> None:
        settings = self._draft.drafts[bucket].settings
        try:
            self.lost += [f"{description}: {loss.reason}" for loss in await work]
        except ClientError as error:
            self.lost.append(f"{description}: {error}")
        if self._draft.drafts[bucket].settings != settings:
            self.done.append(description)

    async def _apply_setting(
        self, bucket: str, setting: SettingKind, text: bytes, of_minio: bool
    ) -> list[UnsupportedSetting]:
        run = partial(self._draft.client.run_operation, self._scope, self._caller)

        async def put(operation: str, document: bytes) -> None:
            await run(operation, bucket, document=document, deadline=self._deadline)

        if setting is kinds.POLICY:
            before = self._before[bucket]
            async with self._draft.without_new_policy_block(bucket, before, self._deadline):
                return await foreign.apply_policy(text, put, bucket, bucket, of_minio=of_minio)
        root = foreign.parse_xml(text)
        losses = []
        if foreign.document_has_settings(setting, root):
            losses = await foreign.apply_setting(setting, root, put)
        if setting is kinds.ENCRYPTION and not losses:
            self._stage_missing_master_key(bucket)
        return losses

    def _stage_missing_master_key(self, bucket: str) -> None:
        name = self._draft.drafts[bucket].settings.get(DEFAULT_ENCRYPTION, "").partition(" ")[2]
        if not name or name in self._options.master_keys or name in self._new_keys:
            return
        if self._options.create_key is None:
            raise AuthError("AccessDenied", "Access Denied: kms:CreateKey is not allowed")
        self._new_keys.append(name)
        self.done.append(f"master key {name}")

    async def _apply_quota(self, bucket: str, files: Mapping[str, str]) -> list[UnsupportedSetting]:
        wanted = parse_quota(files)
        if wanted.size_bytes and wanted != get_quota(self._draft.drafts[bucket].settings):
            if not self._options.quotas:
                raise AuthError(
                    "AccessDenied", "Access Denied: admin:SetBucketQuota is not allowed"
                )
            await self._draft.configure_bucket(
                bucket, lambda settings: set_quota(settings, wanted), deadline=self._deadline
            )
        return []

    async def commit(self, store: ObjectStore) -> None:
        """Creates the master keys, then updates each bucket once. Raises CodedError if settings would be lost."""
        if self.lost and not self._options.partial:
            more = len(self.lost[_LOST_SHOWN:])
            rest = f"; and {more:,} more, which a dry run lists" if more else ""
            shown = "; ".join(self.lost[:_LOST_SHOWN])
            raise CodedError("ImportRefused", f"nothing was changed: {shown}{rest}")
        for name in self._new_keys:
            assert self._options.create_key is not None
            await self._options.create_key(name)
        for bucket, before in self._before.items():
            after = self._draft.drafts[bucket].settings
            if before is None:
                await store.create_bucket(
                    bucket, self._caller.owner, settings=after, deadline=self._deadline
                )
            elif after != before.settings:
                new = {k: v for k, v in after.items() if before.settings.get(k) != v}
                await store.configure_bucket(
                    bucket, partial(_merge_settings, new), at_once=True, deadline=self._deadline
                )


def _merge_settings(new: Mapping[str, str], settings: dict[str, str]) -> None:
    settings.update(new)
