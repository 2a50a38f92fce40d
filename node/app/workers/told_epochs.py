"""The epochs of keys that a process of a node knows, and tells the others of: a write may guess its base by them."""

from __future__ import annotations

from node.limits import EPOCH_CACHE_KEYS
from node.quorum.epoch_cache import EpochCache


class ToldEpochs(EpochCache):
    """`all_heard`: what was heard is passed on, too, and not only what was written here."""

    def __init__(self, *, all_heard: bool) -> None:
        super().__init__()
        self._all_heard = all_heard
        self._news: dict[tuple[int, bytes], tuple[bytes, bool]] = {}

    def wrote(self, set_index: int, key: bytes, epoch: bytes, *, is_object: bool) -> None:
        super().wrote(set_index, key, epoch, is_object=is_object)
        self._note(set_index, key, epoch, is_object)

    def observe_commit(self, set_index: int, key: bytes, epoch: bytes, *, is_object: bool) -> None:
        super().observe_commit(set_index, key, epoch, is_object=is_object)
        if self._all_heard:
            self._note(set_index, key, epoch, is_object)

    def _note(self, set_index: int, key: bytes, epoch: bytes, is_object: bool) -> None:
        if len(self._news) < EPOCH_CACHE_KEYS:  # nobody remembers more
            self._news[set_index, key] = epoch, is_object

    def take(self) -> tuple[tuple[int, bytes, bytes, bool], ...]:
        """The news since the last time."""
        news, self._news = self._news, {}
        return tuple((at, key, epoch, of) for (at, key), (epoch, of) in news.items())
