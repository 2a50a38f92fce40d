"""Tests that reading an object of many parts costs no more than a small record, and never returns a stale one."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass, field, replace

import msgspec
import pytest

from node.base.errors import NoSuchKey
from node.base.limits import KIB
from node.base.model.encryption import EncryptionSettings, SseMethod
from node.base.model.listings import CompletedPart
from node.base.model.objects import ByteRange, Conditions, NewObjectMetadata
from node.base.protocol import drive_ops, parts
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.record import Part, Record, RecordKind
from node.cluster.quorum.record_cache import RecordCache
from node.cluster.shards.upload_bodies import BytesBody
from node.storage_engine.catalog import catalog, row_format
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.fakes.memory_drive import MemoryDrive, MemoryEngine
from tests.unit.storage_engine.counted_drive import Drive

KEY = records.catalog_key("bucket", "big")
LARGE_BYTES = 600  # eight parts
SSE = NewObjectMetadata(encryption=EncryptionSettings(method=SseMethod.S3))


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.services.objects.multipart.MIN_PART_BYTES", 0)
    for module in ("lookup", "lookup_responses"):
        monkeypatch.setattr(f"node.cluster.quorum.{module}.LARGE_RECORD_BYTES", LARGE_BYTES)


def generate_record(rng: random.Random, count: int, epoch: bytes = ep.ZERO) -> Record:
    numbers = sorted(rng.sample(range(1, 10_001), count))
    sizes = rng.choices([0, 0, 1, 7, 300, 5 << 30], k=count)
    found = tuple(
        Part(number, size, b"", 1, "f" * rng.randrange(33), rng.choice([{}, {"CRC32": "AAAAAA=="}]))
        for number, size in zip(numbers, sizes, strict=True)
    )
    return Record(
        epoch=epoch, base=ep.ZERO, kind=RecordKind.OBJECT, mtime_ns=1, size=sum(sizes), parts=found
    )


# ---- packed parts ----
@pytest.mark.parametrize("count", [0, 1, 2, 15, 16, 200])
def test_packed_parts_behave_like_the_tuple(count: int) -> None:
    rng = random.Random(count)
    plain = generate_record(rng, count)
    packed = parts.decode_with_packed_parts(records.encode(plain))
    assert packed == plain and plain == packed and records.encode(packed) == records.encode(plain)
    assert [packed.parts[at] for at in range(-count, count)] == [*plain.parts] * 2
    origins = [sum(part.size for part in plain.parts[:at]) for at in range(count)]
    placed = list(zip(origins, plain.parts, strict=True))
    edges = [max(0, at + step) for at in (*origins, plain.size) for step in (-1, 0, 1)]
    non_empty = [(at, part) for at, part in placed if part.size]
    for _ in range(100):
        start, end = sorted(rng.choices(edges, k=2))
        expected = [
            parts.PartSlice(part, max(start - at, 0), min(end - at, part.size), ordinal)
            for ordinal, (at, part) in enumerate(non_empty)
            if max(start, at) < min(end, at + part.size)
        ]
        for record in (plain, packed):
            assert parts.split_range_by_part(record, start, end) == expected
    by_number = {part.number: (at, part) for at, part in placed}
    for number in (number + step for number in (1, *by_number) for step in (-1, 0, 1)):
        assert parts.find_part(plain, number) == parts.find_part(packed, number)
        assert parts.find_part(packed, number) == by_number.get(number)


def test_damaged_record_is_not_packed() -> None:
    data = bytearray(records.encode(generate_record(random.Random(1), 50)))
    data[500] ^= 1
    with pytest.raises(records.RecordError):
        parts.decode_with_packed_parts(bytes(data))


# ---- the node's cache ----
def test_cache_keeps_the_most_recent_records_within_its_limit() -> None:
    rng, limit = random.Random(1), 40 * KIB
    cache, used = RecordCache(limit), []
    for _ in range(300):
        key = b"%d" % rng.randrange(12)
        if (entry := cache.entries.get(key)) and rng.random() < 0.5:
            encoded, record = entry.encoded, entry.record
        else:
            encoded = records.encode(generate_record(rng, rng.choice([0, 20, 100, 100, 2000])))
            record = parts.decode_with_packed_parts(encoded)
        cache.update(key, encoded, record)
        used = [each for each in used if each != key] + [key] * (0 < len(record.parts) < 2000)
        assert list(cache.entries) == used[len(used) - len(cache.entries) :]
        assert key not in used or cache.entries[key].record is record
        entries = cache.entries.values()
        assert cache.used_bytes == sum(each.memory_bytes for each in entries) <= limit
        assert sum(len(each.encoded) for each in entries) <= cache.used_bytes


# ---- the drive ----
@pytest.mark.parametrize("seed", range(10))
def test_drive_omits_only_the_record_that_the_sender_has(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After any history, a reply to Read.known equals the plain reply once the known record is put back."""
    monkeypatch.setattr(catalog, "DRIVE_SUMMARIES_KEPT", 2)
    rng, drive, omitted = random.Random(seed), Drive(), 0
    ops, keys = drive.keys, [b"one\0%d" % number for number in range(3)]
    known = dict.fromkeys(keys, (b"", b""))
    for _ in range(300):
        key = rng.choice(keys)
        state, _ = ops.read(drive_ops.Read(key))
        last = state.entries[-1] if state.entries else None
        new = records.replace(generate_record(rng, 3, drive.epoch()), base=state.highest)
        match rng.choice(["commit", "delete", "mark", "mark", "fence", "repair", "drop", "sync"]):
            case "commit":
                ops.commit(drive_ops.Commit(key, records.encode(new)))
            case "delete":
                tombstone = records.new_tombstone(new.epoch, new.base, 1, 0)
                ops.commit(drive_ops.Commit(key, records.encode(tombstone)))
            case "mark" if last:
                ops.mark_committed(drive_ops.MarkCommitted(key, last.epoch))
            case "fence":
                ops.fence(drive_ops.Fence(key, new.epoch))
            case "repair":  # possibly other bytes under the same epoch
                epoch = rng.choice([new.epoch, last.epoch if last else new.epoch])
                ops.repair(drive_ops.Repair(key, records.encode(records.replace(new, epoch=epoch))))
            case "drop" if last and not last.decided:
                ops.discard_aborted_write(drive_ops.Discard(key, last.epoch))
            case "drop" if last and records.is_tombstone(last.record):
                ops.purge_tombstones([(key, last.epoch)])
            case "sync":
                drive.catalog.write_pending_batch()
                drive.catalog.durable = drive.catalog.written
        for key in rng.choices(keys, k=2):
            record_id, encoded = known[key]
            short, short_waits = ops.read(drive_ops.Read(key, known=record_id))
            omitted += any(not entry.record for entry in short.entries)
            entries = [
                msgspec.structs.replace(e, record=e.record or encoded) for e in short.entries
            ]
            restored = msgspec.structs.replace(short, entries=tuple(entries))
            assert (restored, short_waits) == ops.read(drive_ops.Read(key))
            if entries:
                newest = entries[-1]
                known[key] = records.identify(newest.epoch, newest.record), newest.record
        assert len(drive.catalog.summaries) <= 2
    assert omitted > 20


