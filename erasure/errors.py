"""Exceptions raised by the erasure coding library."""

from __future__ import annotations


class ErasureError(Exception):
    """Base class of this package's errors."""


class GeometryError(ErasureError):
    """The cluster topology or the k-of-n geometry is not supported. The message suggests an alternative."""


class LayoutError(ErasureError):
    """A stripe layout, or a position in it, is invalid."""


class RowsError(ErasureError):
    """Rows given to the codec do not fit the geometry or each other."""


class BackendUnavailable(ErasureError):
    """The requested coding library is not installed or failed its self-test."""

    def __init__(self, backend: str) -> None:
        super().__init__(f"the {backend} coding library is not available")
        self.backend = backend


class NotEnoughShards(ErasureError):
    """Too few shards are available to decode a stripe. `have` and `need` count distinct shards."""

    def __init__(self, have: int, need: int) -> None:
        super().__init__(f"{have} shards available, {need} needed")
        self.have = have
        self.need = need


class ShardHeaderError(ErasureError):
    """A shard file's header is corrupt or has an unsupported version."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"bad shard header: {reason}")
        self.reason = reason


class FrameError(ErasureError):
    """A frame cannot be checksummed: the data id has the wrong length, or the frame is too short."""
