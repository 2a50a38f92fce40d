"""Policies by the names that clients of this protocol know. Only one of ours is called otherwise there."""

from __future__ import annotations

from collections.abc import Iterable

from iam.imports import SAME

_THEIRS = {ours: theirs for theirs, ours in SAME.items()}


def ours(name: str) -> str:
    return SAME.get(name, name)


def theirs(name: str) -> str:
    return _THEIRS.get(name, name)


def joined(policies: Iterable[str]) -> str:
    """As they are told of a user or a group."""
    return ",".join(map(theirs, policies))


def split(text: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(ours(name.strip()) for name in text.split(",") if name.strip()))
