"""Policies and ownership refer to principals by ID, so they follow renames and ignore reused names."""

from __future__ import annotations

import json
from typing import Any

import pytest

from iam.model import canonical_id
from node.api.s3.authorization.principal_ids import PrincipalIdBackfill
from node.base.protocol.bucket_labels import UNLABELED
from tests.contract.api.s3.users import create_user
from tests.fakes.s3_server import S3TestServer, error_of

ANN = "arn:aws:iam::000000000000:user/ann"
DENIED = ("AccessDenied", 403)


@pytest.fixture
def iam(world: S3TestServer) -> Any:
    return world.client("iam")


def delete_user(iam: Any, name: str) -> None:
    for key in iam.list_access_keys(UserName=name)["AccessKeyMetadata"]:
        iam.delete_access_key(UserName=name, AccessKeyId=key["AccessKeyId"])
    iam.delete_user(UserName=name)


def reading(bucket: str, arn: str) -> str:
    statement = {
        "Effect": "Allow", "Principal": {"AWS": arn}, "Action": "s3:GetObject",
        "Resource": f"arn:aws:s3:::{bucket}/*",
    }  # fmt: skip
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


@pytest.fixture
def bucket(world: S3TestServer, request: pytest.FixtureRequest) -> str:
    s3, name = world.client("s3"), request.node.name.replace("_", "-")[:60]
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="k", Body=b"secret")
    return str(name)


def test_bucket_policy_follows_user_id(world: S3TestServer, iam: Any, bucket: str) -> None:
    s3, name = world.client("s3"), {"Bucket": bucket, "Key": "k"}
    missing = error_of(s3.put_bucket_policy, Bucket=bucket, Policy=reading(bucket, ANN))
    assert missing == ("MalformedPolicy", 400)
    first = create_user(world, iam, "ann")
    s3.put_bucket_policy(Bucket=bucket, Policy=reading(bucket, ANN))
    assert s3.get_bucket_policy(Bucket=bucket)["Policy"] == reading(bucket, ANN)
    assert world.client("s3", **first).get_object(**name)["Body"].read() == b"secret"

    iam.update_user(UserName="ann", NewUserName="anna", NewPath="/staff/")
    assert world.client("s3", **first).get_object(**name)["Body"].read() == b"secret"
    assert "user/staff/anna" in s3.get_bucket_policy(Bucket=bucket)["Policy"]

    delete_user(iam, "anna")
    assert '"AIDA' in s3.get_bucket_policy(Bucket=bucket)["Policy"]
    again = create_user(world, iam, "anna")
    assert error_of(world.client("s3", **again).get_object, **name) == DENIED
    delete_user(iam, "anna")


def test_policy_stored_by_name_is_converted_on_read(
    world: S3TestServer, iam: Any, bucket: str
) -> None:
    first = create_user(world, iam, "ann")

    def by_name(settings: dict[str, str]) -> None:
        """Replaces the policy as an older node would, leaving the previous policy's principal IDs."""
        settings["policy"] = reading(bucket, ANN)

    async def store() -> None:
        deadline = world.deadline()
        await world.store.configure_bucket(bucket, by_name, deadline=deadline)

    world.client("s3").put_bucket_policy(Bucket=bucket, Policy=reading(bucket, "*"))
    world.in_loop(store())
    name = {"Bucket": bucket, "Key": "k"}
    assert world.client("s3", **first).get_object(**name)["Body"].read() == b"secret"
    delete_user(iam, "ann")
    again = create_user(world, iam, "ann")
    assert error_of(world.client("s3", **again).get_object, **name) == DENIED
    delete_user(iam, "ann")


