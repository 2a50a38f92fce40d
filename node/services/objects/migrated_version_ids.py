"""Finds a noncurrent version of a migrated object by the id that it had at the source.

A version is stored under its sort key: its time, followed by a suffix that is derived from the source's id. The id
alone does not give the time, so the sort keys of the object are listed once and cached.
"""

from __future__ import annotations

from node.base.model.versions import foreign_id_to_sort_suffix, sort_key_suffix
from node.services.buckets.listing import KeyLister

_CACHED_KEYS = 8  # so that visiting every version of a key does not list the key each time


class MigratedVersionIndex:
    """Maps source version ids to sort keys. `prefix` is the name prefix of a key's noncurrent records."""

    def __init__(self, lister: KeyLister) -> None:
        self._lister = lister
        self._sort_keys: dict[str, dict[str, str]] = {}

    def get_cached_sort_key(self, prefix: str, source_id: str) -> str | None:
        """Returns the sort key from the last listing. The caller checks that the version still exists."""
        return self._sort_keys.get(prefix, {}).get(foreign_id_to_sort_suffix(source_id))

    async def find_sort_key(self, prefix: str, source_id: str, *, deadline: float) -> str | None:
        """Returns the sort key, or None if no noncurrent version has this id."""
        sort_keys: dict[str, str] = {}
        async for entry in self._lister.scan_system_bucket(prefix, lambda: deadline, markers=True):
            sort_key = entry.key.decode().removeprefix(prefix)
            sort_keys[sort_key_suffix(sort_key)] = sort_key
        self._sort_keys.pop(prefix, None)
        self._sort_keys[prefix] = sort_keys
        if len(self._sort_keys) > _CACHED_KEYS:
            del self._sort_keys[next(iter(self._sort_keys))]
        return sort_keys.get(foreign_id_to_sort_suffix(source_id))
