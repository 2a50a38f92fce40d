"""Every request parameter in botocore's model is implemented, rejected by name, or listed as safe to ignore."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import httpx
import pytest

from iam.sigv4 import encode_pairs, sign_headers
from node.api.s3 import routing
from node.api.s3.messages import header_support
from node.api.s3.operations.table import IMPLEMENTED
from node.base.errors import CodedError
from tests.fakes.response_schema import service_model
from tests.fakes.s3_server import HTTP, ROOT, ROOT_SECRET, S3TestServer, make_s3_client, serve_s3
from tests.sim.sample_requests import SampleRequest, s3_requests

MODEL = service_model()
HOST = "127.0.0.1:9000"


def parameters_of(operation: str) -> dict[str, str]:
    """Maps the operation's header and query parameter names to their locations."""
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
    """A dict that records the keys that are looked up."""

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


def send(world: S3TestServer, wanted: SampleRequest) -> httpx.Response:
    """Signs a request as root and passes it directly to the ASGI application."""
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

    async def response() -> httpx.Response:
        transport = httpx.ASGITransport(world.app, raise_app_exceptions=False)
        async with httpx.AsyncClient(transport=transport) as client:
            return await client.request(
                wanted.method,
                f"http://{HOST}{wanted.path}{query}",
                headers=headers | signature,
                content=wanted.body,
            )

    return world.in_loop(response())


def plain(method: str, path: str, body: bytes = b"", **more: Any) -> SampleRequest:
    return SampleRequest(name="", method=method, path=path, body=body, timeout_s=1.0, **more)


# Valid bodies for operations that read some parameters only after parsing the body.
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
# Read only for Requester Pays buckets; see test_s3_requester_pays.py.
ELSEWHERE = {"x-amz-request-payer"}


@pytest.fixture
def world() -> Iterator[S3TestServer]:
    with serve_s3(S3TestServer()) as server:
        yield server


def example(world: S3TestServer, operation: str) -> SampleRequest:
    """Prepares the server for a valid request of the operation, and returns that request."""
    locked = {"x-amz-bucket-object-lock-enabled": "true"}
    assert send(world, plain("PUT", "/bucket", headers=locked)).status_code == 200
    assert send(world, plain("PUT", "/empty")).status_code == 200
    etag = send(world, plain("PUT", "/bucket/small", b"x")).headers["etag"]
    begun = send(world, plain("POST", "/bucket/small", query=(("uploads", ""),)))
    upload = begun.text.partition("<UploadId>")[2].partition("<")[0]
    part = (("partNumber", "1"), ("uploadId", upload))
    send(world, plain("PUT", "/bucket/small", b"x", query=part))
    wanted = next(ask for ask in s3_requests(upload, etag) if ask.name == operation)
    if operation in DOCUMENTS:
        wanted = replace(wanted, body=DOCUMENTS[operation].encode())
    if operation == "ListMultipartUploads":
        wanted = replace(wanted, query=(*wanted.query, ("key-marker", "a")))
    if operation == "GetObjectAttributes":  # needs a multipart object
        completes = next(
            ask for ask in s3_requests(upload, etag) if ask.name == "CompleteMultipartUpload"
        )
        assert send(world, completes).status_code == 200
        wanted = replace(wanted, headers={"x-amz-object-attributes": "ObjectParts"})
    return wanted


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """The header and query parameter names that the server looks up."""
    found: set[str] = set()
    headers_to_dict, parse_query = routing.headers_to_dict, routing.parse_query

    def headers_of(given: Any) -> dict[str, str]:
        return Recorded(headers_to_dict(given), found)

    def query_of(raw: bytes) -> tuple[dict[str, str], Any]:
        query, invalid = parse_query(raw)
        return Recorded(query, found), invalid

    monkeypatch.setattr(routing, "headers_to_dict", headers_of)
    monkeypatch.setattr(routing, "parse_query", query_of)
    return found


@pytest.mark.parametrize("operation", [row.name for row in IMPLEMENTED if parameters_of(row.name)])
def test_every_parameter_is_read_rejected_or_listed_as_ignored(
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
    for name, where in parameters_of(operation).items():
        if name.lower() in asked | harmless:
            continue
        # The server did not look it up, so when it is present the server must read it or reject it.
        if where == "header":
            changed = replace(wanted, headers={**wanted.headers, name: "?"})
        else:
            changed = replace(wanted, query=(*wanted.query, (name, "?")))
        response = send(world, changed)
        if (
            name.lower() not in header_support.SUPPORTED
            and where == "header"
            and name.startswith("x-amz-")
        ):
            assert (response.status_code, name in response.text) == (501, True), name
            continue
        refused = response.status_code >= 400 > fine
        assert name.lower() in asked or refused, f"{name} is never read"


def test_header_tables_are_disjoint_and_in_the_model() -> None:
    tables = (
        header_support.SUPPORTED,
        header_support.REFUSED.keys(),
        header_support.IGNORED.keys(),
    )
    assert sum(map(len, tables)) == len(frozenset[str]().union(*tables))
    known = {name.lower() for row in IMPLEMENTED for name in parameters_of(row.name)}
    unknown = (header_support.REFUSED.keys() | header_support.IGNORED.keys()) - known
    assert all(name.startswith("x-minio-") for name in unknown), "S3 has no such header"


@pytest.mark.parametrize("name", header_support.REFUSED)
def test_unsupported_header_is_accepted_with_its_neutral_value(name: str) -> None:
    nothing = header_support.REFUSED[name]
    header_support.reject_unsupported_headers({name: nothing} if nothing else {})
    with pytest.raises(CodedError, match=name):
        header_support.reject_unsupported_headers({name: "1"})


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
def test_unknown_header_that_implies_a_guarantee_is_rejected(
    world: S3TestServer, name: str, taken: bool
) -> None:
    put = example(world, "PutObject")
    response = send(world, replace(put, headers={name: "1"}))
    assert response.status_code == (200 if taken else 501)
    if not taken:
        assert "<Code>NotImplemented</Code>" in response.text
        assert f"<Header>{name}</Header>" in response.text


def test_event_hold_is_rejected_in_header_and_query(world: S3TestServer) -> None:
    put = example(world, "PutObject")
    name, path = "x-amz-object-lock-event-hold", "/bucket/held"
    for changed in (
        replace(put, path=path, headers={name: "ON"}),
        replace(put, path=path, query=((name, "ON"),)),
    ):
        assert send(world, changed).status_code == 501
    assert send(world, plain("HEAD", path)).status_code == 404


def test_unsupported_header_is_rejected_as_form_field(world: S3TestServer) -> None:
    s3 = make_s3_client(world)
    s3.create_bucket(Bucket="forms")
    fields = {"x-amz-object-lock-event-hold": "ON"}
    form = s3.generate_presigned_post("forms", "k", Fields=fields, Conditions=[fields])
    response = HTTP.post(form["url"], data=form["fields"], files={"file": b"x"})
    assert (response.status_code, "event-hold" in response.text) == (501, True)
    assert "Contents" not in s3.list_objects_v2(Bucket="forms")


def test_hand_parsed_documents_match_the_model() -> None:
    """tests/property/test_s3_configuration.py checks the other documents against the model."""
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
