"""What a request to IAM is about, as policies see it: what it does to what, and its condition keys."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from iam.minio.requests import OPERATION
from iam.model import Holder, Role, User, iam_arn
from node.http.asgi import Scope
from node.http.proxies import sender
from node.iam_api import responses
from node.iam_api.types import Action, Call, request_tags

# What is not there before: its kind, and the parameter that names it.
_CREATED = {
    "CreatePolicy": {"policy": "PolicyName"},
    "CreateVirtualMFADevice": {"mfa": "VirtualMFADeviceName"},
}
# To give somebody tags when he is made is a deed of its own.
_TAGGING = {
    "CreateUser": "iam:TagUser",
    "CreateRole": "iam:TagRole",
    "CreatePolicy": "iam:TagPolicy",
    "CreateVirtualMFADevice": "iam:TagMFADevice",
}
_REGION = "us-east-1"  # IAM is one service for all regions
_HEADER_KEYS = {b"user-agent": "aws:UserAgent", b"referer": "aws:Referer"}


class Permission(NamedTuple):
    """One of the things that a request does: the caller has to be allowed each of them."""

    action: str
    resource: str


def context_of(scope: Scope, trusted_proxies: tuple[str, ...], now_s: float) -> dict[str, str]:
    """From where, how and when."""
    address, scheme = sender(scope, trusted_proxies)
    return {
        "aws:SourceIp": address,
        "aws:SecureTransport": "true" if scheme == "https" else "false",
        "aws:EpochTime": str(int(now_s)),
        "aws:CurrentTime": responses.time(now_s),
        "aws:RequestedRegion": _REGION,
        **({OPERATION: scope[OPERATION]} if OPERATION in scope else {}),  # set by node.minio_admin
        **{
            _HEADER_KEYS[name]: value.decode("latin-1")
            for name, value in scope["headers"]
            if name in _HEADER_KEYS
        },
    }


def allows(call: Call, row: Action) -> bool:
    """Whether the caller may do what the row says, to whom `call` names."""
    return first_denied(call, row) is None


def first_denied(call: Call, row: Action) -> Permission | None:
    """The first deed that the caller may not do."""
    context = {**call.context, **conditions_of(call, row)}
    for permission in required_permissions(call, row):
        if not call.identity.allows(call.caller, permission.action, permission.resource, context):
            return permission
    return None


def required_permissions(call: Call, row: Action) -> Iterator[Permission]:
    action, resource = f"{row.service}:{row.name}", resource_of(call, row)
    yield Permission(action, resource)
    if call.tags and row.name in _TAGGING:
        yield Permission(_TAGGING[row.name], resource)
    if "NewPath" in row.parameters:  # policies may give more to whoever has the new name or path
        kind = row.resource.removesuffix("Name")
        name = call.get(f"New{kind}Name") or call[row.resource]
        path = call.get("NewPath") or _path(resource)
        yield Permission(action, iam_arn(call.account, kind.lower(), name, path))


def _path(arn: str) -> str:
    """The path in the ARN of a user or a group."""
    return f"/{arn.partition('/')[2]}".rpartition("/")[0] + "/"


def conditions_of(call: Call, row: Action) -> dict[str, Any]:
    """What policies may ask of the request, and of the user or the role that it concerns."""
    found: dict[str, Any] = {}
    if call.get("PolicyArn"):
        found["iam:PolicyARN"] = call["PolicyArn"]
    found |= request_tags(dict(call.tags))
    if call.get("TagKeys"):
        found["aws:TagKeys"] = call["TagKeys"]
    indexes: Mapping[str, Mapping[str, User | Role]] = {
        "UserName": call.identities.user_index,
        "RoleName": call.identities.role_index,
    }
    entity = indexes.get(row.resource, {}).get(call.get(row.resource))
    if entity is not None:
        for name, value in entity.tags:
            found |= {f"aws:ResourceTag/{name}": value, f"iam:ResourceTag/{name}": value}
        if entity.boundary:
            found["iam:PermissionsBoundary"] = responses.boundary_arn(call.identities, entity)
    if call.get("PermissionsBoundary"):
        found["iam:PermissionsBoundary"] = call["PermissionsBoundary"]
    return found


def resource_of(call: Call, row: Action) -> str:
    """The ARN that a policy has to allow the action on."""
    on, directory = row.resource, call.identities
    if on == "":
        for kind, name in _CREATED.get(row.name, {}).items():
            return iam_arn(call.account, kind, call[name], call.get("Path", "/"))
        return "*"
    if on.endswith("Arn") or on == "SerialNumber":
        return str(call[on])
    if on == "AccessKeyId":
        user, _ = directory.key_index.get(call[on], (None, None))
        return "*" if user is None else iam_arn(call.account, "user", user.name, user.path)
    kind = on.removesuffix("Name").lower()
    if kind == "user" and "UserName" not in call.given and call.caller.principal.arn:
        return call.caller.principal.arn
    name = call[on]
    indexes: Mapping[str, Mapping[str, Holder]] = {
        "user": directory.user_index,
        "group": directory.group_index,
        "role": directory.role_index,
    }
    known = indexes[kind].get(name)
    return iam_arn(call.account, kind, name, known.path if known else call.get("Path", "/"))


def describe_denied(row: Action, permission: Permission) -> str:
    """For a refusal: whose access key it is, only those are told who may ask."""
    resource = "*" if row.resource == "AccessKeyId" else permission.resource
    return f"{permission.action} on resource: {resource}"
