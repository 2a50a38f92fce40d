"""Executes the Batch operation, which carries many catalog operations in one message."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.errors import DriveError

OpResult = tuple[drive_ops.Reply, bool]


def run_batched_ops(
    run_one: Callable[[drive_ops.DriveOp], OpResult | None], op: drive_ops.Batch
) -> OpResult:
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
