"""The nodes and drives of a stored layout (node.cluster.drives.format_file), which are known by id."""

from __future__ import annotations

import enum

import msgspec


class MemberState(enum.StrEnum):
    ACTIVE = "active"
    LEAVING = "leaving"  # serves until its data has moved, and is then removed
    LOST = "lost"  # never serves again; any slot that it still has is vacant
    DRAINED = "drained"  # a drive that stays, but gets no data (`pool drain`)
    REMOVED = "removed"  # a node that has left, listed so that it learns this when it returns


class LayoutNode(msgspec.Struct, frozen=True, kw_only=True):
    """A node. Its id is the name under which it joined, and never changes. `address` is its last known host:port."""

    id: str
    address: str
    site: str = ""
    pool: int = 0  # the group of nodes that the `pool` commands refer to
    state: MemberState = MemberState.ACTIVE
    invitations: tuple[str, ...] = ()  # those that it used to join (node.app.joining.admission)

    @property
    def is_member(self) -> bool:
        return self.state in (MemberState.ACTIVE, MemberState.LEAVING)


class LayoutDrive(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A drive. An active one that holds no slot is a spare.

    `number` is unique within the node, and is the drive's bit in heartbeat masks. `path` is where the node last found
    it. An emptied drive gets a new id.
    """

    id: str
    node: str
    number: int
    path: str
    state: MemberState = MemberState.ACTIVE
    is_new: bool = False  # no plan has considered it yet
    is_awaited: bool = False  # `pool add` has planned with it, and its node has yet to format it
    is_evicted: bool = False  # it failed and lost slots, and is planned with again once it works
    incoming_bytes: int = 0  # what the latest step adds; clients cannot take that space meanwhile

    def __str__(self) -> str:
        return f"{self.node}{self.path}"
