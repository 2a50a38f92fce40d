"""Policies by the names that clients of this protocol know. Only one of ours is called otherwise there."""

from __future__ import annotations

from collections.abc import Iterable

from iam.imports import SAME

_MINIO_NAMES = {from_minio: to_minio for to_minio, from_minio in SAME.items()}


def from_minio(name: str) -> str:
    return SAME.get(name, name)


def to_minio(name: str) -> str:
    return _MINIO_NAMES.get(name, name)


def joined(policies: Iterable[str]) -> str:
    """As they are told of a user or a group."""
    return ",".join(map(to_minio, policies))


def split(text: str) -> tuple[str, ...]:
    return tuple(
        dict.fromkeys(from_minio(name.strip()) for name in text.split(",") if name.strip())
    )
