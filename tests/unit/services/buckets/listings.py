"""Requests listings, predicts their results and counts the rows that they read."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

import pytest

from node.api.s3.response_fields import parse_version_id
from node.base.model.listings import ListRequest, VersionListing
from node.base.model.objects import DeleteRequest
from tests.fakes.in_process_cluster import InProcessCluster
from tests.fakes.memory_drive import MemoryCursor, MemoryEngine


def count_rows_read(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Returns a counter whose "rows" grows with every row that any drive reads."""
    work: Counter[str] = Counter()
    scan, get, current_row = MemoryEngine.scan, MemoryEngine.get, MemoryCursor.current_row

    def counted_scan(
        self: MemoryEngine, *bounds: bytes, **options: int
    ) -> Iterator[tuple[bytes, bytes]]:
        for row in scan(self, *bounds, **options):
            work["rows"] += 1
            yield row

    monkeypatch.setattr(MemoryEngine, "scan", counted_scan)
    monkeypatch.setattr(MemoryEngine, "get", lambda *a: work.update(["rows"]) or get(*a))
    monkeypatch.setattr(
        MemoryCursor, "current_row", lambda c: work.update(["rows"]) or current_row(c)
    )
    return work


def oracle(keys: set[str], prefix: str, delimiter: str) -> list[str]:
    """Returns the expected keys and common prefixes in order."""
    found = []
    for key in sorted(keys, key=str.encode):
        if not key.startswith(prefix):
            continue
        cut = key.find(delimiter, len(prefix)) if delimiter else -1
        name = "group " + key[: cut + len(delimiter)] if cut >= 0 else key
        if name not in found:
            found.append(name)
    return found


Row = tuple[str, str]  # a key and version id, or a common prefix and ""


async def list_page(world: InProcessCluster, markers: Row, **options: object) -> VersionListing:
    key, version = markers
    return await world.on(
        2,
        lambda o, d: o.list_versions(
            "bucket",
            ListRequest(
                after=key, after_id=parse_version_id(version or None), may_truncate=True, **options
            ),
            deadline=d,
        ),
    )


async def delete_together(world: InProcessCluster, rows: list[Row]) -> None:
    requests = [DeleteRequest(key=key, version=version) for key, version in rows]
    results = await world.on(1, lambda o, d: o.delete_batch("bucket", requests, deadline=d))
    assert not any(isinstance(result, Exception) for result in results)
