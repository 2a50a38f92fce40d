"""Shares each key's latest write sequence number (epoch) among a node's processes, so writes can skip a read."""

from __future__ import annotations

from node.limits import EPOCH_CACHE_KEYS
from node.quorum.epoch_cache import EpochCache


class SharedEpochCache(EpochCache):
    """An epoch cache that queues its writes, and optionally observed commits, for the node's other processes."""

    def __init__(self, *, forward_observed: bool) -> None:
        super().__init__()
        self._forward_observed = forward_observed
        self._unsent: dict[tuple[int, bytes], tuple[bytes, bool]] = {}

    def record_own_write(
        self, set_index: int, key: bytes, epoch: bytes, *, is_object: bool
    ) -> None:
        super().record_own_write(set_index, key, epoch, is_object=is_object)
        self._queue_epoch_update(set_index, key, epoch, is_object)

    def record_commit_notification(
        self, set_index: int, key: bytes, epoch: bytes, *, is_object: bool
    ) -> None:
        super().record_commit_notification(set_index, key, epoch, is_object=is_object)
        if self._forward_observed:
            self._queue_epoch_update(set_index, key, epoch, is_object)

    def _queue_epoch_update(
        self, set_index: int, key: bytes, epoch: bytes, is_object: bool
    ) -> None:
        if len(self._unsent) < EPOCH_CACHE_KEYS:  # receivers cache no more than this
            self._unsent[set_index, key] = epoch, is_object

    def pop_epoch_updates(self) -> tuple[tuple[int, bytes, bytes, bool], ...]:
        unsent, self._unsent = self._unsent, {}
        return tuple((at, key, epoch, of) for (at, key), (epoch, of) in unsent.items())
