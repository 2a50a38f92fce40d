"""Encodes a batch with large payloads as parts that are joined only once. Protobuf would copy each payload three times.

The result is an ordinary pb.Batch: concatenated messages are merged, and fields may come in any order.
"""

from __future__ import annotations

from node.base.limits import KIB
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb

LARGE_PAYLOAD_BYTES = 32 * KIB
_LENGTH_DELIMITED = 2  # the wire type


def drain_with_payload(batch: pb.Batch, item: pb.Call | pb.Reply, payload: bytes) -> list[bytes]:
    """Empties `batch`, and returns its encoding, followed by that of `item` with `payload`."""
    field = batch.CALLS_FIELD_NUMBER if isinstance(item, pb.Call) else batch.REPLIES_FIELD_NUMBER
    head = item.SerializeToString() + _begin_field(item.PAYLOAD_FIELD_NUMBER, len(payload))
    earlier = batch.SerializeToString()
    batch.Clear()
    return [earlier, _begin_field(field, len(head) + len(payload)) + head, payload]


def _begin_field(number: int, length: int) -> bytes:
    encoded = [number << 3 | _LENGTH_DELIMITED]
    while length > 0x7F:
        encoded.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes((*encoded, length))
