"""Remembers the finished files, so that a later run need not read their shards again. Losing it costs only time."""

from __future__ import annotations

import sqlite3
from pathlib import Path
from typing import NamedTuple

LEDGER = "finished.sqlite"


class Finished(NamedTuple):
    content_id: str
    cluster_id: str
    size: int
    mtime_ns: int  # as the file system stored it


class Ledger:
    """Methods raise sqlite3.Error."""

    def __init__(self, folder: Path) -> None:
        # The supervisor has locked the target. A process that hangs on a drive would never release SQLite's lock.
        self._database = sqlite3.connect(f"{(folder / LEDGER).as_uri()}?nolock=1", uri=True)
        self._database.execute(
            "CREATE TABLE IF NOT EXISTS files (path TEXT PRIMARY KEY, content_id, cluster_id, size, mtime_ns) "
            "WITHOUT ROWID"
        )
        self.was_empty = not self._database.execute("SELECT 1 FROM files LIMIT 1").fetchall()

    def find(self, path: str) -> Finished | None:
        row = self._database.execute("SELECT * FROM files WHERE path = ?", (path,)).fetchone()
        return Finished(*row[1:]) if row else None

    def add(self, path: str, file: Finished) -> None:
        self._database.execute("REPLACE INTO files VALUES (?, ?, ?, ?, ?)", (path, *file))

    def commit(self) -> None:
        self._database.commit()

    def close(self) -> None:
        self._database.close()
