"""Helpers for parsing the XML of bucket configurations."""

from __future__ import annotations

from xml.etree.ElementTree import Element

from node.base.errors import CodedError


def child_text(element: Element | None, path: str) -> str:
    """Returns the stripped text of a child element in any namespace, or "" if there is none."""
    return "" if element is None else (element.findtext(f"{{*}}{path}") or "").strip()


def malformed_xml_error(message: str) -> CodedError:
    return CodedError("MalformedXML", message)


def invalid_argument_error(message: str) -> CodedError:
    return CodedError("InvalidArgument", message)