def test_backfill_converts_unread_policies(world: S3TestServer, iam: Any, bucket: str) -> None:
    create_user(world, iam, "ann")
    conversion = PrincipalIdBackfill(world.store, world.identity)

    async def upgrade() -> None:
        deadline = world.deadline()
        policy = {"policy": reading(bucket, ANN)}
        await world.store.configure_bucket(bucket, lambda s: s.update(policy), deadline=deadline)
        # An older release writes the document without labels.
        documents, name = (
            world.store.cluster.node(1).engine.data_path.documents,
            f"buckets/{bucket}",
        )
        stored = await documents.read(name, deadline=deadline)
        assert stored is not None
        await documents.write(name, stored.data, expected=stored.version, deadline=deadline)
        assert conversion.is_due()
        await conversion.run_once(deadline)
        left = await world.store.buckets.list_page("", 1, label=UNLABELED, deadline=deadline)
        assert not left.buckets

    world.in_loop(upgrade())
    assert not conversion.is_due()
    delete_user(iam, "ann")
    again = create_user(world, iam, "ann")
    name = {"Bucket": bucket, "Key": "k"}
    assert error_of(world.client("s3", **again).get_object, **name) == DENIED
    delete_user(iam, "ann")


def test_trust_policy_follows_user_id(world: S3TestServer, iam: Any) -> None:
    statement = {"Effect": "Allow", "Principal": {"AWS": ANN}, "Action": "sts:AssumeRole"}
    trust = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    role = {"RoleName": "backup", "AssumeRolePolicyDocument": trust}
    assert error_of(iam.create_role, **role) == ("MalformedPolicyDocument", 400)
    first = create_user(world, iam, "ann")
    arn = iam.create_role(**role)["Role"]["Arn"]
    asked = {"RoleArn": arn, "RoleSessionName": "nightly"}
    world.client("sts", **first).assume_role(**asked)
    delete_user(iam, "ann")
    again = create_user(world, iam, "ann")
    assert error_of(world.client("sts", **again).assume_role, **asked) == DENIED
    shown = iam.get_role(RoleName="backup")["Role"]["AssumeRolePolicyDocument"]
    assert shown["Statement"][0]["Principal"]["AWS"].startswith("AIDA")
    iam.update_assume_role_policy(RoleName="backup", PolicyDocument=trust)
    world.client("sts", **again).assume_role(**asked)
    iam.delete_role(RoleName="backup")
    delete_user(iam, "ann")


def test_session_without_mfa_cannot_call_iam(world: S3TestServer, iam: Any) -> None:
    person = create_user(world, iam, "ann")
    iam.attach_user_policy(UserName="ann", PolicyArn="arn:aws:iam::aws:policy/AdministratorAccess")
    for who in ({}, person):
        found = world.client("sts", **who).get_session_token()["Credentials"]
        session = {
            "key": found["AccessKeyId"], "secret": found["SecretAccessKey"], "token": found["SessionToken"]
        }  # fmt: skip
        assert error_of(world.client("iam", **session).create_access_key, UserName="ann") == DENIED
        assert error_of(world.client("iam", **session).list_users) == DENIED
        world.client("s3", **session).list_buckets()
        world.client("sts", **session).get_caller_identity()


EVERYTHING = "arn:aws:iam::aws:policy/AmazonS3FullAccess"


def id_of(world: S3TestServer, person: dict[str, str]) -> str:
    return str(world.client("s3", **person).list_buckets()["Owner"]["ID"])


