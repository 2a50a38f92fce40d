"""Checks S3 responses against botocore's model, because botocore itself ignores unknown headers and elements."""

from __future__ import annotations

from functools import cache
from typing import Any
from xml.etree import ElementTree as ET

import botocore.session

from node.api.s3.messages.xml_bodies import strip_namespace

_COMMON_HEADERS = {"x-amz-request-id", "x-amz-id-2"}
# Like other servers, Holdfast also reports SSE-C on completion.
_MORE_HEADERS = {
    "CompleteMultipartUpload": {
        "x-amz-server-side-encryption-customer-algorithm",
        "x-amz-server-side-encryption-customer-key-md5",
    }
}


@cache
def service_model(name: str = "s3") -> Any:
    return botocore.session.get_session().get_service_model(name)


def check_response(operation_model: Any, response_dict: dict[str, Any], **_: object) -> None:
    """Handles botocore's `before-parse` event: asserts that the model has each header and element."""
    shape = operation_model.output_shape
    if response_dict["status_code"] >= 300:
        return
    members = {} if shape is None else shape.members
    known = {
        member.serialization.get("name", "").lower()
        for member in members.values()
        if member.serialization.get("location") in ("header", "headers")
    }
    known |= _COMMON_HEADERS | _MORE_HEADERS.get(operation_model.name, set())
    for header in map(str.lower, response_dict["headers"]):
        if header.startswith("x-amz-") and not header.startswith("x-amz-meta-"):
            assert header in known, f"{operation_model.name} has no {header}"
    payload = "" if shape is None else shape.serialization.get("payload", "")
    inside = members[payload] if payload else shape
    if inside is None or inside.type_name != "structure" or not response_dict["body"]:
        return
    _check(ET.fromstring(response_dict["body"]), inside, operation_model.name)


def _check(element: ET.Element, shape: Any, where: str) -> None:
    match shape.type_name:
        case "structure":
            _check_structure(element, shape, where)
        case "list":
            name = shape.member.serialization.get("name", "member")
            for child in element:
                assert strip_namespace(child.tag) == name, f"{where}: {child.tag}, not {name}"
                _check(child, shape.member, f"{where}.{name}")
        case kind:
            text = element.text or ""
            assert len(element) == 0, f"{where} has elements"
            assert kind != "boolean" or text in ("true", "false"), f"{where}: {text}"
            assert kind not in ("integer", "long") or text.isdecimal(), f"{where}: {text}"
            assert kind != "timestamp" or text.endswith("Z"), f"{where}: {text}"


def _check_structure(element: ET.Element, shape: Any, where: str) -> None:
    known = {}
    for name, member in shape.members.items():
        if "location" in member.serialization or member.serialization.get("xmlAttribute"):
            continue
        flat = member.type_name == "list" and member.serialization.get("flattened")
        item = member.member if flat else member
        known[item.serialization.get("name") or member.serialization.get("name", name)] = (
            item,
            flat,
            name in shape.required_members,
        )
    counts = dict.fromkeys(known, 0)
    for child in element:
        name = strip_namespace(child.tag)
        assert name in known, f"{where} has no {name}"
        counts[name] += 1
        _check(child, known[name][0], f"{where}.{name}")
    for name, (_, flat, required) in known.items():
        assert flat or counts[name] <= 1, f"{where} has {name} more than once"
        assert counts[name] or not required, f"{where} lacks {name}"
