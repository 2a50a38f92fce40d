"""format.json: what a drive says about itself and about its cluster.

Every drive holds the whole matrix, pools of sets of drive ids in slot order, so a node knows its
cluster from its own drives alone. A replaced drive gets a new id; each slot has a generation that
counts its drives, and of two matrices the higher generation of a slot is the newer one. What is said
of pools (their nodes, their weights, the change of placement that is under way) has one revision, and the
higher one is the newer. So matrices merge whichever way they meet, and an older drive that comes back
is told from the one in its place.

`state` is `forming` until every drive of the cluster, or of a pool that joins it, has its format, then
`formed`: one formed drive proves that all were written, and a half-formed cluster is never mistaken for
one with empty drives.

Version 2 says what version 1 cannot. What version 1 can say is written as version 1, so that the program
before this one reads it; what is read is brought to the newest version step by step (`STEPS`).
"""

from __future__ import annotations

import enum
import functools
from collections.abc import Callable
from functools import cached_property
from typing import Any, TypeVar

import msgspec

from erasure.errors import GeometryError
from erasure.geometry import Geometry, layout
from node.errors import ConfigError
from node.limits import MIB

MAX_FORMAT_BYTES = 4 * MIB  # format.json of MAX_VOLUMES drives is a quarter of it
T = TypeVar("T")

VERSION = 2
ID_BYTES = 16


class FormatError(ConfigError):
    """A format.json that cannot be used, or that contradicts the configuration; says what to do."""


class State(enum.StrEnum):
    FORMING = "forming"
    FORMED = "formed"


