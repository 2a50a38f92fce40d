"""What may stand in the configuration documents of S3, and how they are kept.

A grammar names the children of each element: `?` at most once, `*` any number, `+` once or more, else exactly
once; an element it does not name holds text. What no grammar has is refused when it is written, since to ignore
it would keep a promise that nobody made. A document is kept in one plain form, so that it reads back as it was meant
whatever prefixes and encoding it came in. Contract tests compare the grammars with botocore's model.
"""

from __future__ import annotations

from collections.abc import Mapping
from xml.etree.ElementTree import Element

from node import limits
from node.errors import CodedError
from node.s3.messages import documents
from node.s3.messages.codec import NAMESPACE, escape

Grammar = Mapping[str, str]
REFUSED = "..."  # of an element that S3 has and nobody here carries out: 501 by its name

_XSI = "http://www.w3.org/2001/XMLSchema-instance"
_TYPE = f"{{{_XSI}}}type"  # the one attribute that S3 has: what a Grantee is


def read(data: bytes, root: str, grammar: Grammar) -> Element:
    """The document's root, checked. MalformedXML names what is wrong, NotImplemented what nobody does."""
    if len(data) > limits.MAX_CONFIGURATION_BYTES:
        raise CodedError(
            "MaxMessageLengthExceeded",
            "Your request was too big.",
            MaxMessageLengthBytes=str(limits.MAX_CONFIGURATION_BYTES),
        )
    element = documents.parse(data, root)
    _check(element, grammar)
    return element


def _check(element: Element, grammar: Grammar) -> None:
    name = documents.local(element.tag)
    if grammar.get(name) == REFUSED:
        raise CodedError("NotImplemented", f"{name} is not implemented")
    known = {item.rstrip("?*+"): item[-1] for item in grammar.get(name, "").split()}
    counts = dict.fromkeys(known, 0)
    for child in element:
        child_name = documents.local(child.tag)
        if child_name not in known:
            raise documents.malformed(f"The element {child_name[:100]} is not known in {name}")
        counts[child_name] += 1
        _check(child, grammar)
    for child_name, count in counts.items():
        often = known[child_name]
        if count == 0 and often not in "?*":
            raise documents.malformed(f"{name} has no {child_name}")
        if count > 1 and often not in "*+":
            raise documents.malformed(f"{name} has more than one {child_name}")


def text_of(element: Element) -> str:
    """The document in the form in which it is kept and given back."""
    return _written(element, f' xmlns="{NAMESPACE}"')


def _written(element: Element, attributes: str = "") -> str:
    name = documents.local(element.tag)
    if _TYPE in element.attrib:
        attributes += f' xmlns:xsi="{_XSI}" xsi:type="{escape(element.attrib[_TYPE])}"'
    inside = "".join(_written(child) for child in element) or escape(element.text or "")
    return f"<{name}{attributes}>{inside}</{name}>"


def texts(element: Element, name: str) -> list[str]:
    """The texts of all children of this name."""
    return [child.text or "" for child in documents.children(element, name)]


def text(element: Element, name: str, default: str = "") -> str:
    """The text of the first child of this name."""
    return next(iter(texts(element, name)), default)
