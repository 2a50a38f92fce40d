"""The format.json file, which identifies a drive and describes the topology of its cluster.

Every drive stores the full matrix (pools of erasure sets of drive ids, in slot order), so a node can learn the
topology from its own drives. A replacement drive gets a new id and increments its slot's generation. Pool data
(nodes, weights and any placement change in progress) has a single revision. The higher generation or revision wins,
so matrices merge in any order and a returning old drive is distinguished from its replacement.

From version 4, the file holds a *stored layout*: it also lists the nodes and drives by id, and every change, including
a replacement, is a revision that a majority has chosen (node.cluster.layout.agreement). The higher revision wins,
unless it is from a diverged copy (node.cluster.drives.divergence).

`state` is `forming` until every drive of the cluster or joining pool is formatted, then `formed`. One formed drive
proves that all were written, so an interrupted bootstrap is never mistaken for a cluster with empty drives.

The file is written in the oldest version that can express its content, so that older releases can read it. Files are
upgraded to the newest version on reading (`STEPS`).
"""

from __future__ import annotations

import enum
import functools
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any

import msgspec

from erasure.errors import GeometryError
from erasure.geometry import Geometry, group_drives
from erasure.key_ranges import POINTS, KeyPoints, Ranges, measure_shares
from erasure.planning.model import Plan
from node.base.errors import ConfigError
from node.base.limits import MAX_NODE_DRIVES, MIB
from node.cluster.drives.layout_sets import LayoutSet, Slot
from node.cluster.drives.lineage import NO_LINEAGE, Lineage
from node.cluster.drives.members import LayoutDrive, LayoutNode, MemberState

MAX_FORMAT_BYTES = 4 * MIB
_LARGE_LAYOUT_BYTES = MIB // 32

VERSION = 5
ID_BYTES = 16


class FormatError(ConfigError):
    """A format.json that is unusable or conflicts with the configuration. The message gives the remedy."""


class BootstrapState(enum.StrEnum):
    FORMING = "forming"
    FORMED = "formed"


class StepState(enum.StrEnum):
    """How far a step of `upgrade finalize` is. It never goes back."""

    OFF = "off"
    STARTING = "starting"
    STARTED = "started"


