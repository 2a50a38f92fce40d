"""IAM and STS through boto3, checked against botocore's service models."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from node.api.iam import api as face
from node.api.iam.actions import ACTIONS, VERSIONS
from node.api.iam.errors import IamApiError
from node.api.iam.parameters import PARSERS
from tests.contract.api.iam.documents import ACCOUNT, document, trust
from tests.contract.api.iam.response_shapes import MODELS, checked_responses
from tests.fakes.s3_server import S3TestServer, error_of, serve_s3
from tests.unit.services.identity.identity_cluster import REGION

# Filters for a list that is always empty.
_OF_NOTHING = {
    "ListServiceSpecificCredentials": {"ServiceName", "AllUsers"},
}


@pytest.fixture(scope="module")
def world() -> Iterator[S3TestServer]:
    with checked_responses() as asked, serve_s3(S3TestServer()) as found:
        yield found
    elsewhere = {name for name in ACTIONS if "MFA" in name or "WebIdentity" in name}
    elsewhere |= {"GetLoginProfile", "DeleteLoginProfile"}  # login profiles never exist
    missed = set(ACTIONS) - asked - elsewhere  # test_sts_sessions.py covers `elsewhere`
    assert not missed or len(asked) < 20, (
        f"no scenario calls {missed}"
    )  # few calls: not all tests ran


@pytest.fixture
def iam(world: S3TestServer) -> Any:
    return world.client("iam")


# ---- the action table ----
def test_action_table_matches_model() -> None:
    for row in ACTIONS.values():
        model = MODELS[row.service]
        assert model.api_version == VERSIONS[row.service]
        shape = model.operation_model(row.name).input_shape
        members = dict(shape.members) if shape is not None else {}
        # A parameter added by a new SDK must be implemented or listed as unsupported.
        assert set(row.parameters) | row.unsupported == set(members), row.name
        assert not set(row.parameters) & row.unsupported, row.name
        required = {name for name, needed in row.parameters.items() if needed}
        assert required == set(shape.required_members if shape is not None else ()), row.name
        assert set(row.parameters) <= set(PARSERS), row.name


def _example(shape: Any) -> Any:
    """Returns a value with all members of the shape, in the query protocol's structure."""
    if shape.type_name == "structure":
        return {name: _example(inner) for name, inner in shape.members.items()}
    if shape.type_name == "list":
        return {"member": {"1": _example(shape.member)}}
    return {"integer": "3600", "boolean": "true"}.get(shape.type_name, "arn:aws:iam::1:user/ann")


def test_nested_parameters_are_supported() -> None:
    seen = set()
    for row in ACTIONS.values():
        shape = MODELS[row.service].operation_model(row.name).input_shape
        for name in row.parameters:
            member = shape.members[name]
            if member.type_name not in ("list", "structure"):
                continue
            seen.add(name)
            try:
                PARSERS[name](name, _example(member))
            except IamApiError as error:  # the example is not a valid document, code or thumbprint
                assert not re.search("no such|must be a (list|structure)", str(error)), error
    assert {"Tags", "ContextEntries", "PolicyArns"} <= seen


def test_handlers_read_every_parameter() -> None:
    places = Path(face.__file__).parent.rglob("*.py")
    source = "".join(p.read_text() for p in places if p.name not in ("actions.py", "parameters.py"))
    for row in ACTIONS.values():
        unread = {name for name in row.parameters if f'"{name}"' not in source}
        assert unread <= _OF_NOTHING.get(row.name, set()), row.name


