"""Settings of buckets from the archive that `mc admin cluster bucket export` writes.

Each is the S3 call that it would be: judged and carried out by the same code, first on drafts of the buckets. So all
that is wrong is known before anything changes, and then each bucket changes once.

MinIO writes versions and object lock as "Enabled" for every bucket, also where they are off. Only what says more is
taken: suspended versions, and a default retention, which needs both.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Protocol

import msgspec

from iam.errors import AuthError
from node.buckets.quota import quota_of, set_quota
from node.errors import ClientError, CodedError, NoSuchBucket
from node.http.asgi import Scope
from node.identity.callers import Caller
from node.model.archives import InvalidArchive, unpack
from node.model.buckets import NO_SETTINGS, BucketInfo, Quota
from node.objects.api import ObjectStore

# In the order in which they depend on each other: the file, the S3 operation, and what people call it.
_SETTINGS = (
    ("versioning.xml", "PutBucketVersioning", "versions"),
    ("object-lock.xml", "PutObjectLockConfiguration", "object lock"),
    ("public-access-block.xml", "PutPublicAccessBlock", "public access block"),
    ("policy.json", "PutBucketPolicy", "policy"),
    ("lifecycle.xml", "PutBucketLifecycleConfiguration", "lifecycle rules"),
    ("tagging.xml", "PutBucketTagging", "tags"),
    ("bucket-encryption.xml", "PutBucketEncryption", "encryption"),
    ("cors.xml", "PutBucketCors", "CORS rules"),
    ("notification.xml", "PutBucketNotificationConfiguration", "notifications"),
)
_QUOTA, _REPLICATION, _TARGETS = "quota.json", "replication.xml", "bucket-targets.json"
_KNOWN = frozenset({name for name, *_ in _SETTINGS} | {_QUOTA, _REPLICATION, _TARGETS})
_OF_OBJECTS = "bucket-acl.json"  # RustFS writes one for each bucket, also where nothing is set
_THEIR_OWN = re.compile(r"<ExpiryUpdatedAt>[^<]*</ExpiryUpdatedAt>")
_SAYS_NOTHING = re.compile(r"<NotificationConfiguration[^>]*(/>|>\s*</NotificationConfiguration>)")


class _Quota(msgspec.Struct):
    quota: int | None = 0  # RustFS: there is none
    size: int = 0
    rate: int = 0
    requests: int = 0


class Draft:
    """The store as it is, but for changes of buckets, which stay in here."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store
        self.buckets: dict[str, BucketInfo] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def log_access(self, bucket: str, line: object) -> None:
        """Nobody has changed anything yet."""

    async def head_bucket(self, bucket: str, *, deadline: float) -> BucketInfo:
        if bucket not in self.buckets:
            self.buckets[bucket] = await self._store.head_bucket(bucket, deadline=deadline)
        return self.buckets[bucket]

    known_bucket = head_bucket

    async def create_bucket(
        self, bucket: str, owner: str, *, settings: Mapping[str, str] = NO_SETTINGS, deadline: float
    ) -> BucketInfo:
        made = BucketInfo(
            name=bucket, created_s=0, generation=0, owner=owner, settings={**settings}
        )
        self.buckets[bucket] = made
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
        self.buckets[bucket] = replace(info, settings=settings, generation=info.generation + 1)
        return self.buckets[bucket]


@dataclass(frozen=True, slots=True, kw_only=True)
class Import:
    """What was done, or would be, and what has no counterpart here."""

    done: tuple[str, ...]
    lost: tuple[str, ...]


def settings_in(archive: bytes) -> dict[str, dict[str, str]]:
    """The texts of each bucket by the names of their files. InvalidArchive."""
    found: dict[str, dict[str, str]] = {}
    for path, text in unpack(archive).items():
        *_, bucket, name = ("", *path.split("/"))
        if bucket:
            found.setdefault(bucket, {})[name] = text
    found = {bucket: files for bucket, files in found.items() if files.keys() & _KNOWN}
    if not found:
        raise InvalidArchive(
            "the archive has no settings of buckets; `mc admin cluster bucket export` writes them"
        )
    return dict(sorted(found.items()))


