"""Ranks the contents that the slots have for one key.

The read rules of a node need a quorum and a single history, and refuse when in doubt. These rules always answer. They
only decide which content gets the key's file name, because every other readable content is written too.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import permutations

import msgspec

from erasure.geometry import Geometry
from node.app.recovery.slots import Slot
from node.app.recovery.stores import Rows, Store, decode_register
from node.base.model.encryption import SEALS
from node.base.protocol import record as records
from node.base.protocol.record import MOVED_GENERATION, Record, RecordKind

NO_QUORUM = (
    "too few intact drives of its erasure set were read: it may have been replaced or deleted"
)
UNCONFIRMED = "a write or deletion was under way, and the missing drives know whether it succeeded"
ONLY_FORMER = "only former drives or folders that were set aside have it: it may have been deleted"
SUPERSEDED = "other drives have another content for this key, or have deleted it"
UNACKNOWLEDGED = "its upload was never acknowledged"
FORKED = "copies of the store that were used separately have different contents for this key"
MOVED = "it has moved to an erasure set whose drives are missing"


@dataclass(slots=True)
class Write:
    """One epoch of the catalog key `name`. `holders` has the shard field of each slot."""

    name: bytes
    record: Record
    holders: dict[Slot, bytes]
    is_committed: bool = False
    is_refuted: bool = False  # it cannot have been acknowledged


@dataclass(slots=True)
class Content:
    """The writes, best first, that have the same data. Moves and changes of metadata add writes."""

    identity: tuple[object, ...]
    writes: list[Write]
    relatives: tuple[Write, ...] = ()  # other writes that have shards of this data

    @property
    def record(self) -> Record:
        return self.writes[0].record


@dataclass(slots=True)
class Choice:
    """`contents` are best first. If the key `is_deleted`, none of them is its current one."""

    contents: list[Content]
    doubt: str = ""
    is_deleted: bool = False


def choose(store: Store, rows: Rows, bucket: str, key: str) -> Choice:
    """`bucket` and `key` are the name that determines the erasure set."""
    writes = _collect_writes(store, rows)
    if not writes:
        return Choice([])
    owner = store.find_set_of_key(bucket, key)
    has_quorum = owner is not None and store.has_quorum(owner)
    is_forked = len(writes) > 1 and _is_forked(store, writes)
    if len(writes) > 1:
        writes = _rank(writes, has_quorum, store.is_diverged or is_forked)
    # The tombstone of a move deletes only the old copy.
    has_left = writes[0].record.bucket_generation == MOVED_GENERATION
    contents: dict[tuple[object, ...], Content] = {}
    for write in writes:
        if (r := write.record).bucket_generation != MOVED_GENERATION:
            identity = (r.kind, r.version_id, r.mtime_ns, r.size, r.etag, r.system.get(SEALS))
            contents.setdefault(identity, Content(identity, [])).writes.append(write)
    choice = Choice(list(contents.values()))
    if not contents:
        choice.doubt = "" if has_quorum else MOVED
        return choice
    for content in choice.contents if len(contents) > 1 else ():
        # Copying an object onto itself changes its time, but keeps its shards.
        parts = content.record.parts
        content.relatives = tuple(
            w for w in writes if w.record.parts == parts and w not in content.writes
        )
    best = choice.contents[0].writes[0]
    current = [slot for slot in best.holders if slot.is_current]
    if is_forked and not store.is_diverged:
        choice.doubt = FORKED
    elif owner is None:
        if has_left or 2 * len({slot.id for slot in current}) < best.record.n:
            choice.doubt = NO_QUORUM
    elif not has_quorum:
        choice.doubt = NO_QUORUM
    elif not current or (has_left and not store.is_diverged):
        # A collected tombstone leaves only a floor.
        floor = max(slot.floor for slot in store.list_voters(owner))
        is_outdated = all(slot.is_snapshot for slot in best.holders)
        choice.is_deleted = is_outdated or best.record.epoch <= floor
        choice.doubt = ONLY_FORMER
    elif (held_by := store.find_set_of_slot(current[0])) and held_by is not owner:
        choice.doubt = "" if store.has_quorum(held_by) else NO_QUORUM
    elif len(current) < owner.geometry.write_quorum and not store.is_diverged:
        # The holders may be old copies of their drives, from before a deletion whose tombstone is gone.
        holders = {slot for write in writes for slot in write.holders}
        others = (slot for slot in store.list_voters(owner) if slot not in holders)
        against = {slot.id for slot in others if slot.floor >= best.record.epoch}
        choice.is_deleted = owner.geometry.n - len(against) < owner.geometry.write_quorum
    return choice


def _collect_writes(store: Store, rows: Rows) -> list[Write]:
    writes: dict[bytes, Write] = {}
    for row, value, slot in rows:
        try:
            for entry in decode_register(value).entries:
                if (write := writes.get(entry.epoch)) is None:
                    write = writes[entry.epoch] = Write(row[1:], records.decode(entry.record), {})
                write.holders[slot] = entry.shard
                if not write.is_committed:
                    write.is_committed = write.name + entry.epoch not in slot.in_doubt
        except msgspec.MsgspecError, records.RecordError:
            slot.note_damage()
    for write in writes.values():
        if not write.is_committed:
            _count_votes(store, write)
    return list(writes.values())


def _count_votes(store: Store, write: Write) -> None:
    """A power failure can leave an acknowledged write in doubt on every drive."""
    record, holders = write.record, {slot.id for slot in write.holders}
    erasure_set = next(filter(None, map(store.find_set_of_slot, write.holders)), None)
    if record.n:
        geometry = Geometry(k=record.k, n=record.n)
    elif erasure_set:
        geometry = erasure_set.geometry
    else:
        return
    write.is_committed = len(holders) >= geometry.write_quorum
    if erasure_set and not (write.is_committed or store.is_diverged):
        # A slot that was added after the holder's layout had no chance to accept the write.
        known = max((s.folder.layout.revision for s in write.holders if s.folder.layout), default=0)
        asked = {slot.id for slot in erasure_set.slots if slot.since <= known}
        against = ({slot.id for slot in store.list_voters(erasure_set)} & asked) - holders
        write.is_refuted = geometry.n - len(against) < geometry.write_quorum


def _is_forked(store: Store, writes: list[Write]) -> bool:
    """Finds copies that have the same layout: in one history, a write never skips a committed one of its set."""
    current = [
        (write.record, store.find_set_of_slot(slot))
        for write in writes
        if write.is_committed and (slot := next((s for s in write.holders if s.is_current), None))
    ]
    return any(
        here is not None and here is there and one.base < other.epoch < one.epoch
        for (one, here), (other, there) in permutations(current, 2)
    )


def _rank(writes: list[Write], has_quorum: bool, is_diverged: bool) -> list[Write]:
    committed = [write for write in writes if write.is_committed]
    for write in writes:
        if not (write.is_committed or is_diverged):  # no drive accepts two rivals
            base, epoch = write.record.base, write.record.epoch
            write.is_refuted |= any(base < rival.record.epoch < epoch for rival in committed)

    def rank(write: Write) -> tuple[bool, bool, bool, int, bytes]:
        record = write.record
        is_replaced = any(
            other.record.base == record.epoch and other.record.bucket_generation != MOVED_GENERATION
            for other in committed
        )
        return (
            not write.is_refuted,
            has_quorum and any(slot.is_current for slot in write.holders),
            not (is_diverged and is_replaced),
            record.mtime_ns if is_diverged else 0,  # epochs order only one history
            record.epoch,
        )

    return sorted(writes, key=rank, reverse=True)


def list_objects(choice: Choice) -> list[Content]:
    return [each for each in choice.contents if each.record.kind == RecordKind.OBJECT]