# ---- the cluster ----
async def upload(
    world: InProcessCluster, pieces: list[bytes], new: NewObjectMetadata, at: int = 1
) -> Record:
    async def work(objects, deadline):  # type: ignore[no-untyped-def]
        name = (
            "bucket",
            "big",
            (await objects.create_upload("bucket", "big", new, deadline=deadline)).upload_id,
        )
        listed = []
        for number, piece in enumerate(pieces, 1):
            info = await objects.upload_part(*name, number, BytesBody(piece), deadline=deadline)
            listed.append(CompletedPart(number=number, etag=info.etag))
        return await objects.complete_upload(
            *name, tuple(listed), checksums={}, conditions=Conditions(), deadline=deadline
        )

    return await world.on(at, work)


async def read(world: InProcessCluster, at: int, **options: object) -> tuple[Record, bytes]:
    async def work(objects, deadline):  # type: ignore[no-untyped-def]
        reading = await objects.get("bucket", "big", deadline=deadline, **options)
        return reading.record, b"".join([bytes(chunk) async for chunk in reading.chunks()])

    return await world.on(at, work)


def ignore_new_fields(monkeypatch: pytest.MonkeyPatch, world: InProcessCluster, node: int) -> None:
    """Makes a node's drives decode Read as 0.3.0 does."""

    class OldRead(msgspec.Struct, array_like=True, tag=1):
        key: bytes
        inline: bool = False

    answer, disks = MemoryDrive.answer, world.disks[world.names[node - 1]]

    def answer_as_before(drive: MemoryDrive, frame: bytes) -> tuple[drive_ops.Reply, bool]:
        if drive.disk in disks and isinstance(drive_ops.decode_op(frame[16:]), drive_ops.Read):
            frame = frame[:16] + drive_ops.encode(msgspec.msgpack.decode(frame[16:], type=OldRead))
        return answer(drive, frame)

    monkeypatch.setattr(MemoryDrive, "answer", answer_as_before)


