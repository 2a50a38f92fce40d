"""No operation reveals that a key is missing to a caller who may not list the bucket."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace

import pytest

from node.api.s3.operations.table import IMPLEMENTED
from node.api.s3.types import Operation, ResourceLevel
from tests.contract.api.s3.raw_requests import Keys, Setup
from tests.fakes.invalid_requests import BUCKET, RawClient, operation_id, valid_case
from tests.fakes.s3_server import ROOT, ROOT_SECRET, S3TestServer, serve_s3

ASKED = [
    row for row in IMPLEMENTED if row.level is ResourceLevel.OBJECT and row.method != "OPTIONS"
]
MISSING = f"/{BUCKET}/missing"
OLD = (("versionId", "null"),)
COPIES = ("CopyObject", "UploadPartCopy")
CASES = [
    pytest.param(row, more, id=f"{operation_id(row)}-{name}")
    for row in ASKED
    for name, more in {"key": (), "version": OLD, "condition": (("if-match", '"a"'),)}.items()
    if more != OLD or row.name in COPIES or "versionId" in row.optional
]


@pytest.fixture(scope="module")
def setup() -> Iterator[Setup]:
    """`guest` has every S3 permission except listing."""
    world = S3TestServer()
    with serve_s3(world):
        client = RawClient("127.0.0.1", world.port, ROOT, ROOT_SECRET)
        iam = world.client("iam")
        guest = Keys(key=world.guest_key[0], secret=world.guest_key[1])
        rules = [
            {"Effect": "Allow", "Action": "s3:*", "Resource": "*"},
            {"Effect": "Deny", "Action": "s3:ListBucket*", "Resource": "*"},
        ]
        document = json.dumps({"Version": "2012-10-17", "Statement": rules})
        iam.put_user_policy(UserName="guest", PolicyName="blind", PolicyDocument=document)
        yield Setup(client, client.prepare(), guest=guest, ended=guest)


@pytest.mark.parametrize(("row", "more"), CASES)
def test_missing_key_is_not_revealed(
    row: Operation, more: tuple[tuple[str, str], ...], setup: Setup
) -> None:
    case, of_version = valid_case(row, setup.upload), more == OLD
    if row.name in COPIES:  # the source is the missing key
        headers = tuple(pair for pair in case.headers if pair[0] != "x-amz-copy-source")
        source = f"{MISSING}?versionId=null" if of_version else MISSING
        case = replace(case, headers=(*headers, ("x-amz-copy-source", source)))
    elif of_version:
        case = replace(case, path=MISSING, query=(*case.query, *more))
    else:
        case = replace(case, path=MISSING, headers=(*case.headers, *more))
    response = setup.client.ask(setup.signed(case, setup.guest))
    assert response is not None
    uploads = ("UploadPart", "CompleteMultipartUpload", "AbortMultipartUpload", "ListParts")
    if response.status == 404:  # reveals only that the secret upload ID is unknown
        assert row.name in uploads and response.code == "NoSuchUpload", response
