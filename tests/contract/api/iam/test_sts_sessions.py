"""Temporary credentials, MFA, accounts and web identities through boto3."""

from __future__ import annotations

import base64
import json
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import ClientError
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from iam import mfa
from node.base import limits
from tests.contract.api.iam.documents import ACCOUNT, document, trust
from tests.contract.api.iam.response_shapes import checked_responses
from tests.fakes.openid_issuer import FakeIssuer
from tests.fakes.s3_server import HTTP, S3TestServer, error_of, serve_s3

SIGV4 = Config(signature_version="s3v4")  # boto3 presigns with version 2 by default
CREDENTIALS = ("AccessKeyId", "SecretAccessKey", "SessionToken")


@pytest.fixture(scope="module")
def world() -> Iterator[S3TestServer]:
    with checked_responses(), serve_s3(S3TestServer()) as found:
        yield found


@pytest.fixture(scope="module")
def iam(world: S3TestServer) -> Any:
    return world.client("iam")


@pytest.fixture
def ahead(world: S3TestServer) -> Iterator[S3TestServer]:
    yield world
    world.iam_clock.ahead_s = 0.0


def session_of(response: dict[str, Any]) -> list[str]:
    return [response["Credentials"][name] for name in CREDENTIALS]


def status_of(url: str) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(url, timeout=30) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


# ---- session tokens ----------------------------------------------------------------------------------
def test_session_has_user_permissions_until_key_is_deleted(world: S3TestServer, iam: Any) -> None:
    iam.create_user(UserName="ann")
    iam.attach_user_policy(UserName="ann", PolicyArn="arn:aws:iam::aws:policy/AmazonS3FullAccess")
    key = iam.create_access_key(UserName="ann")["AccessKey"]
    sts = world.client("sts", key["AccessKeyId"], key["SecretAccessKey"])
    access_key, secret, token = session_of(sts.get_session_token(DurationSeconds=900))
    s3 = world.client("s3", access_key, secret, token, SIGV4)
    s3.create_bucket(Bucket="sessions")
    s3.put_object(Bucket="sessions", Key="k", Body=b"content")
    url = s3.generate_presigned_url("get_object", Params={"Bucket": "sessions", "Key": "k"})
    assert status_of(url) == (200, "content")
    assert error_of(world.client("sts", access_key, secret, token).get_session_token) == (
        "AccessDenied",
        403,
    )
    form = s3.generate_presigned_post("sessions", "by-form")
    assert "x-amz-security-token" in form["fields"]
    sent = HTTP.post(form["url"], data=form["fields"], files={"file": b"sent"}, timeout=30)
    assert sent.status_code == 204, sent.text
    # The key, secret and token are valid only together.
    assert error_of(world.client("s3", access_key, secret).list_buckets) == (
        "InvalidAccessKeyId",
        403,
    )
    for other in (token[:-8] + "AAAAAAA=", token[:40], "x", "é" * 9):
        try:
            world.client("s3", access_key, secret, other).list_buckets()
        except ClientError as error:
            assert error.response["Error"]["Code"] == "InvalidToken"
        except UnicodeEncodeError:
            pass  # the client refused to send it
        else:
            raise AssertionError(other)
    assert error_of(world.client("s3", key["AccessKeyId"], secret, token).list_buckets) == (
        "InvalidToken",
        400,
    )
    assert error_of(world.client("s3", access_key, "wrong-secret", token).list_buckets) == (
        "SignatureDoesNotMatch",
        403,
    )
    iam.delete_access_key(UserName="ann", AccessKeyId=key["AccessKeyId"])
    assert error_of(s3.list_buckets) == ("InvalidToken", 400), "it ends with the key behind it"


def test_session_expires(ahead: S3TestServer) -> None:
    sts = ahead.client("sts")
    session = session_of(sts.get_session_token(DurationSeconds=900))
    s3 = ahead.client("s3", *session, SIGV4)
    s3.create_bucket(Bucket="by-time")
    url = s3.generate_presigned_url("list_objects_v2", Params={"Bucket": "by-time"}, ExpiresIn=3600)
    assert status_of(url)[0] == 200
    ahead.iam_clock.ahead_s = 899.0
    s3.list_buckets()
    ahead.iam_clock.ahead_s = 901.0
    status, text = status_of(url)
    assert status == 400 and "<Code>ExpiredToken</Code>" in text


