"""Stores the list of what a former primary had not sent, and discards that on the operator's request.

standby/unsent/<bucket>/<key> NUL <kind>     an entry for a key, or without a bucket for an identity
standby/unsent/<bucket>~<kind>               an entry for a bucket, which follows those of its keys
"""

from __future__ import annotations

import base64
import binascii
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from iam.entities import ROOT
from node.base.errors import BucketNotEmpty, CodedError, NoSuchBucket
from node.base.model.listings import ListRequest
from node.base.model.object_lock_rules import ObjectLocked
from node.base.model.standby import UNSENT_BUCKET, UnsentEntry, UnsentKind
from node.base.protocol.record import SYSTEM_BUCKET, Record
from node.services.documents.store import DocumentStore
from node.services.objects.store import ObjectStore
from node.services.standby.version_copier import VersionCopier
from node.services.standby.version_ranges import (
    find_bucket,
    find_current,
    list_range,
    read_locks,
    version_in,
)
from node.services.standby.version_state import COPIED_IN_TERM

PREFIX = "standby/unsent/"
MAX_COUNTED = 100_000
_DISCARD_PAGE = 100  # entries or versions
_decode = msgspec.json.Decoder(UnsentEntry).decode


@dataclass(frozen=True, slots=True)
class Rejoin:
    """What a former primary knows of the writes that the new primary may lack."""

    fork_s: float
    changed: frozenset[tuple[str, str]] = frozenset()  # (bucket, key) in its log; "" for a bucket
    overflowed: frozenset[str] = frozenset()  # buckets whose changes did not fit into the log
    # Marks the versions that it copies meanwhile, which are also newer than `fork_s`.
    term: str = ""

    def has_copied(self, record: Record | None) -> bool:
        return record is not None and record.system.get(COPIED_IN_TERM) == self.term


class UnsentStore:
    def __init__(self, objects: ObjectStore, documents: DocumentStore) -> None:
        self._objects = objects
        self._documents = documents

    async def add(self, entry: UnsentEntry, *, deadline: float) -> None:
        """Replaces an entry of the same kind, bucket and key."""
        name, data = _name(entry.kind, entry.bucket, entry.key), msgspec.json.encode(entry)
        await self._documents.write(name, data, expected=None, deadline=deadline)

    async def has(self, kind: UnsentKind, bucket: str, key: str, *, deadline: float) -> bool:
        return await self._documents.read(_name(kind, bucket, key), deadline=deadline) is not None

    async def remove(self, kind: UnsentKind, bucket: str, key: str, *, deadline: float) -> None:
        await self._documents.delete(_name(kind, bucket, key), expected=None, deadline=deadline)

    async def list_page(
        self, after: str, limit: int, *, deadline: float
    ) -> tuple[list[UnsentEntry], str]:
        """Returns up to `limit` entries, and the next `after` or "" at the end."""
        cursor, limit = _decode_cursor(after), max(limit, 1)
        names: list[bytes] = []
        while len(names) <= limit:
            entries, following = await self._objects.lister.list_entries(
                SYSTEM_BUCKET,
                prefix=PREFIX.encode(),
                after=cursor,
                limit=limit + 1,
                deadline=deadline,
            )
            names += [entry.key for entry in entries]
            if following is None:
                break
            cursor = following
        wanted = [name.decode() for name in names[:limit]]
        documents = await self._documents.read_many(wanted, deadline=deadline)
        last = base64.urlsafe_b64encode(names[limit - 1]).decode() if len(names) > limit else ""
        return [_decode(each.data) for each in documents.values()], last

    async def count(self, *, deadline: float) -> int:
        """Returns the number of entries, but at most MAX_COUNTED."""
        count = 0
        async for _ in self._objects.lister.scan_system_bucket(PREFIX, lambda: deadline):
            if (count := count + 1) == MAX_COUNTED:
                break
        return count

    async def discard_page(self, *, deletes_kept: bool, deadline: float) -> bool:
        """Deletes some of UNSENT_BUCKET or of the entries, and returns whether more remains.

        Set `deletes_kept` only at a standby: at a primary, KEPT objects are ordinary ones. A protected version stays
        until a comparison finds its protection ended.
        """
        if await self._discard_moved(deadline):
            return True
        entries, after = await self.list_page("", _DISCARD_PAGE, deadline=deadline)
        for entry in entries:
            is_kept = deletes_kept and entry.kind is UnsentKind.KEPT
            if is_kept and await self._discard_kept(entry, deadline):
                return True
            await self.remove(entry.kind, entry.bucket, entry.key, deadline=deadline)
        return bool(after)

    async def _discard_moved(self, deadline: float) -> bool:
        objects = self._objects
        with suppress(NoSuchBucket):
            if (await objects.head_bucket(UNSENT_BUCKET, deadline=deadline)).owner != ROOT.owner:
                return False
            request = ListRequest(limit=_DISCARD_PAGE)
            page = await objects.list_versions(UNSENT_BUCKET, request, deadline=deadline)
            for one in reversed(page.versions):
                await objects.expire_version(
                    UNSENT_BUCKET, one.key, one.version_id, lambda *_: True, deadline=deadline
                )
            if page.versions:
                return True
            await objects.delete_bucket(UNSENT_BUCKET, deadline=deadline)
        return False

    async def _discard_kept(self, entry: UnsentEntry, deadline: float) -> bool:
        """Returns whether to call it again. Versions that are newer than the entry were not listed, and stay."""
        objects = self._objects
        if not entry.key:
            with suppress(NoSuchBucket, BucketNotEmpty):
                info = await objects.head_bucket(entry.bucket, deadline=deadline)
                if info.created_s == entry.modified_s:
                    await objects.delete_bucket(entry.bucket, deadline=deadline)
            return False
        found = await find_bucket(objects, entry.bucket, fresh=True)
        after, deleted = "", 0
        while found is not None and deleted < _DISCARD_PAGE:
            current = version_in(await find_current(objects, entry.bucket, entry.key))
            listed, after = await list_range(objects, found, entry.key, current, (after, ""))
            copier = VersionCopier(objects=objects, info=found, key=entry.key, current=current)
            old = [(entry.key, one) for one in listed if one.mtime_ns / 1e9 <= entry.modified_s]
            for one in reversed(await read_locks(objects, found, old)):
                with suppress(ObjectLocked):
                    await copier.delete(one)
                    deleted += 1
            if not after:
                break
        return bool(after)


def _name(kind: UnsentKind, bucket: str, key: str) -> str:
    return f"{PREFIX}{bucket}/{key}\0{kind}" if key else f"{PREFIX}{bucket}~{kind}"


def _decode_cursor(text: str) -> bytes:
    try:
        return base64.b64decode(text.encode(), b"-_", validate=True)
    except binascii.Error:
        raise CodedError("InvalidArgument", "The cursor is invalid.") from None
