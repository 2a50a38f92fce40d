"""What botocore's model lets a request say is done, refused by its name, or listed as harmless with its reason."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import botocore.session
import httpx
import pytest

from iam.sigv4 import encode_pairs, sign_headers
from node.errors import CodedError
from node.s3 import routing
from node.s3.messages import header_support
from node.s3.operations.table import IMPLEMENTED
from tests.fakes.s3_server import ROOT, ROOT_SECRET, S3TestServer, client_of, listening
from tests.sim.asks import Ask, s3_asks

MODEL = botocore.session.get_session().get_service_model("s3")
HOST = "127.0.0.1:9000"


def said(operation: str) -> dict[str, str]:
    """What a request may say beside its address and its body: the names on the wire, and where they stand."""
    if operation not in MODEL.operation_names:
        return {}
    shape = MODEL.operation_model(operation).input_shape
    found = {
        member.serialization["name"]: member.serialization["location"]
        for member in (shape.members.values() if shape is not None else ())
        if member.serialization.get("location") in ("header", "querystring")
    }
    return {name.lower() if where == "header" else name: where for name, where in found.items()}


class Recorded(dict[str, str]):
    """Notes which names somebody asks for."""

    def __init__(self, given: dict[str, str], asked: set[str]) -> None:
        super().__init__(given)
        self.asked = asked

    def __getitem__(self, name: str) -> str:
        self.asked.add(name.lower())
        return super().__getitem__(name)

    def __contains__(self, name: object) -> bool:
        self.asked.add(str(name).lower())
        return super().__contains__(name)

    def get(self, name: str, default: Any = None) -> Any:
        self.asked.add(name.lower())
        return super().get(name, default)


def send(world: S3TestServer, wanted: Ask) -> httpx.Response:
    """Signed as root, past the sockets."""
    headers = {"host": HOST, **wanted.headers}
    signature = sign_headers(
        wanted.method,
        wanted.path,
        wanted.query,
        headers,
        ROOT,
        ROOT_SECRET,
        "us-east-1",
        world.clock.now(),
        "UNSIGNED-PAYLOAD",
    )
    query = f"?{encode_pairs(wanted.query)}" if wanted.query else ""

    async def answer() -> httpx.Response:
        transport = httpx.ASGITransport(world.app, raise_app_exceptions=False)
        async with httpx.AsyncClient(transport=transport) as client:
            return await client.request(
                wanted.method,
                f"http://{HOST}{wanted.path}{query}",
                headers=headers | signature,
                content=wanted.body,
            )

    return world.in_loop(answer())


def plain(method: str, path: str, body: bytes = b"", **more: Any) -> Ask:
    return Ask(name="", method=method, path=path, body=body, bound_s=1.0, **more)


# Of operations that read what is asked behind their document alone.
DOCUMENTS = {
    "PutBucketInventoryConfiguration": (
        "<InventoryConfiguration><Destination><S3BucketDestination><Bucket>arn:aws:s3:::bucket</Bucket>"
        "<Format>CSV</Format></S3BucketDestination></Destination><IsEnabled>true</IsEnabled><Id>id</Id>"
        "<IncludedObjectVersions>All</IncludedObjectVersions><Schedule><Frequency>Daily</Frequency></Schedule>"
        "</InventoryConfiguration>"
    ),
    "PutObjectLegalHold": "<LegalHold><Status>ON</Status></LegalHold>",
    "RestoreObject": "<RestoreRequest><Days>1</Days></RestoreRequest>",
    "PutObjectRetention": (
        "<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>2099-01-01T00:00:00Z</RetainUntilDate></Retention>"
    ),
    "PutObjectTagging": "<Tagging><TagSet/></Tagging>",
}
# Read where others pay for a bucket: tests/contract/test_s3_requester_pays.py.
ELSEWHERE = {"x-amz-request-payer"}


@pytest.fixture
def world() -> Iterator[S3TestServer]:
    with listening(S3TestServer()) as server:
        yield server


def example(world: S3TestServer, operation: str) -> Ask:
    """Prepares the server for a valid request of the operation, and returns that request."""
    locked = {"x-amz-bucket-object-lock-enabled": "true"}
    assert send(world, plain("PUT", "/bucket", headers=locked)).status_code == 200
    assert send(world, plain("PUT", "/empty")).status_code == 200
    etag = send(world, plain("PUT", "/bucket/small", b"x")).headers["etag"]
    begun = send(world, plain("POST", "/bucket/small", query=(("uploads", ""),)))
    upload = begun.text.partition("<UploadId>")[2].partition("<")[0]
    part = (("partNumber", "1"), ("uploadId", upload))
    send(world, plain("PUT", "/bucket/small", b"x", query=part))
    wanted = next(ask for ask in s3_asks(upload, etag) if ask.name == operation)
    if operation in DOCUMENTS:
        wanted = replace(wanted, body=DOCUMENTS[operation].encode())
    if operation == "ListMultipartUploads":
        wanted = replace(wanted, query=(*wanted.query, ("key-marker", "a")))
    if operation == "GetObjectAttributes":  # of an object that has parts
        completes = next(
            ask for ask in s3_asks(upload, etag) if ask.name == "CompleteMultipartUpload"
        )
        assert send(world, completes).status_code == 200
        wanted = replace(wanted, headers={"x-amz-object-attributes": "ObjectParts"})
    return wanted


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """The names of headers and parameters that requests are asked for."""
    found: set[str] = set()
    header_map, parse_query = routing.header_map, routing.parse_query

    def headers_of(given: Any) -> dict[str, str]:
        return Recorded(header_map(given), found)

    def query_of(raw: bytes) -> tuple[dict[str, str], Any]:
        query, invalid = parse_query(raw)
        return Recorded(query, found), invalid

    monkeypatch.setattr(routing, "header_map", headers_of)
    monkeypatch.setattr(routing, "parse_query", query_of)
    return found


@pytest.mark.parametrize("operation", [row.name for row in IMPLEMENTED if said(row.name)])
def test_each_member_of_a_request_is_done_or_refused_or_harmless(
    world: S3TestServer, operation: str, asked: set[str]
) -> None:
    wanted = example(world, operation)
    asked.clear()
    fine = send(world, wanted).status_code
    harmless = (
        header_support.IGNORED.keys()
        | header_support.IGNORED_IN.get(operation, {}).keys()
        | ELSEWHERE
    )
    for name, where in said(operation).items():
        if name.lower() in asked | harmless:
            continue
        # Nobody looked for it: then somebody must when it is there, or refuse a value that nobody understands.
        if where == "header":
            changed = replace(wanted, headers={**wanted.headers, name: "?"})
        else:
            changed = replace(wanted, query=(*wanted.query, (name, "?")))
        answer = send(world, changed)
        if (
            name.lower() not in header_support.SUPPORTED
            and where == "header"
            and name.startswith("x-amz-")
        ):
            assert (answer.status_code, name in answer.text) == (501, True), name
            continue
        refused = answer.status_code >= 400 > fine
        assert name.lower() in asked or refused, f"nobody reads {name}"


def test_the_table_says_each_thing_once() -> None:
    tables = (
        header_support.SUPPORTED,
        header_support.REFUSED.keys(),
        header_support.IGNORED.keys(),
    )
    assert sum(map(len, tables)) == len(frozenset[str]().union(*tables))
    known = {name.lower() for row in IMPLEMENTED for name in said(row.name)}
    assert header_support.REFUSED.keys() | header_support.IGNORED.keys() <= known, (
        "S3 has no such header"
    )


@pytest.mark.parametrize("name", header_support.REFUSED)
def test_a_value_that_asks_for_nothing_is_taken(name: str) -> None:
    nothing = header_support.REFUSED[name]
    header_support.check({name: nothing} if nothing else {})
    with pytest.raises(CodedError, match=name):
        header_support.check({name: "1"})


@pytest.mark.parametrize(
    ("name", "taken"),
    [
        ("x-amz-object-lock-of-tomorrow", False),
        ("x-amz-if-match-colour", False),
        ("x-amz-checksum-sha3", False),
        ("x-amz-server-side-encryption-of-tomorrow", False),
        ("x-amz-meta-object-lock", True),
        ("x-amz-cf-id", True),
        ("x-forwarded-proto", True),
    ],
)
def test_what_newer_clients_say_is_refused_where_it_is_a_promise(
    world: S3TestServer, name: str, taken: bool
) -> None:
    put = example(world, "PutObject")
    answer = send(world, replace(put, headers={name: "1"}))
    assert answer.status_code == (200 if taken else 501)
    if not taken:
        assert "<Code>NotImplemented</Code>" in answer.text
        assert f"<Header>{name}</Header>" in answer.text


def test_a_version_that_wants_an_event_hold_is_not_taken_without_it(world: S3TestServer) -> None:
    """Neither in a header nor in the query of a link."""
    put = example(world, "PutObject")
    name, path = "x-amz-object-lock-event-hold", "/bucket/held"
    for changed in (
        replace(put, path=path, headers={name: "ON"}),
        replace(put, path=path, query=((name, "ON"),)),
    ):
        assert send(world, changed).status_code == 501
    assert send(world, plain("HEAD", path)).status_code == 404


def test_a_form_cannot_say_more_than_a_header() -> None:
    with listening(S3TestServer()) as world:
        s3 = client_of(world)
        s3.create_bucket(Bucket="forms")
        fields = {"x-amz-object-lock-event-hold": "ON"}
        form = s3.generate_presigned_post("forms", "k", Fields=fields, Conditions=[fields])
        answer = httpx.post(form["url"], data=form["fields"], files={"file": b"x"})
        assert (answer.status_code, "event-hold" in answer.text) == (501, True)
        assert "Contents" not in s3.list_objects_v2(Bucket="forms")


def test_documents_that_no_grammar_reads_know_their_elements() -> None:
    """The others are held against the model in tests/property/test_s3_configuration.py."""
    known = {
        "CreateBucket": {"LocationConstraint", "Tags"},
        "DeleteObjects": {"Objects", "Quiet"},
        "CompleteMultipartUpload": {"Parts"},
    }
    refused = {"CreateBucket": {"Location", "Bucket"}}
    for operation, names in known.items():
        shape = MODEL.operation_model(operation).input_shape
        inside = shape.members[shape.serialization["payload"]]
        assert set(inside.members) == names | refused.get(operation, set()), operation
