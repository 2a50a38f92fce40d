"""Versions as the source lists them, and the place that each gets among the versions here. No I/O.

A place is what decision 0022 says of a version's id: it begins with its time, and behind that is unique. A Holdfast's
own id is one already and stays. Of any other the time is followed by what its id comes to, so whoever copies a version,
and however often, makes the same one. Versions of one moment are set a microsecond apart, in the order of the listing.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from uuid import UUID

from node.model.versions import LAST, NULL, NULL_PLACE, place_of, time_of
from node.protocol.record import Record

_OWN = re.compile(r"[0-9a-f]{48}")
_NO_MARK = "0" * 32


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceVersion:
    """A version or delete marker. `version` "": the bucket never had versions. `place`: here, once it is known."""

    key: str
    version: str
    etag: str
    size: int
    mtime_ns: int
    is_marker: bool = False
    is_latest: bool = False
    place: str = ""

    @property
    def mark(self) -> str:
        """What tells it from the other versions of its key."""
        return self.place[16:48]

    @property
    def is_null(self) -> bool:
        return self.version in ("", NULL)


def mark_of(record: Record) -> str:
    """The same of a version here."""
    return place_of(record)[16:48]


def placed(versions: Iterable[SourceVersion]) -> tuple[SourceVersion, ...]:
    """All versions of one key, the newest first, each with its place."""
    known = list(versions)
    if all(_OWN.fullmatch(one.version) for one in known):
        found = [replace(one, place=one.version) for one in known]
        return tuple(sorted(found, key=lambda one: one.place))
    known.sort(key=lambda one: (one.mtime_ns, one.is_latest), reverse=True)
    result: list[SourceVersion] = []
    moment = 0
    for one in reversed(known):
        moment = max(one.mtime_ns // 1000, moment + 1)
        if _OWN.fullmatch(one.version):  # beside a null version, of before they were on
            moment = max(moment, time_of(one.version))
            place = one.version
        else:
            place = f"{LAST - moment:016x}{_mark(one.version)}"
        result.append(replace(one, place=place + (NULL_PLACE if one.is_null else "")))
    return tuple(reversed(result))


def _mark(version: str) -> str:
    if version in ("", NULL):
        return _NO_MARK
    try:
        return UUID(version).hex  # as MinIO has them: an operator finds one again by it
    except ValueError:
        return hashlib.blake2b(version.encode(), digest_size=16).hexdigest()


def by_key(versions: Sequence[SourceVersion]) -> dict[str, tuple[SourceVersion, ...]]:
    """Those of each key, with their places, in the order of the keys."""
    found: dict[str, list[SourceVersion]] = {}
    for one in versions:
        found.setdefault(one.key, []).append(one)
    return {key: placed(found[key]) for key in sorted(found, key=str.encode)}
