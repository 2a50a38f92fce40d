"""Parses and evaluates access control lists (ACLs).

Each user is a grantee with their own canonical id, as an account is on AWS. ACLs apply only if the bucket's Object
Ownership setting enables them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from xml.etree.ElementTree import Element

from node.api.s3.messages import xml_bodies, xml_schema
from node.base.errors import CodedError
from node.base.model.grants import Grant, parse_grants, serialize_grants

_GROUPS = "http://acs.amazonaws.com/groups/"
ALL_USERS = f"{_GROUPS}global/AllUsers"
AUTHENTICATED_USERS = f"{_GROUPS}global/AuthenticatedUsers"
LOG_DELIVERY = f"{_GROUPS}s3/LogDelivery"
PUBLIC = frozenset({ALL_USERS, AUTHENTICATED_USERS})
PERMISSIONS = ("FULL_CONTROL", "READ", "WRITE", "READ_ACP", "WRITE_ACP")
MAX_GRANTS = 100

GRAMMAR = {
    "AccessControlPolicy": "AccessControlList? Owner?",
    "Owner": "DisplayName? ID?",
    "AccessControlList": "Grant*",
    "Grant": "Grantee? Permission?",
    "Grantee": "DisplayName? EmailAddress? ID? Type? URI?",  # MinIO mode returns Type
}
CANNED: Mapping[str, tuple[tuple[str, str], ...]] = {
    "private": (),
    "public-read": (("READ", ALL_USERS),),
    "public-read-write": (("READ", ALL_USERS), ("WRITE", ALL_USERS)),
    "authenticated-read": (("READ", AUTHENTICATED_USERS),),
    "log-delivery-write": (("WRITE", LOG_DELIVERY), ("READ_ACP", LOG_DELIVERY)),
    "aws-exec-read": (),
}
GRANT_HEADERS = {
    f"x-amz-grant-{permission.lower().replace('_', '-')}": permission for permission in PERMISSIONS
}
# Possessive, because three of its parts match spaces and backtracking would take cubic time.
_HEADER_GRANTEE = re.compile(r'\s*(id|uri|emailAddress)\s*=\s*+"?([^",]*+)"?\s*')


def grants_permission(text: str, owner_id: str, permission: str, callers: frozenset[str]) -> bool:
    """Returns whether the ACL grants `permission` to one of `callers`. The owner may always read and write the ACL."""
    if owner_id in callers and permission.endswith("_ACP"):
        return True
    return any(
        grant.grantee in callers and grant.permission in (permission, "FULL_CONTROL")
        for grant in parse_grants(text, owner_id)
    )


def is_public_acl(text: str) -> bool:
    """Returns whether the ACL grants anything to all users or to all authenticated users."""
    return any(grant.grantee in PUBLIC for grant in parse_grants(text, ""))


def closest_canned_acl(text: str) -> str:
    """Returns the canned ACL that gives the same groups read access. Grants to individual users are dropped."""
    grants = parse_grants(text, "")
    readers = {grant.grantee for grant in grants if grant.permission in ("READ", "FULL_CONTROL")}
    if ALL_USERS in readers:
        return "public-read"
    return "authenticated-read" if AUTHENTICATED_USERS in readers else "private"


def parse_acl_headers(
    headers: Mapping[str, str], owner_id: str, bucket_owner_id: str
) -> str | None:
    canned = headers.get("x-amz-acl")
    granted = [name for name in GRANT_HEADERS if name in headers]
    if canned is not None and granted:
        raise CodedError(
            "InvalidRequest", "Specifying both Canned ACLs and Header Grants is not allowed"
        )
    if canned is not None:
        return serialize_grants(_expand_canned_acl(canned, owner_id, bucket_owner_id), owner_id)
    if not granted:
        return None
    grants = [
        Grant(GRANT_HEADERS[name], _parse_header_grantee(item))
        for name in granted
        for item in headers[name].split(",")
    ]
    return _validate_and_serialize(grants, owner_id)


def _expand_canned_acl(name: str, owner_id: str, bucket_owner_id: str) -> tuple[Grant, ...]:
    mine = Grant("FULL_CONTROL", owner_id)
    if name in ("bucket-owner-read", "bucket-owner-full-control"):
        permission = "READ" if name == "bucket-owner-read" else "FULL_CONTROL"
        theirs = Grant(permission, bucket_owner_id)
        return (mine,) if owner_id == bucket_owner_id else (mine, theirs)
    if name not in CANNED:
        raise CodedError("InvalidArgument", "", ArgumentName="x-amz-acl", ArgumentValue=name[:100])
    return (mine, *(Grant(*grant) for grant in CANNED[name]))


def _parse_header_grantee(item: str) -> str:
    found = _HEADER_GRANTEE.fullmatch(item)
    if found is None:
        raise CodedError("InvalidArgument", "Argument format not recognized")
    return _validate_grantee(found[1], found[2])


def _validate_grantee(kind: str, name: str) -> str:
    """Validates the syntax of a grantee and returns it. `kind` is id, uri or emailAddress."""
    if kind == "emailAddress":
        raise CodedError(
            "UnresolvableGrantByEmailAddress",
            "The e-mail address you provided does not match any account on record",
        )
    if kind == "uri" and name not in (*PUBLIC, LOG_DELIVERY):
        raise CodedError("InvalidArgument", "Invalid group uri", ArgumentValue=name[:100])
    if kind == "id" and not re.fullmatch("[0-9a-f]{64}", name):
        raise CodedError("InvalidArgument", "Invalid id", ArgumentValue=name[:100])
    return name


def parse_acl_document(data: bytes, owner_id: str) -> str:
    """Parses an AccessControlPolicy document. Raises MalformedXML, MalformedACLError or InvalidArgument."""
    document = xml_schema.parse_and_validate(data, "AccessControlPolicy", GRAMMAR)
    lists = list(xml_bodies.find_children(document, "AccessControlList"))
    owners = list(xml_bodies.find_children(document, "Owner"))
    if not lists or not owners:
        raise _malformed_acl_error()
    if xml_schema.first_child_text(owners[0], "ID") != owner_id:
        raise CodedError("AccessDenied", "Access Denied: the owner cannot be changed")
    return _validate_and_serialize([_parse_grant(element) for element in lists[0]], owner_id)


def _parse_grant(element: Element) -> Grant:
    permission = xml_schema.first_child_text(element, "Permission")
    grantee = next(xml_bodies.find_children(element, "Grantee"), None)
    if grantee is None or permission not in PERMISSIONS:
        raise _malformed_acl_error()
    for kind, element_name in (("id", "ID"), ("uri", "URI"), ("emailAddress", "EmailAddress")):
        if name := xml_schema.first_child_text(grantee, element_name):
            return Grant(permission, _validate_grantee(kind, name))
    raise _malformed_acl_error()


def _validate_and_serialize(grants: list[Grant], owner_id: str) -> str:
    if len(grants) > MAX_GRANTS:
        raise _malformed_acl_error()
    return serialize_grants(grants, owner_id)


def _malformed_acl_error() -> CodedError:
    return CodedError(
        "MalformedACLError",
        "The XML you provided was not well-formed or did not validate against our published schema",
    )
