"""The base class of every group of object store operations."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Any

from node.base.model.objects import Conditions
from node.cluster.quorum.lookup import LookupResult
from node.services.objects.version_reader import VersionReader


@dataclass(kw_only=True, eq=False, repr=False)
class StoreOperations:
    """The base class of the mixins that make up `ObjectStore`. `ReadThroughStore` overrides its two hooks."""

    reader: VersionReader

    def components_for(self, group: type[StoreOperations]) -> dict[str, Any]:
        """Returns the constructor arguments for a `group` that shares this object's components."""
        return {field.name: getattr(self, field.name) for field in fields(group)}

    async def _prefetch_if_conditional_write(
        self, bucket: str, key: str, conditions: Conditions, deadline: float
    ) -> None:
        """Runs before a conditional write. There is nothing to fetch unless the bucket is being migrated."""

    async def _find_copy_source(
        self, bucket: str, key: str, version: str, deadline: float
    ) -> LookupResult:
        return await self.reader.find(bucket, key, version, inline=True, deadline=deadline)
