"""Checks the erasure code, frames and placement against golden files. A change would make stored data unreadable."""

from __future__ import annotations

import json
import struct
from itertools import islice, permutations
from typing import Any

import pytest
from xxhash import xxh3_64_intdigest, xxh3_128_digest

from erasure.codec import Backend, Codec, backend_name
from erasure.frame import ShardHeader, encode_inline, verify, verify_inline, write_checksum
from erasure.placement import compute_rotation, pool_index_for_key, set_index_for_key
from erasure.stripe import StripeLayout
from tests import ROOT

GOLDEN = ROOT / "tests" / "golden" / "erasure"


def load(name: str) -> dict[str, Any]:
    loaded: dict[str, Any] = json.loads((GOLDEN / name).read_text())
    return loaded


VECTORS = load("code.json")["vectors"]
BACKENDS = sorted({Backend.ZFEC, Backend(backend_name())})


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("vector", VECTORS, ids=lambda v: f"{v['k']}of{v['n']}")
def test_golden_shards(vector: dict[str, Any], backend: str) -> None:
    k, n = vector["k"], vector["n"]
    shards = [bytes.fromhex(shard) for shard in vector["shards"]]
    codec = Codec(k, n, backend=backend)
    parity = [bytearray(len(shards[0])) for _ in range(n - k)]
    codec.encode(shards[:k], parity)
    assert [bytes(row) for row in parity] == shards[k:]
    for order in islice(permutations(range(n)), 0, 50_000, 977):
        kept, lost = order[:k], order[k:]
        out = [bytearray(len(shards[0])) for _ in lost]
        codec.reconstruct({shard: shards[shard] for shard in kept}, lost, out)
        assert [bytes(row) for row in out] == [shards[shard] for shard in lost]


def test_golden_frame_and_header() -> None:
    golden = load("frame.json")
    data_id, shard = bytes.fromhex(golden["data_id"]), golden["shard"]
    layout = StripeLayout(golden["size_bytes"], golden["k"], golden["stripe_data_bytes"])
    header = ShardHeader.from_layout(layout, data_id=data_id, shard=shard, n=golden["n"])
    assert header.encode().hex() == golden["header"]
    assert ShardHeader.decode(bytes.fromhex(golden["header"])) == header

    payload = bytes.fromhex(golden["payload"])
    frame = bytearray(16) + payload
    write_checksum(memoryview(frame), data_id=data_id, shard=shard, block=golden["block"])
    assert frame.hex() == golden["frame"]
    assert verify(frame, data_id=data_id, shard=shard, block=golden["block"])
    inline = encode_inline(payload, data_id=data_id, shard=shard)
    assert inline.hex() == golden["inline"]
    assert verify_inline(inline, data_id=data_id, shard=shard)


def test_golden_frame_and_header_of_format_2() -> None:
    golden = load("frame-2.json")
    data_id, shard, block = bytes.fromhex(golden["data_id"]), golden["shard"], golden["block"]
    payload, piece = bytes.fromhex(golden["payload"]), golden["piece_bytes"]
    # As docs/reference/drive-format.md describes it.
    seed = xxh3_64_intdigest(data_id + struct.pack("<HQ", shard, block)) // 4
    sums = [xxh3_128_digest(payload[i * piece :][:piece], seed + i) for i in range(3)]
    assert b"".join([*sums, payload]).hex() == golden["frame"]

    layout = StripeLayout(golden["size_bytes"], golden["k"], golden["stripe_data_bytes"], piece)
    header = ShardHeader.from_layout(layout, data_id=data_id, shard=shard, n=golden["n"])
    assert header.encode().hex() == golden["header"]
    assert ShardHeader.decode(bytes.fromhex(golden["header"])).layout == layout
    frame = bytearray(48) + payload
    write_checksum(memoryview(frame), data_id=data_id, shard=shard, block=block, piece_bytes=piece)
    assert frame.hex() == golden["frame"]
    assert verify(frame, data_id=data_id, shard=shard, block=block, piece_bytes=piece)


def test_golden_placement() -> None:
    golden = load("placement.json")
    cluster_id = bytes.fromhex(golden["cluster_id"])
    for row in golden["placements"]:
        assert set_index_for_key(cluster_id, row["bucket"], row["key"], row["sets"]) == row["set"]
        assert (
            compute_rotation(cluster_id, row["bucket"], row["key"], row["nodes"]) == row["rotation"]
        )
    for row in golden["pools"]:
        assert (
            pool_index_for_key(cluster_id, row["bucket"], row["key"], row["weights"]) == row["pool"]
        )
