"""Parses and validates IAM and STS request parameters. A parameter name has the same meaning in every action.

Lists are encoded as `Name.member.1` and structures as `Name.member.1.Field`. Source: the parameters of each action
in the IAM and STS API references.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from typing import Any
from urllib.parse import parse_qsl

from iam.condition_keys import is_known_key
from node.iam_api.errors import Refused

QUERY_PARAMETERS = 2000

Reader = Callable[[str, Any], Any]

_PART = re.compile(r"[A-Za-z0-9\-_]{1,128}")
_MAX_DEPTH = 6


def parse_nested_form(encoded: bytes) -> dict[str, Any]:
    """Parses a form into nested dictionaries. Raises Refused if it is malformed or repeats a name."""
    try:
        pairs = parse_qsl(
            encoded.decode("ascii"),
            keep_blank_values=True,
            errors="strict",
            max_num_fields=QUERY_PARAMETERS,
        )
    except (ValueError, UnicodeDecodeError):
        raise Refused("MalformedQueryString", "The query string contains a syntax error.") from None
    found: dict[str, Any] = {}
    for name, value in pairs:
        parts = name.split(".")
        if len(parts) > _MAX_DEPTH or not all(_PART.fullmatch(part) for part in parts):
            raise invalid_parameter(name, "there is no such parameter")
        place = found
        for part in parts[:-1]:
            place = place.setdefault(part, {})
            if not isinstance(place, dict):
                raise invalid_parameter(name, "it is specified both as a value and as a structure")
        if parts[-1] in place:
            raise invalid_parameter(name, "it is specified more than once")
        place[parts[-1]] = value
    return found


def invalid_parameter(name: str, why: str) -> Refused:
    return Refused("ValidationError", f"The parameter {name[:128]} is not valid: {why}")


# ---- readers ----------------------------------------------------------------------------------------


def _text(low: int, high: int, pattern: str = "") -> Reader:
    compiled = re.compile(pattern) if pattern else None

    def read(name: str, value: Any) -> str:
        if not isinstance(value, str):
            raise invalid_parameter(name, "it must be a single value")
        if not low <= len(value) <= high:
            raise invalid_parameter(name, f"it must have {low} to {high} characters")
        if compiled is not None and not compiled.fullmatch(value):
            raise invalid_parameter(name, f"it must match {pattern}")
        return value

    return read


def _integer(low: int, high: int) -> Reader:
    def read(name: str, value: Any) -> int:
        text = _text(1, 12, "-?[0-9]+")(name, value)
        if not low <= int(text) <= high:
            raise invalid_parameter(name, f"it must be between {low} and {high}")
        return int(text)

    return read


def _flag(name: str, value: Any) -> bool:
    if value not in ("true", "false"):
        raise invalid_parameter(name, "it must be true or false")
    return bool(value == "true")


def _choice(*allowed: str) -> Reader:
    def read(name: str, value: Any) -> str:
        if value not in allowed:
            raise invalid_parameter(name, f"it must be one of {', '.join(allowed)}")
        return str(value)

    return read


def _list(item: Reader, high: int) -> Reader:
    def read(name: str, value: Any) -> tuple[Any, ...]:
        if value == "":
            return ()
        members = value.get("member") if isinstance(value, Mapping) and len(value) == 1 else None
        if not isinstance(members, Mapping):
            raise invalid_parameter(name, f"it must be a list, such as {name}.member.1")
        if len(members) > high:
            raise invalid_parameter(name, f"it must have at most {high} members")
        wanted = [str(number) for number in range(1, len(members) + 1)]
        if set(members) != set(wanted):
            raise invalid_parameter(name, "its members must be numbered consecutively from 1")
        return tuple(item(f"{name}.member.{number}", members[number]) for number in wanted)

    return read


def _structure(fields: Mapping[str, Reader]) -> Reader:
    def read(name: str, value: Any) -> dict[str, Any]:
        if not isinstance(value, Mapping) or set(value) - set(fields):
            raise invalid_parameter(
                name, f"it must be a structure with the fields {', '.join(fields)}"
            )
        return {field: fields[field](f"{name}.{field}", value[field]) for field in value}

    return read


def _condition_key(name: str, value: Any) -> str:
    key: str = _text(5, 256)(name, value)
    if not is_known_key(key):
        raise invalid_parameter(name, f"there is no condition key {key!r}")
    return key


# ---- readers by parameter name -------------------------------------------------------------------

_NAME = r"[\w+=,.@-]+"
_document = _text(1, 131072)
_arn = _text(20, 2048, "arn:.*")
_code = _text(6, 6, "[0-9]+")
_thumbprint = _text(40, 40, "[0-9A-Fa-f]+")

READERS: Mapping[str, Reader] = {
    "UserName": _text(1, 128, _NAME),
    "NewUserName": _text(1, 128, _NAME),
    "NewGroupName": _text(1, 128, _NAME),
    "AccountAlias": _text(3, 63, "[a-z0-9](-?[a-z0-9])+"),
    "ServiceName": _text(1, 128),
    "AllUsers": _flag,
    "GroupName": _text(1, 128, _NAME),
    "RoleName": _text(1, 64, _NAME),
    "PolicyName": _text(1, 128, _NAME),
    "Path": _text(1, 512, "/|/[!-~]+/"),
    "NewPath": _text(1, 512, "/|/[!-~]+/"),
    "PathPrefix": _text(1, 512, "/[!-\x7f]*"),
    "Marker": _text(1, 320),
    "MaxItems": _integer(1, 1000),
    "AccessKeyId": _text(1, 128),
    "Status": _choice("Active", "Inactive"),
    "PolicyArn": _arn,
    "PermissionsBoundary": _arn,
    "PermissionsBoundaryPolicyInputList": _list(_document, 1),
    "PolicyDocument": _document,
    "Description": _text(0, 1000),
    "Scope": _choice("All", "AWS", "Local"),
    "OnlyAttached": _flag,
    "PolicyUsageFilter": _choice("PermissionsPolicy", "PermissionsBoundary"),
    "EntityFilter": _choice("User", "Role", "Group", "LocalManagedPolicy", "AWSManagedPolicy"),
    "SetAsDefault": _flag,
    "VersionId": _text(2, 12, "v[1-9][0-9]*"),
    "AssumeRolePolicyDocument": _document,
    "MaxSessionDuration": _integer(3600, 43200),
    "Url": _text(1, 255),
    "ClientIDList": _list(_text(1, 255), 100),
    "ClientID": _text(1, 255),
    "ThumbprintList": _list(_thumbprint, 5),
    "OpenIDConnectProviderArn": _arn,
    "PolicySourceArn": _arn,
    "PolicyInputList": _list(_document, 20),
    "ActionNames": _list(_text(3, 128), 500),
    "ResourceArns": _list(_text(1, 2048), 500),
    "ResourcePolicy": _document,
    "ContextEntries": _list(
        _structure(
            {
                "ContextKeyName": _condition_key,
                "ContextKeyValues": _list(_text(0, 2048), 100),
                "ContextKeyType": _text(1, 32, "[A-Za-z]+"),
            }
        ),
        100,
    ),
    "Tags": _list(_structure({"Key": _text(1, 128), "Value": _text(0, 256)}), 50),
    "TagKeys": _list(_text(1, 128), 50),
    "VirtualMFADeviceName": _text(1, 128, _NAME),
    "SerialNumber": _text(9, 256, r"[\w+=/:,.@-]+"),
    "AuthenticationCode1": _code,
    "AuthenticationCode2": _code,
    "AssignmentStatus": _choice("Assigned", "Unassigned", "Any"),
    # STS
    "TokenCode": _code,
    "RoleArn": _arn,
    "RoleSessionName": _text(2, 64, _NAME),
    "Policy": _text(1, 2048),
    "PolicyArns": _list(_structure({"arn": _arn}), 10),
    "DurationSeconds": _integer(900, 129600),
    "TransitiveTagKeys": _list(_text(1, 128), 50),
    "ExternalId": _text(2, 1224, r"[\w+=,.@:\/-]*"),
    "WebIdentityToken": _text(4, 20000),
}


def read(
    form: Mapping[str, Any], names: Mapping[str, bool], unsupported: Collection[str] = ()
) -> dict[str, Any]:
    """Returns the validated parameters of an action. `names` maps each parameter to whether it is required.

    Any other parameter is rejected rather than silently ignored; one in `unsupported` raises NotImplemented.
    """
    for name, value in form.items():
        if name in unsupported:
            raise Refused("NotImplemented", f"The parameter {name} is not implemented.")
        if name not in names and value != "":
            raise invalid_parameter(name, "this action does not accept it")
    for name, required in names.items():
        if required and name not in form:
            raise Refused("ValidationError", f"The request must contain the parameter {name}.")
    return {name: READERS[name](name, form[name]) for name in names if name in form}
