"""What is known of a bucket: its settings, what it holds, and what it may hold."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    pass


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketInfo:
    name: str
    created_s: float
    generation: int
    owner: str
    region: str = ""
    settings: dict[str, str] = field(
        default_factory=dict
    )  # versioning, policy, … documents by name


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketUsage:
    """What a bucket holds: its objects and their bytes, and the older versions beside them. Parts are not counted."""

    objects: int = 0
    size_bytes: int = 0
    older_versions: int = 0
    older_bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Quota:
    """What a bucket may hold, older versions included; 0: as much as there is room for."""

    size_bytes: int = 0
    objects: int = 0


NO_QUOTA = Quota()

NO_SETTINGS: Mapping[str, str] = MappingProxyType({})