@pytest.mark.parametrize("by_name", [False, True])
def test_new_user_with_same_name_inherits_nothing(
    world: S3TestServer, iam: Any, by_name: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With `by_name`, the first user is identified by name, like those that early releases stored."""
    root, bucket = world.client("s3"), f"of-amy-{by_name}".lower()
    with monkeypatch.context() as patch:
        if by_name:
            patch.setattr("iam.ids.unique_owner_name", lambda user: "")
        first = create_user(world, iam, "amy")
    iam.attach_user_policy(UserName="amy", PolicyArn=EVERYTHING)
    if by_name:
        assert id_of(world, first) == canonical_id("amy")
    amy, name = world.client("s3", **first), {"Bucket": bucket, "Key": "k"}
    amy.create_bucket(Bucket=bucket, ObjectOwnership="ObjectWriter")
    amy.put_object(**name, Body=b"secret")
    shared = {"Bucket": f"{bucket}-shared", "Key": "k"}
    root.create_bucket(Bucket=shared["Bucket"], ObjectOwnership="ObjectWriter")
    root.put_object(**shared, Body=b"for amy", GrantRead=f'id="{id_of(world, first)}"')
    owner = amy.get_bucket_acl(Bucket=bucket)["Owner"]
    assert owner == {"DisplayName": "amy", "ID": id_of(world, first)}
    iam.detach_user_policy(UserName="amy", PolicyArn=EVERYTHING)
    for mine in (name, shared):  # allowed only by ACLs
        amy.get_object(**mine)

    iam.update_user(UserName="amy", NewUserName="emma")
    for mine in (name, shared):
        amy.get_object(**mine)
    iam.update_user(UserName="emma", NewUserName="amy")
    delete_user(iam, "amy")
    second = create_user(world, iam, "amy")
    again = world.client("s3", **second)
    for theirs in (name, shared):
        assert error_of(again.get_object, **theirs) == DENIED
    assert error_of(again.put_object, **name) == DENIED
    assert error_of(again.get_bucket_acl, Bucket=bucket) == DENIED
    iam.attach_user_policy(UserName="amy", PolicyArn=EVERYTHING)
    taken = error_of(again.create_bucket, Bucket=bucket, ObjectOwnership="ObjectWriter")
    assert taken == ("BucketAlreadyExists", 409)
    assert again.list_buckets()["Owner"]["DisplayName"] == "amy"

    # Root and users with a suitable policy can still use and delete the orphaned data.
    assert root.get_bucket_acl(Bucket=bucket)["Owner"] == owner
    assert root.get_object(**name, ExpectedBucketOwner="amy")["Body"].read() == b"secret"
    both = {"GrantFullControl": f'id="{owner["ID"]}"', "GrantWrite": f'id="{id_of(world, second)}"'}
    root.put_bucket_acl(Bucket=bucket, **both)
    root.put_object_acl(**name, ACL="authenticated-read")
    assert again.get_object(**name)["Body"].read() == b"secret"
    root.put_object(Bucket=bucket, Key="root's", ACL="bucket-owner-read")
    iam.detach_user_policy(UserName="amy", PolicyArn=EVERYTHING)
    again.put_object(Bucket=bucket, Key="handed over")
    admin = create_user(world, iam, "admin")
    iam.attach_user_policy(UserName="admin", PolicyArn=EVERYTHING)
    manager = world.client("s3", **admin)
    for key in ("k", "root's", "handed over"):
        manager.delete_object(Bucket=bucket, Key=key)
    manager.delete_bucket(Bucket=bucket)
    for user in ("amy", "admin"):
        for policy in iam.list_attached_user_policies(UserName=user)["AttachedPolicies"]:
            iam.detach_user_policy(UserName=user, PolicyArn=policy["PolicyArn"])
        delete_user(iam, user)


def test_simulation_of_a_bucket_policy_agrees_with_requests(world, iam, bucket):
    get = world.client("s3", **create_user(world, iam, "sim")).get_object
    arn = ANN.replace("ann", "sim")

    def simulate(principal):
        world.client("s3").put_bucket_policy(Bucket=bucket, Policy=reading(bucket, principal))
        return iam.simulate_principal_policy(
            PolicySourceArn=arn,
            ActionNames=["s3:GetObject"],
            ResourceArns=[f"arn:aws:s3:::{bucket}/k"],
            ResourcePolicy=reading(bucket, principal),
        )["EvaluationResults"][0]["EvalDecision"]

    assert simulate("000000000000") == "implicitDeny"
    assert error_of(get, Bucket=bucket, Key="k") == DENIED
    boundary = "arn:aws:iam::aws:policy/writeonly"
    iam.put_user_permissions_boundary(UserName="sim", PermissionsBoundary=boundary)
    assert simulate(arn) == "allowed"
    assert get(Bucket=bucket, Key="k")["Body"].read() == b"secret"
    delete_user(iam, "sim")
