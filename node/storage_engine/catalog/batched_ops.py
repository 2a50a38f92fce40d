"""Executes the Batch operation, which carries many catalog operations in one message."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import msgspec

from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.errors import DriveError

OpResult = tuple[drive_ops.Reply, bool]
PageHandler = Callable[[Sequence[drive_ops.Commit]], dict[bytes, bytes]]

_decode_commit = msgspec.msgpack.Decoder(drive_ops.Commit).decode


def run_batched_ops(
    run_one: Callable[[drive_ops.DriveOp], OpResult | None], op: drive_ops.Batch
) -> tuple[drive_ops.BatchReply, bool]:
    """Runs each operation with `run_one` and collects the replies. Raises an error that condemns the drive."""
    found: list[bytes] = []
    waits = False
    for data in op.ops:
        try:
            one = drive_ops.decode_op(data)
            result = run_one(one)
            if result is None:
                raise DriveError(DriveFault.BAD_REQUEST, f"{type(one).__name__} cannot be batched")
            reply = result[0]
            waits = waits or result[1]
        except DriveError as error:
            if error.condemns:
                raise
            reply = error.to_reply()
        except msgspec.MsgspecError as error:
            reply = drive_ops.Failed(DriveFault.BAD_REQUEST, str(error))
        found.append(drive_ops.encode(reply))
    return drive_ops.BatchReply(tuple(found)), waits


def run_batch_as_page(
    run_one: Callable[[drive_ops.DriveOp], OpResult | None],
    accept: PageHandler,
    op: drive_ops.Batch,
) -> OpResult:
    """Like `run_batched_ops`, but offers commits of distinct keys to `accept` first: their order is irrelevant."""
    try:
        commits = list(map(_decode_commit, op.ops))
    except msgspec.MsgspecError:  # other operations
        return run_batched_ops(run_one, op)
    keys = [commit.key for commit in commits]
    accepted = accept(commits) if 1 < len(keys) == len(set(keys)) else {}
    others = tuple([data for key, data in zip(keys, op.ops, strict=True) if key not in accepted])
    reply, waits = run_batched_ops(run_one, drive_ops.Batch(others))
    rest, encode, vote = iter(reply.replies), drive_ops.encode, drive_ops.CommitVote
    replies = [encode(vote(True, accepted[key])) if key in accepted else next(rest) for key in keys]
    return drive_ops.BatchReply(tuple(replies)), waits or bool(accepted)
