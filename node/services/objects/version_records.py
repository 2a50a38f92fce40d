"""Reads and writes the single records of a key's versions, so that a late write cannot undo another request's change.

The current record is written under a fencing token (node.cluster.quorum.fencing). A noncurrent record is written in
three steps: fix its base epoch, check the current record, and commit on that base. Every request that invalidates the
check also writes the noncurrent record, so the drives refuse a commit that comes after it (decision 0037).
Saving the current version, which every overwrite does, has shorter forms of these steps (decision 0085).
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from node.base.errors import OutcomeUnknown
from node.base.model.buckets import BucketInfo
from node.base.model.conditions import (
    ConcurrentWrite,
    Condition,
    Confirm,
    build_unchanged_condition,
)
from node.base.model.versions import is_object_or_delete_marker, sort_key_of, version_id_or_null
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.cluster.quorum.cluster import Cluster
from node.cluster.quorum.coordinator import WriteCoordinator
from node.cluster.quorum.fencing import shared_token_of
from node.cluster.quorum.group_commit import GroupCommitter, PlannedWrite, tombstone_factory
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.services.objects.metadata_committer import MetadataCommitter, Shards
from node.services.objects.version_names import KeyLocation
from node.services.repair.relocate import KeyRelocator

CLAIMED = "claimed"  # annotates a noncurrent version that is being promoted


@dataclass(frozen=True, slots=True)
class VersionRecords:
    """The records of one key during one request. Every write may raise ConcurrentWrite."""

    cluster: Cluster
    lookup: QuorumLookup
    writer: WriteCoordinator
    group_committer: GroupCommitter
    metadata_committer: MetadataCommitter
    relocator: KeyRelocator
    placed: KeyLocation
    info: BucketInfo
    deadline: float

    async def read(self, key: bytes = b"") -> LookupResult:
        """Returns the current record, or the record `key`, with inline shards, after moving it to the owning set."""
        placed, deadline = self.placed, self.deadline
        key, previous_set = key or placed.catalog_key, placed.previous_erasure_set
        found = await self.lookup.find_in_current_or_previous_set(
            placed.view, key, previous_set, inline=True, deadline=deadline
        )
        if (
            previous_set is None
            or found.view.index == placed.view.index
            or not is_object_or_delete_marker(found.record)
        ):
            return found
        name, placed_by = records.split_catalog_key(key), (placed.bucket, placed.key)
        await self.relocator.relocate(
            name, placed.view, previous_set, placed_by, may_defer=True, deadline=deadline
        )
        return await self.lookup.find(placed.view, key, inline=True, deadline=deadline)

    async def take_token(self, current: LookupResult, *, exclusive: bool) -> bytes:
        """Returns a token for the current record. Requests that only save it can share one, which costs no write."""
        view, former = self.placed.view, self.placed.previous_erasure_set
        if not exclusive and former is None and (token := shared_token_of(current)):
            return token
        return await self.writer.fencer.fence(view, current, former, deadline=self.deadline)

    def _build_token_check(self, token: bytes) -> Confirm:
        view, key = self.placed.view, self.placed.catalog_key
        return partial(self.writer.fencer.check_token, view, key, token, self.deadline)

    async def save_as_noncurrent(self, current: LookupResult, token: bytes) -> None:
        """Copies the current version, read with or without its shards, to its noncurrent record. Idempotent."""
        record = current.record
        assert record is not None
        key = self.placed.noncurrent_catalog_key(sort_key_of(record))
        if self._is_intact(current) and await self._copy_on_drives(current, key, token):
            return
        if record.inline and not current.inline_shards():
            current = await self.read()
            build_unchanged_condition(record)(current.record)
        await self._copy(current, key, confirm=self._build_token_check(token))

    def _is_intact(self, found: LookupResult) -> bool:
        """Returns whether, as far as is known, every drive can copy the version itself."""
        return (
            self.placed.previous_erasure_set is None
            and len(found.holders) == len(found.responses)
            and not any(entry.bare for state in found.responses.values() for entry in state.entries)
            and self.cluster.is_set_responsive(found.view)
        )

    async def _copy_on_drives(self, current: LookupResult, key: bytes, token: bytes) -> bool:
        """Makes each drive copy its own record and inline shard to `key`. Returns whether that is committed."""
        record, view = current.record, current.view
        assert record is not None
        copy = records.replace(record, bucket_generation=0)
        base = max(state.floor for state in current.responses.values())
        # With one or two drives, every write and fence reaches all of them, so each can check the token itself.
        do_drives_check = view.is_local and view.n <= 2 and token == record.epoch
        # Every write is above the base zero, so that needs no check. This is not true of a floor: after an
        # interrupted save from before the floor, the record's later epochs can stay below it.
        if not do_drives_check and base != ep.ZERO:
            states = await self.lookup.read_key_states(view, key, deadline=self.deadline)
            base, *others = {state.highest for state in states.values()}
            if others:
                return False  # too few drives may know the highest one
            await self._build_token_check(token)()
        write = PlannedWrite(
            records.split_catalog_key(key),
            lambda epoch, base: records.replace(copy, epoch=epoch, base=base),
            base,
            (current.key, record.epoch),
            source_must_be_newest=do_drives_check,
        )
        try:
            return await self.group_committer.commit_one(view, write, deadline=self.deadline)
        except OutcomeUnknown:
            if self.cluster.clock.monotonic() >= self.deadline:
                raise
            return False  # another copy of the same version may replace it, whatever its outcome

    async def delete_under_token(self, key: bytes, token: bytes) -> None:
        """Writes a tombstone even if the noncurrent record is absent, because a delayed commit could create it."""
        await self._write_tombstone(key, confirm=self._build_token_check(token))

    async def delete_noncurrent(self, key: bytes, expected: Record | None = None) -> None:
        condition = None if expected is None else build_unchanged_condition(expected)
        # An expected record that is absent may have been promoted.
        await self._write_tombstone(key, condition=condition, skip_absent=expected is None)

    async def delete_current(self, token: bytes) -> None:
        await self._write_tombstone(self.placed.catalog_key, token=token)

    async def promote(self, older: LookupResult, token: bytes) -> Record:
        """Claims a noncurrent version and copies it to the current record. Returns the claimed record."""
        assert older.record is not None
        system = {name: text for name, text in older.record.system.items() if name != CLAIMED}
        unchanged = build_unchanged_condition(older.record)
        claimed = await self._copy(older, older.key, {**system, CLAIMED: ""}, condition=unchanged)
        await self._copy(older, self.placed.catalog_key, system, token=token)
        return claimed

    async def keep_noncurrent(self, kept: Record) -> None:
        """Ensures that a version is not current, and cannot become so while its noncurrent record is still `kept`."""
        if CLAIMED in kept.system:
            found = await self.read()
        else:
            placed = self.placed
            found = await self.lookup.find_in_current_or_previous_set(
                placed.view, placed.catalog_key, placed.previous_erasure_set, deadline=self.deadline
            )
        current = found.record if is_object_or_delete_marker(found.record) else None
        if current is not None and version_id_or_null(current) == version_id_or_null(kept):
            raise ConcurrentWrite()
        if CLAIMED not in kept.system:
            return
        if current is None:
            await self.take_token(found, exclusive=True)
        else:  # a fence would not stop a promotion by a node before 0.3.0
            await self._copy(found, found.key, condition=build_unchanged_condition(current))

    def _generation_for(self, key: bytes) -> int:
        return self.info.generation if key == self.placed.catalog_key else 0

    async def _copy(
        self,
        found: LookupResult,
        key: bytes,
        system: dict[str, str] | None = None,
        *,
        condition: Condition | None = None,
        confirm: Confirm | None = None,
        token: bytes = b"",
    ) -> Record:
        assert found.record is not None
        record = records.replace(
            found.record,
            bucket_generation=self._generation_for(key),
            system=found.record.system if system is None else system,
        )

        async def commit(shards: Shards | None) -> Record:
            written = await self.writer.write(
                self.placed.view,
                records.split_catalog_key(key),
                lambda epoch, base: records.replace(record, epoch=epoch, base=base),
                shards=shards,
                condition=condition,
                confirm=confirm,
                token=token,
                former=self.placed.previous_erasure_set,
                deadline=self.deadline,
            )
            assert written is not None
            return written

        return await self.metadata_committer.commit(found, key, commit, deadline=self.deadline)

    async def _write_tombstone(
        self,
        key: bytes,
        *,
        condition: Condition | None = None,
        confirm: Confirm | None = None,
        token: bytes = b"",
        skip_absent: bool = False,
    ) -> None:
        await self.writer.write(
            self.placed.view,
            records.split_catalog_key(key),
            tombstone_factory(int(self.cluster.clock.now() * 1e9), self._generation_for(key)),
            condition=condition,
            confirm=confirm,
            token=token,
            skip_absent=skip_absent,
            former=self.placed.previous_erasure_set,
            deadline=self.deadline,
        )
