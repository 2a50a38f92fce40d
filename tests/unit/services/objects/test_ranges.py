"""A range returns what plain slicing does, reads only the pieces that it needs, and survives damage in them."""

from __future__ import annotations

import asyncio
import random
from contextlib import contextmanager
from itertools import accumulate
from typing import NamedTuple

import pytest

from node.base.errors import DataCorrupt
from node.base.limits import KIB, MIB
from node.base.model.encryption import EncryptionSettings, SseMethod
from node.base.model.listings import CompletedPart
from node.base.model.objects import ByteRange, NewObjectMetadata
from node.base.protocol import drive_ops
from node.cluster.shards.upload_bodies import BytesBody
from tests.fakes.in_process_cluster import simulate
from tests.fakes.key_ring import PlaintextKeyRing
from tests.fakes.memory_drive import MemoryDrive
from tests.unit.services.objects.shard_faults import no_buffer_is_held

SHORT = 16 * KIB
ENCRYPTIONS = (
    None,
    EncryptionSettings(method=SseMethod.S3),
    EncryptionSettings(method=SseMethod.CUSTOMER, customer_key=bytes(range(32))),
)
# One drive, a mirror, 2+2, 3+2, a mirror of two nodes, and 8+8 on 4x4.
LAYOUTS = [(1, 1, 0), (1, 2, 1), (1, 4, 2), (1, 5, 2), (2, 1, 1), (4, 4, 8)]
any_layout = pytest.mark.parametrize(("nodes", "drives", "parity"), LAYOUTS)


@pytest.fixture(autouse=True)
def plain_keys(monkeypatch):
    monkeypatch.setattr("node.app.engine.MasterKeyRing", lambda *_: PlaintextKeyRing())


@pytest.fixture
def read_bytes(monkeypatch):
    """The bytes that each ShardRead asked for."""
    sizes, answer = [], MemoryDrive.answer

    def counted(drive, frame):
        if isinstance(op := drive_ops.decode_op(frame[16:]), drive_ops.ShardRead):
            sizes.append(op.length + sum(length for _, length, _ in op.more))
        return answer(drive, frame)

    monkeypatch.setattr(MemoryDrive, "answer", counted)
    return sizes


class Piece(NamedTuple):
    """One checksummed unit of a data shard, and the bytes [start, end) of the object that it holds."""

    start: int
    end: int
    stripe: range  # the bytes of the object in its stripe
    data_id: bytes
    shard: int
    checksum_at: int
    payload_at: int
    stored_bytes: int
    is_format_2: bool


