"""Read-only mappings over the rows of a directory. They decode only the entities that a caller asks for."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, TypeVar

from .entities import BUILT_IN_POLICIES, Policy
from .row_map import RowMap
from .rows import Kind, fold, read_count, row_key, scan_table, unfold

V = TypeVar("V")


class Table(Mapping[str, V]):
    """The entities of one kind in one account, by name."""

    __slots__ = ("_account", "_decode", "_folded_table", "_rows", "_table")

    def __init__(
        self, rows: RowMap, account: str, kind: Kind[Any], decode: Callable[[bytes], V]
    ) -> None:
        self._rows = rows
        self._account = account
        self._table = kind.table
        self._folded_table = kind.folded_table
        self._decode = decode

    def __getitem__(self, name: str) -> V:
        value = self._rows.get(row_key(self._account, self._table, name))
        if value is None:
            raise KeyError(name)
        return self._decode(value)

    def __contains__(self, name: object) -> bool:
        key = row_key(self._account, self._table, name) if isinstance(name, str) else b""
        return self._rows.get(key) is not None

    def __len__(self) -> int:
        return read_count(self._rows, self._account, self._table)

    def __iter__(self) -> Iterator[str]:
        return (name for name, _ in scan_table(self._rows, self._account, self._table))

    def iter_after(self, after: str = "") -> Iterator[V]:
        """Yields the entities whose names follow `after`, in order."""
        found = scan_table(self._rows, self._account, self._table, after=after)
        return (self._decode(value) for _, value in found)

    def iter_names_ignoring_case(self, after: str = "") -> Iterator[str]:
        """Yields the names that follow `after` in IAM's order, which ignores case."""
        found = scan_table(self._rows, self._account, self._folded_table, after=fold(after))
        return (unfold(name) for name, _ in found)

    def list_spellings(self, name: str) -> list[str]:
        """Returns the stored names that equal `name` if case is ignored."""
        found = scan_table(self._rows, self._account, self._folded_table, name.lower())
        return [each for each, _ in found]


class PolicyTable(Table[Policy]):
    """Stored and built-in policies. A stored policy shadows a built-in one that a later version introduced."""

    __slots__ = ()

    def __getitem__(self, name: str) -> Policy:
        try:
            return super().__getitem__(name)
        except KeyError:
            return BUILT_IN_POLICIES[name]

    def __contains__(self, name: object) -> bool:
        return name in BUILT_IN_POLICIES or super().__contains__(name)

    def __len__(self) -> int:
        return super().__len__() + len(self._list_built_in_names())

    def __iter__(self) -> Iterator[str]:
        return iter(heapq.merge(self._list_built_in_names(), super().__iter__()))

    def iter_after(self, after: str = "") -> Iterator[Policy]:
        built_in = (BUILT_IN_POLICIES[name] for name in self._list_built_in_names() if name > after)
        return iter(heapq.merge(built_in, super().iter_after(after), key=lambda each: each.name))

    def iter_names_ignoring_case(self, after: str = "") -> Iterator[str]:
        later = [name for name in self._list_built_in_names() if fold(name) > fold(after)]
        stored = super().iter_names_ignoring_case(after)
        return iter(heapq.merge(sorted(later, key=fold), stored, key=fold))

    def _list_built_in_names(self) -> list[str]:
        return [name for name in sorted(BUILT_IN_POLICIES) if not Table.__contains__(self, name)]


class Lookup(Mapping[str, V]):
    """A mapping that computes a value with `find`. Iterating over it tries all of `list_candidates()`."""

    __slots__ = ("_find", "_list_candidates")

    def __init__(
        self, find: Callable[[str], V | None], list_candidates: Callable[[], Iterable[str]]
    ) -> None:
        self._find = find
        self._list_candidates = list_candidates

    def __getitem__(self, name: str) -> V:
        found = self._find(name)
        if found is None:
            raise KeyError(name)
        return found

    def __iter__(self) -> Iterator[str]:
        return (name for name in dict.fromkeys(self._list_candidates()) if name in self)

    def __len__(self) -> int:
        return sum(1 for _ in self)


class Overlay(Mapping[str, V]):
    """A table with planned additions and replacements, which are in `changed`."""

    def __init__(self, stored: Mapping[str, V]) -> None:
        self._stored = stored
        self._count = len(stored)
        self.changed: dict[str, V] = {}

    def __getitem__(self, name: str) -> V:
        return self.changed[name] if name in self.changed else self._stored[name]

    def __setitem__(self, name: str, value: V) -> None:
        self._count += name not in self
        self.changed[name] = value

    def __iter__(self) -> Iterator[str]:
        return iter(dict.fromkeys((*self._stored, *self.changed)))

    def __len__(self) -> int:
        return self._count
