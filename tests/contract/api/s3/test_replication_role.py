"""The replication role: permission to pass it, and the permissions it needs."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from node.api.s3.authorization.replication_role import ReplicationRoleAuthorizer
from node.base.protocol.record import Record
from tests.contract.api.s3.users import User
from tests.fakes.s3_server import FakeSettings, S3TestServer, error_of, serve_s3

DENIED = ("AccessDenied", 403)
HOME = "arn:aws:iam::000000000000"
BY_S3 = {
    "Effect": "Allow",
    "Principal": {"Service": "s3.amazonaws.com"},
    "Action": "sts:AssumeRole",
}


@pytest.fixture(scope="module")
def world() -> Iterator[S3TestServer]:
    found = S3TestServer(FakeSettings(replication_targets={"default": ""}))
    with serve_s3(found):
        yield found


def text(**statement: Any) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": statement})


@pytest.fixture(scope="module")
def role(world: S3TestServer) -> str:
    iam = world.client("iam")
    made = iam.create_role(RoleName="copier", AssumeRolePolicyDocument=text(**BY_S3))
    return str(made["Role"]["Arn"])


def rules(role: str) -> dict[str, Any]:
    rule = {
        "Status": "Enabled", "Priority": 1, "Filter": {}, "DeleteMarkerReplication": {"Status": "Disabled"},
        "Destination": {"Bucket": "arn:aws:s3:::mirror"},
    }  # fmt: skip
    return {"Role": role, "Rules": [rule]}


def bucket(world: S3TestServer, name: str) -> dict[str, Any]:
    s3 = world.client("s3")
    s3.create_bucket(Bucket=name)
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket=name, Key="k", Body=b"secret", Tagging="open=yes")
    return {"Bucket": name}


def may_copy(world: S3TestServer, name: str) -> bool:
    """Returns whether the role may replicate the bucket's only object."""
    checker = ReplicationRoleAuthorizer(world.store, world.identity, world.clock)

    async def ask() -> bool:
        deadline = world.deadline()
        record: Record = await world.store.head(name, "k", deadline=deadline)
        return await checker.may_replicate(name, "k", record, "mirror", deadline=deadline)

    return world.in_loop(ask())


def test_configuring_replication_requires_pass_role(world: S3TestServer, role: str) -> None:
    at, ann = bucket(world, "passed"), User(world, "ann")
    put, configuration = ann.s3.put_bucket_replication, {"ReplicationConfiguration": rules(role)}
    ann.may("s3:*")
    assert error_of(put, **at, **configuration) == DENIED
    ann.may("s3:*", "iam:PassRole")
    put(**at, **configuration)
    missing = {"ReplicationConfiguration": rules(f"{HOME}:role/none")}
    assert error_of(put, **at, **missing) == ("InvalidRequest", 400)
    ann.may("s3:*", "iam:PassRole", "iam:CreateRole", "iam:PutRolePolicy")
    put(**at, **missing)  # allowed, because the user could create such a role
    assert may_copy(world, "passed")


def test_role_permissions_are_enforced(world: S3TestServer, role: str) -> None:
    at, iam, s3 = bucket(world, "enforced"), world.client("iam"), world.client("s3")
    s3.put_bucket_replication(**at, ReplicationConfiguration=rules(role))
    assert not may_copy(world, "enforced")
    for actions, expected in (
        (["s3:GetObjectVersionForReplication"], False),
        (["s3:GetObjectVersionForReplication", "s3:ReplicateObject"], True),
    ):
        allowed = text(Effect="Allow", Action=actions, Resource="*")
        iam.put_role_policy(RoleName="copier", PolicyName="p", PolicyDocument=allowed)
        assert may_copy(world, "enforced") is expected
    denied = text(
        Effect="Deny", Action="s3:GetObjectVersion*", Principal={"AWS": role},
        Resource="arn:aws:s3:::enforced/*", Condition={"StringEquals": {"s3:ExistingObjectTag/open": "yes"}},
    )  # fmt: skip
    s3.put_bucket_policy(**at, Policy=denied)
    assert not may_copy(world, "enforced")
    for action, resource, condition in (
        (
            "s3:GetObjectVersion*",
            "enforced",
            {"s3:VersionId": s3.head_object(**at, Key="k")["VersionId"]},
        ),
        ("s3:ReplicateObject", "mirror", {"s3:RequestObjectTag/open": "yes"}),
    ):
        s3.delete_bucket_policy(**at)
        denied = text(
            Effect="Deny",
            Action=action,
            Resource=f"arn:aws:s3:::{resource}/*",
            Condition={"StringEquals": condition},
        )
        iam.put_role_policy(RoleName="copier", PolicyName="deny", PolicyDocument=denied)
        assert not may_copy(world, "enforced"), condition
    iam.delete_role_policy(RoleName="copier", PolicyName="deny")
    iam.update_assume_role_policy(
        RoleName="copier", PolicyDocument=text(**(BY_S3 | {"Principal": {"AWS": f"{HOME}:root"}}))
    )
    assert not may_copy(world, "enforced")
    iam.update_assume_role_policy(RoleName="copier", PolicyDocument=text(**BY_S3))
    assert may_copy(world, "enforced")


def test_configuration_from_older_node_keeps_replicating(world: S3TestServer, role: str) -> None:
    at, s3 = bucket(world, "older"), world.client("s3")
    s3.put_bucket_replication(**at, ReplicationConfiguration=rules(role))

    def older(settings: dict[str, str]) -> None:
        """Replaces the configuration as an older node would, leaving the previous role's ID."""
        settings["replication"] = settings["replication"].replace("copier", "any")

    async def store() -> None:
        deadline = world.deadline()
        await world.store.configure_bucket("older", older, deadline=deadline)

    world.client("iam").delete_role_policy(RoleName="copier", PolicyName="p")
    assert not may_copy(world, "older")
    world.in_loop(store())
    assert may_copy(world, "older")
