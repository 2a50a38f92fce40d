"""An immutable sorted map from bytes to bytes: a copy-on-write B-tree whose versions share what did not change.

A leaf is one encoded `bytes` object. A million rows thus take little more memory than their contents, and the
garbage collector, which pauses the whole process, sees only a few hundred inner nodes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Generator, Iterator, Mapping, Sequence

import msgspec

LEAF_BYTES = 4096  # a larger leaf is split, unless it has only one row
FANOUT = 64
ROWS_PER_STEP = 32

# A long computation that yields after each small piece of work, so that its caller can do other work in between.
type Steps[T] = Generator[None, None, T]
type RowChanges = Mapping[bytes, bytes | None]  # None deletes the row

# A leaf, or the lowest key of each child and the children.
type _Node = bytes | tuple[tuple[bytes, ...], tuple[_Node, ...]]
type _Entry = tuple[bytes, _Node]  # a node with its lowest key

_encode_leaf = msgspec.msgpack.Encoder().encode
_decode_leaf = msgspec.msgpack.Decoder(dict[bytes, bytes]).decode
_EMPTY_LEAF = _encode_leaf({})


def run_steps[T](steps: Steps[T]) -> T:
    """Runs all steps without a pause and returns their result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result


class RowMap:
    """`size_bytes` is the total length of the keys and values."""

    __slots__ = ("_height", "_root", "size_bytes")

    def __init__(self, root: _Node = _EMPTY_LEAF, height: int = 0, size_bytes: int = 0) -> None:
        self._root = root
        self._height = height
        self.size_bytes = size_bytes

    def get(self, key: bytes) -> bytes | None:
        node = self._root
        while isinstance(node, tuple):
            node = node[1][bisect_right(node[0], key, 1) - 1]
        return _decode_leaf(node).get(key)

    def scan(self, start: bytes = b"", prefix: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields in order the rows that begin with `prefix` and are not before `start`."""
        start = max(start, prefix)
        for leaf in _iter_leaves(self._root, start):
            for row in _decode_leaf(leaf).items():
                if row[0] >= start:
                    if not row[0].startswith(prefix):
                        return
                    yield row

    def estimate_size_bytes(self, prefix: bytes) -> int:
        """Returns the size of the leaves that hold the rows with `prefix`, without decoding any."""
        nodes, end = [self._root], prefix + b"\xff"
        for _ in range(self._height):
            inner, nodes = [node for node in nodes if isinstance(node, tuple)], []
            for lowest, children in inner:
                nodes += children[
                    bisect_right(lowest, prefix, 1) - 1 : bisect_right(lowest, end, 1)
                ]
        return sum(map(len, nodes))

    def update(self, changes: RowChanges) -> RowMap:
        if not changes:
            return self
        update = _Update(changes)
        entries, height = update.apply(self._root, sorted(changes)), self._height
        if not entries:
            return RowMap()
        while len(entries) > 1:
            entries, height = _build_inner_nodes(entries), height + 1
        return RowMap(entries[0][1], height, self.size_bytes + update.growth_bytes)

    def update_in_steps(self, changes: RowChanges) -> Steps[RowMap]:
        rows, keys = self, sorted(changes)
        for at in range(0, len(keys), ROWS_PER_STEP):
            rows = rows.update({key: changes[key] for key in keys[at : at + ROWS_PER_STEP]})
            yield
        return rows

    def changes_since(self, old: RowMap) -> dict[bytes, bytes | None]:
        """Returns the changes that turn `old` into this map. Nodes that both share are not visited."""
        return run_steps(self.changes_since_in_steps(old))

    def changes_since_in_steps(self, old: RowMap) -> Steps[dict[bytes, bytes | None]]:
        before, after = [old._root], [self._root]
        for height in range(max(old._height, self._height), 0, -1):
            if old._height >= height:
                before = _list_children(before)
            if self._height >= height:
                after = _list_children(after)
            shared = set(map(id, before)).intersection(map(id, after))
            before = [node for node in before if id(node) not in shared]
            after = [node for node in after if id(node) not in shared]
        old_rows: dict[bytes, bytes] = {}
        for rows in _decode_leaves(before):
            old_rows |= rows
            yield
        written: dict[bytes, bytes | None] = {}
        for rows in _decode_leaves(after):
            written.update(row for row in rows.items() if old_rows.pop(row[0], None) != row[1])
            yield
        return dict.fromkeys(old_rows) | written if old_rows else written


class _Update:
    def __init__(self, changes: RowChanges) -> None:
        self._changes = changes
        self.growth_bytes = 0

    def apply(self, node: _Node, keys: list[bytes]) -> list[_Entry]:
        """Returns the nodes that replace `node` once the rows with the sorted `keys` are changed."""
        if isinstance(node, bytes):
            return self._apply_to_leaf(node, keys)
        lowest, children = node
        entries: list[_Entry] = list(zip(lowest, children, strict=True))
        end = len(keys)
        while end:  # from the right, so that replacing an entry does not move the remaining ones
            index = bisect_right(lowest, keys[end - 1], 1) - 1
            start = bisect_left(keys, lowest[index], 0, end) if index else 0
            entries[index : index + 1] = self.apply(children[index], keys[start:end])
            end = start
        return _build_inner_nodes(entries)

    def _apply_to_leaf(self, leaf: bytes, keys: list[bytes]) -> list[_Entry]:
        rows = _decode_leaf(leaf)
        for key in keys:
            if (old := rows.pop(key, None)) is not None:
                self.growth_bytes -= len(key) + len(old)
            if (new := self._changes[key]) is not None:
                self.growth_bytes += len(key) + len(new)
                rows[key] = new
        return _build_leaves(sorted(rows.items())) if rows else []


def _build_leaves(rows: list[tuple[bytes, bytes]]) -> list[_Entry]:
    leaf = _encode_leaf(dict(rows))
    if len(leaf) <= LEAF_BYTES or len(rows) == 1:
        # The encoder returns a buffer with spare capacity, which a copy does not have.
        return [(rows[0][0], bytes(memoryview(leaf)))]
    parts = _split_evenly(rows, len(leaf) // LEAF_BYTES + 1)
    return [entry for part in parts for entry in _build_leaves(part)]


def _build_inner_nodes(entries: list[_Entry]) -> list[_Entry]:
    nodes: list[_Entry] = []
    for part in _split_evenly(entries, -(-len(entries) // FANOUT)):
        lowest, children = zip(*part, strict=True)
        nodes.append((lowest[0], (lowest, children)))
    return nodes


def _split_evenly[T](items: list[T], parts: int) -> list[list[T]]:
    count = len(items)
    parts = min(parts, count)
    return [items[count * part // parts : count * (part + 1) // parts] for part in range(parts)]


def _iter_leaves(node: _Node, start: bytes) -> Iterator[bytes]:
    if isinstance(node, bytes):
        yield node
        return
    for child in node[1][bisect_right(node[0], start, 1) - 1 :]:
        yield from _iter_leaves(child, start)


def _list_children(nodes: Sequence[_Node]) -> list[_Node]:
    return [child for node in nodes if isinstance(node, tuple) for child in node[1]]


def _decode_leaves(leaves: Sequence[_Node]) -> Iterator[dict[bytes, bytes]]:
    for leaf in leaves:
        assert isinstance(leaf, bytes)
        yield _decode_leaf(leaf)
