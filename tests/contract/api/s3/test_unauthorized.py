"""Every S3 operation rejects unauthorized, expired and altered requests, without side effects."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from urllib.parse import quote

import pytest

from iam.signer import presign, sign_headers
from node.api.s3.operations.table import IMPLEMENTED
from node.api.s3.types import Operation
from tests.fakes.invalid_requests import BUCKET, KEY, Case, RawClient, operation_id, valid_case
from tests.fakes.s3_server import ROOT, ROOT_SECRET, S3TestServer, serve_s3

# A form is signed in its fields (test_s3_forms.py), and a preflight request is unsigned.
SIGNED = [row for row in IMPLEMENTED if row.method != "OPTIONS" and row.name != "PostObject"]
LATE_S = 16 * 60.0  # the allowed clock skew is 15 minutes


@dataclass(frozen=True, slots=True, kw_only=True)
class Keys:
    key: str = ROOT
    secret: str = ROOT_SECRET
    token: str = ""


@dataclass(slots=True)
class Setup:
    """A bucket, object and upload of root. `guest` has no permissions, and `ended` is an expired root session."""

    client: RawClient
    upload: str
    guest: Keys
    ended: Keys

    def signed(
        self,
        case: Case,
        by: Keys | None = None,
        *,
        region: str = "us-east-1",
        service: str = "s3",
        late_s: float = 0.0,
    ) -> Case:
        by = by or Keys()
        headers = {"host": self.host, **dict(case.headers)}
        added = sign_headers(
            case.method, quote(case.path), case.query, headers, by.key, by.secret, region,
            time.time() - late_s, hashlib.sha256(case.body).hexdigest(),
            service=service, session_token=by.token,
        )  # fmt: skip
        return replace(
            case, secret="", raw=tuple(f"{name}: {value}".encode() for name, value in added.items())
        )

    def link(self, case: Case, *, age_s: float) -> Case:
        """Converts the case to a presigned URL that is valid for a minute, moving its headers to the query."""
        query = (*case.query, *case.headers)
        now_s = time.time() - age_s
        target = presign(
            case.method, self.host, quote(case.path), query, ROOT, ROOT_SECRET, "us-east-1", now_s, 60
        )  # fmt: skip
        return replace(case, path=target, query=(), headers=(), secret="")

    @property
    def host(self) -> str:
        return f"{self.client.host}:{self.client.port}"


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