def calls_for(files: Mapping[str, str]) -> list[tuple[str, str, bytes]]:
    """What a bucket's files ask for: S3 operations, what people call them, and their documents."""
    retains = "<Rule" in files.get("object-lock.xml", "")
    calls = []
    for name, operation, title in _SETTINGS:
        text = files.get(name, "")
        if name == "versioning.xml" and not (retains or ">Suspended<" in text):
            continue
        if not text or (name == "object-lock.xml" and not retains) or _SAYS_NOTHING.search(text):
            continue
        calls.append((operation, title, _THEIR_OWN.sub("", text).encode()))
    return calls


def quota_in(files: Mapping[str, str]) -> Quota:
    """CodedError for what a quota cannot limit here."""
    try:
        said = msgspec.json.decode(files.get(_QUOTA, "{}"), type=_Quota)
    except msgspec.DecodeError as error:
        raise CodedError("InvalidArchive", f"it is not as MinIO writes it: {error}") from None
    if said.rate or said.requests:
        raise CodedError("NotImplemented", "a quota limits bytes here, not rates and requests")
    return Quota(size_bytes=said.size or said.quota or 0)


class Doors(Protocol):
    """Buckets by S3's own operations (node.s3.inside)."""

    async def create_bucket(
        self, scope: Scope, caller: Caller, bucket: str, *, deadline: float
    ) -> BucketInfo: ...
    async def configure(
        self,
        scope: Scope,
        caller: Caller,
        operation: str,
        bucket: str,
        document: bytes,
        *,
        deadline: float,
    ) -> None: ...


class Drafting:
    """An import on drafts. `doors` lead to them."""

    def __init__(
        self, draft: Draft, doors: Doors, scope: Scope, caller: Caller, deadline: float
    ) -> None:
        self._draft = draft
        self._doors = doors
        self._scope = scope
        self._caller = caller
        self._deadline = deadline
        self._before: dict[str, BucketInfo | None] = {}
        self.done: list[str] = []
        self.lost: list[str] = []

    async def take(self, bucket: str, files: Mapping[str, str], *, quotas: bool) -> None:
        """`quotas`: whether the caller may set them. AuthError where he may not do what the files ask for."""
        try:
            there = await self._draft.head_bucket(bucket, deadline=self._deadline)
        except NoSuchBucket:
            there = None
            await self._doors.create_bucket(
                self._scope, self._caller, bucket, deadline=self._deadline
            )
            self.done.append(f"bucket {bucket}")
        self._before[bucket] = there
        for operation, title, document in calls_for(files):
            await self._take(
                f"{title} of {bucket}",
                bucket,
                self._doors.configure(
                    self._scope, self._caller, operation, bucket, document, deadline=self._deadline
                ),
            )
        await self._take(f"quota of {bucket}", bucket, self._limit(bucket, files, quotas))
        self.lost += [
            f"{title} of {bucket}: {name} is empty, as a failed export leaves it"
            for name, _operation, title in _SETTINGS
            if name in files and not files[name].strip()
        ]
        self.lost += [
            f"{name} of {bucket}, which is of a version that Holdfast does not know"
            for name in files
            if name not in _KNOWN and name != _OF_OBJECTS
        ]
        if _REPLICATION in files:
            self.lost.append(f"replication of {bucket}: its targets are settings of the nodes here")

    async def _take(self, what: str, bucket: str, work: Awaitable[None]) -> None:
        settings = self._draft.buckets[bucket].settings
        try:
            await work
        except ClientError as error:
            self.lost.append(f"{what}: {error}")
        if self._draft.buckets[bucket].settings != settings:
            self.done.append(what)

    async def _limit(self, bucket: str, files: Mapping[str, str], allowed: bool) -> None:
        wanted = quota_in(files)
        if wanted.size_bytes and wanted != quota_of(self._draft.buckets[bucket].settings):
            if not allowed:
                raise AuthError(
                    "AccessDenied", "Access Denied: admin:SetBucketQuota is not allowed"
                )
            await self._draft.configure_bucket(
                bucket, lambda settings: set_quota(settings, wanted), deadline=self._deadline
            )

    async def carry_out(self, store: ObjectStore) -> None:
        """One change for each bucket."""
        for bucket, before in self._before.items():
            after = self._draft.buckets[bucket].settings
            if before is None:
                await store.create_bucket(
                    bucket, self._caller.owner, settings=after, deadline=self._deadline
                )
            elif after != before.settings:
                new = {k: v for k, v in after.items() if before.settings.get(k) != v}
                await store.configure_bucket(
                    bucket, partial(_update, new), at_once=True, deadline=self._deadline
                )


def _update(new: Mapping[str, str], settings: dict[str, str]) -> None:
    settings.update(new)