# ---- MFA ----
def test_mfa_device_and_conditions(ahead: S3TestServer, iam: Any) -> None:
    """Uses the common policy that denies everything except MFA setup unless MFA is present."""
    name = {"UserName": "mia"}
    iam.create_user(**name)
    iam.put_user_policy(**name, PolicyName="all", PolicyDocument=document("*"))
    without = {"BoolIfExists": {"aws:MultiFactorAuthPresent": "false"}}
    statement = {
        "Effect": "Deny", "NotAction": ["iam:*MFA*", "sts:*"], "Resource": "*", "Condition": without,
    }  # fmt: skip
    rule = json.dumps({"Version": "2012-10-17", "Statement": statement})
    iam.put_user_policy(**name, PolicyName="mfa", PolicyDocument=rule)
    key = iam.create_access_key(**name)["AccessKey"]
    keys = key["AccessKeyId"], key["SecretAccessKey"]
    own, sts = ahead.client("iam", *keys), ahead.client("sts", *keys)
    refused = ("AccessDenied", 403)
    assert error_of(ahead.client("s3", *keys).list_buckets) == refused

    device = own.create_virtual_mfa_device(VirtualMFADeviceName="mia")["VirtualMFADevice"]
    serial = {"SerialNumber": device["SerialNumber"]}
    assert device["SerialNumber"] == f"arn:aws:iam::{ACCOUNT}:mfa/mia"
    secret = base64.b32decode(device["Base32StringSeed"])

    def code(steps: int = 0) -> str:
        return mfa.compute_code(secret, int(ahead.iam_clock.now() // mfa.STEP_S) + steps)

    def codes(first: int) -> dict[str, str]:
        return {"AuthenticationCode1": code(first), "AuthenticationCode2": code(first + 1)}

    assert error_of(sts.get_session_token, **serial, TokenCode=code()) == refused, (
        "the device is not enabled yet"
    )
    twice = {"AuthenticationCode1": code(), "AuthenticationCode2": code()}
    found = error_of(own.enable_mfa_device, **name, **serial, **twice)
    assert found == ("InvalidAuthenticationCode", 403)
    own.enable_mfa_device(**name, **serial, **codes(-1))
    (listed,) = own.list_mfa_devices()["MFADevices"]
    assert (listed["UserName"], listed["SerialNumber"]) == ("mia", device["SerialNumber"])
    assert own.list_virtual_mfa_devices(AssignmentStatus="Unassigned")["VirtualMFADevices"] == []
    assert error_of(iam.delete_virtual_mfa_device, **serial) == ("DeleteConflict", 409)

    ahead.iam_clock.ahead_s += 90.0
    given = {**serial, "TokenCode": code()}
    session = session_of(sts.get_session_token(**given))
    s3 = ahead.client("s3", *session)
    s3.list_buckets()
    # Such a user has no other way to replace their key.
    with_mfa = ahead.client("iam", *session)
    with_mfa.delete_access_key(AccessKeyId=with_mfa.create_access_key()["AccessKey"]["AccessKeyId"])
    assert error_of(sts.get_session_token, **given) == refused, "a code is taken once"
    assert error_of(sts.get_session_token, **serial) == ("ValidationError", 400)
    assert (
        error_of(ahead.client("s3", *session_of(sts.get_session_token())).list_buckets) == refused
    )

    # A role that requires recent MFA.
    young = {
        "Bool": {"aws:MultiFactorAuthPresent": "true"},
        "NumericLessThan": {"aws:MultiFactorAuthAge": "300"},
    }
    role = iam.create_role(
        RoleName="careful", AssumeRolePolicyDocument=trust({"AWS": ACCOUNT}, Condition=young)
    )["Role"]
    asked = {"RoleArn": role["Arn"], "RoleSessionName": "job"}
    assert error_of(sts.assume_role, **asked) == refused
    ahead.client("sts", *session).assume_role(**asked)
    ahead.iam_clock.ahead_s += 301.0
    s3.list_buckets()
    assert error_of(ahead.client("sts", *session).assume_role, **asked) == refused
    sts.assume_role(**asked, **serial, TokenCode=code())

    # After several wrong codes, even the correct one is rejected for a while.
    ahead.iam_clock.ahead_s += 90.0
    own.resync_mfa_device(**name, **serial, **codes(5))
    ahead.iam_clock.ahead_s += 90.0
    right = code(6)
    other = f"{(int(right) + 500_000) % 1_000_000:06}"
    for _ in range(limits.MAX_MFA_FAILURES):
        assert error_of(sts.get_session_token, **serial, TokenCode=other) == refused
    assert error_of(sts.get_session_token, **serial, TokenCode=right) == refused

    iam.delete_access_key(**name, AccessKeyId=keys[0])
    for policy in ("all", "mfa"):
        iam.delete_user_policy(**name, PolicyName=policy)
    assert error_of(iam.delete_user, **name) == ("DeleteConflict", 409)
    iam.deactivate_mfa_device(**name, **serial)
    iam.delete_virtual_mfa_device(**serial)
    iam.delete_user(**name)
    assert iam.list_mfa_devices()["MFADevices"] == []


# ---- accounts ---------------------------------------------------------------------------------------
def test_accounts_are_isolated_unless_both_allow_access(world: S3TestServer, iam: Any) -> None:
    (red, red_key), (blue, blue_key) = map(world.create_account, ("red", "blue"))
    assert red != blue != ACCOUNT and len(red) == 12
    red_s3, blue_s3 = world.client("s3", *red_key), world.client("s3", *blue_key)
    red_s3.create_bucket(Bucket="reds")
    red_s3.put_object(Bucket="reds", Key="k", Body=b"red")
    blue_s3.create_bucket(Bucket="blues")
    assert [b["Name"] for b in red_s3.list_buckets()["Buckets"]] == ["reds"]
    assert red_s3.list_buckets()["Owner"]["DisplayName"] == "red"
    assert error_of(blue_s3.get_object, Bucket="reds", Key="k") == ("AccessDenied", 403)
    assert error_of(blue_s3.create_bucket, Bucket="reds") == ("BucketAlreadyExists", 409)
    red_s3.head_bucket(Bucket="reds", ExpectedBucketOwner=red)
    assert error_of(red_s3.head_bucket, Bucket="reds", ExpectedBucketOwner=blue)[1] == 403

    # An account owner can rotate keys but cannot delete the last one.
    red_iam = world.client("iam", *red_key)
    assert error_of(red_iam.delete_access_key, AccessKeyId=red_key[0]) == ("DeleteConflict", 409)
    new = red_iam.create_access_key()["AccessKey"]
    assert len(red_iam.list_access_keys()["AccessKeyMetadata"]) == 2
    old, red_key = red_key[0], (new["AccessKeyId"], new["SecretAccessKey"])
    red_iam = world.client("iam", *red_key)
    red_iam.update_access_key(AccessKeyId=old, Status="Inactive")
    assert error_of(red_s3.list_buckets) == ("InvalidAccessKeyId", 403)
    red_iam.delete_access_key(AccessKeyId=old)
    assert error_of(red_iam.delete_access_key, AccessKeyId=old) == ("NoSuchEntity", 404)
    red_s3 = world.client("s3", *red_key)

    # User names are separate in each account.
    blue_iam = world.client("iam", *blue_key)
    for each in (red_iam, blue_iam):
        each.create_user(UserName="sam")
        each.put_user_policy(UserName="sam", PolicyName="all", PolicyDocument=document("*"))
    sam = red_iam.create_access_key(UserName="sam")["AccessKey"]
    other = blue_iam.create_access_key(UserName="sam")["AccessKey"]
    sam_s3 = world.client("s3", sam["AccessKeyId"], sam["SecretAccessKey"])
    other_s3 = world.client("s3", other["AccessKeyId"], other["SecretAccessKey"])
    assert sam_s3.get_object(Bucket="reds", Key="k")["Body"].read() == b"red"
    assert error_of(other_s3.get_object, Bucket="reds", Key="k") == ("AccessDenied", 403)

    # Cross-account access needs both the bucket policy and the user's policy.
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": blue},
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::reds/*",
    }
    red_s3.put_bucket_policy(
        Bucket="reds", Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    )
    assert blue_s3.get_object(Bucket="reds", Key="k")["Body"].read() == b"red"
    assert other_s3.get_object(Bucket="reds", Key="k")["Body"].read() == b"red"
    assert error_of(other_s3.put_object, Bucket="reds", Key="k") == ("AccessDenied", 403)
    public = {**statement, "Principal": "*"}
    red_s3.put_bucket_policy(Bucket="reds", Policy=json.dumps({"Statement": [public]}))
    assert blue_s3.get_object(Bucket="reds", Key="k")["Body"].read() == b"red"
    red_s3.put_public_access_block(
        Bucket="reds", PublicAccessBlockConfiguration={"RestrictPublicBuckets": True}
    )
    assert error_of(blue_s3.get_object, Bucket="reds", Key="k") == ("AccessDenied", 403)
    assert sam_s3.get_object(Bucket="reds", Key="k")["Body"].read() == b"red"
    red_s3.delete_public_access_block(Bucket="reds")
    blue_iam.delete_user_policy(UserName="sam", PolicyName="all")
    assert error_of(other_s3.get_object, Bucket="reds", Key="k") == ("AccessDenied", 403)

    # An account has no access to other accounts' identities or to cluster administration.
    assert error_of(red_iam.get_user, UserName="ann") == ("NoSuchEntity", 404)
    caller = world.in_loop(
        world.identity.get_credential(red_key[0], deadline=world.deadline())
    ).caller
    assert world.identity.is_allowed(caller, "iam:GetUser", "*", {})
    assert not world.identity.is_allowed(caller, "admin:GetCluster", "*", {})

    # A role can trust another account.
    blue_iam.put_user_policy(UserName="sam", PolicyName="a", PolicyDocument=document("sts:*"))
    role = red_iam.create_role(RoleName="guest", AssumeRolePolicyDocument=trust({"AWS": blue}))
    red_iam.put_role_policy(RoleName="guest", PolicyName="a", PolicyDocument=document("s3:*"))
    sts = world.client("sts", other["AccessKeyId"], other["SecretAccessKey"])
    session = session_of(sts.assume_role(RoleArn=role["Role"]["Arn"], RoleSessionName="visit"))
    world.client("s3", *session).put_object(Bucket="reds", Key="visited", Body=b"")
    third = world.client("sts", sam["AccessKeyId"], sam["SecretAccessKey"])
    asked = {"RoleArn": role["Role"]["Arn"], "RoleSessionName": "visit"}
    assert error_of(third.assume_role, **asked) == ("AccessDenied", 403)


# ---- web identities ----------------------------------------------------------------------------------
@pytest.fixture(scope="module")
def issuer() -> Iterator[FakeIssuer]:
    with FakeIssuer() as found:
        yield found


@pytest.fixture(scope="module")
def web_role(iam: Any, issuer: FakeIssuer) -> str:
    provider = iam.create_open_id_connect_provider(Url=issuer.url, ClientIDList=["ci"])
    name = issuer.url.removeprefix("http://")
    policy = trust(
        {"Federated": provider["OpenIDConnectProviderArn"]},
        "sts:AssumeRoleWithWebIdentity",
        Condition={"StringEquals": {f"{name}:sub": "repo:main", f"{name}:aud": "ci"}},
    )
    role = iam.create_role(RoleName="deploys", AssumeRolePolicyDocument=policy)["Role"]
    iam.put_role_policy(RoleName="deploys", PolicyName="s3", PolicyDocument=document("s3:*"))
    return str(role["Arn"])


def test_web_identity_assumes_role(world: S3TestServer, issuer: FakeIssuer, web_role: str) -> None:
    sts = world.client("sts", config=Config(signature_version=UNSIGNED))
    asked = {"RoleArn": web_role, "RoleSessionName": "build"}
    given = sts.assume_role_with_web_identity(**asked, WebIdentityToken=issuer.token())
    assert given["SubjectFromWebIdentityToken"] == "repo:main" and given["Audience"] == "ci"
    s3 = world.client("s3", *session_of(given))
    s3.create_bucket(Bucket="of-the-web")
    asked_before = len(issuer.asked)
    sts.assume_role_with_web_identity(**asked, WebIdentityToken=issuer.token())
    assert len(issuer.asked) == asked_before, "keys are kept"
    for algorithm in ("RS512", "PS256"):  # the published key names none
        sts.assume_role_with_web_identity(**asked, WebIdentityToken=issuer.token(alg=algorithm))

    stranger = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    curve = ec.generate_private_key(ec.SECP256R1())
    invalid, denied = ("InvalidIdentityToken", 400), ("AccessDenied", 403)
    for token, expected in (
        (issuer.token(sub="repo:fork"), denied),
        (issuer.token(aud="other"), invalid),
        (issuer.token(aud=None), invalid),
        (issuer.token(aud=7), invalid),
        (issuer.token(aud=["ci", 7]), invalid),
        (issuer.token(aud=["ci", *map(str, range(500))]), invalid),
        (issuer.token(sub=None), invalid),
        (issuer.token(sub=["repo:main"]), invalid),
        (issuer.token(sub="s" * 513), invalid),
        (issuer.token(groups="\ud800"), invalid),
        (issuer.token(_claim_names=["groups"]), invalid),
        (issuer.token(exp=time.time() - 1), ("ExpiredTokenException", 400)),
        (issuer.token(exp=None), invalid),
        (issuer.token(exp="soon"), invalid),
        (issuer.token(nbf=time.time() + 3600), invalid),
        (issuer.token(iss="http://127.0.0.1:1/other"), invalid),
        (issuer.token(stranger), invalid),
        (issuer.token(curve, alg="ES256"), invalid),
        (issuer.token("a shared secret that is long enough for it", alg="HS256"), invalid),
        (issuer.token(stranger, kid="two"), invalid),
        ("no token", invalid),
        (issuer.token()[:-20], invalid),
    ):
        found = error_of(sts.assume_role_with_web_identity, **asked, WebIdentityToken=token)
        assert found == expected, (token, found)


def test_session_tags(world: S3TestServer, iam: Any, issuer: FakeIssuer, web_role: str) -> None:
    """Tags come from the token or the request. The trust policy must allow them, and other policies can test them."""
    (provider,) = iam.list_open_id_connect_providers()["OpenIDConnectProviderList"]
    issued = {"Federated": provider["Arn"]}
    role = iam.create_role(RoleName="tagged", AssumeRolePolicyDocument=trust({"AWS": ACCOUNT}))
    of_red = {"StringEquals": {"aws:PrincipalTag/Team": "red"}}
    statement = {"Effect": "Allow", "Action": "s3:*", "Resource": "*", "Condition": of_red}
    policy = json.dumps({"Version": "2012-10-17", "Statement": statement})
    iam.put_role_policy(RoleName="tagged", PolicyName="p", PolicyDocument=policy)
    asked = {"RoleArn": role["Role"]["Arn"], "RoleSessionName": "build"}
    sts = world.client("sts")

    def trusts(principal: object, actions: list[str], **condition: object) -> None:
        text = trust(principal, actions, Condition=condition)
        iam.update_assume_role_policy(RoleName="tagged", PolicyDocument=text)

    def opened(on: tuple[str, ...] = (), **tags: object) -> bool | None:
        """Returns whether a session with these tags may use S3, or None if the session is denied."""
        named = {"principal_tags": tags, "transitive_tag_keys": on}
        claims = {"https://aws.amazon.com/tags": named}
        try:
            given = sts.assume_role_with_web_identity(
                **asked, WebIdentityToken=issuer.token(**claims)
            )
        except sts.exceptions.ClientError as error:
            assert error.response["Error"]["Code"] == "AccessDenied"
            return None
        try:
            world.client("s3", *session_of(given)).list_buckets()
        except ClientError:
            return False
        return True

    web = ["sts:AssumeRoleWithWebIdentity"]
    trusts(issued, web)
    assert (opened(), opened(Team="red")) == (False, None)
    web.append("sts:TagSession")
    trusts(issued, web, StringEquals={"aws:RequestTag/Team": ["red", "blue"]})
    assert (opened(Team=["red"]), opened(Team="blue"), opened(Team="green")) == (True, False, None)
    trusts(issued, web, **{"ForAllValues:StringEquals": {"aws:TagKeys": "Team"}})
    assert (opened(Team="red"), opened(Team="red", Rank="1")) == (True, None)

    trusts(issued, web, StringEquals={"sts:TransitiveTagKeys": "Team"})
    assert (opened(Team="red"), opened(("Team",), Team="red")) == (None, True)

    # A user passes the tags in the request.
    iam.create_user(UserName="tagger")
    key = iam.create_access_key(UserName="tagger")["AccessKey"]
    sts = world.client("sts", key["AccessKeyId"], key["SecretAccessKey"])
    tags = {"Tags": [{"Key": "Team", "Value": "red"}]}
    may = ["sts:AssumeRole"]
    for allowed in (False, True):
        trusts({"AWS": ACCOUNT}, may)
        iam.put_user_policy(UserName="tagger", PolicyName="p", PolicyDocument=document(may))
        sts.assume_role(**asked)
        if allowed:
            world.client("s3", *session_of(sts.assume_role(**asked, **tags))).list_buckets()
        else:
            assert error_of(sts.assume_role, **asked, **tags) == ("AccessDenied", 403)
        may.append("sts:TagSession")


def test_transitive_tags_pass_to_chained_role(world: S3TestServer, iam: Any) -> None:
    may = trust({"AWS": ACCOUNT}, ["sts:AssumeRole", "sts:TagSession"])
    of_red = {"StringEquals": {"aws:PrincipalTag/Team": "red"}}
    statement = {"Effect": "Allow", "Action": ["s3:*", "sts:*"], "Resource": "*"}
    roles = []
    for name, more in (("first", {}), ("second", {"Condition": of_red})):
        made = iam.create_role(RoleName=name, AssumeRolePolicyDocument=may)["Role"]
        policy = json.dumps({"Version": "2012-10-17", "Statement": statement | more})
        iam.put_role_policy(RoleName=name, PolicyName="p", PolicyDocument=policy)
        roles.append({"RoleArn": made["Arn"], "RoleSessionName": "job"})
    first, second = roles
    tags = [{"Key": "Team", "Value": "red"}, {"Key": "Rank", "Value": "1"}]

    def then(**more: Any) -> Any:
        given = world.client("sts").assume_role(**first, Tags=tags, **more)
        return world.client("sts", *session_of(given))

    alone = world.client("s3", *session_of(then().assume_role(**second)))
    assert error_of(alone.list_buckets) == ("AccessDenied", 403)
    handing_on = then(TransitiveTagKeys=["Team"])
    third = world.client("sts", *session_of(handing_on.assume_role(**second)))
    again = third.assume_role(**second)
    world.client("s3", *session_of(again)).list_buckets()
    other = [{"Key": "team", "Value": "blue"}]
    assert error_of(handing_on.assume_role, **second, Tags=other)[0] == "InvalidParameterValue"
    missing = {**first, "TransitiveTagKeys": ["Team"]}
    assert error_of(world.client("sts").assume_role, **missing)[0] == "ValidationError"


def test_issuer_key_rotation_and_outage(
    world: S3TestServer, issuer: FakeIssuer, web_role: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    sts = world.client("sts")
    asked = {"RoleArn": web_role, "RoleSessionName": "build"}
    issuer.keys["next"] = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    monkeypatch.setattr(limits, "OPENID_KEYS_MIN_INTERVAL_S", -1.0)
    sts.assume_role_with_web_identity(**asked, WebIdentityToken=issuer.token(kid="next"))
    issuer.broken = True
    monkeypatch.setattr(limits, "OPENID_KEYS_TTL_S", -1.0)
    sts.assume_role_with_web_identity(**asked, WebIdentityToken=issuer.token())
