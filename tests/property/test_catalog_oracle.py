"""Compares a drive's catalog with the pure register under random operations, restarts and power-offs."""

from __future__ import annotations

from typing import NamedTuple

from hypothesis import example, given, settings
from hypothesis import strategies as st

from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.base.protocol import register as reg
from node.base.protocol.register import KeyRegister, RegisterEntry
from node.storage_engine.errors import DriveError
from tests.property.catalog_drive import KEYS, SMALL, Drive, drive, epoch, record

LARGE = b"L" * 3000  # has a row of its own


EPOCHS = [epoch(number, writer) for number in range(1, 6) for writer in (1, 2)]


class Purge(NamedTuple):
    """A PurgeTombstones that does not round the floor up, which would refuse all later epochs of a script."""

    key: bytes
    epoch: bytes


class Oracle:
    """Applies the same operations to pure registers."""

    def __init__(self) -> None:
        self.keys: dict[bytes, KeyRegister] = {}
        self.floor = ep.ZERO
        self.superseded: set[bytes] = (
            set()
        )  # accepted and since superseded; remembered until the process ends

    def copy(self) -> Oracle:
        other = Oracle()
        other.keys, other.floor, other.superseded = (
            dict(self.keys),
            self.floor,
            set(self.superseded),
        )
        return other

    def apply(self, op: drive_ops.DriveOp) -> object:
        before = {e.epoch for e in self.keys.get(op.key, KeyRegister()).entries}  # type: ignore[union-attr]
        answer = self._apply(op)
        after = {e.epoch for e in self.keys.get(op.key, KeyRegister()).entries}  # type: ignore[union-attr]
        if not isinstance(op, Purge):
            self.superseded |= before - after
        return answer

    def _apply(self, op: drive_ops.DriveOp) -> object:
        key = op.key  # type: ignore[union-attr]
        state = self.keys.get(key, KeyRegister())
        answer: object = None
        match op:
            case drive_ops.Commit():
                got = rec.decode(op.record)
                if got.epoch in self.superseded:
                    return True
                entry = RegisterEntry(got.epoch, False, (op.record, op.shard))
                state, answer = reg.apply_commit(state, self.floor, got.base, entry)
            case drive_ops.Fence():
                state = reg.apply_fence(state, op.epoch)
            case drive_ops.MarkCommitted():
                state, _ = reg.mark_committed(state, op.epoch)
            case drive_ops.Discard():
                found = state.find_entry(op.epoch)
                if found is None or not found.decided:
                    state, _ = reg.discard_entry(state, op.epoch)
            case drive_ops.Repair():
                got = rec.decode(op.record)
                entry = RegisterEntry(got.epoch, True, (op.record, op.shard))
                state, _, answer = reg.apply_repair(state, self.floor, entry)
            case Purge():
                found = state.find_entry(op.epoch)
                if found and rec.decode(found.payload[0]).kind == rec.RecordKind.TOMBSTONE:
                    after, self.floor = reg.purge_tombstone(state, self.floor, op.epoch)
                    if after is None:
                        self.keys.pop(key, None)
                        return None
        self.keys[key] = state
        return answer

    def answer(self, key: bytes) -> drive_ops.KeyState:
        state = self.keys.get(key, KeyRegister())
        entries = tuple(
            drive_ops.StoredEntry(
                e.epoch, rec.decode(e.payload[0]).base, e.decided, e.payload[0], e.payload[1]
            )
            for e in state.entries
        )
        return drive_ops.KeyState(
            reg.effective_highest_epoch(state, self.floor), self.floor, entries
        )


@st.composite
def messages(draw: st.DrawFn) -> drive_ops.DriveOp:
    key = draw(st.sampled_from(KEYS))
    of = draw(st.sampled_from(EPOCHS))
    kind = draw(st.integers(0, 11))
    # An epoch belongs to one attempt, so its base and data are the same in every message.
    base = (
        epoch(ep.epoch_number(of) - 1, 1 + ep.epoch_number(of) % 2)
        if ep.epoch_number(of) > 1
        else ep.ZERO
    )
    tombstone = of[-1] == 2 and ep.epoch_number(of) % 2 == 0
    shard = b"" if tombstone else (LARGE if ep.epoch_number(of) % 3 == 0 else SMALL)
    if kind < 5:
        return drive_ops.Commit(key, record(of, base, tombstone=tombstone, shard=shard), shard)
    if kind < 7:
        return drive_ops.MarkCommitted(key, of)
    if kind == 7:
        return drive_ops.Fence(key, of)
    if kind == 8:
        return drive_ops.Discard(key, of)
    if kind == 9:
        return drive_ops.Repair(key, record(of, base, tombstone=tombstone, shard=shard), shard)
    return Purge(key, of)


def states(one: Drive) -> dict[bytes, drive_ops.Reply]:
    return {key: one.run(drive_ops.Read(key, True))[0] for key in KEYS}


def count_tombstones(one: Drive) -> int:
    """Returns the number of keys that have a tombstone."""
    held = [one.catalog.load_key_state(key).entries for key in KEYS]
    return sum(any(rec.is_tombstone(e.payload.record) for e in entries) for entries in held)


batches = st.lists(st.lists(messages(), min_size=1, max_size=5), min_size=1, max_size=14)
QUIET = settings(max_examples=60, deadline=None, database=None)


