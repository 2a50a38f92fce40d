"""AssumeRole: how role, session and bucket policies combine."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.conformance.identity_policies import DENIED, TRUST, policy
from tests.conformance.one_node import expect_error
from tests.conformance.uploads import Json
from tests.fakes.s3_server import S3TestServer

ALL, PUT, GET = ["s3:*"], ["s3:PutObject"], ["s3:GetObject"]
BOTH = [*PUT, *GET]


class RoleSetup:
    """A bucket and a role that any principal may assume, in the same account."""

    def __init__(self, world: S3TestServer, keys: tuple[str, str]) -> None:
        self._world, self._keys = world, keys
        self.iam, self.owner = world.client("iam", *keys), world.client("s3", *keys)
        self.bucket = f"setup-{keys[0].lower()}"
        self.owner.create_bucket(Bucket=self.bucket)
        made = self.iam.create_role(RoleName="r", AssumeRolePolicyDocument=TRUST)
        self.role = made["Role"]["Arn"]
        self.session = (
            f"{self.role.replace(':iam:', ':sts:').replace(':role', ':assumed-role')}/session"
        )

    def assume(self, **params: str) -> Any:
        """Assumes the role and returns the session's S3 client."""
        sts = self._world.client("sts", *self._keys)
        found = sts.assume_role(RoleArn=self.role, RoleSessionName="session", **params)[
            "Credentials"
        ]
        names = ("AccessKeyId", "SecretAccessKey", "SessionToken")
        return self._world.client("s3", *[found[name] for name in names])

    def set_role_policy(self, effect: str, actions: list[str]) -> None:
        text = policy(effect, actions)
        self.iam.put_role_policy(RoleName="r", PolicyName="p", PolicyDocument=text)

    def set_bucket_policy(self, effect: str, who: str, actions: list[str]) -> None:
        statement = {
            "Effect": effect,
            "Principal": {"AWS": who},
            "Action": actions,
            "Resource": f"arn:aws:s3:::{self.bucket}/*",
        }
        text = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        self.owner.put_bucket_policy(Bucket=self.bucket, Policy=text)


@pytest.fixture
def setup(world: S3TestServer, keys: tuple[str, str]) -> RoleSetup:
    return RoleSetup(world, keys)


@pytest.mark.parametrize("effect", ["Allow", "Deny", ""])
def test_session_has_role_permissions(setup: RoleSetup, effect: str) -> None:
    if effect:
        setup.set_role_policy(effect, ALL)
    session, name = setup.assume(), {"Bucket": f"{setup.bucket}-2"}
    if effect == "Allow":
        session.create_bucket(**name)
        session.delete_bucket(**name)
    else:
        assert expect_error(session.create_bucket, **name) == DENIED


@pytest.mark.parametrize(("actions", "status"), [(GET, 403), ([*GET, "s3:ListBucket"], 404)])
def test_missing_key_is_404_only_with_list_permission(
    setup: RoleSetup, actions: list[str], status: int
) -> None:
    setup.set_role_policy("Allow", actions)
    assert expect_error(setup.assume().head_object, Bucket=setup.bucket, Key="k")[0] == status


@pytest.mark.parametrize(
    ("role", "session", "bucket", "puts", "gets"),
    [
        # (effect, actions) of the role, of the session and of the bucket, which names the role or the session
        (("Allow", ALL), ("Allow", BOTH), (), True, True),
        (("Allow", ALL), ("Allow", GET), (), False, True),
        (("Allow", BOTH), ("Allow", ALL), (), True, True),
        (("Allow", PUT), ("Allow", GET), (), False, False),
        (("Deny", ALL), ("Allow", PUT), (), False, False),
        (("Allow", PUT), ("Deny", PUT), (), False, False),
        ((), ("Allow", BOTH), (), False, False),
        (("Allow", ALL), ("Allow", PUT), ("Allow", "role", BOTH), True, False),
        (("Allow", ALL), ("Allow", PUT), ("Allow", "session", BOTH), True, True),
        (("Allow", ALL), ("Allow", PUT), ("Deny", "session", BOTH), False, False),
    ],
)
def test_session_policy_limits_permissions(
    setup: RoleSetup, role: Any, session: Any, bucket: Any, puts: bool, gets: bool
) -> None:
    setup.owner.put_object(Bucket=setup.bucket, Key="k", Body=b"content")
    if role:
        setup.set_role_policy(*role)
    if bucket:
        effect, who, actions = bucket
        setup.set_bucket_policy(effect, setup.role if who == "role" else setup.session, actions)
    client = setup.assume(Policy=policy(*session))
    name: Json = {"Bucket": setup.bucket, "Key": "k"}
    for call, allowed in ((client.put_object, puts), (client.get_object, gets)):
        if allowed:
            call(**name)
        else:
            assert expect_error(call, **name) == DENIED
    copy = {**name, "CopySource": f"{setup.bucket}/k", "MetadataDirective": "REPLACE"}
    if puts and gets:
        client.copy_object(**copy)
    else:
        assert expect_error(client.copy_object, **copy) == DENIED
