"""Keeps the layout small enough for format.json, and for the votes and messages that carry two copies of it."""

from __future__ import annotations

from node.base.errors import ClientError
from node.cluster.drives.format_file import MAX_FORMAT_BYTES, ClusterLayout, encode_format

_SLOT_BYTES = 150
_SET_BYTES = 400  # with its key ranges
_MAX_AGREED_BYTES = MAX_FORMAT_BYTES - 4096  # each drive's copy also names that drive
_MAX_PLANNED_BYTES = MAX_FORMAT_BYTES * 7 // 8  # the rest is for replacing failed drives


def check_layout_size(before: ClusterLayout, after: ClusterLayout) -> None:
    """Raises ClientError if `after` is too large, or has a new plan that would get stuck at the limit."""
    size, limit = len(encode_format(after)), _MAX_AGREED_BYTES
    if len(after.plan) > len(before.plan):
        existing = {each.shape for each in after.sets}
        missing = (each for each in after.plan if each.shape not in existing)
        size += sum(_SET_BYTES + _SLOT_BYTES * len(each.drives) for each in missing)
        limit = _MAX_PLANNED_BYTES
    if size > limit:
        raise ClientError(
            f"the layout would take {size:,} bytes, but the limit is {limit:,}: "
            "this cluster has too many drives and erasure sets for the change"
        )
