"""Caches each key's latest write sequence number (epoch), so that a write need not read it from the drives.

A drive accepts a commit only if its highest epoch is not above the commit's base. Any highest epoch that was once
read is therefore a safe base: if the key was written since, the drives refuse, the attempt is dead and the write
continues as if it had read first (docs/decisions/0011). A guess affects the latency of a write, never its result.

    recently written key   its last epoch; commit notifications report the writes of other nodes
    any other key          assumed never written: the highest floor seen in the set

A drive without a record reports its floor, which other keys' tombstones raise in small steps, so the guess is above
all epochs with that number. Every guess is compared with the truth, even if unused. When too many recent guesses
were wrong, as when many keys are overwritten occasionally, writes read first until the guesses are right again.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Protocol

import msgspec

from node.base.limits import EPOCH_CACHE_KEYS
from node.base.protocol import epoch as ep

EPOCHS_GUESS_SHARE = 0.75  # minimum recent hit rate for a guess to be used
_WEIGHT = 1 / 16  # of one write in the hit rate
_SHARES = 1024

SetKey = tuple[int, bytes]  # a key that is being relocated has a register in each erasure set


class LastWrite(msgspec.Struct, frozen=True, gc=False):
    epoch: bytes
    is_object: bool
    here: bool  # coordinated by this node


class RecentWrites(Protocol):
    """A cache of each key's last write. It may forget any of them."""

    def get(self, key: SetKey, /) -> LastWrite | None: ...

    def put(self, key: SetKey, write: LastWrite) -> None: ...

    def discard(self, key: SetKey) -> None: ...


class _LocalRecentWrites(OrderedDict[SetKey, LastWrite]):
    def put(self, key: SetKey, write: LastWrite) -> None:
        self[key] = write
        self.move_to_end(key)
        if len(self) > EPOCH_CACHE_KEYS:
            self.popitem(last=False)

    def discard(self, key: SetKey) -> None:
        self.pop(key, None)


class EpochPrediction(msgspec.Struct, frozen=True):
    """A guess of a key's latest epoch. Hit rates are kept per `kind`: (bucket, whether the key is cached)."""

    base: bytes
    kind: tuple[str, bool]
    likely: bool


class EpochCache:
    """Predicts each key's latest epoch from recent writes, and tracks how often it is right."""

    def __init__(self, written: RecentWrites | None = None) -> None:
        self._written = _LocalRecentWrites() if written is None else written
        self._floors: dict[int, bytes] = {}
        self._hit_rates: dict[tuple[str, bool], float] = {}

    def predict_latest_epoch(self, set_index: int, bucket: str, key: bytes) -> EpochPrediction:
        written = self._written.get((set_index, key))
        kind = (bucket, written is not None)
        if written is not None:
            base = written.epoch
        else:
            base = self._floors.get(set_index, ep.ZERO)
            if base != ep.ZERO:
                base = ep.make_epoch(ep.epoch_number(base) + 1, bytes(ep.ATTEMPT_BYTES))
        return EpochPrediction(base, kind, self._hit_rates.get(kind, 1.0) >= EPOCHS_GUESS_SHARE)

    def last_write_was_object(self, set_index: int, key: bytes) -> bool:
        written = self._written.get((set_index, key))
        return written is not None and written.is_object

    def was_written_by_this_node(self, set_index: int, key: bytes, revision: int) -> bool:
        """Returns whether this node made the key's last write in this set, at this placement revision or later."""
        written = self._written.get((set_index, key))
        return (
            written is not None
            and written.here
            and ep.placement_revision_of(written.epoch) >= revision
        )

    def record_prediction_outcome(self, guess: EpochPrediction, right: bool) -> None:
        """Updates the hit rate, whether or not the guess was used."""
        share = self._hit_rates.get(guess.kind)
        if share is None:
            if right:
                return  # a missing entry means a hit rate of 1
            if len(self._hit_rates) >= _SHARES:
                self._hit_rates.clear()
            share = 1.0
        self._hit_rates[guess.kind] = share + ((1.0 if right else 0.0) - share) * _WEIGHT

    def record_epoch_floor(self, set_index: int, floor: bytes) -> None:
        if floor > self._floors.get(set_index, ep.ZERO):
            self._floors[set_index] = floor

    def record_own_write(
        self, set_index: int, key: bytes, epoch: bytes, *, is_object: bool
    ) -> None:
        """Records an acknowledged write of this node."""
        self._written.put((set_index, key), LastWrite(epoch, is_object, here=True))

    def record_commit_notification(
        self, set_index: int, key: bytes, epoch: bytes, *, is_object: bool
    ) -> None:
        known = self._written.get((set_index, key))
        if known is None or epoch > known.epoch:
            self._written.put((set_index, key), LastWrite(epoch, is_object, here=False))

    def invalidate(self, set_index: int, key: bytes) -> None:
        """Drops the key after a write that was not acknowledged."""
        self._written.discard((set_index, key))
