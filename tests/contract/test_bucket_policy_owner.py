"""Only the owning account can manage a bucket's policy."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.contract.test_iam_botocore import code_of
from tests.fakes.s3_server import S3TestServer, listening


@pytest.fixture(scope="module")
def world() -> Iterator[S3TestServer]:
    with listening(S3TestServer()) as found:
        yield found


def account(world: S3TestServer, name: str) -> tuple[str, Any]:
    """Creates an account and returns its ID and an S3 client for its owner."""
    changes = world.identity.changes
    made = world.in_loop(changes.create_account(name, deadline=world.clock.monotonic() + 10))
    return made.id, world.client("s3", made.access_keys[0].id, made.access_keys[0].secret)


def test_only_owning_account_manages_bucket_policy(world: S3TestServer) -> None:
    """Otherwise another account could use the policy to grant itself more permissions."""
    _, owner = account(world, "owning")
    guest_id, guest = account(world, "visiting")
    _, stranger = account(world, "passing")
    owner.create_bucket(Bucket="shared")
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": guest_id},
        "Action": "s3:*",
        "Resource": ["arn:aws:s3:::shared", "arn:aws:s3:::shared/*"],
    }
    text = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    owner.put_bucket_policy(Bucket="shared", Policy=text)
    guest.put_object(Bucket="shared", Key="k", Body=b"x")
    for client, expected in ((guest, ("MethodNotAllowed", 405)), (stranger, ("AccessDenied", 403))):
        assert code_of(client.get_bucket_policy, Bucket="shared") == expected
        assert code_of(client.put_bucket_policy, Bucket="shared", Policy=text) == expected
        assert code_of(client.delete_bucket_policy, Bucket="shared") == expected
    assert owner.get_bucket_policy(Bucket="shared")["Policy"] == text
    world.client("s3").delete_bucket_policy(Bucket="shared")  # root
