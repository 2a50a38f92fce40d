"""The base class of every group of object store operations."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, fields
from typing import Any

from node.base.model.objects import Conditions
from node.base.protocol.record import Record
from node.cluster.quorum.lookup import LookupResult
from node.services.objects.version_reader import VersionReader

SourceCheck = Callable[[Record], Awaitable[object]]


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
        self, bucket: str, key: str, version: str, check: SourceCheck, deadline: float
    ) -> LookupResult:
        """`check` lets a migration refuse the request before it fetches the data. The caller checks the result."""
        return await self.reader.find(bucket, key, version, inline=True, deadline=deadline)