def step(one: Drive, oracle: Oracle, op: drive_ops.DriveOp) -> None:
    expected = oracle.apply(op)
    try:
        reply, _ = one.purge([op]) if isinstance(op, Purge) else one.run(op)
    except DriveError:
        assert isinstance(op, drive_ops.Discard | Purge)
        return
    if isinstance(op, drive_ops.Commit):
        assert isinstance(reply, drive_ops.CommitVote)
        assert reply.accepted == expected
        assert reply.highest == oracle.answer(op.key).highest
    elif isinstance(op, drive_ops.Repair):
        assert reply == drive_ops.RepairDone(expected)  # type: ignore[arg-type]


@QUIET
@given(batches, st.sets(st.integers(0, 13)))
def test_catalog_behaves_like_the_pure_register(
    script: list[list[drive_ops.DriveOp]], reopen: set[int]
) -> None:
    oracle = Oracle()
    with drive() as one:
        for index, batch in enumerate(script):
            for op in batch:
                step(one, oracle, op)
                assert states(one) == {key: oracle.answer(key) for key in KEYS}
                assert one.catalog.tombstones == count_tombstones(one)
            one.catalog.write_pending_batch()
            if index in reopen:
                one.catalog.close(clean=True)
                one.open()
                oracle.superseded.clear()
            assert states(one) == {key: oracle.answer(key) for key in KEYS}


def _twice_around_a_collection() -> list[list[drive_ops.DriveOp]]:
    """Repeats a delete after its tombstone was collected. It is refused, and the highest epoch is the floor."""
    key, of = KEYS[0], epoch(2, 2)
    commit = drive_ops.Commit(key, record(of, epoch(1, 1), tombstone=True, shard=b""))
    return [[commit, drive_ops.MarkCommitted(key, of), Purge(key, of), commit]]


@QUIET
@given(batches, st.sets(st.integers(0, 13)), st.floats(0, 1))
@example(_twice_around_a_collection(), set(), 0.0)
def test_power_off_leaves_a_prefix_with_all_that_was_synced(
    script: list[list[drive_ops.DriveOp]], flushes: set[int], torn: float
) -> None:
    oracle = Oracle()
    with drive() as one:
        history = [oracle.copy()]
        kept = 0
        for index, batch in enumerate(script):
            for op in batch:
                step(one, oracle, op)
            one.catalog.write_pending_batch()
            history.append(oracle.copy())
            if index in flushes:
                one.flush()
                kept = len(history) - 1
        one.power_off(torn)
        after = states(one)
        assert any(after == {key: past.answer(key) for key in KEYS} for past in history[kept:]), (
            "not a state at or after the last flush"
        )


@QUIET
@given(batches)
def test_response_waits_only_for_unsynced_state(
    script: list[list[drive_ops.DriveOp]],
) -> None:
    """A response is immediate only if a power-off would keep the key's epochs and top. Flags may be lost."""
    oracle = Oracle()
    with drive() as one:
        one.flush()
        durable = oracle.copy()
        for batch in script:
            for op in batch:
                step(one, oracle, op)
            for key in KEYS:
                reply, waits = one.run(drive_ops.Read(key))
                assert isinstance(reply, drive_ops.KeyState)
                before = durable.answer(key)
                known = {e.epoch for e in before.entries}
                new = {e.epoch for e in reply.entries} - known
                if new or reply.highest > before.highest:
                    assert waits
            one.catalog.write_pending_batch()
            one.flush()
            durable = oracle.copy()
            for key in KEYS:
                assert not one.run(drive_ops.Read(key))[1]


FILES = [bytes((n,)) * 16 for n in (1, 2)]


def _described(of: bytes, base: bytes, data_id: bytes) -> bytes:
    """Returns a record that references the file `data_id`."""
    part = rec.Part(1, 3, data_id, 1 << 20)
    made = rec.Record(
        epoch=of,
        base=base,
        kind=rec.RecordKind.OBJECT,
        mtime_ns=1,
        inline=False,
        size=3,
        parts=(part,),
    )
    return rec.encode(made)


@QUIET
@given(
    st.lists(
        st.tuples(
            st.sampled_from(("commit", "commit", "repair", "decided", "discard", "stage")),
            st.sampled_from(EPOCHS),
        ),
        max_size=60,
    )
)
def test_file_is_kept_while_a_record_references_it(steps: list[tuple[str, bytes]]) -> None:
    """As in the model (`cmeta`), removing one record never deletes the data of another."""
    key = KEYS[0]
    with drive() as one:
        for what, of in steps:
            data_id = FILES[ep.epoch_number(of) // 3 % 2]
            base = epoch(ep.epoch_number(of) - 1, 1) if ep.epoch_number(of) > 1 else ep.ZERO
            there = (
                one.catalog.get_shard_file_row(data_id) is not None or data_id in one.catalog.staged
            )
            op: drive_ops.DriveOp
            match what:
                case "stage":
                    one.catalog.add_staged_file(data_id, 3)
                    continue
                case "commit":
                    op = drive_ops.Commit(key, _described(of, base, data_id))
                case "repair":
                    op = drive_ops.Repair(key, _described(of, base, data_id))
                case "decided":
                    op = drive_ops.MarkCommitted(key, of)
                case _:
                    op = drive_ops.Discard(key, of)
            held = {e.epoch for e in one.catalog.load_key_state(key).entries}
            try:
                one.run(op)
            except DriveError:
                assert what == "discard" or not there
            named = [rec.decode(e.payload.record) for e in one.catalog.load_key_state(key).entries]
            new = {record.epoch for record in named} - held
            assert there or not new, "a record came whose data is not here"
            for each in FILES:
                count = sum(record.parts[0].data_id == each for record in named)
                known = one.catalog.get_shard_file_row(each)
                assert (0 if known is None else known.references) == count
                assert not count or each not in one.catalog.unlinks
            one.catalog.unlinks.clear()
