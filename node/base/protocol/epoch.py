"""Epochs, which order the writes to a key: a number and an attempt id, encoded as 24 bytes that sort correctly.

The number is 8 bytes, big-endian. The attempt id is globally unique: 4 bytes of node hash, 6 of process incarnation
and 6 of counter. As bytes, epochs are hashable and need no encoding.

The upper bits of the number are the placement revision under which the key arrived in its erasure set, so a
relocated key is newer than all its earlier versions (tests/model/move_model.py).
"""

from __future__ import annotations

import hashlib

EPOCH_BYTES = 24
ATTEMPT_BYTES = 16
ZERO = bytes(EPOCH_BYTES)
_REVISION_SHIFT = 40
_FLOOR_STEP = 64  # epoch numbers; a power of two, so that rounding never changes the revision


def make_epoch(number: int, attempt: bytes) -> bytes:
    assert len(attempt) == ATTEMPT_BYTES and number >= 0
    return number.to_bytes(8, "big") + attempt


def epoch_number(epoch: bytes) -> int:
    assert len(epoch) == EPOCH_BYTES
    return int.from_bytes(epoch[:8], "big")


def round_up_floor(epoch: bytes) -> bytes:
    """Returns the floor for collecting a tombstone. It also covers most others that were written above the same floor.

    Any higher floor is safe: the model lets the tombstone of another key raise it to any epoch at any time.
    """
    return make_epoch(epoch_number(epoch) | _FLOOR_STEP - 1, b"\xff" * ATTEMPT_BYTES)


def placement_revision_of(epoch: bytes) -> int:
    return epoch_number(epoch) >> _REVISION_SHIFT


def placement_revision_of_number(number: int) -> int:
    return number >> _REVISION_SHIFT


def first_epoch_of_revision(revision: int) -> bytes:
    """Returns an epoch above all writes before `revision`, used to fence the set that keys are leaving."""
    return make_epoch(revision << _REVISION_SHIFT, bytes(ATTEMPT_BYTES))


def min_epoch_after_relocation(revision: int) -> bytes:
    """Returns the lowest base in a set that receives keys: above the horizon and the cleanup that follows it."""
    return make_epoch(
        (revision << _REVISION_SHIFT) + (1 << _REVISION_SHIFT - 1), bytes(ATTEMPT_BYTES)
    )


class AttemptIdGenerator:
    """Generates unique attempt ids.

    Uniqueness across restarts requires `incarnation` (48 bits of wall-clock milliseconds) to grow with each start.
    """

    def __init__(self, node: str, incarnation: int) -> None:
        node_bytes = hashlib.blake2b(node.encode(), digest_size=4).digest()
        self._prefix = node_bytes + (incarnation & (1 << 48) - 1).to_bytes(6, "big")
        self._counter = 0

    def next_id(self) -> bytes:
        self._counter += 1
        return self._prefix + self._counter.to_bytes(6, "big")
