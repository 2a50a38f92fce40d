"""The options of `holdfast bucket import`, as the admin API passes them to the S3 layer."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportOptions:
    """The options and permissions for importing bucket settings from an export archive.

    `quotas`: the caller may set quotas. `master_keys` are those that exist; `create_key` is None unless the caller may
    create others. `all_locked`: the archive is right if it marks every bucket as locked. `partial`: import the rest if
    something is lost.
    """

    quotas: bool
    master_keys: frozenset[str]
    create_key: Callable[[str], Awaitable[object]] | None
    all_locked: bool
    partial: bool