# ---- scenarios ----
def test_users_and_access_keys(world: S3TestServer, iam: Any) -> None:
    made = iam.create_user(UserName="ann", Path="/staff/")["User"]
    assert made["Arn"] == f"arn:aws:iam::{ACCOUNT}:user/staff/ann"
    assert iam.get_user(UserName="ann")["User"] == made
    assert error_of(iam.create_user, UserName="ann") == ("EntityAlreadyExists", 409)
    iam.update_user(UserName="ann", NewPath="/staff/", NewUserName="ann")
    assert iam.get_user(UserName="ann")["User"] == made
    assert [u["UserName"] for u in iam.list_users(PathPrefix="/staff/")["Users"]] == ["ann"]
    assert iam.list_users(PathPrefix="/others/")["Users"] == []
    keys = [iam.create_access_key(UserName="ann")["AccessKey"] for _ in range(2)]
    listed = iam.list_access_keys(UserName="ann")["AccessKeyMetadata"]
    assert {key["AccessKeyId"] for key in listed} == {key["AccessKeyId"] for key in keys}
    assert not any("SecretAccessKey" in key for key in listed)
    first = keys[0]["AccessKeyId"]
    never = iam.get_access_key_last_used(AccessKeyId=first)
    assert never["UserName"] == "ann"
    assert never["AccessKeyLastUsed"] == {"ServiceName": "N/A", "Region": "N/A"}
    ann = world.client("sts", first, keys[0]["SecretAccessKey"])
    assert ann.get_caller_identity()["Arn"] == made["Arn"]
    used = iam.get_access_key_last_used(AccessKeyId=first)["AccessKeyLastUsed"]
    assert (used["ServiceName"], used["Region"]) == ("sts", REGION)
    assert abs(used["LastUsedDate"].timestamp() - time.time()) < 120
    other = iam.get_access_key_last_used(AccessKeyId=keys[1]["AccessKeyId"])
    assert "LastUsedDate" not in other["AccessKeyLastUsed"]
    assert error_of(iam.get_access_key_last_used, AccessKeyId="AKIANOBODYHASTHIS") == (
        "NoSuchEntity",
        404,
    )
    assert ann.get_caller_identity()["UserId"] == made["UserId"]
    session = ann.get_session_token()["Credentials"]
    again = [session[name] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")]
    assert world.client("sts", *again).get_caller_identity()["UserId"] == made["UserId"]
    iam.update_access_key(UserName="ann", AccessKeyId=first, Status="Inactive")
    assert error_of(ann.get_caller_identity) == ("InvalidClientTokenId", 403)
    assert error_of(iam.delete_user, UserName="ann") == ("DeleteConflict", 409)
    for key in keys:
        iam.delete_access_key(UserName="ann", AccessKeyId=key["AccessKeyId"])
    assert error_of(iam.delete_access_key, UserName="ann", AccessKeyId=first) == (
        "NoSuchEntity",
        404,
    )
    iam.delete_user(UserName="ann")
    assert error_of(iam.get_user, UserName="ann") == ("NoSuchEntity", 404)
    assert iam.get_user()["User"]["Arn"] == f"arn:aws:iam::{ACCOUNT}:root"


def test_list_pagination(iam: Any) -> None:
    names = [f"many{number:02}" for number in range(7)]
    for name in reversed(names):
        iam.create_user(UserName=name, Path="/many/")
    pages = list(
        iam.get_paginator("list_users").paginate(
            PathPrefix="/many/", PaginationConfig={"PageSize": 3}
        )
    )
    assert [len(page["Users"]) for page in pages] == [3, 3, 1]
    assert [user["UserName"] for page in pages for user in page["Users"]] == names
    assert error_of(iam.list_users, Marker="no marker") == ("ValidationError", 400)
    for name in names:
        iam.delete_user(UserName=name)


def test_group_policies_apply_to_members(world: S3TestServer, iam: Any) -> None:
    iam.create_group(GroupName="readers")
    iam.create_user(UserName="bob")
    iam.add_user_to_group(GroupName="readers", UserName="bob")
    assert [u["UserName"] for u in iam.get_group(GroupName="readers")["Users"]] == ["bob"]
    assert [g["GroupName"] for g in iam.list_groups_for_user(UserName="bob")["Groups"]] == [
        "readers"
    ]
    assert "readers" in [g["GroupName"] for g in iam.list_groups()["Groups"]]
    key = iam.create_access_key(UserName="bob")["AccessKey"]
    s3 = world.client("s3", key["AccessKeyId"], key["SecretAccessKey"])
    assert error_of(s3.list_buckets) == ("AccessDenied", 403)
    arn = "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"
    iam.attach_group_policy(GroupName="readers", PolicyArn=arn)
    s3.list_buckets()
    attached = iam.list_attached_group_policies(GroupName="readers")["AttachedPolicies"]
    assert attached == [{"PolicyName": "AmazonS3ReadOnlyAccess", "PolicyArn": arn}]
    holders = iam.list_entities_for_policy(PolicyArn=arn)
    assert [group["GroupName"] for group in holders["PolicyGroups"]] == ["readers"]
    iam.put_group_policy(
        GroupName="readers", PolicyName="no", PolicyDocument=document("s3:*", effect="Deny")
    )
    assert error_of(s3.list_buckets) == ("AccessDenied", 403), "an explicit deny wins"
    assert iam.list_group_policies(GroupName="readers")["PolicyNames"] == ["no"]
    kept = iam.get_group_policy(GroupName="readers", PolicyName="no")["PolicyDocument"]
    assert kept == json.loads(document("s3:*", effect="Deny"))
    assert error_of(iam.delete_group, GroupName="readers") == ("DeleteConflict", 409)
    iam.delete_group_policy(GroupName="readers", PolicyName="no")
    iam.detach_group_policy(GroupName="readers", PolicyArn=arn)
    assert error_of(iam.detach_group_policy, GroupName="readers", PolicyArn=arn) == (
        "NoSuchEntity",
        404,
    )
    iam.remove_user_from_group(GroupName="readers", UserName="bob")
    iam.delete_group(GroupName="readers")
    iam.create_user(UserName="not-bob")
    foreign = {"UserName": "not-bob", "AccessKeyId": key["AccessKeyId"]}
    assert error_of(iam.delete_access_key, **foreign) == ("NoSuchEntity", 404)
    iam.delete_user(UserName="not-bob")
    iam.delete_access_key(UserName="bob", AccessKeyId=key["AccessKeyId"])
    iam.delete_user(UserName="bob")


def test_renamed_user_keeps_keys_groups_and_buckets(world: S3TestServer, iam: Any) -> None:
    made = iam.create_user(UserName="mary")["User"]
    iam.put_user_policy(UserName="mary", PolicyName="s3", PolicyDocument=document("s3:*"))
    iam.create_group(GroupName="staff")
    iam.add_user_to_group(GroupName="staff", UserName="mary")
    key = iam.create_access_key(UserName="mary")["AccessKey"]
    s3 = world.client("s3", key["AccessKeyId"], key["SecretAccessKey"])
    s3.create_bucket(Bucket="of-mary", ObjectOwnership="ObjectWriter")
    iam.update_user(UserName="mary", NewUserName="maria", NewPath="/staff/")
    renamed = iam.get_user(UserName="maria")["User"]
    assert renamed["Arn"] == f"arn:aws:iam::{ACCOUNT}:user/staff/maria"
    assert renamed["UserId"] == made["UserId"]
    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["of-mary"]
    iam.delete_user_policy(UserName="maria", PolicyName="s3")
    s3.put_object(Bucket="of-mary", Key="k")  # allowed only by the bucket's ACL
    other = iam.create_user(UserName="mary")["User"]  # reuses the name but inherits nothing
    assert other["UserId"] != made["UserId"]
    assert error_of(iam.update_user, UserName="maria", NewUserName="mary")[1] == 409
    iam.delete_user(UserName="mary")
    assert (
        error_of(iam.update_user, UserName="maria", NewUserName="root")[0] == "EntityAlreadyExists"
    )

    group = iam.get_group(GroupName="staff")
    assert [user["UserName"] for user in group["Users"]] == ["maria"]
    iam.update_group(GroupName="staff", NewGroupName="team", NewPath="/staff/")
    team = iam.get_group(GroupName="team")["Group"]
    assert team["Arn"] == f"arn:aws:iam::{ACCOUNT}:group/staff/team"
    assert team["GroupId"] == group["Group"]["GroupId"]
    iam.update_user(UserName="maria", NewUserName="mary")
    iam.remove_user_from_group(GroupName="team", UserName="mary")
    iam.delete_group(GroupName="team")

    # Tools check for these credentials before they delete a user.
    assert iam.list_ssh_public_keys(UserName="mary")["SSHPublicKeys"] == []
    assert iam.list_signing_certificates(UserName="mary")["Certificates"] == []
    found = iam.list_service_specific_credentials(UserName="mary")
    assert found["ServiceSpecificCredentials"] == []
    for ask in (iam.get_login_profile, iam.delete_login_profile):
        assert error_of(ask, UserName="mary") == ("NoSuchEntity", 404)
    iam.delete_access_key(UserName="mary", AccessKeyId=key["AccessKeyId"])
    iam.delete_user(UserName="mary")


def test_managed_policies_and_their_versions(iam: Any) -> None:
    one, two = document("s3:Get*"), document("s3:List*")
    made = iam.create_policy(PolicyName="mine", PolicyDocument=one, Description="reads")["Policy"]
    arn = made["Arn"]
    assert (arn, made["DefaultVersionId"]) == (f"arn:aws:iam::{ACCOUNT}:policy/mine", "v1")
    assert iam.get_policy(PolicyArn=arn)["Policy"]["Description"] == "reads"
    new = iam.create_policy_version(PolicyArn=arn, PolicyDocument=two, SetAsDefault=True)
    assert new["PolicyVersion"]["VersionId"] == "v2"
    versions = iam.list_policy_versions(PolicyArn=arn)["Versions"]
    assert {v["VersionId"]: v["IsDefaultVersion"] for v in versions} == {"v1": False, "v2": True}
    old = iam.get_policy_version(PolicyArn=arn, VersionId="v1")["PolicyVersion"]
    assert old["Document"] == json.loads(one)
    assert error_of(iam.delete_policy_version, PolicyArn=arn, VersionId="v2") == (
        "DeleteConflict",
        409,
    )
    iam.set_default_policy_version(PolicyArn=arn, VersionId="v1")
    iam.delete_policy_version(PolicyArn=arn, VersionId="v2")
    assert (
        iam.create_policy_version(PolicyArn=arn, PolicyDocument=two)["PolicyVersion"]["VersionId"]
        == "v3"
    ), "a number is never used again"
    assert error_of(iam.delete_policy, PolicyArn=arn) == ("DeleteConflict", 409)
    iam.delete_policy_version(PolicyArn=arn, VersionId="v3")
    local = iam.list_policies(Scope="Local")["Policies"]
    assert [policy["PolicyName"] for policy in local] == ["mine"]
    assert iam.list_policies(OnlyAttached=True)["Policies"] == []
    iam.create_user(UserName="eve")
    iam.attach_user_policy(UserName="eve", PolicyArn=arn)
    assert error_of(iam.delete_policy, PolicyArn=arn) == ("DeleteConflict", 409)
    assert iam.list_attached_user_policies(UserName="eve")["AttachedPolicies"]
    iam.detach_user_policy(UserName="eve", PolicyArn=arn)
    iam.put_user_policy(UserName="eve", PolicyName="own", PolicyDocument=one)
    assert iam.get_user_policy(UserName="eve", PolicyName="own")["PolicyDocument"] == json.loads(
        one
    )
    assert iam.list_user_policies(UserName="eve")["PolicyNames"] == ["own"]
    iam.delete_user_policy(UserName="eve", PolicyName="own")
    iam.delete_policy(PolicyArn=arn)
    iam.delete_user(UserName="eve")
    wrong = {"PolicyName": "p", "PolicyDocument": '{"Statement": 1}'}
    assert error_of(iam.create_policy, **wrong) == ("MalformedPolicyDocument", 400)
    built_in = "arn:aws:iam::aws:policy/AdministratorAccess"
    assert error_of(iam.delete_policy, PolicyArn=built_in) == ("AccessDenied", 403)


def test_trusted_principal_assumes_role(world: S3TestServer, iam: Any) -> None:
    iam.create_user(UserName="carl")
    key = iam.create_access_key(UserName="carl")["AccessKey"]
    sts = world.client("sts", key["AccessKeyId"], key["SecretAccessKey"])
    user = f"arn:aws:iam::{ACCOUNT}:user/carl"
    role = iam.create_role(
        RoleName="writer", AssumeRolePolicyDocument=trust({"AWS": f"arn:aws:iam::{ACCOUNT}:root"})
    )["Role"]
    asked = {"RoleArn": role["Arn"], "RoleSessionName": "job"}
    assert error_of(sts.assume_role, **asked) == ("AccessDenied", 403), "its own policies decide"
    iam.update_assume_role_policy(RoleName="writer", PolicyDocument=trust({"AWS": user}))
    assert iam.get_role(RoleName="writer")["Role"]["AssumeRolePolicyDocument"] == json.loads(
        trust({"AWS": user})
    )
    iam.put_role_policy(RoleName="writer", PolicyName="s3", PolicyDocument=document("s3:*"))
    iam.attach_role_policy(RoleName="writer", PolicyArn="arn:aws:iam::aws:policy/IAMReadOnlyAccess")
    given = sts.assume_role(**asked)
    session = [
        given["Credentials"][name] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")
    ]
    me = world.client("sts", *session).get_caller_identity()
    assert me["Arn"] == given["AssumedRoleUser"]["Arn"]
    assert me["Arn"] == f"arn:aws:sts::{ACCOUNT}:assumed-role/writer/job"
    assert me["UserId"] == given["AssumedRoleUser"]["AssumedRoleId"]
    s3 = world.client("s3", *session)
    s3.create_bucket(Bucket="of-a-role")
    s3.put_object(Bucket="of-a-role", Key="k", Body=b"x")
    assert error_of(sts.assume_role, **asked, DurationSeconds=7200) == ("ValidationError", 400)
    narrow = sts.assume_role(**asked, Policy=document("s3:GetObject"))["Credentials"]
    reader = world.client(
        "s3", narrow["AccessKeyId"], narrow["SecretAccessKey"], narrow["SessionToken"]
    )
    assert reader.get_object(Bucket="of-a-role", Key="k")["Body"].read() == b"x"
    assert error_of(reader.put_object, Bucket="of-a-role", Key="k") == ("AccessDenied", 403)
    assert [r["RoleName"] for r in iam.list_roles()["Roles"]] == ["writer"]
    described = iam.update_role_description(RoleName="writer", Description="writes")["Role"]
    iam.update_role(RoleName="writer", MaxSessionDuration=7200)
    assert iam.get_role(RoleName="writer")["Role"]["Description"] == described["Description"]
    sts.assume_role(**asked, DurationSeconds=7200)
    assert iam.list_role_policies(RoleName="writer")["PolicyNames"] == ["s3"]
    iam.get_role_policy(RoleName="writer", PolicyName="s3")
    iam.list_attached_role_policies(RoleName="writer")
    iam.list_instance_profiles_for_role(RoleName="writer")
    assert error_of(iam.delete_role, RoleName="writer") == ("DeleteConflict", 409)
    iam.delete_role_policy(RoleName="writer", PolicyName="s3")
    iam.detach_role_policy(RoleName="writer", PolicyArn="arn:aws:iam::aws:policy/IAMReadOnlyAccess")
    iam.delete_role(RoleName="writer")
    assert error_of(s3.list_buckets) == ("InvalidToken", 400), "a session ends with its role"
    assert error_of(sts.assume_role, **asked) == ("AccessDenied", 403)


def test_permissions_boundary_limits_all_grants(world: S3TestServer, iam: Any) -> None:
    limit = "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"
    shown = {
        "PermissionsBoundaryType": "PermissionsBoundaryPolicy", "PermissionsBoundaryArn": limit,
    }  # fmt: skip
    made = iam.create_user(UserName="boris", PermissionsBoundary=limit)["User"]
    assert made["PermissionsBoundary"] == shown
    iam.put_user_policy(UserName="boris", PolicyName="all", PolicyDocument=document("*"))
    key = iam.create_access_key(UserName="boris")["AccessKey"]
    keys = key["AccessKeyId"], key["SecretAccessKey"]
    s3 = world.client("s3", *keys)
    boris = s3.list_buckets()["Owner"]["ID"]
    assert error_of(s3.create_bucket, Bucket="beyond") == ("AccessDenied", 403)
    asked = {"ActionNames": ["s3:PutObject"], "PolicySourceArn": made["Arn"]}
    (found,) = iam.simulate_principal_policy(**asked)["EvaluationResults"]
    assert found["EvalDecision"] == "implicitDeny"
    assert found["PermissionsBoundaryDecisionDetail"] == {"AllowedByPermissionsBoundary": False}
    wider = {"PermissionsBoundaryPolicyInputList": [document("s3:*")]}
    (found,) = iam.simulate_principal_policy(**asked, **wider)["EvaluationResults"]
    assert found["EvalDecision"] == "allowed"
    assert iam.get_policy(PolicyArn=limit)["Policy"]["PermissionsBoundaryUsageCount"] == 1
    users = iam.list_entities_for_policy(PolicyArn=limit, PolicyUsageFilter="PermissionsBoundary")
    assert [user["UserName"] for user in users["PolicyUsers"]] == ["boris"]
    listed = iam.list_policies(PolicyUsageFilter="PermissionsBoundary")["Policies"]
    assert [policy["Arn"] for policy in listed] == [limit]

    # A delegated administrator may create only users with the same boundary.
    within = {"StringEquals": {"iam:PermissionsBoundary": limit}}
    statement = {"Effect": "Allow", "Action": "iam:*", "Resource": "*", "Condition": within}
    rule = json.dumps({"Version": "2012-10-17", "Statement": statement})
    iam.put_user_policy(UserName="boris", PolicyName="all", PolicyDocument=rule)
    iam.put_user_permissions_boundary(
        UserName="boris", PermissionsBoundary="arn:aws:iam::aws:policy/AdministratorAccess"
    )
    admin = world.client("iam", *keys)
    assert error_of(admin.create_user, UserName="free") == ("AccessDenied", 403)
    admin.create_user(UserName="held", PermissionsBoundary=limit)
    admin.put_user_policy(UserName="held", PolicyName="all", PolicyDocument=document("*"))
    admin.delete_user_policy(UserName="held", PolicyName="all")
    assert error_of(admin.delete_user_permissions_boundary, UserName="boris") == (
        "AccessDenied",
        403,
    )

    # The boundary also limits ACL grants.
    iam.put_user_permissions_boundary(UserName="boris", PermissionsBoundary=limit)
    root = world.client("s3")
    root.create_bucket(Bucket="by-list", ObjectOwnership="ObjectWriter")
    root.put_bucket_acl(Bucket="by-list", GrantWrite=f'id="{boris}"')
    assert error_of(s3.put_object, Bucket="by-list", Key="k") == ("AccessDenied", 403)
    iam.delete_user_permissions_boundary(UserName="boris")
    s3.put_object(Bucket="by-list", Key="k")
    assert "PermissionsBoundary" not in iam.get_user(UserName="boris")["User"]

    role = {"RoleName": "bound", "AssumeRolePolicyDocument": trust("*")}
    assert (
        iam.create_role(**role, PermissionsBoundary=limit)["Role"]["PermissionsBoundary"] == shown
    )
    iam.delete_role_permissions_boundary(RoleName="bound")
    iam.put_role_permissions_boundary(RoleName="bound", PermissionsBoundary=limit)
    assert iam.get_role(RoleName="bound")["Role"]["PermissionsBoundary"] == shown
    none = "arn:aws:iam::aws:policy/none"
    assert error_of(iam.create_user, UserName="x", PermissionsBoundary=none)[0] == "NoSuchEntity"
    iam.delete_role(RoleName="bound")
    iam.delete_user_policy(UserName="boris", PolicyName="all")
    iam.delete_access_key(UserName="boris", AccessKeyId=keys[0])
    for name in ("boris", "held"):
        iam.delete_user(UserName=name)


def test_tags_and_tag_conditions(world: S3TestServer, iam: Any) -> None:
    red = [{"Key": "team", "Value": "red"}]
    assert iam.create_user(UserName="tess", Tags=red)["User"]["Tags"] == red
    rule = document("s3:*", "arn:aws:s3:::${aws:PrincipalTag/team}*")
    policy = iam.create_policy(PolicyName="teams", PolicyDocument=rule, Tags=red)["Policy"]
    iam.attach_user_policy(UserName="tess", PolicyArn=policy["Arn"])
    key = iam.create_access_key(UserName="tess")["AccessKey"]
    s3 = world.client("s3", key["AccessKeyId"], key["SecretAccessKey"])
    s3.create_bucket(Bucket="red-one")
    assert error_of(s3.create_bucket, Bucket="blue-one") == ("AccessDenied", 403)
    iam.tag_user(
        UserName="tess", Tags=[{"Key": "team", "Value": "blue"}, {"Key": "a", "Value": ""}]
    )
    s3.create_bucket(Bucket="blue-one")
    iam.untag_user(UserName="tess", TagKeys=["team"])
    assert iam.list_user_tags(UserName="tess")["Tags"] == [{"Key": "a", "Value": ""}]
    assert error_of(s3.list_objects_v2, Bucket="blue-one") == ("AccessDenied", 403)

    # Conditions can test both the request's tags and the resource's.
    asked = {"aws:RequestTag/team": "red", "iam:ResourceTag/team": "red"}
    for action, (asks, tag) in zip(("TagUser", "UntagUser"), asked.items(), strict=True):
        statement = {
            "Effect": "Allow", "Action": f"iam:{action}", "Resource": "*",
            "Condition": {"StringEquals": {asks: tag}},
        }  # fmt: skip
        iam.put_user_policy(
            UserName="tess", PolicyName=action, PolicyDocument=json.dumps({"Statement": statement})
        )
    tess = world.client("iam", key["AccessKeyId"], key["SecretAccessKey"])
    assert error_of(tess.tag_user, UserName="tess", Tags=[{"Key": "team", "Value": "x"}])[1] == 403
    assert error_of(tess.untag_user, UserName="tess", TagKeys=["team"])[1] == 403
    tess.tag_user(UserName="tess", Tags=red)
    tess.untag_user(UserName="tess", TagKeys=["team"])
    for action in ("TagUser", "UntagUser"):
        iam.delete_user_policy(UserName="tess", PolicyName=action)

    iam.create_role(RoleName="tagged", AssumeRolePolicyDocument=trust("*"), Tags=red)
    iam.untag_role(RoleName="tagged", TagKeys=["team", "none"])
    iam.tag_role(RoleName="tagged", Tags=red)
    assert iam.list_role_tags(RoleName="tagged")["Tags"] == red
    assert iam.get_role(RoleName="tagged")["Role"]["Tags"] == red
    iam.tag_policy(PolicyArn=policy["Arn"], Tags=[{"Key": "b", "Value": "c"}])
    iam.untag_policy(PolicyArn=policy["Arn"], TagKeys=["team"])
    assert iam.list_policy_tags(PolicyArn=policy["Arn"])["Tags"] == [{"Key": "b", "Value": "c"}]
    many = [{"Key": f"k{number}", "Value": ""} for number in range(50)]
    assert error_of(iam.tag_user, UserName="tess", Tags=many) == ("LimitExceeded", 409)
    iam.detach_user_policy(UserName="tess", PolicyArn=policy["Arn"])
    iam.delete_access_key(UserName="tess", AccessKeyId=key["AccessKeyId"])
    iam.delete_policy(PolicyArn=policy["Arn"])
    iam.delete_role(RoleName="tagged")
    iam.delete_user(UserName="tess")


def test_policy_simulation(iam: Any) -> None:
    iam.create_user(UserName="dora")
    iam.put_user_policy(
        UserName="dora",
        PolicyName="home",
        PolicyDocument=document("s3:*", "arn:aws:s3:::home/${aws:username}/*"),
    )
    home, other = "arn:aws:s3:::home/dora/x", "arn:aws:s3:::home/ann/x"
    asked = {"ActionNames": ["s3:GetObject", "iam:GetUser"], "ResourceArns": [home, other]}
    found = iam.simulate_principal_policy(
        PolicySourceArn=f"arn:aws:iam::{ACCOUNT}:user/dora", **asked
    )["EvaluationResults"]
    assert [each["EvalDecision"] for each in found] == ["allowed"] + ["implicitDeny"] * 3
    denied = iam.simulate_custom_policy(
        PolicyInputList=[document("*"), document("iam:*", effect="Deny")], **asked
    )["EvaluationResults"]
    assert [each["EvalDecision"] for each in denied] == ["allowed"] * 2 + ["explicitDeny"] * 2
    anonymous = {"PolicySourceArn": f"arn:aws:iam::{ACCOUNT}:user/unknown", **asked}
    assert error_of(iam.simulate_principal_policy, **anonymous) == ("NoSuchEntity", 404)
    iam.delete_user_policy(UserName="dora", PolicyName="home")
    iam.delete_user(UserName="dora")


def test_openid_providers(iam: Any) -> None:
    arn = iam.create_open_id_connect_provider(
        Url="https://login.example.org/realm", ClientIDList=["web"], ThumbprintList=["a" * 40]
    )["OpenIDConnectProviderArn"]
    assert arn == f"arn:aws:iam::{ACCOUNT}:oidc-provider/login.example.org/realm"
    iam.add_client_id_to_open_id_connect_provider(OpenIDConnectProviderArn=arn, ClientID="cli")
    iam.remove_client_id_from_open_id_connect_provider(OpenIDConnectProviderArn=arn, ClientID="web")
    found = iam.get_open_id_connect_provider(OpenIDConnectProviderArn=arn)
    iam.update_open_id_connect_provider_thumbprint(
        OpenIDConnectProviderArn=arn, ThumbprintList=["b" * 40]
    )
    kept = iam.get_open_id_connect_provider(OpenIDConnectProviderArn=arn)["ThumbprintList"]
    assert kept == ["b" * 40]
    assert (found["Url"], found["ClientIDList"]) == ("login.example.org/realm", ["cli"])
    assert iam.list_open_id_connect_providers()["OpenIDConnectProviderList"] == [{"Arn": arn}]
    iam.delete_open_id_connect_provider(OpenIDConnectProviderArn=arn)
    iam.delete_open_id_connect_provider(OpenIDConnectProviderArn=arn)
    assert iam.list_open_id_connect_providers()["OpenIDConnectProviderList"] == []


def test_openid_provider_tags(iam: Any) -> None:
    tags = [{"Key": name, "Value": "1"} for name in "abc"]
    made = iam.create_open_id_connect_provider(Url="https://tagged.example/", Tags=tags[:2])
    arn = {"OpenIDConnectProviderArn": made["OpenIDConnectProviderArn"]}
    assert made["Tags"] == iam.get_open_id_connect_provider(**arn)["Tags"] == tags[:2]
    iam.tag_open_id_connect_provider(**arn, Tags=tags[2:])
    iam.untag_open_id_connect_provider(**arn, TagKeys=["a"])
    iam.add_client_id_to_open_id_connect_provider(**arn, ClientID="s3")
    assert iam.list_open_id_connect_provider_tags(**arn)["Tags"] == tags[1:]
    iam.delete_open_id_connect_provider(**arn)


def test_account_summary_and_alias(iam: Any) -> None:
    assert iam.get_account_summary()["SummaryMap"]["UsersQuota"] == 100_000
    assert iam.list_account_aliases()["AccountAliases"] == []
    for alias in ("first", "second"):
        iam.create_account_alias(AccountAlias=alias)
        assert iam.list_account_aliases()["AccountAliases"] == [alias]
    assert error_of(iam.delete_account_alias, AccountAlias="first") == ("NoSuchEntity", 404)
    iam.delete_account_alias(AccountAlias="second")
    assert iam.list_account_aliases()["AccountAliases"] == []


# ---- permissions and unsupported actions ----
def test_actions_need_their_permission(world: S3TestServer, iam: Any) -> None:
    iam.create_user(UserName="fred")
    key = iam.create_access_key(UserName="fred")["AccessKey"]
    fred = world.client("iam", key["AccessKeyId"], key["SecretAccessKey"])
    assert error_of(fred.create_user, UserName="x") == ("AccessDenied", 403)
    assert error_of(fred.get_user) == ("AccessDenied", 403)
    own = f"arn:aws:iam::{ACCOUNT}:user/${{aws:username}}"
    iam.put_user_policy(
        UserName="fred",
        PolicyName="own",
        PolicyDocument=document(["iam:GetUser", "iam:*Key*"], own),
    )
    assert fred.get_user()["User"]["UserName"] == "fred"
    second = fred.create_access_key()["AccessKey"]
    assert second["UserName"] == "fred"
    fred.delete_access_key(AccessKeyId=second["AccessKeyId"])
    assert error_of(fred.get_user, UserName="ann") == ("AccessDenied", 403)
    wrong = world.client("iam", key["AccessKeyId"], "wrong-secret-key")
    assert error_of(wrong.get_user) == ("SignatureDoesNotMatch", 403)
    unknown = world.client("iam", "HFNOBODY", "wrong-secret-key")
    assert error_of(unknown.get_user) == ("InvalidClientTokenId", 403)


def test_unsupported_action_or_parameter_is_named_in_error(iam: Any) -> None:
    with pytest.raises(ClientError, match="CreateSAMLProvider") as caught:
        iam.create_saml_provider(SAMLMetadataDocument="x" * 1000, Name="saml")
    assert caught.value.response["Error"]["Code"] == "InvalidAction"
    with pytest.raises(ClientError, match="ResourceHandlingOption") as caught:
        iam.simulate_custom_policy(
            PolicyInputList=[document("*")],
            ActionNames=["s3:PutObject"],
            ResourceHandlingOption="x",
        )
    assert caught.value.response["Error"]["Code"] == "NotImplemented"
    assert caught.value.response["ResponseMetadata"]["HTTPStatusCode"] == 501