@pytest.mark.parametrize("seed", range(4))
def test_changes_between_cached_reads_are_always_seen(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng = random.Random(seed)

    async def test(world: InProcessCluster) -> None:
        await world.bucket()
        if seed % 2:
            ignore_new_fields(monkeypatch, world, 2)
        pieces: list[bytes] = []
        tags: dict[str, str] = {}
        for step in range(14):
            at, absent = rng.randint(1, 3), rng.random() < 0.2
            if absent:  # its drives and its cache keep the previous version
                world.power_off(4)
                await world.detect_failures()
            match (
                rng.choice(["upload", "upload", "tag", "tag", "put", "delete"])
                if pieces
                else "upload"
            ):
                case "upload":
                    sizes = rng.choices([0, 1, 33, 500], k=9)
                    pieces, tags = [rng.randbytes(size) for size in (*sizes, 5)], {}
                    await upload(world, pieces, rng.choice([SSE, NewObjectMetadata()]), at)
                case "tag":
                    tags = {"step": str(step)}
                    change = lambda record, tags=tags: records.replace(record, tags=tags)  # noqa: E731
                    await world.on(
                        at, lambda o, d, c=change: o.update_metadata("bucket", "big", c, deadline=d)
                    )
                case "put":
                    pieces, tags = [make_data(50, step)], {}
                    await world.put("big", pieces[0], at=at)
                case "delete":
                    pieces = []
                    await world.delete("big", at=at)
            if absent:
                await world.power_on(4)
            data = b"".join(pieces)
            for at in (1, 2, 3, 4) * 2:
                if not pieces:
                    with pytest.raises(NoSuchKey):
                        await read(world, at)
                    continue
                first, last = sorted(rng.choices(range(len(data)), k=2))
                record, got = await read(world, at, byte_range=ByteRange(first=first, last=last))
                assert (record.tags, got) == (tags, data[first : last + 1])
                number = rng.randrange(len(pieces))
                assert (await read(world, at, part_number=number + 1))[1] == pieces[number]
                await asyncio.sleep(rng.choice([0, 0.2]))  # for the commit notifications

    simulate(test, seed=seed, drives=1)


@dataclass
class Traffic:
    """The sizes of the object's rows that drives loaded, of the records that they sent, and of those decoded."""

    loaded: list[int] = field(default_factory=list)
    sent: list[int] = field(default_factory=list)
    decoded: list[int] = field(default_factory=list)


def count_traffic(monkeypatch: pytest.MonkeyPatch) -> Traffic:
    traffic = Traffic()
    get, answer, pack = MemoryEngine.get, MemoryDrive.answer, parts.PackedParts.__init__

    def counted_get(engine: MemoryEngine, row: bytes) -> bytes | None:
        value = get(engine, row)
        if row == row_format.REGISTER + KEY:
            traffic.loaded.append(len(value))
        return value

    def counted_answer(drive: MemoryDrive, frame: bytes) -> tuple[drive_ops.Reply, bool]:
        reply, waits = answer(drive, frame)
        if isinstance(reply, drive_ops.KeyState) and KEY in frame:
            traffic.sent += [len(entry.record) for entry in reply.entries if entry.record]
        return reply, waits

    def counted_pack(packed: parts.PackedParts, encoded: memoryview) -> None:
        traffic.decoded.append(len(encoded))
        pack(packed, encoded)

    monkeypatch.setattr(MemoryEngine, "get", counted_get)
    monkeypatch.setattr(MemoryDrive, "answer", counted_answer)
    monkeypatch.setattr(parts.PackedParts, "__init__", counted_pack)
    return traffic


@pytest.mark.parametrize(("nodes", "drives"), [(1, 1), (1, 2), (4, 4)])
def test_repeated_reads_neither_load_nor_send_nor_walk_the_record(
    nodes: int, drives: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def test(world: InProcessCluster) -> None:
        await world.bucket()
        await upload(world, [make_data(100, number) for number in range(12)], SSE)
        await asyncio.sleep(1)
        traffic = count_traffic(monkeypatch)
        monkeypatch.setattr(parts.PackedParts, "__iter__", None)
        short = ByteRange(first=1050, last=1149)
        for _ in range(2):
            await read(world, 1, byte_range=short)
        assert len(traffic.decoded) == 1
        before = replace(traffic, **{name: list(each) for name, each in vars(traffic).items()})
        await read(world, 1, byte_range=short)
        await read(world, 1, part_number=12)
        await read(world, 1, byte_range=short, version="null")
        await world.on(1, lambda o, d: o.head("bucket", "big", deadline=d))
        assert traffic == before

    simulate(test, nodes=nodes, drives=drives)


def test_corrupt_row_is_repaired_although_clients_read_its_summary() -> None:
    async def test(world: InProcessCluster) -> None:
        await world.bucket()
        written = await upload(world, [b"data"] * 12, NewObjectMetadata())
        await asyncio.sleep(1)
        for _ in range(2):
            await read(world, 1)
        rows, row = world.disk(0).engine.rows, row_format.REGISTER + KEY
        intact = rows[row]
        rows[row] = intact[:-1] + bytes((intact[-1] ^ 1,))
        assert (await read(world, 1))[1] == b"data" * 12
        world.node(2).drives[0].catalog.enqueue_repair(KEY, written.epoch, (0,))
        await world.repair()
        assert rows[row] == intact

    simulate(test, drives=1)
