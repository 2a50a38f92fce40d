"""Tests the parsing of XML request bodies: encodings, namespaces and unknown elements."""

from __future__ import annotations

import codecs

import pytest

from node.api.s3.messages import xml_bodies
from node.base.errors import CodedError

DECLARED = '<?xml version="1.0" encoding="{}"?>\r\n'
SPACE = "http://s3.amazonaws.com/doc/2006-03-01/"
KEY = "Zürich & <Köln>"
ESCAPED = "Zürich &amp; &lt;Köln&gt;"
DELETE = f'<Delete xmlns="{SPACE}">\r\n\t<Object>\r\n<Key>{ESCAPED}</Key></Object>\r\n</Delete>\r\n'


def keys(data: bytes) -> list[str]:
    return [entry.key for entry in xml_bodies.parse_delete_entries(data)[1]]


@pytest.mark.parametrize(
    ("declared", "encoding", "mark"),
    [
        ("UTF-8", "utf-8", b""),
        ("UTF-8", "utf-8", codecs.BOM_UTF8),
        ("utf8", "utf-8", b""),
        ("UTF-16", "utf-16-le", codecs.BOM_UTF16_LE),
        ("UTF-16", "utf-16-be", codecs.BOM_UTF16_BE),
        (
            "UTF-8",
            "utf-16-le",
            codecs.BOM_UTF16_LE,
        ),  # a UTF-8 document that PowerShell or an editor saved as UTF-16
        ("windows-1252", "utf-8", codecs.BOM_UTF8),
        ("windows-1252", "cp1252", b""),
        ("ISO-8859-1", "latin-1", b""),
        ("", "utf-8", codecs.BOM_UTF8),
        ("", "utf-16-le", codecs.BOM_UTF16_LE),
    ],
)
def test_byte_order_mark_and_declared_encoding_are_honoured(
    declared: str, encoding: str, mark: bytes
) -> None:
    head = DECLARED.format(declared) if declared else ""
    assert keys(mark + (head + DELETE).encode(encoding)) == [KEY]


@pytest.mark.parametrize("lead", ["\n", "\r\n  ", "\ufeff\n"])
def test_whitespace_before_the_declaration_is_ignored(lead: str) -> None:
    assert keys((lead + DECLARED.format("UTF-8") + DELETE).encode()) == [KEY]


@pytest.mark.parametrize(
    "text",
    [
        "<Delete><Object><Key>k</Key></Object></Delete>",
        f'<s3:Delete xmlns:s3="{SPACE}"><s3:Object><s3:Key>k</s3:Key></s3:Object></s3:Delete>',
        f'<Delete xmlns="{SPACE.rstrip("/")}"><Object><Key>k</Key></Object></Delete>',
        f'<Delete xmlns="{SPACE}"><Object xmlns=""><Key>k</Key></Object></Delete>',
    ],
)
def test_namespaces_may_be_spelled_in_any_way(text: str) -> None:
    assert keys(text.encode()) == ["k"]


@pytest.mark.parametrize(
    "data",
    [
        DELETE.encode("cp1252"),  # no declaration, and not UTF-8
        codecs.BOM_UTF16_LE + DELETE.encode(),
        codecs.BOM_UTF8 + DELETE.encode("cp1252"),
        codecs.BOM_UTF16_LE
        + '<!DOCTYPE a [<!ENTITY b "c">]><Delete>&b;</Delete>'.encode("utf-16-le"),
        b"",
        codecs.BOM_UTF8,
    ],
)
def test_undecodable_document_is_malformed(data: bytes) -> None:
    with pytest.raises(CodedError) as caught:
        xml_bodies.parse_delete_entries(data)
    assert caught.value.code == "MalformedXML"


@pytest.mark.parametrize("condition", ["Size", "LastModifiedTime", "OfTomorrow"])
def test_unsupported_delete_condition_is_rejected(condition: str) -> None:
    text = f"<Delete><Object><Key>k</Key><{condition}>5</{condition}></Object></Delete>"
    with pytest.raises(CodedError, match=condition) as caught:
        xml_bodies.parse_delete_entries(text.encode())
    assert caught.value.code == "NotImplemented"


def test_unknown_element_is_rejected_by_name() -> None:
    part = "<Part><PartNumber>1</PartNumber><ETag>e</ETag><ChecksumSHA3>x</ChecksumSHA3></Part>"
    with pytest.raises(CodedError, match="ChecksumSHA3 is not implemented"):
        xml_bodies.parse_completed_parts(
            f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()
        )
    bucket = "<CreateBucketConfiguration><OfTomorrow/></CreateBucketConfiguration>"
    with pytest.raises(CodedError, match="OfTomorrow is not implemented"):
        xml_bodies.parse_location_constraint(bucket.encode())
