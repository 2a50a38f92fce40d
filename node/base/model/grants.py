"""The stored form of bucket and object ACLs: one "PERMISSION grantee" line per grant.

The empty string is the default ACL, which gives the owner full control.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from iam.sized_cache import parsed_text_cache

ACL = "acl"  # key in bucket settings and in a record's annotations
_NO_GRANTS = "-"  # an explicitly empty ACL


@dataclass(frozen=True, slots=True)
class Grant:
    permission: str
    grantee: str  # a canonical id or a group's URI


@parsed_text_cache(4096)
def parse_grants(text: str, owner_id: str) -> tuple[Grant, ...]:
    if not text:
        return (Grant("FULL_CONTROL", owner_id),)
    if text == _NO_GRANTS:
        return ()
    return tuple(Grant(*line.split(" ", 1)) for line in text.split("\n"))


def serialize_grants(grants: Iterable[Grant], owner_id: str) -> str:
    listed = tuple(grants)
    if listed == (Grant("FULL_CONTROL", owner_id),):
        return ""
    return "\n".join(f"{grant.permission} {grant.grantee}" for grant in listed) or _NO_GRANTS
