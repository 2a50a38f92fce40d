"""Names the records of a key's versions. All of them are in the key's erasure set.

    version/<bucket>/<key> NUL <sort key>      a noncurrent version; the newest sorts first

The current version is stored under the key itself.
"""

from __future__ import annotations

from dataclasses import dataclass

from node.base.model.versions import NULL_SUFFIX, VERSION_PREFIX
from node.base.protocol import record as records
from node.cluster.quorum.cluster import SYSTEM_BUCKET, SetView


def is_null_version_sort_key(sort_key: str) -> bool:
    return sort_key.endswith(NULL_SUFFIX)


def noncurrent_record_name(bucket: str, key: str, sort_key: str) -> str:
    return f"{VERSION_PREFIX}{bucket}/{key}\0{sort_key}"


def version_lock_resource(bucket: str, key: str) -> str:
    return f"versions:{bucket}/{key}"


def parse_noncurrent_record_name(name: str) -> tuple[str, str, str]:
    """Splits the name of a noncurrent version into (bucket, key, sort key)."""
    path, _, sort_key = name.removeprefix(VERSION_PREFIX).rpartition("\0")
    bucket, _, key = path.partition("/")
    return bucket, key, sort_key


@dataclass(frozen=True, slots=True)
class KeyLocation:
    """A bucket and key, with the erasure set that stores them."""

    view: SetView
    bucket: str
    key: str

    @property
    def catalog_key(self) -> bytes:
        return records.catalog_key(self.bucket, self.key)

    @property
    def previous_erasure_set(self) -> SetView | None:
        return self.view.previous_set_for_key(self.bucket, self.key)

    def noncurrent_catalog_key(self, sort_key: str) -> bytes:
        name = noncurrent_record_name(self.bucket, self.key, sort_key)
        return records.catalog_key(SYSTEM_BUCKET, name)
