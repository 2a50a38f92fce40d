"""Reads a drive's whole repair queue with the operations that repair uses."""

from node.base.protocol import drive_ops


async def read_repair_queue(ask) -> dict[bytes, tuple[int, ...]]:
    """Returns the missed slots of each queued key. `ask(op)` sends an operation to the drive."""
    for _ in range(100):
        summary = await ask(drive_ops.ReadBacklog(continue_count=True))
        if summary.is_counted:
            break
    assert summary.is_counted
    queued = {}
    for group in summary.groups:
        page = await ask(drive_ops.ListRepairs(group.missed, group.head, group.tail, 1000))
        queued |= {entry.key: group.missed for entry in page.entries}
    return queued
