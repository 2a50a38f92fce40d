"""Explicit-state models of what consecutive steps add to move_model and seal_model (decision 0013).

In the first, one key moves among three sets, and may return. Only sources are sealed, and a step may lose the key's
target or another one. A writer and a mover use any earlier layout, and may pause for any number of steps. A read under
any layout must be refused or return the last write. The interleaving of single accesses is left to move_model.

In the second, a set is added while a bucket is deleted. It must have the bucket's fence when it gets keys.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

KEY_RULES = {
    "seal_source": "a step ends only when its source is sealed",
    "fence_source": "a write in the target fences the source",
    "keep_tombstones": "a target keeps the tombstones of this step",
    "ignore_old_tombstones": "a tombstone of an earlier step counts as nothing",
    "keep_revision": "abandoning a target leaves the epochs of the other targets valid",
    "abandon_seals": "abandoning a target refuses the requests that began before",
}
FENCE_RULES = {
    "copy": "a new set copies the fences before it gets keys",
    "refuse_older": "a set whose fences were copied refuses those of a node that does not know the new set",
    "fence_new_set": "a node that knows a new set fences it too",
    "new_set_last": "it fences the new set last, because a replacement there copies the fences again",
}
SPAN, HALF = 100, 50  # the epochs of a revision, and where those of its targets begin
TOMBSTONE = -1
WRITES = 2


class Layout(NamedTuple):
    revision: int = 0
    sealed: int = 0
    owner: int = 0
    source: int | None = None

    @property
    def placement(self) -> int:
        return max(self.revision, self.sealed)


class Set(NamedTuple):
    top: int = 0
    epoch: int = 0
    value: int = 0
    sealed: int = 0
    is_lost: bool = False


class KeyState(NamedTuple):
    layouts: tuple[Layout, ...] = (Layout(),)
    sets: tuple[Set, ...] = (Set(1, 1, 1), Set(), Set())
    written: int | None = 1  # None after the loss of the key's target, which may take any version
    writes: int = 0
    writer: tuple[Layout, int] | None = None  # with its base
    deleter: Layout | None = None  # it has verified the new copy
    has_abandoned: bool = False

    def change(self, index: int, layout: Layout, **fields: Any) -> KeyState:
        """Every request carries its layout's seal."""
        old = self.sets[index]
        new = old._replace(**{"sealed": max(old.sealed, layout.sealed), **fields})
        return self._replace(sets=(*self.sets[:index], new, *self.sets[index + 1 :]))

    def commit(self, index: int, layout: Layout, base: int, value: int) -> KeyState:
        return self.change(index, layout, top=base + 1, epoch=base + 1, value=value)

    def serves(self, index: int, layout: Layout) -> bool:
        one = self.sets[index]
        is_newer = one.top >= SPAN * (layout.revision + 1) or one.sealed > layout.placement
        return not (one.is_lost or is_newer)

    def publish(self, layout: Layout) -> KeyState:
        return self._replace(layouts=(*self.layouts, layout))


