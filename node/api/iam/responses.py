"""Builds IAM and STS responses: converts identities to plain values, and serializes those as XML."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any
from urllib.parse import quote

from iam import ids
from iam.model import (
    AWS,
    Directory,
    Group,
    Holder,
    Policy,
    Role,
    Tags,
    User,
    derive_unique_id,
    iam_arn,
    principal_id,
)
from iam.rows import ATTACHED, BOUNDARY
from node.base.xml_writer import Content, element, elements, replace_illegal_characters

NAMESPACES = {
    "iam": "https://iam.amazonaws.com/doc/2010-05-08/",
    "sts": "https://sts.amazonaws.com/doc/2011-06-15/",
}
Element = Mapping[str, Any]


class MapEntries(dict[str, int]):
    """A map that is serialized as a list of key and value entries."""


def render_response_xml(
    action: str, service: str, result: Element | None, request_id: str
) -> bytes:
    """Returns the response document. It has no result element if `result` is None."""
    outcome = None if result is None else element(f"{action}Result", _to_xml_content(result))
    metadata = elements(ResponseMetadata=elements(RequestId=request_id))
    attributes = {"xmlns": NAMESPACES[service]}
    return element(f"{action}Response", outcome, metadata, attributes=attributes).encode("")


def _to_xml_content(value: Any) -> Content:
    if isinstance(value, MapEntries):
        return [element("entry", elements(key=name, value=count)) for name, count in value.items()]
    if isinstance(value, Mapping):
        return [
            element(name, _to_xml_content(each)) for name, each in value.items() if each is not None
        ]
    if isinstance(value, str):
        return replace_illegal_characters(value)
    if isinstance(value, Sequence):
        return [element("member", _to_xml_content(each)) for each in value]
    return value if isinstance(value, bool) else str(value)


def format_timestamp(seconds: float) -> str:
    return datetime.fromtimestamp(int(seconds), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def percent_encode_policy(text: str) -> str:
    return quote(text, safe="")


# ---- identities ----------------------------------------------------------------------------------


def render_tags(entity: Tags) -> list[Element]:
    return [{"Key": name, "Value": value} for name, value in entity]


def render_user(directory: Directory, entity: User) -> Element:
    return {
        **_render_common_fields("User", directory, entity),
        "PermissionsBoundary": _render_boundary(directory, entity),
        "Tags": render_tags(entity.tags) or None,
    }


def render_group(directory: Directory, entity: Group) -> Element:
    return _render_common_fields("Group", directory, entity)


def render_role(directory: Directory, entity: Role, cluster: Directory) -> Element:
    """Describes a role. `cluster` is the directory of all accounts, in which trusted principals are looked up."""
    trust = ids.refresh_principal_names(cluster, entity.trust, entity.principals or ())
    return {
        **_render_common_fields("Role", directory, entity),
        "AssumeRolePolicyDocument": percent_encode_policy(trust),
        "Description": entity.description or None,
        "MaxSessionDuration": entity.max_session_s,
        "PermissionsBoundary": _render_boundary(directory, entity),
        "Tags": render_tags(entity.tags) or None,
    }


def _render_boundary(directory: Directory, entity: User | Role) -> Element | None:
    if not entity.boundary:
        return None
    return {
        "PermissionsBoundaryType": "PermissionsBoundaryPolicy",
        "PermissionsBoundaryArn": boundary_arn(directory, entity),
    }


def boundary_arn(directory: Directory, entity: User | Role) -> str:
    return policy_arn(directory, directory.policy_index[entity.boundary])


def _render_common_fields(kind: str, directory: Directory, entity: Holder) -> Element:
    return {
        "Path": entity.path,
        f"{kind}Name": entity.name,
        f"{kind}Id": principal_id(directory.account, entity),
        "Arn": iam_arn(directory.account, kind.lower(), entity.name, entity.path),
        "CreateDate": format_timestamp(entity.created_s),
    }


def policy_arn(directory: Directory, entity: Policy) -> str:
    account = AWS if entity.built_in else directory.account
    return iam_arn(account, "policy", entity.name, entity.path)


def render_policy(directory: Directory, entity: Policy) -> Element:
    return {
        "PolicyName": entity.name,
        "PolicyId": derive_unique_id("ANPA", directory.account, entity.name, entity.created_s),
        "Arn": policy_arn(directory, entity),
        "Path": entity.path,
        "DefaultVersionId": f"v{entity.number}",
        "AttachmentCount": directory.count(ATTACHED, entity.name),
        "PermissionsBoundaryUsageCount": directory.count(BOUNDARY, entity.name),
        "IsAttachable": True,
        "Description": entity.description or None,
        "CreateDate": format_timestamp(entity.created_s),
        "UpdateDate": format_timestamp(entity.changed_s or entity.created_s),
        "Tags": render_tags(entity.tags) or None,
    }
