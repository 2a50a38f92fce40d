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
from node.api.iam.errors import IamApiError

QUERY_PARAMETERS = 2000

Parser = Callable[[str, Any], Any]

_PART = re.compile(r"[A-Za-z0-9\-_]{1,128}")
_MAX_DEPTH = 6


def parse_nested_form(encoded: bytes) -> dict[str, Any]:
    """Parses a form into nested dictionaries. Raises IamApiError if it is malformed or repeats a name."""
    try:
        pairs = parse_qsl(
            encoded.decode("ascii"),
            keep_blank_values=True,
            errors="strict",
            max_num_fields=QUERY_PARAMETERS,
        )
    except ValueError, UnicodeDecodeError:
        raise IamApiError(
            "MalformedQueryString", "The query string contains a syntax error."
        ) from None
    found: dict[str, Any] = {}
    for name, value in pairs:
        parts = name.split(".")
        if len(parts) > _MAX_DEPTH or not all(_PART.fullmatch(part) for part in parts):
            raise invalid_parameter_error(name, "there is no such parameter")
        parent = found
        for part in parts[:-1]:
            parent = parent.setdefault(part, {})
            if not isinstance(parent, dict):
                raise invalid_parameter_error(
                    name, "it is specified both as a value and as a structure"
                )
        if parts[-1] in parent:
            raise invalid_parameter_error(name, "it is specified more than once")
        parent[parts[-1]] = value
    return found


def invalid_parameter_error(name: str, why: str) -> IamApiError:
    return IamApiError("ValidationError", f"The parameter {name[:128]} is not valid: {why}")


# ---- readers ----------------------------------------------------------------------------------------


def _string_parser(low: int, high: int, pattern: str = "") -> Parser:
    compiled = re.compile(pattern) if pattern else None

    def read(name: str, value: Any) -> str:
        if not isinstance(value, str):
            raise invalid_parameter_error(name, "it must be a single value")
        if not low <= len(value) <= high:
            raise invalid_parameter_error(name, f"it must have {low} to {high} characters")
        if compiled is not None and not compiled.fullmatch(value):
            raise invalid_parameter_error(name, f"it must match {pattern}")
        return value

    return read


def integer_parser(low: int, high: int) -> Parser:
    def read(name: str, value: Any) -> int:
        text = _string_parser(1, 12, "-?[0-9]+")(name, value)
        if not low <= int(text) <= high:
            raise invalid_parameter_error(name, f"it must be between {low} and {high}")
        return int(text)

    return read


def _parse_boolean(name: str, value: Any) -> bool:
    if value not in ("true", "false"):
        raise invalid_parameter_error(name, "it must be true or false")
    return bool(value == "true")


def _enum_parser(*allowed: str) -> Parser:
    def read(name: str, value: Any) -> str:
        if value not in allowed:
            raise invalid_parameter_error(name, f"it must be one of {', '.join(allowed)}")
        return str(value)

    return read


def _list_parser(item: Parser, high: int) -> Parser:
    def read(name: str, value: Any) -> tuple[Any, ...]:
        if value == "":
            return ()
        members = value.get("member") if isinstance(value, Mapping) and len(value) == 1 else None
        if not isinstance(members, Mapping):
            raise invalid_parameter_error(name, f"it must be a list, such as {name}.member.1")
        if len(members) > high:
            raise invalid_parameter_error(name, f"it must have at most {high} members")
        wanted = [str(number) for number in range(1, len(members) + 1)]
        if set(members) != set(wanted):
            raise invalid_parameter_error(name, "its members must be numbered consecutively from 1")
        return tuple(item(f"{name}.member.{number}", members[number]) for number in wanted)

    return read


def _structure_parser(fields: Mapping[str, Parser]) -> Parser:
    def read(name: str, value: Any) -> dict[str, Any]:
        if not isinstance(value, Mapping) or set(value) - set(fields):
            raise invalid_parameter_error(
                name, f"it must be a structure with the fields {', '.join(fields)}"
            )
        return {field: fields[field](f"{name}.{field}", value[field]) for field in value}

    return read


def _parse_condition_key(name: str, value: Any) -> str:
    key: str = _string_parser(5, 256)(name, value)
    if not is_known_key(key):
        raise invalid_parameter_error(name, f"there is no condition key {key!r}")
    return key


# ---- readers by parameter name -------------------------------------------------------------------

_NAME = r"[\w+=,.@-]+"
# It may have been imported. iam.directory checks the name of a new user or group.
_existing_name = _string_parser(1, 128, r"[^/\x00-\x1f]+")
_document = _string_parser(1, 131072)
_arn = _string_parser(20, 2048, "arn:.*")
_code = _string_parser(6, 6, "[0-9]+")
_thumbprint = _string_parser(40, 40, "[0-9A-Fa-f]+")

