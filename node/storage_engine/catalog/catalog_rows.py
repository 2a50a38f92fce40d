"""The part of Catalog that its counters and indexes use, declared apart to avoid an import cycle."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from node.storage_engine.catalog.rocksdb import RocksDatabase


class CatalogRows(Protocol):
    engine: RocksDatabase
    wall: Callable[[], float]
    rebuilding: bool
    uses_segments: bool
    in_doubt: dict[bytes, dict[bytes, float]]

    def get(self, row: bytes) -> bytes | None: ...
    def put(self, row: bytes, value: bytes) -> None: ...
    def put_number(self, row: bytes, number: int) -> None: ...
    def delete(self, row: bytes) -> None: ...
    def write_pending_batch(self) -> bool: ...
    def has_unsynced_rows(self) -> bool: ...
