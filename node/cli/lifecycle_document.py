"""Reads and writes a bucket's lifecycle configuration as XML, so that an edit keeps every element of other rules."""

from __future__ import annotations

import base64
import hashlib
from xml.etree.ElementTree import Element, tostring

from defusedxml.ElementTree import fromstring

from node.cli.request_errors import name_s3_permission, parse_s3_error
from node.cli.rewind.session import BucketSession

_QUERY = (("lifecycle", ""),)
# Belongs to the configuration, and returns to its default unless it is sent again.
_KEPT_HEADER = "x-amz-transition-default-minimum-object-size"


class LifecycleDocument(BucketSession):
    """Call `load` before `save`."""

    _minimum = ""

    def load(self) -> Element:
        response = self._send("GET", "", _QUERY, {}, b"")
        if response.is_success:
            self._minimum = response.headers.get(_KEPT_HEADER, "")
            document: Element = fromstring(response.content)
            return document
        permission = name_s3_permission("GET", f"/{self.bucket}", _QUERY)
        error = parse_s3_error(response.status_code, response.content, permission=permission)
        if error.code != "NoSuchLifecycleConfiguration":
            raise error
        return Element("LifecycleConfiguration")

    def save(self, document: Element) -> None:
        if not len(document):
            self.request("DELETE", "", _QUERY)
            return
        for element in document.iter():
            element.tag = element.tag.rpartition("}")[2]
        # A parser would turn a literal carriage return in a prefix or tag into a line feed.
        data = tostring(document, encoding="utf-8").replace(b"\r", b"&#13;")
        digest = hashlib.md5(data, usedforsecurity=False).digest()
        headers = {"content-md5": base64.b64encode(digest).decode()}
        if self._minimum:
            headers[_KEPT_HEADER] = self._minimum
        self.request("PUT", "", _QUERY, headers, data)
