"""Answers of the query APIs: plain values written as XML, and the values for what the directory holds."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, TypeVar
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
    iam_arn,
    principal_id,
    unique_id,
)
from node.s3.messages import codec

NAMESPACES = {
    "iam": "https://iam.amazonaws.com/doc/2010-05-08/",
    "sts": "https://sts.amazonaws.com/doc/2011-06-15/",
}
Element = Mapping[str, Any]

T = TypeVar("T")
escape = codec.escape_told


class Entries(dict[str, int]):
    """A map, which is written as a list of keys and values."""


def document(action: str, service: str, result: Element | None, request_id: str) -> bytes:
    """The whole answer. An action without a result has no result element."""
    inner = "" if result is None else f"<{action}Result>{_text(result)}</{action}Result>"
    return (
        f'<{action}Response xmlns="{NAMESPACES[service]}">{inner}<ResponseMetadata>'
        f"<RequestId>{request_id}</RequestId></ResponseMetadata></{action}Response>"
    ).encode("utf-8", "replace")


def _text(value: Any) -> str:
    if isinstance(value, Entries):
        return "".join(
            f"<entry><key>{escape(name)}</key><value>{count}</value></entry>"
            for name, count in value.items()
        )
    if isinstance(value, Mapping):
        return "".join(
            f"<{name}>{_text(inner)}</{name}>" for name, inner in value.items() if inner is not None
        )
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        return escape(value)
    if isinstance(value, Sequence):
        return "".join(f"<member>{_text(inner)}</member>" for inner in value)
    return str(value)


def time(seconds: float) -> str:
    return datetime.fromtimestamp(int(seconds), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def policy_text(text: str) -> str:
    """Policy documents are percent-encoded inside the XML."""
    return quote(text, safe="")


# ---- what the directory holds -----------------------------------------------------------------------


def tags(found: Tags) -> list[Element]:
    return [{"Key": name, "Value": value} for name, value in found]


def user(directory: Directory, found: User) -> Element:
    return {
        **_holder("User", directory, found),
        "PermissionsBoundary": _boundary(directory, found),
        "Tags": tags(found.tags) or None,
    }


def group(directory: Directory, found: Group) -> Element:
    return _holder("Group", directory, found)


def role(directory: Directory, found: Role, cluster: Directory) -> Element:
    """`cluster`: with the accounts whose principals may take it on."""
    trust = ids.shown(cluster, found.trust, found.principals or ())
    return {
        **_holder("Role", directory, found),
        "AssumeRolePolicyDocument": policy_text(trust),
        "Description": found.description or None,
        "MaxSessionDuration": found.max_session_s,
        "PermissionsBoundary": _boundary(directory, found),
        "Tags": tags(found.tags) or None,
    }


def _boundary(directory: Directory, found: User | Role) -> Element | None:
    if not found.boundary:
        return None
    return {
        "PermissionsBoundaryType": "PermissionsBoundaryPolicy",
        "PermissionsBoundaryArn": boundary_arn(directory, found),
    }


def boundary_arn(directory: Directory, found: User | Role) -> str:
    return policy_arn(directory, directory.policy_index[found.boundary])


def id_of(directory: Directory, found: Holder) -> str:
    return principal_id(directory.account, found)


def _holder(kind: str, directory: Directory, found: Holder) -> Element:
    return {
        "Path": found.path,
        f"{kind}Name": found.name,
        f"{kind}Id": id_of(directory, found),
        "Arn": iam_arn(directory.account, kind.lower(), found.name, found.path),
        "CreateDate": time(found.created_s),
    }


def policy_arn(directory: Directory, found: Policy) -> str:
    account = AWS if found.built_in else directory.account
    return iam_arn(account, "policy", found.name, found.path)


def policy(directory: Directory, found: Policy) -> Element:
    return {
        "PolicyName": found.name,
        "PolicyId": unique_id("ANPA", directory.account, found.name, found.created_s),
        "Arn": policy_arn(directory, found),
        "Path": found.path,
        "DefaultVersionId": f"v{found.number}",
        "AttachmentCount": sum(found.name in holder.policies for holder in directory.holders),
        "PermissionsBoundaryUsageCount": sum(
            not isinstance(holder, Group) and holder.boundary == found.name
            for holder in directory.holders
        ),
        "IsAttachable": True,
        "Description": found.description or None,
        "CreateDate": time(found.created_s),
        "UpdateDate": time(found.changed_s or found.created_s),
        "Tags": tags(found.tags) or None,
    }


# ---- pages ------------------------------------------------------------------------------------------


def page(
    items: Iterable[T], name: Callable[[T], str], marker: str, limit: int
) -> tuple[list[T], Element]:
    """The items behind the marker in order of their names, whatever the case of their letters, and the elements that
    say whether more follow.
    """

    def place(name: str) -> tuple[str, str]:
        return name.lower(), name

    after = place(codec.parse_list_token(marker) if marker else "")
    found = sorted(
        (item for item in items if place(name(item)) > after), key=lambda item: place(name(item))
    )
    if len(found) <= limit:
        return found, {"IsTruncated": False}
    marker = codec.list_token(name(found[limit - 1]))
    return found[:limit], {"IsTruncated": True, "Marker": marker}
