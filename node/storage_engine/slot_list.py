"""Reads from format.json which slots a drive holds (node.cluster.drives.layout_sets)."""

from __future__ import annotations

from dataclasses import dataclass, field

import msgspec

from node.base.protocol.unverified_slots import SlotOrigin


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedSlot:
    set_index: int
    position: int
    since: int
    no_parity: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class SlotList:
    """The slots of one drive, by id. The one with the drive's own id is at the top of its folder."""

    revision: int
    set_count: int
    serving: dict[bytes, ListedSlot]
    superseded: frozenset[bytes]
    is_member: bool  # a lost or removed drive keeps its contents for a salvage
    placement: int = 0
    incoming_bytes: int | None = None  # of the running step, if there is one
    history: dict[int, str] = field(default_factory=dict)
    origins: dict[bytes, SlotOrigin] = field(default_factory=dict)  # of the serving slots
    first_origins: dict[bytes, SlotOrigin] = field(default_factory=dict)  # before any stored layout

    @property
    def places(self) -> dict[bytes, tuple[int, int]]:
        return {each: (slot.set_index, slot.position) for each, slot in self.serving.items()}

    def is_dropped(self, slot_id: bytes, since: int) -> bool:
        """Returns whether a slot has left its set. A layout that is older than the slot says nothing about it."""
        is_listed = slot_id in self.serving or slot_id in self.superseded
        return self.is_member and self.revision > since and not is_listed


class _Slot(msgspec.Struct):
    id: str
    drive: str
    since: int


class _Set(msgspec.Struct):
    index: int
    parity: int
    slots: tuple[_Slot, ...]
    superseded: tuple[_Slot, ...]


class _Drive(msgspec.Struct):
    id: str
    state: str = "active"
    incoming_bytes: int = 0


class _Pool(msgspec.Struct):
    sets: tuple[tuple[str, ...], ...] = ()


class _Layout(msgspec.Struct):
    drive_id: str
    revision: int = 0
    placement: int = 0
    former_ranges: object = None
    sets: tuple[_Set, ...] = ()
    drives: tuple[_Drive, ...] = ()
    pools: tuple[_Pool, ...] = ()
    history: tuple[tuple[int, str], ...] = ()


def parse_origins(data: bytes) -> dict[bytes, SlotOrigin]:
    """Returns the origins of the slots that serve under a format.json of any version."""
    try:
        layout = msgspec.json.decode(data, type=_Layout)
        return (_find_origins if layout.sets else _find_first_origins)(layout, layout.drive_id)
    except msgspec.MsgspecError, ValueError:
        return {}


def _find_origins(layout: _Layout, me: str) -> dict[bytes, SlotOrigin]:
    return {
        bytes.fromhex(slot.id): SlotOrigin(
            set_index=each.index,
            peers=tuple(peer.id for peer in each.slots if peer is not slot),
            change=max(layout.history, default=(0, "")),
        )
        for each in layout.sets
        for slot in each.slots
        if slot.drive == me
    }


def _find_first_origins(layout: _Layout, me: str) -> dict[bytes, SlotOrigin]:
    return {
        bytes.fromhex(me): SlotOrigin(set_index=index, peers=tuple(d for d in drives if d != me))
        for index, drives in enumerate(each for pool in layout.pools for each in pool.sets)
        if me in drives
    }


def parse_slot_list(data: bytes, drive_id: str = "") -> SlotList | None:
    """Returns None without a readable stored layout. The drive is by default the one that the file belongs to."""
    try:
        layout = msgspec.json.decode(data, type=_Layout)
        me = drive_id or layout.drive_id
        incoming_bytes = sum(drive.incoming_bytes for drive in layout.drives if drive.id == me)
        found = SlotList(
            revision=layout.revision,
            placement=layout.placement,
            incoming_bytes=incoming_bytes if layout.former_ranges else None,
            history=dict(layout.history),
            origins=_find_origins(layout, me),
            first_origins=_find_first_origins(layout, me),
            set_count=len(layout.sets),
            serving={
                bytes.fromhex(slot.id): ListedSlot(
                    set_index=each.index,
                    position=position,
                    since=slot.since,
                    no_parity=not each.parity,
                )
                for each in layout.sets
                for position, slot in enumerate(each.slots)
                if slot.drive == me
            },
            superseded=frozenset(
                bytes.fromhex(slot.id) for each in layout.sets for slot in each.superseded
            ),
            is_member=any(drive.id == me and drive.state != "lost" for drive in layout.drives),
        )
    except msgspec.MsgspecError, ValueError:
        return None
    return found if layout.sets else None
