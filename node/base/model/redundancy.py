"""Says in plain words which failures the objects survive, for the command line, the banner and the console.

With several erasure sets or unequal nodes, the sentences describe the worst case.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from node.base.model.quantities import format_count


class Failures(NamedTuple):
    """How many drives, or nodes, or sites may fail. Negative `drives` are missing for a quorum."""

    drives: int
    nodes: int = 0
    sites: int = 0

    def __str__(self) -> str:
        counts = {"drive": self.drives, "node": self.nodes, "site": self.sites}
        return " or ".join(format_count(n, noun) for noun, n in counts.items() if n > 0)


class SetStatus(Protocol):
    """An erasure set in a response of GET /admin/v1/cluster."""

    @property
    def n(self) -> int: ...
    @property
    def k(self) -> int: ...
    @property
    def online(self) -> int: ...
    @property
    def rebuilding(self) -> int: ...
    @property
    def read_tolerance(self) -> int: ...
    @property
    def write_tolerance(self) -> int: ...
    @property
    def drives_per_node(self) -> int: ...
    @property
    def shares_disk(self) -> bool: ...


def describe_redundancy(
    reads: Failures,
    writes: Failures,
    *,
    drives: int,
    nodes: int = 1,
    is_degraded: bool = False,
    shares_device: bool = False,
) -> str:
    """Returns whole sentences about `drives` drives in `nodes` nodes.

    `is_degraded` means that the erasure code would give more if no drive or shard were missing.
    """
    if reads.drives < 0:
        return f"Some or all objects cannot be read until {_name_missing(reads)} in service."
    if reads.drives == 0 and not is_degraded:
        if drives == 1:
            return "No redundancy: if this drive fails, its objects are lost."
        return "No redundancy: if any drive fails, objects are lost."
    if reads.drives == 0:
        text = "No redundancy right now: if one more drive fails, objects may be lost."
        return f"{text} {_describe_writes(reads, writes)}" if writes.drives < 0 else text
    text = f"{'still survive' if is_degraded else 'survive'} the failure of {reads}"
    if nodes > 1 and not reads.nodes:
        text += ", but may not survive that of a whole node"
    text += f". {_describe_writes(reads, writes)}"
    if shares_device:
        return (
            "Some drives are on the same device: if it fails, objects may be lost. "
            f"Apart from that, your objects {text}"
        )
    return f"Your objects {text}"


def describe_current_redundancy(sets: Sequence[SetStatus], *, nodes: int) -> str:
    """Describes the present state, from the `sets` and the number of `nodes` in the cluster's status."""
    if not sets:
        return "Redundancy is not known yet: the node is waiting for its drives or for other nodes."

    def count(tolerances: list[int]) -> Failures:
        pairs = zip(tolerances, sets, strict=True)
        whole_nodes = min(left // max(each.drives_per_node, 1) for left, each in pairs)
        return Failures(min(tolerances), max(whole_nodes, 0) if nodes > 1 else 0)

    has_parity = all(each.k < each.n for each in sets)
    text = describe_redundancy(
        count([each.read_tolerance for each in sets]),
        count([each.write_tolerance for each in sets]),
        drives=sum(each.n for each in sets),
        nodes=nodes,
        is_degraded=has_parity and any(map(_is_degraded, sets)),
        shares_device=any(each.shares_disk for each in sets),
    )
    return text + " A rebuild is in progress." * any(each.rebuilding for each in sets)


def _is_degraded(each: SetStatus) -> bool:
    # A read needs k shards, and the metadata of half of the drives.
    intact = min(each.n - each.k, each.n // 2)
    return each.online - each.rebuilding < each.n or each.read_tolerance < intact


def _describe_writes(reads: Failures, writes: Failures) -> str:
    if writes.drives < 0:
        return f"Writes are paused until {_name_missing(writes)} in service."
    if writes == reads:
        return "Writes then continue too."
    if writes.drives == 0:
        if reads.drives == 1:
            return "Writes then pause until it is replaced."
        return "Writes pause at the first failure, until the drive is replaced."
    return f"Writes continue after the failure of {writes}, and may pause beyond that."


def _name_missing(failures: Failures) -> str:
    return format_count(-failures.drives, "more drive") + (
        " is" if failures.drives == -1 else " are"
    )
