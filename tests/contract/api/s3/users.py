"""Creates IAM users with S3 clients."""

from __future__ import annotations

import json
from typing import Any

from tests.fakes.s3_server import S3TestServer


def create_user(world: S3TestServer, iam: Any, name: str) -> dict[str, str]:
    """Creates a user and returns the credentials as arguments for `client`."""
    iam.create_user(UserName=name)
    key = iam.create_access_key(UserName=name)["AccessKey"]
    return {"key": key["AccessKeyId"], "secret": key["SecretAccessKey"]}


class User:
    """A user with one inline policy that tests replace."""

    def __init__(self, world: S3TestServer, name: str) -> None:
        self.name, self._root = name, world.client("iam")
        key = create_user(world, self._root, name)
        self.s3, self.iam = world.client("s3", **key), world.client("iam", **key)

    def may(self, *actions: str, on: str = "*") -> None:
        statement = {"Effect": "Allow", "Action": actions, "Resource": on}
        text = json.dumps({"Version": "2012-10-17", "Statement": statement})
        self._root.put_user_policy(UserName=self.name, PolicyName="p", PolicyDocument=text)
