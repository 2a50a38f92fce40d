"""The erasure sets of a stored layout (node.cluster.drives.format_file), which may share drives."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property

import msgspec

from erasure.geometry import Geometry
from erasure.planning.model import PlannedSet


class Slot(msgspec.Struct, frozen=True, kw_only=True):
    """The part of a drive that holds one shard of each key of a set. Requests name its id, which is never reused.

    The slot at the top of a drive's folder has the drive's id. `since` is the first layout revision that lists it.
    """

    id: str
    drive: str
    since: int = 0


class LayoutSet(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """An erasure set. Its index is never reused. Only a mirror that becomes 1+0 may have two slots on one drive.

    `starts` has the first position of each node when the set was formed; a key's shard 0 goes to one of them. `view`
    counts the replaced slots. `superseded` slots no longer serve, but their contents stay until the set is rebuilt.
    """

    index: int
    parity: int
    slots: tuple[Slot, ...]
    starts: tuple[int, ...]
    view: int = 0
    is_new: bool = False  # it has never owned a key
    superseded: tuple[Slot, ...] = ()

    @cached_property
    def geometry(self) -> Geometry:
        return Geometry(k=len(self.slots) - self.parity, n=len(self.slots))

    @cached_property
    def drives(self) -> tuple[str, ...]:
        return tuple(slot.drive for slot in self.slots)

    @cached_property
    def shape(self) -> tuple[int, frozenset[str]]:
        return self.with_share(0).shape

    @property
    def is_mirror(self) -> bool:
        return self.geometry.k == self.parity == 1

    def with_share(self, share: int) -> PlannedSet:
        return PlannedSet(drives=self.drives, parity=self.parity, share=share)


def find_node_starts(nodes: Sequence[str]) -> tuple[int, ...]:
    """Takes the node of each slot."""
    return tuple(nodes.index(node) for node in dict.fromkeys(nodes))