def list_pieces(record):
    """The reference: walks through the whole object, as the description of the format does."""
    at = 0
    for part in record.parts:
        part_end, frame_at = at + part.size, 256
        while at < part_end:
            stripe = range(at, min(at + part.stripe_bytes, part_end))
            block = -(-len(stripe) // record.k)
            block += -block % 64 if stripe.stop < part_end else 0
            step = part.piece_bytes or block
            checksums = 16 * len(range(0, block, step))
            for shard in range(record.k):
                for number, offset in enumerate(range(0, block, step)):
                    size = min(step, block - offset)
                    if at < (end := min(at + size, stripe.stop)):
                        places = frame_at + 16 * number, frame_at + checksums + offset
                        yield Piece(
                            at,
                            end,
                            stripe,
                            part.data_id,
                            shard,
                            *places,
                            16 + size,
                            step == part.piece_bytes,
                        )
                    at = end
            frame_at += checksums + block


class Credit:
    """Lends memory, never lends it, or recalls it at the first chance."""

    def __init__(self, mode):
        self.mode, self.lent, self.recall = mode, 0, lambda: None

    def borrow(self, nbytes, recall):
        if self.mode == "scarce":
            return False
        self.lent += nbytes
        self.recall = recall if self.mode == "recalled" else self.recall
        return True

    def shrink_loan_to(self, nbytes):
        self.lent = min(self.lent, nbytes)


class Sample:
    """An object with large stripes, small stripes and a short last part. One of the long parts has format 1."""

    def __init__(self, world, seed):
        self.world, self.rng = world, random.Random(seed)
        self.encryption = ENCRYPTIONS[seed % len(ENCRYPTIONS)]
        self.key = self.encryption.customer_key if self.encryption else b""
        self.old_part = 1 + seed % 2

    def call(self, method, *arguments, at=1, **options):
        return self.world.on(
            at, lambda o, d: getattr(o, method)("bucket", "k", *arguments, **options, deadline=d)
        )

    async def upload(self):
        world, rng, done = self.world, self.rng, []
        await world.bucket()
        sizes = [8 * MIB + rng.randrange(2), 5 * MIB + rng.randrange(MIB), rng.randrange(1, MIB)]
        self.data, starts = rng.randbytes(sum(sizes)), [0, *accumulate(sizes)]
        upload = await self.call("create_upload", NewObjectMetadata(encryption=self.encryption))
        for number in (1, 2, 3):
            world.uses_piece_checksums = number != self.old_part
            world.publish_topology()
            body = BytesBody(self.data[starts[number - 1] : starts[number]])
            part = await self.call(
                "upload_part", upload.upload_id, number, body, customer_key=self.key
            )
            done.append(CompletedPart(number=number, etag=part.etag))
        self.record = await self.call(
            "complete_upload", upload.upload_id, tuple(done), checksums={}
        )
        await asyncio.sleep(2)
        assert [bool(part.piece_bytes) for part in self.record.parts].count(True) == 2
        self.pieces = list(list_pieces(self.record))
        blocks = {(p.stripe, p.shard): p.end for p in self.pieces}
        self.edges = [
            starts,
            [p.stripe.stop for p in self.pieces],
            list(blocks.values()),
            [p.end for p in self.pieces],
            range(len(self.data)),
        ]

    def choose_range(self, size):
        """Returns a range at or across the end of a part, stripe, block or piece, or anywhere."""
        rng = self.rng
        start = rng.choice(rng.choice(self.edges)) - rng.choice(
            [0, 1, size - 1, size, rng.randrange(size)]
        )
        start = min(max(start, 0), len(self.data) - size)
        return start, start + size

    def pieces_in(self, start, end):
        return [piece for piece in self.pieces if piece.start < end and start < piece.end]

    async def read(self, start, end, mode="ample", once_open=lambda: None):
        at = self.rng.randrange(len(self.world.names)) + 1
        wanted, credit = ByteRange(first=start, last=end - 1), Credit(mode)
        reading = await self.call("get", at=at, byte_range=wanted, customer_key=self.key)
        once_open()

        async def consume(position):
            async for chunk in reading.chunks(credit):
                credit.recall()
                await asyncio.sleep(
                    0.001
                )  # a buffer that was released too early is reused meanwhile
                assert bytes(chunk) == self.data[position : position + len(chunk)]
                position += len(chunk)
            assert (position, credit.lent) == (end, 0)

        await self.world.spawn(self.world.node(at).process, consume(start))
        return reading

    def find_drive(self, piece):
        """Returns the drive whose file has the piece's shard number in its header."""
        drives = [drive for node in self.world.up() for drive in node.drives]
        return next(d for d in drives if d.disk.files[piece.data_id][10] == piece.shard)


@contextmanager
def without_spare_buffers(world, is_scarce):
    arenas = [node.arena for node in world.up() if is_scarce]
    taken = [arena.try_alloc(arena.size_bytes * 2 // 3) for arena in arenas]
    yield
    for slab in taken:
        slab.release()


def run(scenario, nodes, drives, parity, seed):
    async def checked(world):
        sample = Sample(world, LAYOUTS.index((nodes, drives, parity)) + seed)
        await sample.upload()
        await scenario(world, sample)
        await no_buffer_is_held(world)

    simulate(checked, nodes=nodes, drives=drives, parity=parity)


@pytest.mark.parametrize("seed", [0, 1])
@any_layout
def test_a_range_is_exact_and_costs_what_it_returns(read_bytes, nodes, drives, parity, seed):
    async def scenario(world, sample):
        rng = sample.rng
        sizes = [1, *[SHORT] * 30, *(rng.randrange(1, 200 * KIB) for _ in range(8))]
        for size in (*sizes, *[MIB] * 4, *(rng.randrange(MIB, 9 * MIB) for _ in range(4))):
            start, end = sample.choose_range(size)
            mode = rng.choice(["ample", "ample", "scarce", "recalled"])
            read_bytes.clear()
            with without_spare_buffers(world, rng.random() < 0.3):
                reading = await sample.read(start, end, mode)
            pieces, case = sample.pieces_in(start, end), (start, end, mode)
            needed = sum(piece.stored_bytes for piece in pieces)
            if size <= SHORT and mode != "recalled":
                assert sum(read_bytes) == needed, case
            if size <= SHORT and all(piece.is_format_2 for piece in pieces):
                assert sum(read_bytes) <= 256 * KIB, case
                assert reading.min_memory_bytes <= 2 * SHORT, case
            if mode == "scarce" or (mode == "ample" and nodes == 1):
                assert needed <= sum(read_bytes) <= needed + KIB, case  # parity covers padding
            elif mode == "ample":
                # A whole stripe from near drives may replace a third of it from far ones.
                assert sum(read_bytes) <= 3 * needed + KIB, case

    run(scenario, nodes, drives, parity, seed)


@pytest.mark.parametrize("is_format_2", [False, True])
def test_a_range_of_a_few_blocks_fetches_no_whole_stripe(read_bytes, is_format_2):
    async def scenario(world, sample):
        for _ in range(8):
            start = sample.rng.randrange(7 * MIB)
            read_bytes.clear()
            await sample.read(start, start + MIB)
            assert sum(read_bytes) == sum(
                p.stored_bytes for p in sample.pieces_in(start, start + MIB)
            )

    run(scenario, 4, 4, 8, 0 if is_format_2 else 1)


def damage_piece(how, drive, piece, start):
    file = drive.disk.files[piece.data_id]
    wanted_at = piece.payload_at + max(start - piece.start, 0)
    if how == "payload":
        file[wanted_at] ^= 1
    elif how == "checksum":
        file[piece.checksum_at + 15] ^= 1
    elif how == "truncated":
        del file[wanted_at:]
    elif how == "deleted":
        del drive.disk.files[piece.data_id]


@any_layout
def test_damage_in_a_range_is_never_returned_and_is_repaired(read_bytes, nodes, drives, parity):
    async def scenario(world, sample):
        rng = sample.rng
        for how in ("payload", "checksum", "truncated", "deleted"):
            for size in (SHORT, SHORT, rng.randrange(100 * KIB, 3 * MIB)):
                start, end = sample.choose_range(size)
                pieces, mode = sample.pieces_in(start, end), rng.choice(["ample", "scarce"])
                piece = rng.choice(pieces)
                drive = sample.find_drive(piece)
                intact = bytes(drive.disk.files[piece.data_id])
                await sample.read(start, end)  # leaves valid bytes in the buffers
                damage_piece(how, drive, piece, start)
                read_bytes.clear()
                if not parity:
                    with pytest.raises(DataCorrupt):
                        await sample.read(start, end, mode)
                else:
                    await sample.read(start, end, mode)
                if parity and size == SHORT:
                    # Two attempts at the shards themselves, then the same pieces of k others.
                    needed = sum(each.stored_bytes for each in pieces)
                    assert sum(read_bytes) <= (2 + sample.record.k) * needed, (how, start)
                    await asyncio.sleep(1)
                    await world.repair()
                    assert drive.disk.files[piece.data_id] == intact, (how, start)
                else:
                    drive.disk.files[piece.data_id] = bytearray(intact)
                    await asyncio.sleep(1)
                    await world.repair()

    run(scenario, nodes, drives, parity, 2)


@pytest.mark.parametrize("size", [SHORT, MIB])
@pytest.mark.parametrize(("nodes", "drives", "parity"), [(1, 2, 1), (1, 4, 2), (4, 4, 8)])
def test_a_late_shard_is_replaced(nodes, drives, parity, size):
    async def scenario(world, sample):
        for _ in range(4):
            start, end = sample.choose_range(size)
            drive = sample.find_drive(sample.rng.choice(sample.pieces_in(start, end)))

            def hang(disk=drive.disk):
                disk.hung = True

            async with asyncio.timeout(1.5):  # of virtual time
                await sample.read(start, end, once_open=hang)
            drive.unhang()
            await asyncio.sleep(30)
            for node in world.up():  # as a periodic job does
                node.dispatcher.backpressure.refresh()

    run(scenario, nodes, drives, parity, 3)
