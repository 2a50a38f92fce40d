"""Checks that every decoder accepts damaged input or rejects it with its own error type.

`CORPUS` holds the valid inputs of each decoder. Add any input that once broke one.
"""

from __future__ import annotations

import asyncio
import base64
import json
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest
import xxhash
from hypothesis import given, settings
from hypothesis import strategies as st

from iam.document import PolicyKind, parse
from iam.errors import AuthError, MalformedPolicy
from iam.evaluate import compile_policy
from iam.sigv4 import PayloadKind
from node.api.s3.handlers import bucket_configuration, bucket_encryption, website
from node.api.s3.handlers.bucket_configuration import BucketSubresource
from node.api.s3.messages import xml_bodies, xml_schema
from node.api.s3.messages.forms import FormParser
from node.base.errors import CodedError
from node.base.protocol.record import RecordError, decode
from node.cluster.shards.upload_bodies import BytesBody
from tests.fakes.invalid_requests import GOOD_DOCUMENTS
from tests.unit.iam.chunked_bodies import CHUNKS, CRC, SIGNED_TRAILER, decoder, encode
from tests.unit.iam.post_forms import form, signed, verify

_GOLDEN = Path(__file__).parents[1] / "golden/drive/format-1.json"
_FRAMED = (PayloadKind.STREAMING_UNSIGNED_TRAILER, SIGNED_TRAILER)
_CONFIGURATIONS = (
    bucket_configuration.TAGGING,
    bucket_configuration.PUBLIC_ACCESS_BLOCK,
    bucket_configuration.CORS,
    bucket_configuration.LIFECYCLE,
    bucket_configuration.LOGGING,
    bucket_configuration.NOTIFICATION,
    bucket_encryption.ENCRYPTION,
    bucket_configuration.REPLICATION,
    website.CONFIGURATION,
)


def _taken(error: type[Exception], read: Callable[[Any], object], options: Iterable[Any]) -> bool:
    """Tries all options and returns whether any was accepted. Other errors than `error` propagate."""
    taken = False
    for option in options:
        try:
            read(option)
        except error:
            continue
        taken = True
    return taken


def read_xml(data: bytes) -> bool:
    def read(kept: BucketSubresource) -> None:
        kept.check(xml_schema.parse_and_validate(data, kept.root, kept.grammar))

    configured = _taken(CodedError, read, _CONFIGURATIONS)
    lists = (xml_bodies.parse_delete_entries, xml_bodies.parse_completed_parts)
    return _taken(CodedError, lambda each: each(data), lists) or configured


def read_chunks(data: bytes) -> bool:
    def read(kind: PayloadKind) -> None:
        decoding = decoder(kind, sum(map(len, CHUNKS)), (CRC,))
        for view in (data[:50], data[50:]):
            list(decoding.feed(view))
        decoding.finish()

    return _taken(AuthError, read, _FRAMED)


def read_form(data: bytes) -> bool:
    async def read() -> None:
        sent = FormParser(BytesBody(data), "multipart/form-data; boundary=b")
        await sent.read_fields()
        while await sent.read_file_chunk(10):
            pass
        await sent.finish()

    return _taken(CodedError, lambda _: asyncio.run(read()), [data])


def read_policy(data: bytes) -> bool:
    return _taken(MalformedPolicy, lambda kind: compile_policy(parse(data, kind)), PolicyKind)


def read_form_policy(data: bytes) -> bool:
    return _taken(AuthError, lambda _: verify(signed(data)), [data])


def read_record(data: bytes) -> bool:
    """Also decodes the data with a corrected checksum, because otherwise only the checksum would be tested."""
    return _taken(RecordError, decode, [data, data[:-8] + xxhash.xxh3_64_digest(data[:-8])])


_POLICY = {
    "Effect": "Allow",
    "Principal": {"AWS": "arn:aws:iam::000000000000:user/x"},
    "NotAction": ["s3:Get*"],
    "Resource": "arn:aws:s3:::b/${aws:username}/*",
    "Condition": {"ForAnyValue:StringLikeIfExists": {"aws:TagKeys": ["a*", "?"]}},
}
CORPUS: dict[Callable[[bytes], bool], tuple[bytes, ...]] = {
    read_xml: tuple(document for document in GOOD_DOCUMENTS.values() if read_xml(document)),
    read_chunks: tuple(b"".join(encode(kind, CHUNKS, {CRC: "AAAAAA=="})) for kind in _FRAMED),
    read_form: (GOOD_DOCUMENTS["PostObject"],),
    read_policy: tuple(
        json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
        for statement in (_POLICY, {n: v for n, v in _POLICY.items() if n != "Principal"})
    ),
    read_form_policy: (base64.b64decode(form()["policy"]),),
    read_record: tuple(map(bytes.fromhex, json.loads(_GOLDEN.read_text())["records"].values())),
}
_PIECES = (
    b"", b"\0", b"\xff", b"\r\n", b"\n", b"<", b"</", b"/>", b"&#0;", b"&a;", b"<!DOCTYPE a>", b"{", b"}", b"[", b"]",
    b'"', b",", b"null", b"1e999", b"-1", b"9" * 30, b"${", b"*", b"--b", b"--b--", b"0\r\n", b"\xc1", b"\xdc\xff\xff",
)  # fmt: skip


@st.composite
def damaged(draw: st.DrawFn, corpus: tuple[bytes, ...]) -> bytes:
    """Draws a corpus entry with some ranges deleted or replaced by special tokens or parts of other entries."""
    data = draw(st.sampled_from(corpus))
    for _ in range(draw(st.integers(0, 4))):
        start = draw(st.integers(0, len(data)))
        end = min(len(data), start + draw(st.integers(0, 30)))
        other = draw(st.sampled_from(corpus))
        cut = draw(st.integers(0, len(other)))
        piece = draw(
            st.sampled_from(_PIECES) | st.binary(max_size=4) | st.just(other[cut : cut + 40])
        )
        data = data[:start] + piece + data[end:]
    return data


EACH = pytest.mark.parametrize("read", CORPUS, ids=lambda read: read.__name__)


@EACH
def test_corpus_is_accepted(read: Callable[[bytes], bool]) -> None:
    assert CORPUS[read] and all(map(read, CORPUS[read]))


@EACH
@settings(max_examples=100, deadline=None)
@given(data=st.data())
def test_damaged_input_is_accepted_or_rejected_cleanly(
    read: Callable[[bytes], bool], data: st.DataObject
) -> None:
    read(data.draw(damaged(CORPUS[read])))
