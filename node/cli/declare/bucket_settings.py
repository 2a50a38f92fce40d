"""Reads and writes bucket settings through S3, and converts between their XML documents and TOML tables."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote
from xml.etree.ElementTree import Element, SubElement, tostring

from defusedxml.ElementTree import fromstring

from node.base.limits import MAX_BUCKETS_LISTED
from node.base.model import setting_kinds as kinds
from node.cli.admin_requests import Query, quote_path_segment
from node.cli.client import ClientConfig, RequestFailed, send_signed_request
from node.cli.request_errors import name_s3_permission, parse_s3_error

Table = dict[str, Any]

_NAMESPACE = "http://s3.amazonaws.com/doc/2006-03-01/"
# By their names in the file. A setting comes after the settings that it depends on,
# and the policy after those that limit what it grants.
SETTINGS = {
    "versioning": kinds.VERSIONING,
    "object_lock": kinds.OBJECT_LOCK,
    "ownership": kinds.OWNERSHIP,
    "public_access": kinds.PUBLIC_ACCESS_BLOCK,
    "request_payment": kinds.PAYMENT,
    "policy": kinds.POLICY,
    "tags": kinds.TAGS,
    "encryption": kinds.ENCRYPTION,
    "lifecycle": kinds.LIFECYCLE,
    "cors": kinds.CORS,
    "website": kinds.WEBSITE,
    "notifications": kinds.NOTIFICATIONS,
    "logging": kinds.ACCESS_LOG,
    "replication": kinds.REPLICATION,
}
# Default values, which a file may omit.
_DEFAULTS: Mapping[str, Table] = {
    "request_payment": {"Payer": "BucketOwner"},
    "ownership": {"Rule": [{"ObjectOwnership": "BucketOwnerEnforced"}]},
}
# Repeatable elements. They become lists even if they occur only once.
_REPEATABLE = (
    "Rule", "CORSRule", "RoutingRule", "Tag", "QueueConfiguration", "TopicConfiguration", "Event", "FilterRule",
    "AllowedMethod", "AllowedOrigin", "AllowedHeader", "ExposeHeader",
)  # fmt: skip


class BucketClient:
    """Manages the caller's buckets and their settings through the S3 API."""

    def __init__(self, config: ClientConfig) -> None:
        self._config = config

    def list_buckets(self) -> list[str]:
        found: list[str] = []
        token = ""
        while True:
            query = (
                (("continuation-token", token),)
                if token
                else (("max-buckets", str(MAX_BUCKETS_LISTED)),)
            )
            response = fromstring(self.request("GET", "/", query))
            found += [str(each.text) for each in response.iterfind("{*}Buckets/{*}Bucket/{*}Name")]
            token = response.findtext("{*}ContinuationToken") or ""
            if not token:
                return found

    def has_bucket(self, bucket: str, *, account: str = "") -> bool:
        """Returns whether the bucket exists, in `account` if that is given, and the caller may list it."""
        headers = {"x-amz-expected-bucket-owner": account} if account else None
        try:
            self.request("HEAD", bucket_path(bucket), headers=headers)
        except RequestFailed as error:
            if 400 <= error.status < 500:
                return False
            raise
        return True

    def create_bucket(self, bucket: str, *, object_lock: bool = False) -> None:
        headers = {"x-amz-bucket-object-lock-enabled": "true"} if object_lock else None
        self.request("PUT", bucket_path(bucket), headers=headers)

    def delete_bucket_if_empty(self, bucket: str) -> bool:
        """Returns whether the bucket was empty and is therefore deleted."""
        try:
            self.request("DELETE", bucket_path(bucket))
        except RequestFailed as error:
            if error.code == "BucketNotEmpty":
                return False
            raise
        return True

    def require_bucket(self, bucket: str) -> None:
        """Raises the node's error, with its reason, unless the caller may list the bucket."""
        self.request("GET", bucket_path(bucket), (("max-keys", "0"),))

    def has_object(self, bucket: str, key: str) -> bool:
        try:
            self.request("HEAD", f"{bucket_path(bucket)}/{quote(key)}")
        except RequestFailed as error:
            if error.status == 404:
                return False
            raise
        return True

    def get_document(self, bucket: str, setting: str) -> bytes:
        """Returns a setting as the node sent it, or nothing if it is unset."""
        try:
            return self.request("GET", bucket_path(bucket), ((SETTINGS[setting].query, ""),))
        except RequestFailed as error:
            if error.status == 404 and error.code != "NoSuchBucket":
                return b""
            raise

    def get_setting(self, bucket: str, setting: str) -> Table:
        """Returns a setting as a table, which is empty if the setting is unset or has its default value."""
        if not (text := self.get_document(bucket, setting)):
            return {}
        found: Table = (
            xml_to_table(fromstring(text)) if SETTINGS[setting].root else json.loads(text)
        )
        return {} if produce_same_xml(found, _DEFAULTS.get(setting, {})) else found

    def put_setting(self, bucket: str, setting: str, table: Table) -> None:
        """Saves a setting. An empty table removes it."""
        kind = SETTINGS[setting]
        method = "PUT"
        if not kind.root:
            data = json.dumps(table).encode()
        else:
            data = tostring(table_to_xml(kind.root, table), encoding="utf-8", xml_declaration=True)
        if not table and setting in _DEFAULTS:
            data = tostring(table_to_xml(kind.root, _DEFAULTS[setting]))
        elif not table and setting not in ("versioning", "notifications", "logging"):
            method, data = "DELETE", b""
        self.request(method, bucket_path(bucket), ((kind.query, ""),), data)

    def request(
        self,
        method: str,
        path: str,
        query: Query = (),
        data: bytes = b"",
        headers: Mapping[str, str] | None = None,
    ) -> bytes:
        """Returns the body of a successful response. Raises RequestFailed with the S3 error."""
        status, response = self._send(method, path, query, data, headers or {})
        if status < 300:
            return response
        raise parse_s3_error(status, response, permission=name_s3_permission(method, path, query))

    def _send(
        self, method: str, path: str, query: Query, data: bytes, headers: Mapping[str, str]
    ) -> tuple[int, bytes]:
        return send_signed_request(
            self._config, self._config.s3, method, path, query, data, extra_headers=headers
        )