class Pool(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """A group of nodes and their erasure sets. `generations` counts the drive replacements in each slot of `sets`.

    A removed pool stays in the list, so that pool and set numbers never change.
    """

    nodes: tuple[str, ...]
    drives_per_node: int
    parity: int
    sets: tuple[tuple[str, ...], ...]
    generations: tuple[tuple[int, ...], ...]
    removed: bool = False

    @property
    def geometry(self) -> Geometry:
        return Geometry(k=len(self.sets[0]) - self.parity, n=len(self.sets[0]))

    @property
    def drive_ids(self) -> tuple[str, ...]:
        return tuple(drive_id for ids in self.sets for drive_id in ids)

    @cached_property
    def slots_by_drive(self) -> dict[tuple[str, int], tuple[int, int]]:
        """Maps (node, drive index) to (set, slot)."""
        sets = group_drives([self.drives_per_node] * len(self.nodes))
        return {
            (self.nodes[node], drive): (set_index, position)
            for set_index, members in enumerate(sets)
            for position, (node, drive) in enumerate(members)
        }

    def replace_drive(self, row: int, position: int, drive_id: str) -> Pool:
        generation = self.generations[row][position] + 1
        return msgspec.structs.replace(
            self,
            sets=_replace_matrix_cell(self.sets, row, position, drive_id),
            generations=_replace_matrix_cell(self.generations, row, position, generation),
        )

    def merge_drive_replacements(self, other: Pool) -> Pool:
        """Returns this pool with, in each slot, the drive of the higher generation."""
        rows = [
            [max(one, two) for one, two in zip(mine, theirs, strict=True)]
            for mine, theirs in zip(
                self._zip_generations_with_ids(), other._zip_generations_with_ids(), strict=True
            )
        ]
        return msgspec.structs.replace(
            self,
            sets=tuple(tuple(drive_id for _, drive_id in row) for row in rows),
            generations=tuple(tuple(generation for generation, _ in row) for row in rows),
        )

    def _zip_generations_with_ids(self) -> list[list[tuple[int, str]]]:
        pairs = zip(self.generations, self.sets, strict=True)
        return [list(zip(numbers, ids, strict=True)) for numbers, ids in pairs]

    def has_same_layout(self, other: Pool) -> bool:
        return (len(self.nodes), self.drives_per_node) == (len(other.nodes), other.drives_per_node)


class ClusterLayout(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """The contents of one format.json. Only `drive_id`, `node`, `drive` and `state` are specific to the drive.

    `revision` counts changes to the pools, and `placement` counts those that move keys. `weights` is each pool's
    share of the keys. `former_weights` is set while keys may still be placed by the previous weights.
    `coming_weights` takes effect once the nodes of a new pool are serving. `uses_segments` is never cleared, so it
    needs no revision (node.cluster.state.upgrade).

    The fields after `pools` belong to a stored layout. `voters` choose its next revision and are the lock servers;
    `voters_revision` counts their changes. Requests under a placement older than `sealed` are refused.
    `history` pairs the latest revisions with random ids, which tell two values of one revision apart.

    In a stored layout, `pools` and `weights` never change, and only define the points of keys. `ranges` assigns those
    to `sets`, and `former_ranges` is set during a step. A change runs until it reaches `plan`; cancelling it returns to
    `undo_plan`.

    `piece_checksums` is the step to shard format 2, which new parts use once it has started. Any state but `off` needs
    version 5 of the file.
    """

    cluster_id: str
    drive_id: str
    node: str
    drive: int
    state: BootstrapState
    created: str
    durability: str
    revision: int = 0
    placement: int = 0
    weights: tuple[int, ...] = (1,)
    former_weights: tuple[int, ...] | None = None
    coming_weights: tuple[int, ...] | None = None
    uses_segments: bool = False
    pools: tuple[Pool, ...]
    members: tuple[LayoutNode, ...] = ()
    drives: tuple[LayoutDrive, ...] = ()
    sets: tuple[LayoutSet, ...] = ()
    next_set: int = 0
    ranges: Ranges = ()
    former_ranges: Ranges | None = None
    plan: Plan = ()
    undo_plan: Plan = ()
    voters: tuple[str, ...] = ()
    voters_revision: int = 0
    sealed: int = 0
    history: tuple[tuple[int, str], ...] = ()
    piece_checksums: StepState = StepState.OFF
    # Only on a drive that is being enrolled: the id of its predecessor, or "" (node.cluster.state.drive_enrollment).
    replaces: str | None = None
    lineage: Lineage = NO_LINEAGE  # of the drive's node; older releases ignore and drop it

    @property
    def has_layout(self) -> bool:
        return bool(self.members)

    @property
    def is_starting_layout(self) -> bool:
        """Returns whether the voters are choosing the first layout. No other change may begin meanwhile."""
        return bool(self.voters) and not self.members

    def find_divergence(self, other: ClusterLayout) -> int | None:
        """Returns the first revision that is known to have different values in the two layouts."""
        theirs = dict(other.history)
        return next((at for at, id_ in self.history if theirs.get(at, id_) != id_), None)

    @cached_property
    def nodes_by_id(self) -> dict[str, LayoutNode]:
        return {node.id: node for node in self.members}

    @cached_property
    def drives_by_id(self) -> dict[str, LayoutDrive]:
        return {drive.id: drive for drive in self.drives}

    @cached_property
    def sets_by_index(self) -> dict[int, LayoutSet]:
        return {each.index: each for each in self.sets}

    @cached_property
    def places_by_slot(self) -> dict[str, tuple[LayoutSet, int]]:
        """Maps the id of each slot to its set and position."""
        return {slot.id: (each, at) for each in self.sets for at, slot in enumerate(each.slots)}

    @cached_property
    def slots_by_drive(self) -> dict[str, list[Slot]]:
        """Has only the drives that hold a slot."""
        found: dict[str, list[Slot]] = {}
        for each in self.sets:
            for slot in each.slots:
                found.setdefault(slot.drive, []).append(slot)
        return found

    @cached_property
    def key_points(self) -> KeyPoints:
        counts = [len(pool.sets) for pool in self.pools]
        return KeyPoints(bytes.fromhex(self.cluster_id), self.weights, counts)

    @cached_property
    def shares(self) -> Mapping[int, int]:
        """The share of each set that owns keys, by ascending index."""
        return dict(sorted(measure_shares(self.ranges).items()))

    @cached_property
    def sets_with_keys(self) -> tuple[LayoutSet, ...]:
        """The sets that own keys, and those that keys are leaving."""
        indexes = {index for _, index in (*self.ranges, *(self.former_ranges or ()))}
        return tuple(each for each in self.sets if each.index in indexes)

    @cached_property
    def current_plan(self) -> Plan:
        """The sets once the running step has ended, in the order of `shares`."""
        return tuple(self.sets_by_index[i].with_share(share) for i, share in self.shares.items())

    @property
    def final_plan(self) -> Plan:
        return self.plan or self.current_plan

    @cached_property
    def planned_drives(self) -> frozenset[str]:
        return frozenset(drive for each in self.final_plan for drive in each.drives)

    def drives_of(self, node: str) -> tuple[LayoutDrive, ...]:
        return tuple(drive for drive in self.drives if drive.node == node)

    @property
    def spares(self) -> tuple[LayoutDrive, ...]:
        active = (drive for drive in self.drives if drive.state is MemberState.ACTIVE)
        return tuple(drive for drive in active if drive.id not in self.slots_by_drive)

    def nodes_of_pool(self, number: int) -> tuple[str, ...]:
        if not self.has_layout:
            return self.pools[number].nodes
        return tuple(node.id for node in self.members if node.is_member and node.pool == number)

    @property
    def lock_servers(self) -> tuple[str, ...]:
        """The voters or, without a stored layout, the nodes of the pools that own keys before and after a change."""
        if self.has_layout:
            return self.voters
        shares = zip(self.pools, self.weights, self.former_weights or self.weights, strict=True)
        owners = (pool for pool, now, before in shares if now and before)
        return tuple(node for pool in owners for node in pool.nodes) or self.nodes

    @property
    def is_placement_changing(self) -> bool:
        return bool(self.former_weights or self.coming_weights or self.former_ranges or self.plan)

    @property
    def final_weights(self) -> tuple[int, ...]:
        return self.coming_weights or self.weights

    def may_hold_keys(self, pool: int) -> bool:
        return bool(self.weights[pool] or (self.former_weights and self.former_weights[pool]))

    @property
    def has_changed_pools(self) -> bool:
        return len(self.pools) > 1 or self.revision > 0

    @property
    def first_pool(self) -> Pool:
        return self.pools[0]

    @cached_property
    def nodes(self) -> tuple[str, ...]:
        """Returns the ids of the cluster's nodes, in order."""
        if self.has_layout:
            return tuple(node.id for node in self.members if node.is_member)
        return tuple(node for pool in self.pools if not pool.removed for node in pool.nodes)

    @cached_property
    def _matrix_places(self) -> dict[tuple[str, int], tuple[int, int, int]]:
        """Maps (node, drive index) to (pool, set, slot). A removed pool's node may have joined another pool."""
        removed_first = sorted(enumerate(self.pools), key=lambda found: not found[1].removed)
        return {
            slot: (set_index, *place)
            for set_index, pool in removed_first
            for slot, place in pool.slots_by_drive.items()
        }

    @cached_property
    def _drives_by_number(self) -> dict[tuple[str, int], LayoutDrive]:
        return {(drive.node, drive.number): drive for drive in self.drives}

    @property
    def cluster_wide_fields(self) -> object:
        fields = (self.weights, self.former_weights, self.coming_weights)
        layout = tuple(getattr(self, name) for name in _LAYOUT_FIELDS)
        return (self.revision, self.placement, fields, self.uses_segments, self.pools, layout)

    @property
    def _revision_sort_key(self) -> tuple[int, bytes]:
        """Orders formats by age. The encoding breaks ties, although a revision should be created only once."""
        pools = [(pool.nodes, pool.parity, pool.removed) for pool in self.pools]
        fields = (pools, self.placement, self.weights, self.former_weights, self.coming_weights)
        return self.revision, msgspec.msgpack.encode(fields)

    def has_active_drive(self, node: str, drive: int) -> bool:
        if self.has_layout:
            return (node, drive) in self._drives_by_number
        place = self._matrix_places.get((node, drive))
        return place is not None and not self.pools[place[0]].removed

    def has_drive_in_any_pool(self, node: str, drive: int) -> bool:
        return (node, drive) in (self._drives_by_number if self.has_layout else self._matrix_places)

    def is_alone_in_set(self, node: str, drive: int) -> bool:
        if self.has_layout:
            found = self._drives_by_number.get((node, drive))
            return found is not None and any({*s.drives} == {found.id} for s in self.sets_with_keys)
        place = self._matrix_places.get((node, drive))
        return place is not None and len(self.pools[place[0]].sets[0]) == 1

    def drive_id_at(self, node: str, drive: int) -> str:
        """Returns the hex id of the drive in this slot."""
        if self.has_layout:
            return self._drives_by_number[node, drive].id
        pool, set_index, position = self._matrix_places[node, drive]
        return self.pools[pool].sets[set_index][position]

    def copy_for_drive(
        self, node: str, drive: int, state: BootstrapState | None = None
    ) -> ClusterLayout:
        drive_id = self.drive_id_at(node, drive)
        state = self.state if state is None else state
        return msgspec.structs.replace(
            self,
            drive_id=drive_id,
            node=node,
            drive=drive,
            state=state,
            replaces=None,
            lineage=NO_LINEAGE,
        )

    def replace_drive(self, node: str, drive: int, drive_id: str) -> ClusterLayout:
        """Returns the format with a new drive in this slot and the slot's generation incremented."""
        set_index, row, position = self._matrix_places[node, drive]
        changed = self.pools[set_index].replace_drive(row, position, drive_id)
        pools = (*self.pools[:set_index], changed, *self.pools[set_index + 1 :])
        mine = drive_id if (node, drive) == (self.node, self.drive) else self.drive_id
        return msgspec.structs.replace(self, pools=pools, drive_id=mine)

    def merge(self, other: ClusterLayout) -> ClusterLayout:
        """Merges two formats of the same cluster (see `is_compatible`), taking the newer value of each field.

        A forming format adds nothing to a formed one, because its bootstrap may never finish.
        """
        if self.state is not other.state:
            return self if self.state is BootstrapState.FORMED else other
        if self.cluster_wide_fields == other.cluster_wide_fields:
            return self  # the usual case, which each periodic probe meets once per drive
        if self.has_layout or other.has_layout:
            return max(self, other, key=lambda each: (each.has_layout, each.revision))
        is_other_newer = other._revision_sort_key > self._revision_sort_key
        newer, older = (other, self) if is_other_newer else (self, other)
        pools = [
            mine.merge_drive_replacements(theirs)
            for mine, theirs in zip(newer.pools, older.pools, strict=False)
        ]
        combined = msgspec.structs.replace(
            newer,
            pools=(*pools, *newer.pools[len(pools) :]),
            uses_segments=self.uses_segments or other.uses_segments,
            voters=max(self.voters, other.voters),
        )
        return combined.copy_for_drive(newer.node, newer.drive)

    def is_compatible(self, other: ClusterLayout) -> bool:
        if self.has_layout or other.has_layout:
            return self.cluster_id == other.cluster_id and self.find_divergence(other) is None
        # A revision has exactly one node list; replacing a node creates a new revision.
        same = (self.revision, self.state) == (other.revision, other.state)
        return self.cluster_id == other.cluster_id and all(
            mine.has_same_layout(theirs) and not (same and mine.nodes != theirs.nodes)
            for mine, theirs in zip(self.pools, other.pools, strict=False)
        )


# Computes the next layout from the newest one. It may be called several times, and raises ClientError to refuse.
LayoutEdit = Callable[[ClusterLayout], ClusterLayout]
_LAYOUT_FIELDS = (
    "members",
    "drives",
    "sets",
    "next_set",
    "ranges",
    "former_ranges",
    "plan",
    "undo_plan",
    "voters",
    "voters_revision",
    "sealed",
    "history",
    "piece_checksums",
)


def _replace_matrix_cell[T](
    rows: tuple[tuple[T, ...], ...], set_index: int, position: int, value: T
) -> tuple[tuple[T, ...], ...]:
    row = (*rows[set_index][:position], value, *rows[set_index][position + 1 :])
    return (*rows[:set_index], row, *rows[set_index + 1 :])


def new_pool(
    *, nodes: tuple[str, ...], drives_per_node: int, parity: int, drive_ids: tuple[bytes, ...]
) -> Pool:
    """Creates a pool. `drive_ids` is ordered by erasure set."""
    sets = group_drives([drives_per_node] * len(nodes))
    size = len(sets[0])
    rows = [drive_ids[start : start + size] for start in range(0, len(drive_ids), size)]
    return Pool(
        nodes=nodes,
        drives_per_node=drives_per_node,
        parity=parity,
        sets=tuple(tuple(drive_id.hex() for drive_id in row) for row in rows),
        generations=tuple((0,) * size for _ in rows),
    )


def new_format(*, cluster_id: bytes, pool: Pool, durability: str, created: str) -> ClusterLayout:
    """Creates the format of a new single-pool cluster, for its first drive."""
    return ClusterLayout(
        cluster_id=cluster_id.hex(),
        drive_id=pool.sets[0][0],
        node=pool.nodes[0],
        drive=0,
        state=BootstrapState.FORMING,
        created=created,
        durability=durability,
        pools=(pool,),
    )


# ---- bytes -------------------------------------------------------------------------------------------
Json = dict[str, Any]

_HEAD = ("cluster_id", "drive_id", "node", "drive", "state", "created")


def _upgrade_to_v2(old: Json) -> Json:
    """Moves parity into the pool and gives the only pool all keys."""
    pools = [{**pool, "parity": old["parity"]} for pool in old["pools"]]
    kept = {name: value for name, value in old.items() if name != "parity"}
    return {**kept, "version": 2, "revision": 0, "placement": 0, "weights": [1], "pools": pools}


def _upgrade_to_v3(old: Json) -> Json:
    return {**old, "version": 3, "uses_segments": False}


def _upgrade_to_v4(old: Json) -> Json:
    return {**old, "version": 4}


def _upgrade_to_v5(old: Json) -> Json:
    return {**old, "version": 5}


# Pure upgrades from each version to the next. They must preserve the meaning.
STEPS: dict[int, Callable[[Json], Json]] = {
    1: _upgrade_to_v2,
    2: _upgrade_to_v3,
    3: _upgrade_to_v4,
    4: _upgrade_to_v5,
}


def _downgrade_to_v1(value: Json) -> Json:
    """Converts a format that version 1 can express to version 1."""
    (pool,) = value["pools"]
    bare = {name: pool[name] for name in ("nodes", "drives_per_node", "sets", "generations")}
    head = {name: value[name] for name in _HEAD}
    rest = {"parity": pool["parity"], "durability": value["durability"], "pools": [bare]}
    return {"version": 1, **head, **rest}


def encode_format(value: ClusterLayout) -> bytes:
    """Encodes a format as readable, deterministic JSON."""
    version = _min_format_version(value)
    fields = {"version": version, **msgspec.to_builtins(value)}
    if value.replaces is None:
        del fields["replaces"]
    if value.lineage == NO_LINEAGE:
        del fields["lineage"]
    if version < 5:
        del fields["piece_checksums"]
    if version < 4:
        fields = {name: field for name, field in fields.items() if name not in _LAYOUT_FIELDS}
    if version < 3:
        del fields["uses_segments"]
    if version == 1:
        fields = _downgrade_to_v1(fields)
    return msgspec.json.format(msgspec.json.encode(fields), indent=1) + b"\n"


def _min_format_version(value: ClusterLayout) -> int:
    if value.piece_checksums is not StepState.OFF:
        return 5
    if value.has_layout or value.is_starting_layout:
        return 4
    if value.uses_segments:
        return 3
    return 2 if value.has_changed_pools else 1


class _VersionField(msgspec.Struct):
    version: int


class _OwnFields(msgspec.Struct):
    """The fields in which the drives' copies of a stored layout differ."""

    drive_id: str = "00" * ID_BYTES
    node: str = ""
    drive: int = 0


def decode_format(data: bytes) -> ClusterLayout:
    """Decodes and validates a format.json. Raises FormatError."""
    if len(data) > MAX_FORMAT_BYTES:
        raise FormatError("format.json is too large to be a Holdfast format file")
    if len(data) > _LARGE_LAYOUT_BYTES and b'"members"' in data:
        with suppress(msgspec.MsgspecError, UnicodeDecodeError, KeyError, FormatError):
            return _decode_large_layout(data)
    return _decode_cached(data)


def _decode_large_layout(data: bytes) -> ClusterLayout:
    """Lets all copies of a revision share their memory. Cached separately, they would take hundreds of megabytes."""
    fields = msgspec.json.decode(data, type=dict[str, msgspec.Raw])
    blank = msgspec.structs.asdict(_OwnFields())
    own = {name: msgspec.json.decode(fields[name]) for name in blank}
    _require(_is_valid_id(msgspec.convert(own, _OwnFields).drive_id), "invalid id")
    return msgspec.structs.replace(_decode_shared(msgspec.json.encode(fields | blank)), **own)


def _decode(data: bytes) -> ClusterLayout:
    try:
        version = msgspec.json.decode(data, type=_VersionField).version
        if not 1 <= version <= VERSION:
            raise FormatError(
                f"format.json has version {version}, but this release supports versions 1 to "
                f"{VERSION}: run the release that wrote it, or a newer one"
            )
        value = msgspec.convert(upgrade_format(msgspec.json.decode(data)), ClusterLayout)
        _validate_format(value)
    except (
        msgspec.MsgspecError,
        UnicodeDecodeError,
        GeometryError,
        LookupError,
        TypeError,
    ) as error:
        raise FormatError(
            f"format.json is damaged ({error}): restore it or, if its erasure set has "
            "parity, run `holdfast drive rebuild`"
        ) from error
    return value


# A node rereads its drives' formats every few seconds, and also receives its peers'.
_decode_cached = functools.lru_cache(maxsize=MAX_NODE_DRIVES + 32)(_decode)
_decode_shared = functools.lru_cache(maxsize=3)(_decode)


def upgrade_format(fields: Json) -> Json:
    while fields["version"] < VERSION:
        fields = STEPS[fields["version"]](fields)
    return fields


def _validate_format(value: ClusterLayout) -> None:
    for pool in value.pools:
        _validate_pool(pool)
    for weights in (value.weights, value.former_weights, value.coming_weights):
        if weights is not None:
            _require(len(weights) == len(value.pools), "expected one weight per pool")
            _require(min(weights) >= 0 and sum(weights) > 0, "invalid weights")
    _require(len(set(value.nodes)) == len(value.nodes), "a node is listed twice")
    ids = [drive_id for pool in value.pools for row in pool.sets for drive_id in row]
    _require(len(set(ids)) == len(ids), "a drive id is listed twice")
    _require(
        all(_is_valid_id(text) for text in (value.cluster_id, value.drive_id, *ids)), "invalid id"
    )
    _require(value.durability in ("strict", "relaxed"), "unknown durability")
    if value.has_layout:
        _validate_layout(value)
        return
    _require((value.node, value.drive) in value._matrix_places, "its slot is not in the matrix")
    _require(
        value.drive_id_at(value.node, value.drive) == value.drive_id, "its id is not in its slot"
    )


def _validate_layout(value: ClusterLayout) -> None:
    if not value.next_set:
        raise FormatError(
            "format.json is from a development build: copy the data out with that build"
        )
    _require(len(value.nodes_by_id) == len(value.members), "a node is listed twice")
    counts = {len(value.drives), len(value.drives_by_id), len(value._drives_by_number)}
    _require(len(counts) == 1, "a drive is listed twice")
    for drive in value.drives:
        _require(_is_valid_id(drive.id) and 0 <= drive.number < MAX_NODE_DRIVES, "invalid drive")
        _require(drive.node in value.nodes_by_id, "a drive has no node")
    _require(value.slots_by_drive.keys() <= value.drives_by_id.keys(), "a slot has no drive")
    _require(len(value.sets_by_index) == len(value.sets), "an erasure set is listed twice")
    slots = sum(each.geometry.n for each in value.sets)
    _require(sum(map(_is_valid_id, value.places_by_slot)) == slots, "invalid slots")
    for ranges in (value.ranges, value.former_ranges or value.ranges):
        starts = [*(start for start, _ in ranges), POINTS]
        _require(starts == sorted({0, *starts}), "invalid key ranges")
        _require(all(index in value.sets_by_index for _, index in ranges), "a key range has no set")
    _require(bool(value.voters) and set(value.voters) <= value.nodes_by_id.keys(), "invalid voters")


def _validate_pool(pool: Pool) -> None:
    shape = group_drives([pool.drives_per_node] * len(pool.nodes))
    for rows in (pool.sets, pool.generations):
        _require(
            [len(row) for row in rows] == [len(row) for row in shape], "wrong erasure set sizes"
        )
    Geometry(k=len(shape[0]) - pool.parity, n=len(shape[0]))


def _is_valid_id(text: str) -> bool:
    return len(text) == 2 * ID_BYTES and all(character in "0123456789abcdef" for character in text)


def _require(condition: bool, what: str) -> None:
    if not condition:
        raise msgspec.ValidationError(what)