PARSERS: Mapping[str, Parser] = {
    "UserName": _existing_name,
    "NewUserName": _string_parser(1, 128, _NAME),
    "NewGroupName": _string_parser(1, 128, _NAME),
    "AccountAlias": _string_parser(3, 63, "[a-z0-9](-?[a-z0-9])+"),
    "ServiceName": _string_parser(1, 128),
    "AllUsers": _parse_boolean,
    "GroupName": _existing_name,
    "RoleName": _string_parser(1, 64, _NAME),
    "PolicyName": _string_parser(1, 128, _NAME),
    "Path": _string_parser(1, 512, "/|/[!-~]+/"),
    "NewPath": _string_parser(1, 512, "/|/[!-~]+/"),
    "PathPrefix": _string_parser(1, 512, "/[!-\x7f]*"),
    "Marker": _string_parser(1, 320),
    "MaxItems": integer_parser(1, 1000),
    "AccessKeyId": _string_parser(1, 128),
    "Status": _enum_parser("Active", "Inactive"),
    "PolicyArn": _arn,
    "PermissionsBoundary": _arn,
    "PermissionsBoundaryPolicyInputList": _list_parser(_document, 1),
    "PolicyDocument": _document,
    "Description": _string_parser(0, 1000),
    "Scope": _enum_parser("All", "AWS", "Local"),
    "OnlyAttached": _parse_boolean,
    "PolicyUsageFilter": _enum_parser("PermissionsPolicy", "PermissionsBoundary"),
    "EntityFilter": _enum_parser("User", "Role", "Group", "LocalManagedPolicy", "AWSManagedPolicy"),
    "SetAsDefault": _parse_boolean,
    "VersionId": _string_parser(2, 12, "v[1-9][0-9]*"),
    "AssumeRolePolicyDocument": _document,
    "MaxSessionDuration": integer_parser(3600, 43200),
    "LDAPUsername": _string_parser(1, 256),
    "LDAPPassword": _string_parser(1, 1024),
    "Url": _string_parser(1, 255),
    "ClientIDList": _list_parser(_string_parser(1, 255), 100),
    "ClientID": _string_parser(1, 255),
    "ThumbprintList": _list_parser(_thumbprint, 5),
    "OpenIDConnectProviderArn": _arn,
    "PolicySourceArn": _arn,
    "PolicyInputList": _list_parser(_document, 20),
    "ActionNames": _list_parser(_string_parser(3, 128), 500),
    "ResourceArns": _list_parser(_string_parser(1, 2048), 500),
    "ResourcePolicy": _document,
    "ContextEntries": _list_parser(
        _structure_parser(
            {
                "ContextKeyName": _parse_condition_key,
                "ContextKeyValues": _list_parser(_string_parser(0, 2048), 100),
                "ContextKeyType": _string_parser(1, 32, "[A-Za-z]+"),
            }
        ),
        100,
    ),
    "Tags": _list_parser(
        _structure_parser({"Key": _string_parser(1, 128), "Value": _string_parser(0, 256)}), 50
    ),
    "TagKeys": _list_parser(_string_parser(1, 128), 50),
    "VirtualMFADeviceName": _string_parser(1, 128, _NAME),
    "SerialNumber": _string_parser(9, 256, r"[\w+=/:,.@-]+"),
    "AuthenticationCode1": _code,
    "AuthenticationCode2": _code,
    "AssignmentStatus": _enum_parser("Assigned", "Unassigned", "Any"),
    # STS
    "TokenCode": _code,
    "RoleArn": _arn,
    "RoleSessionName": _string_parser(2, 64, _NAME),
    "Policy": _string_parser(1, 2048),
    "PolicyArns": _list_parser(_structure_parser({"arn": _arn}), 10),
    "DurationSeconds": integer_parser(900, 129600),
    "TransitiveTagKeys": _list_parser(_string_parser(1, 128), 50),
    "ExternalId": _string_parser(2, 1224, r"[\w+=,.@:\/-]*"),
    "WebIdentityToken": _string_parser(4, 20000),
    "WebIdentityAccessToken": _string_parser(1, 20000),
}


def parse_parameters(
    form: Mapping[str, Any], names: Mapping[str, bool], unsupported: Collection[str] = ()
) -> dict[str, Any]:
    """Returns the validated parameters of an action. `names` maps each parameter to whether it is required.

    Any other parameter is rejected rather than silently ignored; one in `unsupported` raises NotImplemented.
    """
    for name, value in form.items():
        if name in unsupported:
            raise IamApiError("NotImplemented", f"The parameter {name} is not implemented.")
        if name not in names and value != "":
            raise invalid_parameter_error(name, "this action does not accept it")
    for name, required in names.items():
        if required and name not in form:
            raise IamApiError("ValidationError", f"The request must contain the parameter {name}.")
    return {name: PARSERS[name](name, form[name]) for name in names if name in form}