class Pool(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """Sets of drives, by node. `sets` and `generations` are in the order of `erasure.geometry.layout`.

    A removed pool keeps its place, so that the numbers of the others and of their sets never change.
    """

    nodes: tuple[str, ...]
    drives_per_node: int
    parity: int
    sets: tuple[tuple[str, ...], ...]
    generations: tuple[tuple[int, ...], ...]
    removed: bool = False

    @cached_property
    def slots(self) -> dict[tuple[str, int], tuple[int, int]]:
        """(node, drive index) -> (set, position in it)."""
        return {
            (self.nodes[node], drive): (number, position)
            for number, members in enumerate(layout([self.drives_per_node] * len(self.nodes)))
            for position, (node, drive) in enumerate(members)
        }

    def newest(self, other: Pool) -> Pool:
        """The drive of each slot that has the higher generation; the rest is as here."""
        rows = [
            [max(one, two) for one, two in zip(mine, theirs, strict=True)]
            for mine, theirs in zip(self._by_slot(), other._by_slot(), strict=True)
        ]
        return msgspec.structs.replace(
            self,
            sets=tuple(tuple(drive_id for _, drive_id in row) for row in rows),
            generations=tuple(tuple(generation for generation, _ in row) for row in rows),
        )

    def _by_slot(self) -> list[list[tuple[int, str]]]:
        pairs = zip(self.generations, self.sets, strict=True)
        return [list(zip(numbers, ids, strict=True)) for numbers, ids in pairs]

    def has_shape_of(self, other: Pool) -> bool:
        return (len(self.nodes), self.drives_per_node) == (len(other.nodes), other.drives_per_node)


class Format(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """One format.json. All but `drive_id`, `node`, `drive` and `state` is about the cluster.

    `revision` counts what is said of pools, `placement` the changes of where keys belong among it. `weights`: each
    pool's share of the keys; `former_weights`: those before, while keys may still lie by them; `coming_weights`:
    those that hold as soon as the nodes of a new pool serve.
    """

    cluster_id: str
    drive_id: str
    node: str
    drive: int
    state: State
    created: str
    durability: str
    revision: int = 0
    placement: int = 0
    weights: tuple[int, ...] = (1,)
    former_weights: tuple[int, ...] | None = None
    coming_weights: tuple[int, ...] | None = None
    pools: tuple[Pool, ...]

    @property
    def is_changing(self) -> bool:
        """Whether a change of placement is under way: the next one has to wait."""
        return self.former_weights is not None or self.coming_weights is not None

    @property
    def pool(self) -> Pool:
        """The first one."""
        return self.pools[0]

    @cached_property
    def nodes(self) -> tuple[str, ...]:
        """Of all pools that were not removed, in order."""
        return tuple(node for pool in self.pools if not pool.removed for node in pool.nodes)

    @cached_property
    def _places(self) -> dict[tuple[str, int], tuple[int, int, int]]:
        """(node, drive index) -> (pool, set, position). A node of a removed pool may be in another one now."""
        removed_first = sorted(enumerate(self.pools), key=lambda found: not found[1].removed)
        return {
            slot: (number, *place)
            for number, pool in removed_first
            for slot, place in pool.slots.items()
        }

    @property
    def matrix(self) -> object:
        """All that the drives of a cluster have in common; equal where there is nothing to learn."""
        fields = (self.weights, self.former_weights, self.coming_weights)
        return (self.revision, self.placement, fields, self.pools)

    @property
    def _rank(self) -> tuple[int, bytes]:
        """Of two matrices the higher one is the newer. (One revision is made once; were it not, all would
        still choose the same one.)"""
        pools = [(pool.nodes, pool.parity, pool.removed) for pool in self.pools]
        fields = (pools, self.placement, self.weights, self.former_weights, self.coming_weights)
        return self.revision, msgspec.msgpack.encode(fields)

    def has(self, node: str, drive: int) -> bool:
        """Whether this is a slot of a pool that was not removed."""
        place = self._places.get((node, drive))
        return place is not None and not self.pools[place[0]].removed

    def knows(self, node: str, drive: int) -> bool:
        """Whether this is, or was in a removed pool, a slot of the cluster."""
        return (node, drive) in self._places

    def drive_at(self, node: str, drive: int) -> str:
        """The id (hex) of the drive in this slot."""
        pool, number, position = self._places[node, drive]
        return self.pools[pool].sets[number][position]

    def generation_at(self, node: str, drive: int) -> int:
        pool, number, position = self._places[node, drive]
        return self.pools[pool].generations[number][position]

    def seen_from(self, node: str, drive: int, state: State | None = None) -> Format:
        """The format.json of another drive of the same cluster."""
        return msgspec.structs.replace(
            self,
            drive_id=self.drive_at(node, drive),
            node=node,
            drive=drive,
            state=self.state if state is None else state,
        )

    def with_drive(self, node: str, drive: int, drive_id: str) -> Format:
        """A new drive in this slot: its generation grows."""
        number, row, position = self._places[node, drive]
        pool, generation = self.pools[number], self.generation_at(node, drive) + 1
        changed = msgspec.structs.replace(
            pool,
            sets=_changed(pool.sets, row, position, drive_id),
            generations=_changed(pool.generations, row, position, generation),
        )
        pools = (*self.pools[:number], changed, *self.pools[number + 1 :])
        mine = drive_id if (node, drive) == (self.node, self.drive) else self.drive_id
        return msgspec.structs.replace(self, pools=pools, drive_id=mine)

    def merged(self, other: Format) -> Format:
        """The newer of both in all that they say. Both are of one cluster (`fits`).

        What is only forming adds nothing to what is formed: it may never come.
        """
        if self.state is not other.state:
            return self if self.state is State.FORMED else other
        newer, older = (other, self) if other._rank > self._rank else (self, other)
        pools = [
            mine.newest(theirs) for mine, theirs in zip(newer.pools, older.pools, strict=False)
        ]
        whole = msgspec.structs.replace(newer, pools=(*pools, *newer.pools[len(pools) :]))
        return whole.seen_from(newer.node, newer.drive)

    def fits(self, other: Format) -> bool:
        """Whether `other` is of the same cluster, so that they can be merged."""
        # Of one revision there is one list of nodes; a node that was replaced makes a new revision.
        same = (self.revision, self.state) == (other.revision, other.state)
        return self.cluster_id == other.cluster_id and all(
            mine.has_shape_of(theirs) and not (same and mine.nodes != theirs.nodes)
            for mine, theirs in zip(self.pools, other.pools, strict=False)
        )


def _changed(
    rows: tuple[tuple[T, ...], ...], number: int, position: int, value: T
) -> tuple[tuple[T, ...], ...]:
    row = (*rows[number][:position], value, *rows[number][position + 1 :])
    return (*rows[:number], row, *rows[number + 1 :])


def new_pool(
    *, nodes: tuple[str, ...], drives_per_node: int, parity: int, drive_ids: tuple[bytes, ...]
) -> Pool:
    """`drive_ids` go set by set."""
    sets = layout([drives_per_node] * len(nodes))
    size = len(sets[0])
    rows = [drive_ids[start : start + size] for start in range(0, len(drive_ids), size)]
    return Pool(
        nodes=nodes,
        drives_per_node=drives_per_node,
        parity=parity,
        sets=tuple(tuple(drive_id.hex() for drive_id in row) for row in rows),
        generations=tuple((0,) * size for _ in rows),
    )


def new_format(*, cluster_id: bytes, pool: Pool, durability: str, created: str) -> Format:
    """The plan of a new cluster of one pool, as seen from its first drive."""
    return Format(
        cluster_id=cluster_id.hex(),
        drive_id=pool.sets[0][0],
        node=pool.nodes[0],
        drive=0,
        state=State.FORMING,
        created=created,
        durability=durability,
        pools=(pool,),
    )


# ---- bytes -------------------------------------------------------------------------------------------
Json = dict[str, Any]

_HEAD = ("cluster_id", "drive_id", "node", "drive", "state", "created")


def _to_version_2(old: Json) -> Json:
    """Each pool has a parity of its own; the one there is has every key."""
    pools = [{**pool, "parity": old["parity"]} for pool in old["pools"]]
    kept = {name: value for name, value in old.items() if name != "parity"}
    return {**kept, "version": 2, "revision": 0, "placement": 0, "weights": [1], "pools": pools}


# From each version to the next, pure: what a format said before it is what it says after it.
STEPS: dict[int, Callable[[Json], Json]] = {1: _to_version_2}


def _as_version_1(value: Json) -> Json:
    """The way back for what version 1 can say."""
    (pool,) = value["pools"]
    bare = {name: pool[name] for name in ("nodes", "drives_per_node", "sets", "generations")}
    head = {name: value[name] for name in _HEAD}
    rest = {"parity": pool["parity"], "durability": value["durability"], "pools": [bare]}
    return {"version": 1, **head, **rest}


def encode_format(value: Format) -> bytes:
    """Readable JSON; the same value gives the same bytes."""
    fields = {"version": VERSION, **msgspec.to_builtins(value)}
    if needed_version(value) == 1:
        fields = _as_version_1(fields)
    return msgspec.json.format(msgspec.json.encode(fields), indent=1) + b"\n"


def needed_version(value: Format) -> int:
    """The lowest version that can say this: a cluster that never had a second pool stays with 1."""
    return 1 if len(value.pools) == 1 and value.revision == 0 else 2


class _Version(msgspec.Struct):
    version: int


@functools.lru_cache(
    maxsize=32
)  # a node reads those of its drives every few seconds, and they never change
def decode_format(data: bytes) -> Format:
    """A format.json that holds together; FormatError says what is wrong with it."""
    if len(data) > MAX_FORMAT_BYTES:
        raise FormatError("format.json is too large to be Holdfast's")
    try:
        version = msgspec.json.decode(data, type=_Version).version
        if not 1 <= version <= VERSION:
            raise FormatError(
                f"format.json has version {version} and this Holdfast knows versions 1 to {VERSION}: "
                "run the Holdfast that wrote it, or a newer one"
            )
        value = msgspec.convert(migrated(msgspec.json.decode(data)), Format)
        _check(value)
    except (
        msgspec.MsgspecError,
        UnicodeDecodeError,
        GeometryError,
        LookupError,
        TypeError,
    ) as error:
        raise FormatError(
            f"format.json is damaged ({error}): put it back, or take the drive as a new one with "
            "`holdfast drive rebuild`"
        ) from error
    return value


def migrated(fields: Json) -> Json:
    """A format of any known version as the newest one says it."""
    while fields["version"] < VERSION:
        fields = STEPS[fields["version"]](fields)
    return fields


def _check(value: Format) -> None:
    for pool in value.pools:
        _check_pool(pool)
    for weights in (value.weights, value.former_weights, value.coming_weights):
        if weights is not None:
            _require(len(weights) == len(value.pools), "as many weights as pools")
            _require(min(weights) >= 0 and sum(weights) > 0, "weights that place no key")
    _require(len(set(value.nodes)) == len(value.nodes), "a node is listed twice")
    ids = [drive_id for pool in value.pools for row in pool.sets for drive_id in row]
    _require(len(set(ids)) == len(ids), "a drive id is listed twice")
    _require(all(_is_id(text) for text in (value.cluster_id, value.drive_id, *ids)), "a wrong id")
    _require(value.durability in ("strict", "relaxed"), "an unknown durability")
    _require((value.node, value.drive) in value._places, "it names a slot that its matrix lacks")
    _require(value.drive_at(value.node, value.drive) == value.drive_id, "its id is not in its slot")


def _check_pool(pool: Pool) -> None:
    shape = layout([pool.drives_per_node] * len(pool.nodes))
    for rows in (pool.sets, pool.generations):
        _require([len(row) for row in rows] == [len(row) for row in shape], "sets of another shape")
    Geometry(k=len(shape[0]) - pool.parity, n=len(shape[0]))


def _is_id(text: str) -> bool:
    return len(text) == 2 * ID_BYTES and all(character in "0123456789abcdef" for character in text)


def _require(condition: bool, what: str) -> None:
    if not condition:
        raise msgspec.ValidationError(what)
