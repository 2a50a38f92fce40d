"""Only the owning account can manage a bucket's policy."""

from __future__ import annotations

import json
from typing import Any

from tests.fakes.s3_server import S3TestServer, error_of


def account(world: S3TestServer, name: str) -> tuple[str, Any]:
    """Creates an account and returns its ID and an S3 client for its owner."""
    account_id, key = world.create_account(name)
    return account_id, world.client("s3", *key)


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
        assert error_of(client.get_bucket_policy, Bucket="shared") == expected
        assert error_of(client.put_bucket_policy, Bucket="shared", Policy=text) == expected
        assert error_of(client.delete_bucket_policy, Bucket="shared") == expected
    assert owner.get_bucket_policy(Bucket="shared")["Policy"] == text
    world.client("s3").delete_bucket_policy(Bucket="shared")  # root
