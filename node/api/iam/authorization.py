"""Authorizes IAM requests: derives the actions, resources and condition keys that policies are evaluated on."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from iam.minio.requests import OPERATION
from iam.model import Group, iam_arn
from node.api.http.asgi import Scope
from node.api.http.proxies import resolve_client_origin
from node.api.iam import responses
from node.api.iam.types import (
    ActionSpec,
    IamRequest,
    find_identity,
    request_tag_condition_keys,
    resource_tag_condition_keys,
)

# Actions that create a resource: its type, and the parameter that names it.
_CREATED = {
    "CreatePolicy": {"policy": "PolicyName"},
    "CreateVirtualMFADevice": {"mfa": "VirtualMFADeviceName"},
}
# Tagging a resource at creation requires an additional permission.
_TAGGING = {
    "CreateUser": "iam:TagUser",
    "CreateRole": "iam:TagRole",
    "CreatePolicy": "iam:TagPolicy",
    "CreateVirtualMFADevice": "iam:TagMFADevice",
    "CreateOpenIDConnectProvider": "iam:TagOpenIDConnectProvider",
}
_REGION = "us-east-1"  # IAM is a global service
_HEADER_KEYS = {b"user-agent": "aws:UserAgent", b"referer": "aws:Referer"}


class Permission(NamedTuple):
    """An action on a resource. A request may require several."""

    action: str
    resource: str


def global_condition_keys(
    scope: Scope, trusted_proxies: tuple[str, ...], now_s: float
) -> dict[str, str]:
    address, scheme = resolve_client_origin(scope, trusted_proxies)
    return {
        "aws:SourceIp": address,
        "aws:SecureTransport": "true" if scheme == "https" else "false",
        "aws:EpochTime": str(int(now_s)),
        "aws:CurrentTime": responses.format_timestamp(now_s),
        "aws:RequestedRegion": _REGION,
        **({OPERATION: scope[OPERATION]} if OPERATION in scope else {}),  # set by node.api.minio
        **{
            _HEADER_KEYS[name]: value.decode("latin-1")
            for name, value in scope["headers"]
            if name in _HEADER_KEYS
        },
    }


def find_denied_permission(call: IamRequest, spec: ActionSpec) -> Permission | None:
    context = {**call.context, **action_condition_keys(call, spec)}
    for permission in required_permissions(call, spec):
        action, resource = permission
        if not call.identity.is_allowed(call.caller, action, resource, context):
            return permission
    return None


def required_permissions(call: IamRequest, spec: ActionSpec) -> Iterator[Permission]:
    action, resource = f"{spec.service}:{spec.name}", target_resource_arn(call, spec)
    yield Permission(action, resource)
    if call.tags and spec.name in _TAGGING:
        yield Permission(_TAGGING[spec.name], resource)
    if "NewPath" in spec.parameters:  # policies may grant more to the new name or path
        kind = spec.resource.removesuffix("Name")
        name = call.get(f"New{kind}Name") or call[spec.resource]
        path = call.get("NewPath") or _path_from_arn(resource)
        yield Permission(action, iam_arn(call.account_id, kind.lower(), name, path))


def _path_from_arn(arn: str) -> str:
    return f"/{arn.partition('/')[2]}".rpartition("/")[0] + "/"


def action_condition_keys(call: IamRequest, spec: ActionSpec) -> dict[str, Any]:
    found: dict[str, Any] = {}
    if call.get("PolicyArn"):
        found["iam:PolicyARN"] = call["PolicyArn"]
    # From the admin APIs. As at MinIO, a key that never expires has no duration.
    if expires_s := float(call.get("KeyExpiry", 0)):
        found["svc:DurationSeconds"] = str(int(expires_s - call.now_s))
    found |= request_tag_condition_keys(dict(call.tags))
    if call.get("TagKeys"):
        found["aws:TagKeys"] = call["TagKeys"]
    kind = spec.resource.removesuffix("Name").lower()
    directory = call.account_directory
    entity = find_identity(directory, kind, call.get(spec.resource))
    if entity is not None and not isinstance(entity, Group):
        found |= resource_tag_condition_keys(entity.tags)
        if entity.boundary:
            found["iam:PermissionsBoundary"] = responses.boundary_arn(directory, entity)
    if call.get("PermissionsBoundary"):
        found["iam:PermissionsBoundary"] = call["PermissionsBoundary"]
    return found


def target_resource_arn(call: IamRequest, spec: ActionSpec) -> str:
    on, directory = spec.resource, call.account_directory
    if on == "":
        for kind, name in _CREATED.get(spec.name, {}).items():
            return iam_arn(call.account_id, kind, call[name], call.get("Path", "/"))
        return "*"
    if on.endswith("Arn") or on == "SerialNumber":
        return str(call[on])
    if on == "AccessKeyId":
        user, _ = directory.key_index.get(call[on], (None, None))
        return "*" if user is None else iam_arn(call.account_id, "user", user.name, user.path)
    kind = on.removesuffix("Name").lower()
    if kind == "user" and "UserName" not in call.params and call.caller.principal.arn:
        return call.caller.principal.arn
    name = call[on]
    known = find_identity(directory, kind, name)
    return iam_arn(call.account_id, kind, name, known.path if known else call.get("Path", "/"))


def describe_denied_permission(spec: ActionSpec, permission: Permission) -> str:
    """Describes a denied permission for an error message, without revealing who owns an access key."""
    resource = "*" if spec.resource == "AccessKeyId" else permission.resource
    return f"{permission.action} on resource: {resource}"
