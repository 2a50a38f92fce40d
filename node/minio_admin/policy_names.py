"""Translates built-in policy names between Holdfast and MinIO. Only one name differs."""

from __future__ import annotations

from collections.abc import Iterable

from iam.imports import SAME

_MINIO_NAMES = {ours: theirs for theirs, ours in SAME.items()}


def from_minio(name: str) -> str:
    return SAME.get(name, name)


def to_minio(name: str) -> str:
    return _MINIO_NAMES.get(name, name)


def format_minio_name_list(policies: Iterable[str]) -> str:
    return ",".join(map(to_minio, policies))


def parse_minio_name_list(text: str) -> tuple[str, ...]:
    return tuple(
        dict.fromkeys(from_minio(name.strip()) for name in text.split(",") if name.strip())
    )
