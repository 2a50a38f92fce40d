"""Every S3 operation rejects unauthorized, expired and altered requests, without side effects."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest

from node.api.s3.operations.table import IMPLEMENTED
from node.api.s3.types import Operation
from tests.contract.api.s3.raw_requests import Keys, Setup
from tests.fakes.invalid_requests import BUCKET, KEY, Case, RawClient, operation_id, valid_case
from tests.fakes.s3_server import ROOT, ROOT_SECRET, S3TestServer, serve_s3

# A form is signed in its fields (test_s3_forms.py), and a preflight request is unsigned.
SIGNED = [row for row in IMPLEMENTED if row.method != "OPTIONS" and row.name != "PostObject"]
LATE_S = 16 * 60.0  # the allowed clock skew is 15 minutes


@pytest.fixture(scope="module")
def setup() -> Iterator[Setup]:
    world = S3TestServer()
    with serve_s3(world):
        client = RawClient("127.0.0.1", world.port, ROOT, ROOT_SECRET)
        by = world.deadline()
        root = world.in_loop(world.identity.get_credential(ROOT, deadline=by)).caller
        session, token = world.in_loop(
            world.identity.token_service.issue_for_caller(root, -1, deadline=by)
        )
        yield Setup(
            client,
            client.prepare(),
            guest=Keys(key=world.guest_key[0], secret=world.guest_key[1]),
            ended=Keys(key=session.access_key_id, secret=session.secret, token=token),
        )


def test_authorized_request_succeeds(setup: Setup) -> None:
    """The control for the rejections below."""
    case = Case(label="the object", method="GET", path=f"/{BUCKET}/{KEY}")
    for right in (setup.signed(case), setup.link(case, age_s=30)):
        response = setup.client.ask(right)
        assert response is not None and response.body == b"content"


@pytest.mark.parametrize("row", SIGNED, ids=operation_id)
def test_unauthorized_request_is_rejected(row: Operation, setup: Setup) -> None:
    case, signed = valid_case(row, setup.upload), setup.signed
    elsewhere = replace(case, path="/another-bucket")
    refused = [
        ("AccessDenied", 403, replace(case, secret="")),
        ("AccessDenied", 403, signed(case, setup.guest)),
        ("InvalidAccessKeyId", 403, signed(case, Keys(key="HFNOBODY"))),
        ("SignatureDoesNotMatch", 403, signed(case, Keys(secret=ROOT_SECRET[::-1]))),
        ("ExpiredToken", 400, signed(case, setup.ended)),
        ("AccessDenied", 403, setup.link(case, age_s=61)),
        ("RequestTimeTooSkewed", 403, signed(case, late_s=LATE_S)),  # a replay
        ("RequestTimeTooSkewed", 403, signed(case, late_s=-LATE_S)),
        ("SignatureDoesNotMatch", 403, replace(case, secret="", raw=signed(elsewhere).raw)),
        ("AuthorizationHeaderMalformed", 400, signed(case, region="eu-west-9")),
        ("AuthorizationHeaderMalformed", 400, signed(case, service="iam")),
    ]
    if case.body:
        changed = case.body[:-1] + bytes([case.body[-1] ^ 1])
        refused.append(("XAmzContentSHA256Mismatch", 400, replace(signed(case), body=changed)))
    for code, status, wrong in refused:
        response = setup.client.ask(wrong)
        assert response is not None
        if row.name == "DeleteObjects" and code == "AccessDenied" and response.status == 200:
            status = 200  # the error is reported for each key
        assert response.status == status, (code, response)
        assert response.code == ("" if case.method == "HEAD" else code), (code, response)
    there = setup.client.ask(Case(label="is it there", method="GET", path=f"/{BUCKET}/{KEY}"))
    assert there is not None and there.body == b"content"