def bucket_path(bucket: str) -> str:
    return f"/{quote_path_segment(bucket)}"


# ---- XML and tables ------------------------------------------------------------------------------------
def table_to_xml(name: str, table: Table) -> Element:
    root = Element(name, {"xmlns": _NAMESPACE})
    _add_xml_children(root, table)
    return root


def _add_xml_children(parent: Element, value: Any) -> None:
    if isinstance(value, dict):
        for name, inside in value.items():
            for each in inside if isinstance(inside, list) else [inside]:
                _add_xml_children(SubElement(parent, name), each)
    else:
        parent.text = _format_scalar(value)


def xml_to_table(element: Element) -> Table:
    found: Table = {}
    for child in element:
        name = child.tag.rpartition("}")[2]
        value = xml_to_table(child) if len(child) else _parse_scalar(child.text or "")
        if name in _REPEATABLE or name in found:
            before = found.get(name, [])
            found[name] = [*(before if isinstance(before, list) else [before]), value]
        else:
            found[name] = value
    return found


def _format_scalar(value: Any) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _parse_scalar(text: str) -> Any:
    if text in ("true", "false"):
        return text == "true"
    return int(text) if re.fullmatch(r"0|[1-9]\d{0,8}", text) else text


def produce_same_xml(one: Any, other: Any) -> bool:
    """Returns whether two values produce the same XML, such as 1 and "1", [x] and x, or {} and ""."""
    return bool(_normalize_for_comparison(one) == _normalize_for_comparison(other))


def _normalize_for_comparison(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _normalize_for_comparison(inside) for name, inside in value.items()} or ""
    if isinstance(value, list):
        return (
            _normalize_for_comparison(value[0])
            if len(value) == 1
            else [_normalize_for_comparison(each) for each in value]
        )
    return _format_scalar(value)
