"""Replaces internal documents whose data is lost, as after a write that a returned drive missed (decision 0069).

What costs the owner nothing is replaced automatically. The rest waits for a command, because a former drive may still
have its shards. Each replacement is conditional on the lost version. The identities have their own repair.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator
from dataclasses import replace

from node.api.admin.revoked_sessions import encode_revocation_of_all
from node.app.engine import NodeEngine
from node.base.errors import ClientError, Unavailable
from node.base.model.buckets import MIGRATION, RESTORING
from node.base.model.encryption import DEFAULT_ENCRYPTION, SseMethod
from node.base.model.object_lock_rules import OBJECT_LOCK, initial_lock_state
from node.base.model.versions import ENABLED, NULL, VERSIONING, is_holdfast_version_id
from node.base.protocol import bucket_labels
from node.base.protocol.record import SYSTEM_BUCKET, catalog_key
from node.runtime.observe.log import get_logger
from node.services.documents.store import DocumentConflict, DocumentCorrupt
from node.services.repair.unreadable import MAX_COUNTED, UnreadableFinder, UnreadableKey

_SYSTEM_KEYS = catalog_key(SYSTEM_BUCKET, "")
_BUCKETS, _LOCKS, _SESSIONS = bucket_labels.DOCUMENT_PREFIX, "lock/", "config/console/ended"
_MARKERS = ("migration/deleted/", "replication/resync-requests")  # nothing reads their data
_AUTOMATIC = (
    *_MARKERS,
    _SESSIONS,
    "cold/sweep",
    "cold/uploads/",
    "config/iam/uses",
    "config/repair.json",
    "event-queue/marker",
    "inventory/",
    "jobs/upload-cleanup",
    "lifecycle/progress",
    "rebalance/",
    "tombstones/",
)
_RESYNC = "Then run `holdfast replication resync` for each replicated bucket"
_EFFECTS = {
    _BUCKETS: "The bucket keeps its objects, versioning and Object Lock, and gets SSE-S3 if it had "
    "default encryption. Set its policy, default retention and other settings again",
    _LOCKS: "The version gets its original retention and a legal hold. Set both again",
    "cold/there/": "The remote object stays, and is no longer deleted with its version",
    "config/jobs.json": "Paused jobs resume, and all jobs get their default shares",
    "event-queue/pages/": "The notifications in it are never sent",
    "events/": "The notifications in it are never sent",
    "lifecycle/intents/": "The notifications of those lifecycle deletions are never sent",
    "migration/jobs/": "Then start the bucket's migration again",
    "replication/deletions/": "The deleted version stays at the replication target",
    "replication/events/": _RESYNC,
    "replication/owners/": "The remote bucket goes to an account that has a rule for it, or to the next one. "
    "To prevent that, set HOLDFAST_REMOTE_BUCKET_OWNERS first",
    "replication/reports/": "Then run `holdfast replication verify` for that bucket",
    "replication/walks/": _RESYNC,
    "standby/": "Then run `holdfast standby verify`. If it listed an unsent object, copy that object "
    "first, because the comparison deletes it",
}


def describe_remedy(name: str) -> str:
    if name.startswith(_AUTOMATIC):
        return "it is an internal record, which is replaced automatically once writes are possible"
    if name.startswith("config/iam/"):
        return (
            "the nodes restore the identities from their copies; if they cannot, "
            "`holdfast status` reports IdentitiesUnreadable and its remedy"
        )
    for prefix, effect in _EFFECTS.items():
        if name.startswith(prefix):
            return f"if no old drive has it, run `holdfast heal give-up --records --yes`. {effect}"
    return "it is an internal record, which clients cannot replace; see `holdfast logs` for its effects"


def _list_names(keys: Iterable[UnreadableKey], prefixes: tuple[str, ...]) -> Iterator[str]:
    wanted = tuple(catalog_key(SYSTEM_BUCKET, prefix) for prefix in prefixes)
    for each in keys:
        if each.key.startswith(wanted) and each.reason in ("too few shards", "damaged data"):
            yield each.key.removeprefix(_SYSTEM_KEYS).decode()


class LostDocuments:
    def __init__(self, engine: NodeEngine, finder: UnreadableFinder) -> None:
        self._engine, self._finder = engine, finder
        self._documents = engine.data_path.documents

    async def run_once(self, deadline: float) -> None:
        """Counts the unreadable keys, and replaces the documents that need no consent."""
        for name in _list_names(await self._finder.refresh_count(deadline), _AUTOMATIC):
            with contextlib.suppress(Unavailable):  # it stays listed, and is tried again
                await self._replace_if_lost(name, deadline)

    async def give_up(self, deadline: float) -> None:
        """Replaces the other documents. After an error, a repetition continues."""
        after: bytes | None = _SYSTEM_KEYS
        replaced = 0
        while after is not None and after.startswith(_SYSTEM_KEYS):
            page = await self._finder.list_page(after, MAX_COUNTED, deadline=deadline)
            for name in _list_names(page.keys, tuple(_EFFECTS)):
                replaced += await self._replace_if_lost(name, deadline)
            after = page.next_after
        if not replaced:
            raise ClientError(
                "no internal record is known to be lost, so nothing was given up; "
                "see `holdfast heal unreadable --scan`"
            )

    async def _replace_if_lost(self, name: str, deadline: float) -> bool:
        try:
            await self._documents.read(name, deadline=deadline)
        except DocumentCorrupt as lost:
            with contextlib.suppress(DocumentConflict):  # another node was faster
                await self._replace(name, lost, deadline)
                get_logger("holdfast.repair").warning("lost internal record replaced", key=name)
                return True
        return False

    async def _replace(self, name: str, lost: DocumentCorrupt, deadline: float) -> None:
        if name.startswith(_BUCKETS):
            await self._replace_bucket(name.removeprefix(_BUCKETS), lost, deadline)
        elif data := await self._build_substitute(name, deadline):
            await self._documents.write(name, data, expected=lost.version, deadline=deadline)
        else:
            await self._documents.delete(name, expected=lost.version, deadline=deadline)

    async def _build_substitute(self, name: str, deadline: float) -> bytes | None:
        """Returns None if the document's absence is safe."""
        if name == _SESSIONS:
            return encode_revocation_of_all(self._engine.cluster.clock.now())
        if name.startswith(_LOCKS):
            path, _, version = name.removeprefix(_LOCKS).rpartition("\0")
            bucket, _, key = path.partition("/")
            version = version if is_holdfast_version_id(version) else NULL
            found = await self._engine.objects.find_version(bucket, key, version, deadline=deadline)
            if found is not None:  # its retention may have been extended to any date
                return str(replace(initial_lock_state(found), legal_hold=True)).encode()
        return b"{}" if name.startswith(_MARKERS) else None

    async def _replace_bucket(self, bucket: str, lost: DocumentCorrupt, deadline: float) -> None:
        """The labels tell which settings existed, but not their values. Those that protect data are kept on."""
        assert lost.record is not None
        labels = bucket_labels.get_labels(lost.record.system)
        safe = {VERSIONING: ENABLED, OBJECT_LOCK: "", DEFAULT_ENCRYPTION: SseMethod.S3.value}
        with contextlib.suppress(DocumentCorrupt):
            if job := await self._engine.migration.job_store.read(bucket, deadline=deadline):
                safe |= {MIGRATION: job.source_path, RESTORING: ""}
        settings = {
            name: value
            for name, value in safe.items()
            if bucket_labels.make_setting_label(name) in labels or bucket_labels.UNLABELED in labels
        }
        buckets = self._engine.data_path.buckets
        await buckets.replace_lost(bucket, lost.record, settings, deadline=deadline)
