"""Defines the messages between coordinators and set members (RPCs PREPARE, COMMIT, FINISH and DRIVE_OPS).

A request lists drives of one node, and the response has one encoded node.base.protocol.drive_ops reply per drive, in
the same order. Operations and records travel as bytes that the member passes on without decoding.
"""

from __future__ import annotations

import msgspec

from node.base.protocol.drive_ops import Shard
from node.cluster.state.topology import Stamp


class PrepareRequest(msgspec.Struct, array_like=True, frozen=True, omit_defaults=True):
    """Locks the key and then reads it on these drives, in one round. `lock` is a locks.messages request."""

    lock: bytes
    key: bytes
    drives: tuple[bytes, ...]
    stamp: Stamp = None


class PrepareResponse(msgspec.Struct, array_like=True, frozen=True):
    """The response to PrepareRequest. `lock` is the lock server's reply; `states` is empty if it refused."""

    lock: bytes
    states: tuple[bytes, ...] = ()


class CommitRequest(msgspec.Struct, array_like=True, frozen=True, omit_defaults=True):
    """Commits one record on `drives`, each given as (drive id, framed inline shard or b"").

    If `lock` has a locks.messages request, the drives are contacted only if the lock is granted.
    """

    key: bytes
    record: bytes
    drives: tuple[tuple[bytes, Shard], ...]
    view: int = 0  # the set's view number, as the sender knows it
    lock: bytes = b""
    stamp: Stamp = None


class CommitNotification(msgspec.Struct, array_like=True, frozen=True):
    """A one-way commit notification (`epoch` b"": only unlock). `release` is a locks.messages request or b""."""

    key: bytes = b""
    epoch: bytes = b""
    missed: tuple[int, ...] = ()
    drives: tuple[bytes, ...] = ()
    release: bytes = b""
    set_index: int = 0
    is_object: bool = False


class DriveOpsRequest(msgspec.Struct, array_like=True, frozen=True, omit_defaults=True):
    """Runs drive operations, each given as (drive id, encoded operation)."""

    items: tuple[tuple[bytes, bytes], ...]
    stamp: Stamp = None


class Replies(msgspec.Struct, array_like=True, frozen=True):
    """Drive replies, and the lock server's reply if a commit requested the lock. `replies` is empty if it refused."""

    replies: tuple[bytes, ...]
    lock: bytes = b""


class ZeroCopyReplies(msgspec.Struct, array_like=True, frozen=True):
    """Replies decoded as views of their message, because read replies may contain shards."""

    replies: tuple[memoryview, ...]


class ShardWriteHeader(msgspec.Struct, array_like=True, frozen=True):
    """Opens a shard upload, which carries one node's blocks of every stripe, each preceded by its checksums.

    `rows` has (drive id, shard file header); a row with an empty drive id is sent but not written. Each stripe's
    rows arrive in this order. The data is `size` bytes in stripes of `stripe_bytes` over k data shards
    (erasure.stripe.StripeLayout gives the frame lengths).
    """

    data_id: bytes
    size: int
    k: int
    stripe_bytes: int
    rows: tuple[tuple[bytes, bytes], ...]
    bulk: bool = False  # a hint to use large writes
    is_move: bool = False  # see drive_ops.StageOpen
    piece_bytes: int = 0  # see record.Part


class ShardReadHeader(msgspec.Struct, array_like=True, frozen=True):
    """Opens a shard download: the checksummed blocks of stripes [first, last) from these drives."""

    data_id: bytes
    size: int
    k: int
    stripe_bytes: int
    first: int
    last: int
    drives: tuple[bytes, ...]
    bulk: bool = False  # a hint to use large reads
    piece_bytes: int = 0  # no node of 0.3.0 has shards for which this is not 0
    # For a single stripe: by drive, the bytes [start, end) of its block whose pieces to send. Empty: all of them.
    spans: tuple[tuple[int, int], ...] = ()


_encoder = msgspec.msgpack.Encoder()
encode = _encoder.encode
decode_prepare = msgspec.msgpack.Decoder(PrepareRequest).decode
decode_prepared = msgspec.msgpack.Decoder(PrepareResponse).decode
decode_commit = msgspec.msgpack.Decoder(CommitRequest).decode
decode_finish = msgspec.msgpack.Decoder(CommitNotification).decode
decode_drive_ops = msgspec.msgpack.Decoder(DriveOpsRequest).decode
decode_replies = msgspec.msgpack.Decoder(Replies).decode
decode_in_place = msgspec.msgpack.Decoder(ZeroCopyReplies).decode
decode_shard_write = msgspec.msgpack.Decoder(ShardWriteHeader).decode
decode_shard_read = msgspec.msgpack.Decoder(ShardReadHeader).decode
