"""The shortcuts for the usual forms of a signature give the same results as the general parsers."""

from __future__ import annotations

import random
import re
from urllib.parse import parse_qsl

from iam import canonical, claim_parser
from iam.claim import RequestParts
from iam.errors import AuthError

QUERY = (
    "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=K%2F20260101%2Fr%2Fs3%2Faws4_request"
    "&X-Amz-Date=20260101T000000Z&X-Amz-Expires=60&X-Amz-SignedHeaders=host%3Brange&X-Amz-Signature=ab"
)
HEADER = (
    "AWS4-HMAC-SHA256 Credential=K/20260101/r/s3/aws4_request, SignedHeaders=a;host, Signature=ab"
)
INSERTS = (
    *"&=+%/;, \t\n\xa0a-",
    *(
        "",
        "%2F",
        "%2f",
        "%3D",
        "%26",
        "%252F",
        "&a=1",
        "&a-b=",
        "&Signature=1",
        "&AWSAccessKeyId=K",
    ),
    *("&X-Amz-Expires=9", "&X-Amz-Security-Token=t", "&x-amz-security-token=t", ",Signature=c"),
)


def mutate(text):
    rng = random.Random(1)
    for _ in range(3000):
        pieces = re.split("([&=,])", text)
        for _ in range(rng.randrange(4)):
            at = rng.randrange(len(pieces) + 1)
            pieces[at : at + (rng.random() < 0.2)] = [rng.choice(INSERTS)]
        yield "".join(pieces).encode("latin-1")


def interpret(query=b"", headers=()):
    try:
        claim = claim_parser.parse(RequestParts("GET", b"/", query, headers))
    except AuthError as error:
        claim = error.code, error.message
    return claim, canonical.canonical_query(query, b"X-Amz-Signature")


def test_a_plain_query_is_decoded_like_any_other(monkeypatch):
    plain = [query for query in mutate(QUERY) if canonical.split_plain_query(query)]
    assert len(set(plain)) > 100
    for query in plain:
        expected = parse_qsl(query.decode(), keep_blank_values=True)
        assert list(canonical.split_plain_query(query).items()) == expected
    quick = list(map(interpret, plain))
    for module in (canonical, claim_parser):
        monkeypatch.setattr(module, "split_plain_query", lambda _: None)
    assert quick == list(map(interpret, plain))


def test_a_usual_authorization_header_is_split_like_any_other(monkeypatch):
    others = [(b"x-amz-date", b"20260101T000000Z"), (b"x-amz-content-sha256", b"UNSIGNED-PAYLOAD")]
    requests = [[(b"authorization", header), *others] for header in mutate(HEADER)]
    quick = [interpret(headers=headers) for headers in requests]
    monkeypatch.setattr(claim_parser, "_USUAL_AUTHORIZATION", re.compile("(?!)"))
    assert quick == [interpret(headers=headers) for headers in requests]