class KeyModel:
    def __init__(self, steps: int, without: str) -> None:
        self.steps, self.without = steps, without

    def find_holder(self, s: KeyState, layout: Layout) -> int | None:
        """Returns the set whose version counts, or None if the request is refused."""
        if not s.serves(layout.owner, layout):
            return None
        home = s.sets[layout.owner]
        is_recent = home.epoch >= SPAN * layout.revision + HALF
        counts = home.value > 0 or is_recent or self.without == "ignore_old_tombstones"
        if layout.source is None or (home.value and counts):
            return layout.owner
        return layout.source if s.serves(layout.source, layout) else None

    def is_violation(self, s: KeyState) -> bool:
        holders = {self.find_holder(s, layout) for layout in s.layouts} - {None}
        return s.written is not None and any(max(s.sets[i].value, 0) != s.written for i in holders)

    def list_events(self, s: KeyState) -> Iterator[tuple[str, KeyState]]:
        yield from self._change_layout(s, now := s.layouts[-1])
        for layout in s.layouts:
            yield from self._begin_requests(s, layout)
        if s.writer:
            (layout, base), done = s.writer, s._replace(writer=None, writes=s.writes + 1)
            if s.serves(layout.owner, layout) and s.sets[layout.owner].top <= base:
                for value in (s.writes + 2, TOMBSTONE):
                    after = done.commit(layout.owner, layout, base, value)
                    yield f"{value} is written", after._replace(written=max(value, 0))
        if (old := s.deleter) and s.serves(old.source, old) and s.sets[old.source].value > 0:
            after = s.commit(old.source, old, s.sets[old.source].top, TOMBSTONE)
            yield "the old copy is deleted", after._replace(deleter=None)
        for index, one in enumerate(s.sets):
            is_kept = now.source is not None and one.epoch >= SPAN * now.revision + HALF
            if one.value == TOMBSTONE and (not is_kept or self.without == "keep_tombstones"):
                yield f"{index} collects", s.change(index, now, epoch=0, value=0)

    def _begin_requests(self, s: KeyState, layout: Layout) -> Iterator[tuple[str, KeyState]]:
        if (holder := self.find_holder(s, layout)) is None:
            return
        base, fenced = s.sets[layout.owner].top, s
        if holder == layout.source:
            base = max(base, SPAN * layout.revision + HALF)
            fenced = s.change(holder, layout, top=max(s.sets[holder].top, SPAN * layout.revision))
            if (value := s.sets[holder].value) > 0:
                yield f"copied under {layout}", fenced.commit(layout.owner, layout, base, value)
        elif layout.source is not None and s.sets[layout.source].value > 0:
            yield f"verified under {layout}", s._replace(deleter=layout)
        if s.writes < WRITES and not s.writer:
            prepared = s if self.without == "fence_source" else fenced
            yield f"a write begins under {layout}", prepared._replace(writer=(layout, base))

    def _change_layout(self, s: KeyState, now: Layout) -> Iterator[tuple[str, KeyState]]:
        following = now.placement + 1
        if now.source is None:
            for target, one in enumerate(s.sets if following < 2 * self.steps else ()):
                if target != now.owner and not one.is_lost:
                    step = Layout(following, now.sealed, target, now.owner)
                    yield f"a step to {target} begins", s.publish(step)
            return
        if s.sets[now.source].value <= 0:
            ended = Layout(following, now.placement, now.owner)
            sealed = s if self.without == "seal_source" else s.change(now.source, ended)
            yield "the step ends", sealed.publish(ended)
        if not s.has_abandoned:
            s = s._replace(has_abandoned=True)
            rest = now if self.without == "abandon_seals" else now._replace(sealed=following)
            if self.without == "keep_revision":
                rest = rest._replace(revision=following)
            yield "another target is abandoned", s.publish(rest)
            lost = s.change(now.owner, now, is_lost=True)._replace(written=None)
            returned = lost.publish(rest._replace(owner=now.source, source=None))
            yield "its target is abandoned", returned


class FenceState(NamedTuple):
    is_added: bool = False
    is_prepared: bool = False
    was_read: bool = False  # the old set has seen the placement with the new one
    has_keys: bool = False
    fenced: frozenset[str] = frozenset()
    to_fence: tuple[str, ...] | None = None  # empty once the deletion is acknowledged
    knows_new_set: bool = False


def list_fence_events(s: FenceState, without: str) -> Iterator[tuple[str, FenceState]]:
    yield "the set is added", s._replace(is_added=True)
    if s.is_added and not s.is_prepared:
        copied = s.fenced | {"new"} if "old" in s.fenced and without != "copy" else s.fenced
        yield "it is prepared", s._replace(is_prepared=True, was_read=True, fenced=copied)
    if s.is_prepared and not s.has_keys:
        yield "its drive is replaced", s._replace(is_prepared=False, fenced=s.fenced - {"new"})
        yield "it gets keys", s._replace(has_keys=True)
    if s.to_fence is None:
        yield "a deletion begins without it", s._replace(to_fence=("old",))
        order = {"fence_new_set": ("old",), "new_set_last": ("new", "old")}.get(
            without, ("old", "new")
        )
        if s.is_added:
            yield "a deletion begins", s._replace(to_fence=order, knows_new_set=True)
    elif s.to_fence and (s.knows_new_set or not s.was_read or without == "refuse_older"):
        first, rest = s.to_fence[0], s.to_fence[1:]
        yield f"the {first} set is fenced", s._replace(fenced=s.fenced | {first}, to_fence=rest)


def search(start: Any, list_events: Callable, is_violation: Callable) -> tuple[str, ...] | None:
    traces, queue = {start: ()}, deque([start])
    while queue:
        if is_violation(state := queue.popleft()):
            return traces[state]
        for what, after in list_events(state):
            if after not in traces:
                traces[after] = (*traces[state], what)
                queue.append(after)
    return None


def find_lost_write(steps: int, without: str = "") -> tuple[str, ...] | None:
    model = KeyModel(steps, without)
    return search(KeyState(), model.list_events, model.is_violation)


def find_missing_fence(without: str = "") -> tuple[str, ...] | None:
    return search(
        FenceState(),
        lambda s: list_fence_events(s, without),
        lambda s: s.has_keys and s.to_fence == () and "new" not in s.fenced,
    )
