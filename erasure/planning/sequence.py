"""Supplies the variation of a search. It depends only on the seed, so every node computes the same plan."""

from __future__ import annotations

from xxhash import xxh3_64_intdigest


class SeededSequence:
    def __init__(self, seed: int) -> None:
        self._state = seed

    def random(self) -> float:
        """Returns the next number from 0 up to 1."""
        self._state = xxh3_64_intdigest(b"plan", self._state)
        return (self._state >> 11) / (1 << 53)
