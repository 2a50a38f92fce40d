"""Guesses whether a key has already left its previous erasure set, so that a read need not ask that set."""

from __future__ import annotations

from bisect import bisect_right
from operator import itemgetter

MAX_HINTS = 512


class MoveHints:
    """Keys move in ranges, so each is guessed to be like the nearest lower one for which a guess was wrong."""

    def __init__(self) -> None:
        self._hints = [(b"", False)]

    def has_moved(self, key: bytes) -> bool:
        return self._hints[self._find_position(key) - 1][1]

    def record(self, key: bytes, *, has_moved: bool) -> None:
        if self.has_moved(key) != has_moved:
            if len(self._hints) >= MAX_HINTS:
                del self._hints[1:]
            self._hints.insert(self._find_position(key), (key, has_moved))

    def _find_position(self, key: bytes) -> int:
        return bisect_right(self._hints, key, key=itemgetter(0))
