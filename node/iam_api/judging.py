"""What a request to IAM is about, as policies see it: what it does to what, and its condition keys."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from iam.minio.requests import OPERATION
from iam.model import Holder, Role, User, iam_arn
from node.http.asgi import Scope
from node.http.proxies import sender
from node.iam_api import answers
from node.iam_api.shapes import Action, Call, request_tags

# What is not there before: its kind, and the parameter that names it.
_MADE = {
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
_TOLD = {b"user-agent": "aws:UserAgent", b"referer": "aws:Referer"}


class Deed(NamedTuple):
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
        "aws:CurrentTime": answers.time(now_s),
        "aws:RequestedRegion": _REGION,
        **({OPERATION: scope[OPERATION]} if OPERATION in scope else {}),  # set by node.minio_admin
        **{
            _TOLD[name]: value.decode("latin-1")
            for name, value in scope["headers"]
            if name in _TOLD
        },
    }


def allows(call: Call, row: Action) -> bool:
    """Whether the caller may do what the row says, to whom `call` names."""
    return refused(call, row) is None


def refused(call: Call, row: Action) -> Deed | None:
    """The first deed that the caller may not do."""
    context = {**call.context, **conditions_of(call, row)}
    for deed in deeds_of(call, row):
        if not call.identity.allows(call.caller, deed.action, deed.resource, context):
            return deed
    return None


def deeds_of(call: Call, row: Action) -> Iterator[Deed]:
    action, resource = f"{row.service}:{row.name}", resource_of(call, row)
    yield Deed(action, resource)
    if call.tags and row.name in _TAGGING:
        yield Deed(_TAGGING[row.name], resource)
    if "NewPath" in row.parameters:  # policies may give more to whoever has the new name or path
        kind = row.resource.removesuffix("Name")
        name = call.get(f"New{kind}Name") or call[row.resource]
        path = call.get("NewPath") or _path(resource)
        yield Deed(action, iam_arn(call.account, kind.lower(), name, path))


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
    there = indexes.get(row.resource, {}).get(call.get(row.resource))
    if there is not None:
        for name, value in there.tags:
            found |= {f"aws:ResourceTag/{name}": value, f"iam:ResourceTag/{name}": value}
        if there.boundary:
            found["iam:PermissionsBoundary"] = answers.boundary_arn(call.identities, there)
    if call.get("PermissionsBoundary"):
        found["iam:PermissionsBoundary"] = call["PermissionsBoundary"]
    return found


def resource_of(call: Call, row: Action) -> str:
    """The ARN that a policy has to allow the action on."""
    on, directory = row.resource, call.identities
    if on == "":
        for kind, name in _MADE.get(row.name, {}).items():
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


def told(row: Action, deed: Deed) -> str:
    """For a refusal: whose access key it is, only those are told who may ask."""
    resource = "*" if row.resource == "AccessKeyId" else deed.resource
    return f"{deed.action} on resource: {resource}"
