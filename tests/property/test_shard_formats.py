"""Tests on generated shard files of both formats that all damage is found, and that rebuilt frames are exact."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from erasure.errors import FrameError, LayoutError, ShardHeaderError
from erasure.frame import ShardHeader, verify, verify_frames, verify_pieces, write_checksum
from erasure.stripe import CHECKSUM_BYTES, HEADER_BYTES, StripeLayout
from node.cluster.shards import stripes
from node.storage_engine.errors import DriveError
from tests.fakes.memory_drive import check_frames, scan_frames

DATA_ID = bytes(range(16))
SEEDS = pytest.mark.parametrize("seed", range(24))


class Sample:
    """A random part, encoded as an upload does it."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        k, self.n = rng.choice([(1, 1), (1, 2), (2, 4), (3, 5), (8, 16)])
        stripe_bytes = k * rng.choice([64, 100, 192])
        size = rng.choice([1, stripe_bytes, 2 * stripe_bytes + 1, rng.randint(1, 3 * stripe_bytes)])
        self.layout = layout = StripeLayout(size, k, stripe_bytes, (0, 16, 50, 64)[seed % 4])
        self.files = [
            ShardHeader.from_layout(layout, data_id=DATA_ID, shard=shard, n=self.n).encode()
            for shard in range(self.n)
        ]
        for stripe in range(layout.stripes):
            length = layout.frame_bytes(stripe)
            buffer = memoryview(bytearray(rng.randbytes(self.n * length)))
            stripes.encode_stripe(buffer, layout, stripe, self.n, DATA_ID, None)
            for shard in range(self.n):
                self.files[shard] += buffer[shard * length :][:length]

    def frame(self, shard: int, stripe: int) -> bytes:
        at = self.layout.frame_offset(stripe)
        return self.files[shard][at : at + self.layout.frame_bytes(stripe)]


def flip(data: bytes, at: int) -> bytes:
    return data[:at] + bytes((data[at] ^ 1 << at % 8,)) + data[at + 1 :]


@SEEDS
def test_a_drive_finds_any_flipped_bit_and_any_truncation(seed: int) -> None:
    sample = Sample(seed)
    file, layout = sample.rng.choice(sample.files), sample.layout
    assert len(file) == layout.shard_file_bytes
    assert scan_frames(file, DATA_ID, 0, 1 << 30) == (0, len(file) - HEADER_BYTES)
    last = layout.stripes - 1
    assert scan_frames(file, DATA_ID, last, 1) == (0, layout.frame_bytes(last))
    for at in range(len(file)):
        for damaged in (flip(file, at), file[:at]):
            with pytest.raises(DriveError):
                check_frames(damaged, DATA_ID)


@SEEDS
def test_rebuilt_frames_equal_the_originals(seed: int) -> None:
    sample = Sample(seed)
    layout, n = sample.layout, sample.n
    for stripe in range(layout.stripes):
        kept = {
            shard: sample.frame(shard, stripe) for shard in sample.rng.sample(range(n), layout.k)
        }
        payloads = verify_frames(
            kept, data_id=DATA_ID, block=stripe, piece_bytes=layout.piece_bytes
        )
        wanted = sample.rng.sample(range(n), sample.rng.randint(1, n))
        buffer = memoryview(bytearray(len(wanted) * layout.frame_bytes(stripe)))
        stripes.reconstruct_frames(buffer, payloads, layout, n, wanted, DATA_ID, stripe)
        assert buffer == b"".join(sample.frame(shard, stripe) for shard in wanted)


@SEEDS
def test_a_span_covers_its_range_and_depends_on_no_other_byte(seed: int) -> None:
    sample = Sample(seed)
    layout, rng, file = sample.layout, sample.rng, sample.files[0]
    for _ in range(10):
        stripe = rng.randrange(layout.stripes)
        block = sample.frame(0, stripe)[layout.checksum_bytes(stripe) :]
        start, end = sorted(rng.sample(range(len(block) + 1), 2))
        span, piece = layout.piece_span(stripe, start, end), layout.piece_bytes or len(block)
        sums = file[span.checksums_offset :][: span.checksums_bytes]
        payload = file[span.payload_offset :][: span.payload_bytes]
        touched = sorted({at // piece for at in range(start, end)})
        assert (span.first, span.start) == (touched[0], touched[0] * piece)
        assert payload == b"".join(block[j * piece :][:piece] for j in touched)
        place = {
            "data_id": DATA_ID,
            "shard": 0,
            "block": stripe,
            "first": span.first,
            "piece_bytes": layout.piece_bytes,
        }
        assert verify_pieces(sums, payload, **place)
        assert not verify_pieces(flip(sums, rng.randrange(len(sums))), payload, **place)
        assert not verify_pieces(sums, flip(payload, rng.randrange(len(payload))), **place)
        assert not verify_pieces(sums, payload[:-1], **place)
        assert not verify_pieces(b"", b"", **place)
        for other in ({"data_id": bytes(16)}, {"shard": 1}, {"block": stripe + 1}):
            assert not verify_pieces(sums, payload, **place | other)


def test_pieces_that_are_swapped_with_their_checksums_fail() -> None:
    place = {"data_id": DATA_ID, "shard": 0, "block": 0, "piece_bytes": CHECKSUM_BYTES}
    frame = bytearray(random.Random(0).randbytes(64))
    write_checksum(memoryview(frame), **place)
    assert verify(frame, **place)
    assert not verify(frame[16:32] + frame[:16] + frame[48:] + frame[32:48], **place)


def test_a_frame_of_one_piece_is_valid_only_in_its_own_format() -> None:
    for written, other in ((0, 64), (64, 0)):
        frame = bytearray(40)
        write_checksum(memoryview(frame), data_id=DATA_ID, shard=0, block=0, piece_bytes=written)
        assert not verify(frame, data_id=DATA_ID, shard=0, block=0, piece_bytes=other)


def test_impossible_sizes_are_refused() -> None:
    layout = StripeLayout(100, 1, 100, 64)
    with pytest.raises(FrameError):  # 80 bytes hold one piece, and two need at least 97
        write_checksum(memoryview(bytearray(90)), data_id=DATA_ID, shard=0, block=0, piece_bytes=64)
    for start, end in ((-1, 5), (5, 5), (0, 101)):
        with pytest.raises(LayoutError):
            layout.piece_span(0, start, end)
    with pytest.raises(ShardHeaderError):
        header = ShardHeader.from_layout(layout, data_id=DATA_ID, shard=0, n=1)
        replace(header, piece_bytes=-1).encode()
