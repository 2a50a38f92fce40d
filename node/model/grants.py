"""Access control lists as a bucket or a record keeps them: grants to users and groups.

Kept is one line for each grant, "PERMISSION grantee"; "" is what everything has that nobody gave a list: its
owner may do all.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from functools import lru_cache

ACL = "acl"  # the bucket's setting, and its name in a record's annotations
_NO_GRANTS = "-"  # a list that was emptied on purpose


@dataclass(frozen=True, slots=True)
class Grant:
    permission: str
    grantee: str  # a canonical id or a group's URI


@lru_cache(maxsize=4096)
def grants_of(text: str, owner_id: str) -> tuple[Grant, ...]:
    """The grants of a list as it is kept."""
    if not text:
        return (Grant("FULL_CONTROL", owner_id),)
    if text == _NO_GRANTS:
        return ()
    return tuple(Grant(*line.split(" ", 1)) for line in text.split("\n"))


def text_of(grants: Iterable[Grant], owner_id: str) -> str:
    """The form in which a list is kept."""
    listed = tuple(grants)
    if listed == (Grant("FULL_CONTROL", owner_id),):
        return ""
    return "\n".join(f"{grant.permission} {grant.grantee}" for grant in listed) or _NO_GRANTS
