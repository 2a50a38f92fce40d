"""Caches that limit their memory as well as their entries, because callers choose how large an entry is.

A cache is emptied when the entries added since it was last empty exceed its size, so a hit needs no bookkeeping.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache, wraps
from typing import Any, cast

CACHE_BYTES = 32 * 1024 * 1024


def estimate_policy_bytes(text: str) -> int:
    """Estimates the memory of a compiled policy, in which each string, wildcard and variable becomes objects."""
    return 8 * len(text) + 200 * sum(map(text.count, '"*?$\\'))


def sized_cache[F: Callable[..., Any]](
    max_entries: int, size_of: Callable[[Any], int], max_bytes: int = CACHE_BYTES
) -> Callable[[F], F]:
    """Like `lru_cache`. `size_of` estimates an entry's bytes from the function's first argument."""

    def decorate(function: F) -> F:
        added = 0

        @lru_cache(maxsize=max_entries)
        @wraps(function)
        def cached(*args: Any, **named: Any) -> Any:
            nonlocal added
            result = function(*args, **named)
            size = size_of(args[0] if args else named[function.__code__.co_varnames[0]])
            added += size
            if added > max_bytes:
                cached.cache_clear()
                added = size
            return result

        return cast(F, cached)

    return decorate


def parsed_text_cache[F: Callable[..., Any]](max_entries: int) -> Callable[[F], F]:
    """For a function that parses its first argument, a stored document."""
    return sized_cache(max_entries, lambda text: 4 * len(text), CACHE_BYTES // 4)


class NameCache[V](dict[str, V]):
    """Maps a name to `function(name)`, so that a hit runs no Python code. Long names are not kept."""

    MAX_NAMES, MAX_CHARACTERS = 1024, 64

    def __init__(self, function: Callable[[str], V]) -> None:
        self._function = function

    def __missing__(self, name: str) -> V:
        value = self._function(name)
        if len(name) <= self.MAX_CHARACTERS:
            if len(self) >= self.MAX_NAMES:
                self.clear()
            self[name] = value
        return value


class SizedDict[V](dict[str, V]):
    """A cache that is read as a dictionary and filled with `store`."""

    _added = 0

    def store(self, key: str, value: V, size_bytes: int, max_entries: int) -> None:
        self._added += size_bytes
        # Entries share compiled policies with each other, so their sizes overstate the total.
        if self._added > 2 * CACHE_BYTES or len(self) >= max_entries:
            self.clear()
            self._added = size_bytes
        self[key] = value
