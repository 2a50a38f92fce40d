"""Finds what a policy says about unique ids, which change when users and roles are created from an export. No I/O."""

from __future__ import annotations

import json
import re
from typing import Any

from iam.foreign_policies import as_list

_UNIQUE_ID = re.compile(r"(AIDA|AROA)([A-Z2-7]{17}|[A-Z2-7]+[*?])", re.IGNORECASE)


def find_restricted_id(document: dict[str, Any]) -> str:
    """Returns a unique id whose owner would gain rights with another id, or ""."""
    for statement in as_list(document.get("Statement", [])):
        for operator, keys in (statement.get("Condition") or {}).items():
            if ("Not" in operator) == (statement["Effect"] == "Deny"):
                continue  # the id is privileged, so another one gets less
            for key, values in keys.items():
                if key.lower() == "aws:userid" and (found := _UNIQUE_ID.search(json.dumps(values))):
                    return found[0]
    return ""


def describe_restricted_id(where: str, identifier: str) -> str:
    return (
        f"{where} restricts the aws:userid {identifier}, and a copy of that identity would have "
        "another id: use aws:username or aws:PrincipalArn in the condition"
    )


def drop_deleted_principals(document: dict[str, Any]) -> dict[str, Any]:
    """Returns a bucket policy without its deleted principals, which read as ids and cannot be saved again.

    Raises ValueError for one in NotPrincipal, where a shorter list can exempt the rest of its account.
    """
    statements, kept = as_list(document.get("Statement", [])), []
    for statement in statements:
        excluded, named = statement.get("NotPrincipal"), statement.get("Principal")
        if _without_ids(excluded) != excluded:
            raise ValueError(
                "its NotPrincipal names a deleted user or role: save it without that id"
            )
        if named is None:
            kept.append(statement)
        elif remaining := _without_ids(named):
            kept.append(statement | {"Principal": remaining})
    if kept == statements:
        return document
    return document | {"Statement": kept} if kept else {}


def _without_ids(principals: Any) -> Any:
    if not isinstance(principals, dict):
        return principals
    found = {}
    for kind, value in principals.items():
        if names := [each for each in as_list(value) if not _UNIQUE_ID.match(each)]:
            found[kind] = names if isinstance(value, list) else value
    return found
