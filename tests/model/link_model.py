"""Explicit-state model of one drive during a move that reuses shards (node/services/repair/shard_reuse.py).

Two keys share a file with shard 0 in the source slot. Each is staged in the target slot, as a link or as a copy of
any shard, because a drive replacement changes the map. Meanwhile attempts are abandoned, power fails, one file is
corrupted, and the source is repaired. If a key's old copy was intact when it was deleted, its new one must be intact.
move_model covers the records.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

RULES = {
    "own_name": "each attempt gives its files a new name",
    "sync": "a link is durable before the drive replies",
    "new_inode": "a writer never opens an existing file",
    "same_inode": "a link is not read only while the old copy still has that file",
    "read_copies": "a copied shard is read before the old copy is deleted",
}
KEYS, SOURCE, BAD = (0, 1), 2, -1
REPAIRED, NO_FILE = 3, 4  # inodes, after those of the two copies and the source


class State(NamedTuple):
    inodes: tuple[int, ...] = (NO_FILE, NO_FILE, SOURCE)  # by name
    contents: tuple[int, ...] = (BAD, BAD, 0, 0, BAD)  # the shard, by inode
    phases: tuple[str, ...] = ("old", "old")  # then "staged", "committed" and "moved"
    shards: tuple[int, ...] = (0, 0)  # what each key's new record expects
    is_link: tuple[bool, ...] = (False, False)
    was_intact: tuple[bool, ...] = (False, False)  # the old copy, when it was deleted
    has_corruption: bool = False

    def put(self, field: str, at: int, value: object) -> State:
        old = getattr(self, field)
        return self._replace(**{field: (*old[:at], value, *old[at + 1 :])})

    def read(self, name: int) -> int:
        return self.contents[self.inodes[name]]


def get_name(key: int, without: str) -> int:
    return 0 if without == "own_name" else key


def list_steps_of_key(s: State, key: int, without: str) -> Iterator[tuple[str, State]]:
    name, phase = get_name(key, without), s.phases[key]
    if phase == "old":
        staged = s.put("phases", key, "staged")
        linked = staged.put("is_link", key, True).put("shards", key, 0)
        yield "is linked", linked.put("inodes", name, s.inodes[SOURCE])
        for shard in (0, 1):
            copied = staged.put("is_link", key, False).put("shards", key, shard)
            yield f"gets shard {shard}", copied.put("inodes", name, key).put("contents", key, shard)
    if phase == "staged":
        is_referenced = without == "own_name" and s.phases[1 - key] in ("committed", "moved")
        dropped = s if is_referenced else s.put("inodes", name, NO_FILE)
        yield "is abandoned", dropped.put("phases", key, "old")
        yield "is committed", s.put("phases", key, "committed")
    if phase == "committed" and s.inodes[name] != NO_FILE:
        skipped_rule = "same_inode" if s.is_link[key] else "read_copies"
        is_trusted = s.inodes[name] == s.inodes[SOURCE] or without == skipped_rule
        if is_trusted or s.read(name) == s.shards[key]:
            moved = s.put("phases", key, "moved")
            yield "loses its old copy", moved.put("was_intact", key, s.read(SOURCE) == 0)
    if s.is_link[key] and without == "sync":
        yield "loses its link in a power failure", s.put("inodes", name, NO_FILE)


def list_steps(s: State, without: str) -> Iterator[tuple[str, State]]:
    for key in KEYS:
        yield from ((f"{key} {what}", new) for what, new in list_steps_of_key(s, key, without))
    if not s.has_corruption and "moved" not in s.phases:  # later damage is not due to the move
        for inode in s.inodes:
            yield (
                f"{inode} is corrupted",
                s.put("contents", inode, BAD)._replace(has_corruption=True),
            )
    if s.read(SOURCE) == BAD:
        yield "the source is repaired", s.put("inodes", SOURCE, REPAIRED)
    if set(s.phases) == {"moved"}:
        inode = s.inodes[SOURCE] if without == "new_inode" else NO_FILE
        opened = s.put("inodes", SOURCE, inode).put("contents", inode, BAD)
        yield "a late repair opens the released file", opened


def find_counterexample(without: str = "") -> tuple[str, ...] | None:
    traces: dict[State, tuple[str, ...]] = {State(): ()}
    queue = deque(traces)
    while queue:
        s = queue.popleft()
        if any(s.was_intact[k] and s.read(get_name(k, without)) != s.shards[k] for k in KEYS):
            return traces[s]
        for what, after in list_steps(s, without):
            if after not in traces:
                traces[after] = (*traces[s], what)
                queue.append(after)
    assert any(all(s.was_intact) for s in traces), "no move can finish"
    return None
