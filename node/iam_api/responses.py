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
from node.xml_writer import Content, element, fields, replace_illegal_characters

NAMESPACES = {
    "iam": "https://iam.amazonaws.com/doc/2010-05-08/",
    "sts": "https://sts.amazonaws.com/doc/2011-06-15/",
}
Element = Mapping[str, Any]


class MapEntries(dict[str, int]):
    """A map that is serialized as a list of key and value entries."""


def response_document(action: str, service: str, result: Element | None, request_id: str) -> bytes:
    """Returns the response document. It has no result element if `result` is None."""
    outcome = None if result is None else element(f"{action}Result", _to_xml_content(result))
    metadata = fields(ResponseMetadata=fields(RequestId=request_id))
    attributes = {"xmlns": NAMESPACES[service]}
    return element(f"{action}Response", outcome, metadata, attributes=attributes).encode("")


def _to_xml_content(value: Any) -> Content:
    if isinstance(value, MapEntries):
        return [element("entry", fields(key=name, value=count)) for name, count in value.items()]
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


def encode_policy(text: str) -> str:
    return quote(text, safe="")


# ---- identities ----------------------------------------------------------------------------------


def render_tags(found: Tags) -> list[Element]:
    return [{"Key": name, "Value": value} for name, value in found]


def render_user(directory: Directory, found: User) -> Element:
    return {
        **_render_common_fields("User", directory, found),
        "PermissionsBoundary": _render_boundary(directory, found),
        "Tags": render_tags(found.tags) or None,
    }


def render_group(directory: Directory, found: Group) -> Element:
    return _render_common_fields("Group", directory, found)


def render_role(directory: Directory, found: Role, cluster: Directory) -> Element:
    """Describes a role. `cluster` is the directory of all accounts, in which trusted principals are looked up."""
    trust = ids.refresh_principal_names(cluster, found.trust, found.principals or ())
    return {
        **_render_common_fields("Role", directory, found),
        "AssumeRolePolicyDocument": encode_policy(trust),
        "Description": found.description or None,
        "MaxSessionDuration": found.max_session_s,
        "PermissionsBoundary": _render_boundary(directory, found),
        "Tags": render_tags(found.tags) or None,
    }


def _render_boundary(directory: Directory, found: User | Role) -> Element | None:
    if not found.boundary:
        return None
    return {
        "PermissionsBoundaryType": "PermissionsBoundaryPolicy",
        "PermissionsBoundaryArn": boundary_arn(directory, found),
    }


def boundary_arn(directory: Directory, found: User | Role) -> str:
    return policy_arn(directory, directory.policy_index[found.boundary])


def _render_common_fields(kind: str, directory: Directory, found: Holder) -> Element:
    return {
        "Path": found.path,
        f"{kind}Name": found.name,
        f"{kind}Id": principal_id(directory.account, found),
        "Arn": iam_arn(directory.account, kind.lower(), found.name, found.path),
        "CreateDate": format_timestamp(found.created_s),
    }


def policy_arn(directory: Directory, found: Policy) -> str:
    account = AWS if found.built_in else directory.account
    return iam_arn(account, "policy", found.name, found.path)


def render_policy(directory: Directory, found: Policy) -> Element:
    return {
        "PolicyName": found.name,
        "PolicyId": derive_unique_id("ANPA", directory.account, found.name, found.created_s),
        "Arn": policy_arn(directory, found),
        "Path": found.path,
        "DefaultVersionId": f"v{found.number}",
        "AttachmentCount": sum(
            found.name in holder.policies for holder in directory.policy_holders
        ),
        "PermissionsBoundaryUsageCount": sum(
            not isinstance(holder, Group) and holder.boundary == found.name
            for holder in directory.policy_holders
        ),
        "IsAttachable": True,
        "Description": found.description or None,
        "CreateDate": format_timestamp(found.created_s),
        "UpdateDate": format_timestamp(found.changed_s or found.created_s),
        "Tags": render_tags(found.tags) or None,
    }
