"""What a coordinator knows of the highest epochs of keys without asking: the base of a write in one round.

Theory of operation. A drive accepts a commit only if its highest epoch is not above the base that the commit names.
So any highest epoch that was read once is a safe base, however long ago: if somebody wrote since, the drives refuse,
the attempt is dead, and the write goes on as one that asked first (docs/decisions/0011). What is guessed here
decides how long a write takes, never what it does.

    a key written lately       the epoch written last; commit notifications tell every node of the others' writes
    any other key              none was ever written: the highest floor that was heard of in the set

A drive without a record answers its floor, which other keys' tombstones raise in small steps; the
guess lies above all epochs with that number. Each guess is compared with what turned out to be true,
also where it was not used. Where it was wrong too often lately, as where many keys are overwritten now and then,
writes ask first until it would have been right again.
"""

from __future__ import annotations

from collections import OrderedDict

import msgspec

from node.limits import EPOCH_CACHE_KEYS
from node.protocol import epoch as ep

EPOCHS_GUESS_SHARE = 0.75  # a guessed base must have been right so often lately to be tried
_WEIGHT = 1 / 16  # of one write in the share of right guesses
_SHARES = 1024


class _LastWrite(msgspec.Struct, frozen=True, gc=False):
    epoch: bytes
    is_object: bool
    here: bool  # by this node


class BaseGuess(msgspec.Struct, frozen=True):
    """A base to try. `kind` is counted by itself: (bucket, whether a write of the key is remembered)."""

    base: bytes
    kind: tuple[str, bool]
    likely: bool


class EpochCache:
    """The memory of one node."""

    def __init__(self) -> None:
        # By set, too: a key that moves has a register in each.
        self._written: OrderedDict[tuple[int, bytes], _LastWrite] = OrderedDict()
        self._floors: dict[int, bytes] = {}
        self._shares: dict[tuple[str, bool], float] = {}

    def guess(self, set_index: int, bucket: str, key: bytes) -> BaseGuess:
        written = self._written.get((set_index, key))
        kind = (bucket, written is not None)
        if written is not None:
            base = written.epoch
        else:
            base = self._floors.get(set_index, ep.ZERO)
            if base != ep.ZERO:
                base = ep.make(ep.number(base) + 1, bytes(ep.ATTEMPT_BYTES))
        return BaseGuess(base, kind, self._shares.get(kind, 1.0) >= EPOCHS_GUESS_SHARE)

    def holds_object(self, set_index: int, key: bytes) -> bool:
        """Whether the last write that is known of there is an object's."""
        written = self._written.get((set_index, key))
        return written is not None and written.is_object

    def began(self, set_index: int, key: bytes, revision: int) -> bool:
        """Whether this node wrote the key there last, and since this revision of the placement."""
        written = self._written.get((set_index, key))
        return written is not None and written.here and ep.revision(written.epoch) >= revision

    def record_outcome(self, guess: BaseGuess, right: bool) -> None:
        """What became, or would have become, of a guess."""
        share = self._shares.get(guess.kind)
        if share is None:
            if right:
                return  # as it is taken for without an entry
            if len(self._shares) >= _SHARES:
                self._shares.clear()
            share = 1.0
        self._shares[guess.kind] = share + ((1.0 if right else 0.0) - share) * _WEIGHT

    def floor(self, set_index: int, floor: bytes) -> None:
        """A drive of the set told its floor."""
        if floor > self._floors.get(set_index, ep.ZERO):
            self._floors[set_index] = floor

    def wrote(self, set_index: int, key: bytes, epoch: bytes, *, is_object: bool) -> None:
        """A write of this node was acknowledged."""
        self._remember((set_index, key), _LastWrite(epoch, is_object, here=True))

    def observe_commit(self, set_index: int, key: bytes, epoch: bytes, *, is_object: bool) -> None:
        """A write was decided, whoever coordinated it."""
        known = self._written.get((set_index, key))
        if known is None or epoch > known.epoch:
            self._remember((set_index, key), _LastWrite(epoch, is_object, here=False))

    def _remember(self, at: tuple[int, bytes], written: _LastWrite) -> None:
        self._written[at] = written
        self._written.move_to_end(at)
        if len(self._written) > EPOCH_CACHE_KEYS:
            self._written.popitem(last=False)

    def forget(self, set_index: int, key: bytes) -> None:
        """A write of the key ended otherwise than by being acknowledged."""
        self._written.pop((set_index, key), None)
