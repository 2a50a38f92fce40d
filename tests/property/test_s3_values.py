"""Tests the S3 API's codecs, routing and bodies: values round-trip, and bad input raises only S3 errors."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import zlib
from base64 import b64encode
from types import SimpleNamespace
from typing import Any
from urllib.parse import quote
from xml.etree import ElementTree

import pytest
from hypothesis import given
from hypothesis import strategies as st

from iam import sigv2
from iam.sigv4 import Authentication, AuthKind, PayloadKind
from node.api.s3 import routing
from node.api.s3.messages import codec, xml_bodies
from node.api.s3.messages import headers as wire
from node.api.s3.messages.body import open_body
from node.api.s3.operations.table import IMPLEMENTED, OPERATIONS
from node.api.s3.operations.unsupported import FOREIGN_SUBRESOURCES
from node.api.s3.types import Operation, Request
from node.base.errors import ClientError, CodedError
from node.base.model import names
from node.base.model.objects import ByteRange
from node.base.xml_writer import escape

KEYS = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), min_size=1)
# Valid XML 1.0 text. S3 writes other characters as references that lenient parsers accept.
XML_TEXT = st.text(
    st.characters(exclude_categories=["Cs", "Cc"], exclude_characters="\ufffe\uffff")
    | st.sampled_from("\t\n\r")
)


@given(KEYS)
def test_list_tokens_read_back(key: str) -> None:
    assert codec.parse_continuation_token(codec.encode_continuation_token(key)) == key


@given(st.text())
def test_foreign_tokens_are_refused_or_harmless(token: str) -> None:
    try:
        assert isinstance(codec.parse_continuation_token(token), str)
    except CodedError as error:
        assert error.code == "InvalidArgument"


@given(KEYS)
def test_percent_encoding_reads_back(key: str) -> None:
    assert codec.percent_decode(codec.percent_encode(key).encode()) == key


@given(XML_TEXT)
def test_escaped_text_reads_back(text: str) -> None:
    element = ElementTree.fromstring(f"<a>{escape(text)}</a>")
    assert (element.text or "") == text


@given(st.text(st.characters(exclude_categories=["Cs"])))
def test_escaping_leaves_no_markup_and_no_control(text: str) -> None:
    escaped = escape(text)
    assert not any(c in escaped for c in "<>\"'") and not any(c < " " for c in escaped)


@given(st.integers(0, 4_000_000_000))
def test_http_dates_read_back(second: int) -> None:
    assert codec.parse_http_date(codec.format_http_date(second)) == second


@given(KEYS, st.sampled_from(["", "/"]))
def test_copy_sources_read_back(key: str, slash: str) -> None:
    text = slash + "bucket/" + quote(key, safe="/")
    assert wire.parse_copy_source(text) == ("bucket", key, "")
    assert wire.parse_copy_source(text + "?versionId=null") == ("bucket", key, "null")


def test_a_copy_source_need_not_be_encoded() -> None:
    text = "bucket/ü".encode().decode("latin-1")  # as a header is read
    assert wire.parse_copy_source(text) == ("bucket", "ü", "")


@given(st.text())
def test_odd_header_values_raise_only_client_errors(text: str) -> None:
    for read in (
        lambda: wire.parse_range(text),
        lambda: wire.parse_copy_range(text),
        lambda: wire.parse_copy_source(text),
        lambda: wire.parse_tagging_header(text),
        lambda: codec.parse_http_date(text),
        lambda: codec.parse_integer(text, "n", 0, 10),
        lambda: wire.parse_conditional_headers({"if-match": text, "if-modified-since": text}),
        lambda: wire.parse_checksums({"x-amz-checksum-crc32": text}),
        lambda: wire.parse_multipart_checksum({"x-amz-checksum-algorithm": text}),
    ):
        with contextlib.suppress(ClientError):
            read()


@given(st.integers(0, 60), st.integers(0, 80), st.integers(0, 80))
def test_ranges_are_slices(size: int, first: int, last: int) -> None:
    data = bytes(range(size))
    for wanted, slice_ in (
        (f"bytes={first}-{last}", data[first : last + 1] if last >= first else None),
        (f"bytes={first}-", data[first:]),
        (f"bytes=-{last}", data[-last:] if last else b""),
    ):
        found = wire.parse_range(wanted)
        if slice_ is None:
            assert found is None
            continue
        assert isinstance(found, ByteRange)
        # A suffix of an empty object is valid.
        if not slice_ and (found.first is not None or not last):
            with pytest.raises(CodedError):
                wire.resolve_range(found, size)
            continue
        start, end = wire.resolve_range(found, size)
        assert data[start:end] == slice_


@given(st.binary() | st.text().map(lambda text: text.encode("utf-8", "replace")))
def test_no_document_breaks_the_reader(data: bytes) -> None:
    for read in (
        xml_bodies.parse_delete_entries,
        xml_bodies.parse_completed_parts,
        xml_bodies.parse_location_constraint,
    ):
        try:
            read(data)
        except CodedError as error:
            assert error.code in ("MalformedXML", "InvalidArgument")


@given(st.lists(XML_TEXT.filter(lambda key: bool(key)), min_size=1, max_size=20), st.booleans())
def test_delete_documents_read_back(keys: list[str], quiet: bool) -> None:
    text = "".join(f"<Object><Key>{escape(key)}</Key></Object>" for key in keys)
    flag = "<Quiet>true</Quiet>" if quiet else ""
    got_quiet, entries = xml_bodies.parse_delete_entries(
        f'<Delete xmlns="{codec.NAMESPACE}">{text}{flag}</Delete>'.encode()
    )
    assert (got_quiet, [entry.key for entry in entries]) == (quiet, keys)


ROUTER = routing.Router(OPERATIONS, ("s3.example",))


def routed(
    method: str, path: str, query: str = "", headers: tuple[tuple[bytes, bytes], ...] = ()
) -> tuple[Operation, Request]:
    request = Request(
        method=method,
        raw_path=path.encode(),
        raw_query=query.encode(),
        header_list=[(b"host", b"h"), *headers],
        receive=_nothing,
        services=SimpleNamespace(store=None, minio_compatible=False),
        request_id="",
        client_ip="",
        scheme="http",
    )
    return ROUTER.route(request), request


async def _nothing() -> dict[str, Any]:
    raise AssertionError("routing reads no body")


PATHS = {"service": "/", "bucket": "/some-bucket", "object": "/some-bucket/k"}


@pytest.mark.parametrize("row", OPERATIONS, ids=lambda row: row.name)
def test_every_row_is_reached_by_its_own_keys(row: Operation) -> None:
    query = "&".join(item if "=" in item else f"{item}=" for item in row.query)
    headers = tuple((name.encode(), b"true") for name in row.headers)
    found, _ = routed(row.method, PATHS[row.level], query, headers)
    assert found is row


@given(
    # A preflight request has the query of the request that follows it.
    st.sampled_from([row for row in IMPLEMENTED if row.method != "OPTIONS"]),
    st.text(st.characters(codec="ascii"), min_size=1),
)
def test_an_unknown_query_parameter_does_not_change_the_operation(
    row: Operation, name: str
) -> None:
    known = set().union(*(other.required_query_parameters | other.optional for other in OPERATIONS))
    known = {each.lower() for each in (*known, *FOREIGN_SUBRESOURCES, *sigv2.FIELDS)}
    if name.lower() in known or name.lower().startswith("x-"):
        return
    query = "&".join([*row.query, quote(name, safe=""), quote(name, safe="")])
    headers = tuple((each.encode(), b"true") for each in row.headers)
    assert routed(row.method, PATHS[row.level], query, headers)[0] is row


@given(KEYS)
def test_keys_come_through_routing_unchanged(key: str) -> None:
    encoded = "/some-bucket/" + quote(key, safe="/")
    if len(key.encode()) > 1024:
        with pytest.raises(CodedError):
            routed("GET", encoded)
        return
    found, request = routed("GET", encoded)
    assert (found.name, request.bucket, request.key) == ("GetObject", "some-bucket", key)
    virtual = ((b"host", b"some-bucket.S3.example:9000"),)
    request.header_list[:] = list(virtual)
    request.raw_path = ("/" + quote(key, safe="/")).encode()
    assert ROUTER.route(request).name == "GetObject"
    assert (request.bucket, request.key) == ("some-bucket", key)


@given(st.text(max_size=70))
def test_valid_bucket_names_contain_only_safe_characters(name: str) -> None:
    if names.is_valid_bucket_name(name):
        assert 3 <= len(name) <= 63
        assert set(name) <= set("abcdefghijklmnopqrstuvwxyz0123456789.-")
        assert name[0] not in ".-"


def _cut(data: bytes, sizes: list[int]) -> list[bytes]:
    pieces = []
    for size in sizes:
        pieces.append(data[:size])
        data = data[size:]
    return [*pieces, data]


def _receive(pieces: list[bytes]) -> Any:
    left = list(pieces)

    async def receive() -> dict[str, Any]:
        piece = left.pop(0)
        return {"type": "http.request", "body": piece, "more_body": bool(left)}

    return receive


@given(
    st.binary(max_size=400),
    st.lists(st.integers(0, 60), max_size=12),
    st.integers(1, 90),
    st.integers(1, 70),
    st.booleans(),
)
def test_body_is_the_same_for_every_split(
    data: bytes, cuts: list[int], view_size: int, chunk_size: int, framed: bool
) -> None:
    crc = b64encode(zlib.crc32(data).to_bytes(4, "big")).decode()
    headers = {"content-length": str(len(data)), "x-amz-checksum-crc32": crc}
    payload, raw = PayloadKind.UNSIGNED, data
    if framed:
        payload = PayloadKind.STREAMING_UNSIGNED_TRAILER
        chunks = [data[n : n + chunk_size] for n in range(0, len(data), chunk_size)]
        raw = b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks)
        raw += f"0\r\nx-amz-checksum-crc32:{crc}\r\n\r\n".encode()
        headers = {
            "x-amz-decoded-content-length": str(len(data)),
            "x-amz-trailer": "x-amz-checksum-crc32",
        }
    auth = Authentication(kind=AuthKind.ANONYMOUS, payload=payload)

    async def read() -> tuple[bytes, Any]:
        body = open_body(_receive(_cut(raw, cuts)), headers, auth, None, max_bytes=1000)
        found = b""
        while True:
            view = memoryview(bytearray(view_size))
            count = await body.readinto(view)
            body.update_digests(view[:count])
            found += view[:count]
            if count < view_size:
                return found, await body.finish_and_verify()

    found, result = asyncio.run(read())
    assert found == data
    assert result.md5_hex == hashlib.md5(data).hexdigest()
    assert result.checksums == {"CRC32": crc}
