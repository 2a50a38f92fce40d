"""Rewrites what only MinIO's policy grammar accepts, so that every version of Holdfast can read the stored policy.

Unknown elements stay, and are refused later: MinIO ignores them, so a misspelled Condition would grant too much.
"""

from __future__ import annotations

import json
import re
from typing import Any, NamedTuple

from ..document import MAX_DOCUMENT_BYTES
from ..errors import MalformedPolicy
from .requests import S3_ARN

_ELEMENTS = (
    "Version Id Statement Sid Effect Principal Action NotAction Resource NotResource Condition"
)
_SPELLINGS = {name.lower(): name for name in _ELEMENTS.split()}
_AWS_PRINCIPAL = re.compile(r"\*+|[0-9]{12}|arn:aws:(iam|sts)::[0-9]{12}:[^*?]+")


class RewrittenPolicy(NamedTuple):
    text: str
    ignored_principals: tuple[str, ...]


def correct_element_case(document: Any) -> Any:
    """Returns the policy with its elements in the usual case, which MinIO disregards. Raises MalformedPolicy."""
    document = _rename_elements(document)
    if isinstance(document, dict) and isinstance(document.get("Statement"), list):
        document["Statement"] = [*map(_rename_elements, document["Statement"])]
    return document


def _rename_elements(value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    return _to_dict([(_correct_case(name), each) for name, each in value.items()])


def _correct_case(name: str) -> str:
    return name if name == "ID" else _SPELLINGS.get(name.lower(), name)  # MinIO writes "ID"


def _to_dict(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(found := dict(pairs)) != len(pairs):
        raise MalformedPolicy("an element occurs twice")
    return found


def rewrite_bucket_policy(source: bytes, bucket: str) -> RewrittenPolicy | None:
    """Returns the policy in AWS's grammar, or None if it needs no rewriting or is not valid at MinIO either.

    The result keeps AWS's meaning, so a repeated Sid does not decide whether a Deny binds users.
    """
    if len(source) > MAX_DOCUMENT_BYTES:
        return None
    try:
        # Conditions compare numbers as they are written.
        given = json.loads(source.decode(), object_pairs_hook=_to_dict, parse_float=str)
        document = correct_element_case(given)
    except ValueError, RecursionError, MalformedPolicy:
        return None
    if not isinstance(document, dict) or not document.get("Version"):
        return None
    if "ID" in document and "Id" not in document:
        document["Id"] = document.pop("ID")
    listed = document.get("Statement")
    if listed is not None and not (
        isinstance(listed, list) and all(isinstance(each, dict) for each in listed)
    ):
        return None
    statements, sids, ignored = [], set(), []
    for statement in listed or ():
        if isinstance(sid := statement.get("Sid"), str) and sid:
            if sid in sids:
                del statement["Sid"]
            sids.add(sid)
        kept, dropped = _split_principals(statement.get("Principal"))
        ignored += dropped
        if not dropped:
            statements.append(statement)
        elif kept:
            statements.append(statement | {"Principal": kept})
    nothing = {"Effect": "Deny", "Principal": "*", "NotAction": "*", "Resource": S3_ARN + bucket}
    document["Statement"] = statements or [nothing]
    if document == given:
        return None
    text = json.dumps(document, separators=(",", ":"), ensure_ascii=False)
    return RewrittenPolicy(text, tuple(ignored))


def _split_principals(principal: Any) -> tuple[dict[str, Any], list[str]]:
    """Separates entries such as user names. They match no caller at MinIO, whose bucket policies are anonymous."""
    if not isinstance(principal, dict) or "AWS" not in principal:
        return {}, []
    entries = principal["AWS"] if isinstance(principal["AWS"], list) else [principal["AWS"]]
    dropped = [e for e in entries if isinstance(e, str) and e and not _AWS_PRINCIPAL.fullmatch(e)]
    kept = {kind: each for kind, each in principal.items() if kind != "AWS"}
    if rest := [each for each in entries if each not in dropped]:
        kept["AWS"] = rest
    return kept, dropped
