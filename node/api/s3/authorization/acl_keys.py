"""The condition keys of an ACL, which are the same for a canned ACL, grant headers and a document."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from node.api.s3.authorization import acl
from node.api.s3.messages import xml_bodies, xml_schema
from node.base.errors import CodedError
from node.base.model.grants import Grant, parse_grants

_CANNED_HEADER = "x-amz-acl"
HEADERS = (_CANNED_HEADER, *acl.GRANT_HEADERS)


def describe_acl_headers(headers: Mapping[str, str], owner_id: str) -> dict[str, Any]:
    """Returns the keys of the ACL in `headers`. `owner_id` is "" if the resource's owner is not known."""
    try:
        text = acl.parse_acl_headers(headers, owner_id, owner_id)
    except CodedError:  # the handler reports the error
        return {}
    if text is None:
        return {}
    grants = parse_grants(text, owner_id)
    if _CANNED_HEADER in headers:
        return _describe_grants(_without_owner(grants, owner_id))
    keys = _describe_grants(grants) | _name_canned_acl(_without_owner(grants, owner_id))
    for name in acl.GRANT_HEADERS.keys() & headers.keys():
        keys[f"s3:{name}"] = (headers[name], *keys[f"s3:{name}"])
    return keys


def describe_acl_document(data: bytes) -> dict[str, Any]:
    """Returns the keys of an AccessControlPolicy. The handler checks that it names the true owner."""
    try:
        document = xml_schema.parse_and_validate(data, "AccessControlPolicy", acl.GRAMMAR)
        owners = xml_bodies.find_children(document, "Owner")
        owner_id = next((xml_schema.first_child_text(owner, "ID") for owner in owners), "")
        text = acl.parse_acl_document(data, owner_id)
    except CodedError:  # the handler reports the error
        return {}
    grants = _without_owner(parse_grants(text, owner_id), owner_id)
    return _describe_grants(grants) | _name_canned_acl(grants)


def _without_owner(grants: Iterable[Grant], owner_id: str) -> list[Grant]:
    return [grant for grant in grants if grant != Grant("FULL_CONTROL", owner_id)]


def _describe_grants(grants: Iterable[Grant]) -> dict[str, Any]:
    keys = {}
    for header, permission in acl.GRANT_HEADERS.items():
        grantees = [
            ("uri" if "/" in grant.grantee else "id", grant.grantee)
            for grant in dict.fromkeys(grants)
            if grant.permission == permission
        ]
        if grantees:
            keys[f"s3:{header}"] = tuple(
                ", ".join(f"{kind}={quote}{name}{quote}" for kind, name in grantees)
                for quote in ("", '"')
            )
    return keys


def _name_canned_acl(grants: Iterable[Grant]) -> dict[str, str]:
    """Names only an equal canned ACL, or a policy that allows it would allow further grants too."""
    given = {(grant.permission, grant.grantee) for grant in grants}
    name = next((name for name, canned in acl.CANNED.items() if set(canned) == given), None)
    return {} if name is None else {f"s3:{_CANNED_HEADER}": name}
