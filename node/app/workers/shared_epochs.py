"""The epochs of keys that a process of a node knows, and tells the others of: a write may guess its base by them."""

from __future__ import annotations

from node.limits import EPOCH_CACHE_KEYS
from node.quorum.epoch_cache import EpochCache


class SharedEpochCache(EpochCache):
    """`all_heard`: what was heard is passed on, too, and not only what was written here."""

    def __init__(self, *, all_heard: bool) -> None:
        super().__init__()
        self._forward_observed = all_heard
        self._unsent: dict[tuple[int, bytes], tuple[bytes, bool]] = {}

    def wrote(self, set_index: int, key: bytes, epoch: bytes, *, is_object: bool) -> None:
        super().wrote(set_index, key, epoch, is_object=is_object)
        self._note(set_index, key, epoch, is_object)

    def observe_commit(self, set_index: int, key: bytes, epoch: bytes, *, is_object: bool) -> None:
        super().observe_commit(set_index, key, epoch, is_object=is_object)
        if self._forward_observed:
            self._note(set_index, key, epoch, is_object)

    def _note(self, set_index: int, key: bytes, epoch: bytes, is_object: bool) -> None:
        if len(self._unsent) < EPOCH_CACHE_KEYS:  # nobody remembers more
            self._unsent[set_index, key] = epoch, is_object

    def take(self) -> tuple[tuple[int, bytes, bytes, bool], ...]:
        """The news since the last time."""
        unsent, self._unsent = self._unsent, {}
        return tuple((at, key, epoch, of) for (at, key), (epoch, of) in unsent.items())
