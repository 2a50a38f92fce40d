"""Each kind of revocation, made on one node, ends each kind of open request on another node's workers."""

import asyncio
import json
from base64 import b64encode
from datetime import UTC, datetime
from functools import partial
from hashlib import md5
from types import SimpleNamespace

import pytest

from node.api.minio.body_encryption import encrypt_body
from tests.sim.client import S3_PORT
from tests.sim.open_requests import (
    LARGE,
    NODE,
    STREAMS,
    TRANSFERS,
    Actor,
    OpenRequest,
    policy,
    run_branches,
    start_as_root,
    statement,
)
from tests.sim.sample_requests import CONSOLE_PORT

pytestmark = pytest.mark.system

WITHIN_S = 10
ALL = (*STREAMS, *TRANSFERS)
# `mc` reconnects after the end of an admin stream, and then reports the refusal.
ENDINGS = {"trace": "complete", "log": "complete", "put": "refused", "upload": "refused"}
EVERYTHING, LITTLE = (
    policy(statement("Allow", "*")),
    policy(statement("Allow", "s3:GetObject", "arn:aws:s3:::other/*")),
)
IAM = "arn:aws:iam::000000000000"
WIDE = f"{IAM}:policy/wide"


async def prepare(world):
    root = await start_as_root(world)
    for name, document in (("wide", EVERYTHING), ("little", LITTLE)):
        await root.iam("CreatePolicy", PolicyName=name, PolicyDocument=document)
    user = await root.add_user("ann")
    await root.iam("CreateGroup", GroupName="staff")
    await root.iam("AttachGroupPolicy", GroupName="staff", PolicyArn=WIDE)
    await root.iam("AddUserToGroup", GroupName="staff", UserName="ann")
    trust = policy({"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": "*"}})
    await root.iam("CreateRole", RoleName="job", AssumeRolePolicyDocument=trust)
    await root.iam("AttachRolePolicy", RoleName="job", PolicyArn=WIDE)
    await root.put_bucket_policy(
        "data",
        "Allow",
        "s3:GetObject",
        Condition={"Null": {"s3:ExistingObjectTag/public": "false"}},
    )
    await root.call("PUT", "/data/large", body=LARGE, headers={"x-amz-tagging": "public=yes"})
    await root.add_bucket("private")
    return SimpleNamespace(
        world=world,
        root=root,
        user=user,
        session=await user.iam("GetSessionToken", "sts", DurationSeconds=900),
        role=await user.iam(
            "AssumeRole",
            "sts",
            RoleArn=f"{IAM}:role/job",
            RoleSessionName="run",
            DurationSeconds=900,
        ),
        tenant=await root.add_account("tenant"),
        anonymous=Actor(world),
    )


def iam(action, **fields):
    return lambda it: it.root.iam(action, **fields)


def admin(method, path, **query):
    return lambda it: it.root.call(method, f"/minio/admin/v3/{path}", query=list(query.items()))


async def edit_key(it, **fields):
    pbkdf2 = bytes(32) + b"\x02" + bytes(8)
    body = encrypt_body(it.root.secret, pbkdf2, json.dumps(fields).encode())
    await it.root.call(
        "POST",
        "/minio/admin/v3/update-service-account",
        query=[("accessKey", it.user.key)],
        body=body,
    )


async def expire_key(it):
    await edit_key(
        it, newExpiration=datetime.fromtimestamp(it.world.true_wall_s() + 2, UTC).isoformat()
    )


async def recreate_user(it):
    await admin("DELETE", "remove-user", accessKey="ann")(it)
    await it.root.add_user("ann", statement("Allow", "*"))


async def delete_role(it):
    await it.root.iam("DetachRolePolicy", RoleName="job", PolicyArn=WIDE)
    await it.root.iam("DeleteRole", RoleName="job")


async def log_out(it):
    await it.role.call(
        "POST", "/api/logout", headers=it.role.session, port=CONSOLE_PORT, service=""
    )


async def expire_session(it):
    for box in it.world.boxes.values():
        box.wall_offset_s += 901


async def lose_node(it):
    it.world.power_off(4)


async def lose_quorum_briefly(it):
    for node in (2, 3, 4):
        it.world.freeze(node)
    await asyncio.sleep(13)  # longer than a bucket is cached
    for node in (2, 3, 4):
        it.world.thaw(node)


async def revoke_before_outage(it):
    await edit_key(it, newStatus="off")
    for node in (2, 3, 4):
        it.world.freeze(node)


async def check(change, it, *, who="user", kinds=ALL, ends=None, bucket="private"):
    ends = kinds if ends is None else ends
    requests = {kind: getattr(it, who).open(kind, bucket) for kind in kinds}

    def outcomes(among):
        return {kind: requests[kind].outcome for kind in among}

    await asyncio.sleep(2.5)  # past the first check
    assert outcomes(kinds) == dict.fromkeys(kinds, "open"), [
        each.body for each in requests.values() if each.status > 200
    ]
    await change(it)
    deadline = it.world.now + WITHIN_S
    await it.world.until(
        lambda: it.world.now >= deadline or "open" not in outcomes(kinds).values(), 60
    )
    assert outcomes(kinds) == {
        kind: ENDINGS.get(kind, "aborted") if kind in ends else "open" for kind in kinds
    }
    surviving = [kind for kind in kinds if kind in TRANSFERS and kind not in ends]
    for kind in surviving:
        requests[kind].resume.set()
    await it.world.until(lambda: "open" not in outcomes(surviving).values(), 60)
    assert outcomes(surviving) == dict.fromkeys(surviving, "complete")


async def finish_small_bodies_late(change, expected, it):
    tags = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
    keys = b"<Delete><Object><Key>other</Key></Object></Delete>"
    requests, host = [], it.world.boxes[NODE].name
    for method, path, query, body in (
        ("PUT", "/private/small", [], bytes(100)),
        ("PUT", "/private/large", [("tagging", "")], tags),
        ("POST", "/private", [("delete", "")], keys),
    ):
        headers = {"content-md5": b64encode(md5(body).digest()).decode()}
        scope = it.user.client.build_scope(method, path, query, headers, body, host, "s3")
        requests.append(OpenRequest(it.world, S3_PORT, scope, body, stalls=True, chunk=30))
    await asyncio.sleep(0.5)
    await change(it)
    await asyncio.sleep(2.5)
    for each in requests:
        each.resume.set()
    await it.world.until(lambda: all(each.status for each in requests), 60)
    assert [each.status for each in requests] == [expected] * 3


async def deny_tagging_during_an_upload(it):
    it.user.headers = {"x-amz-tagging": "a=b"}
    await check(
        lambda it: it.root.put_bucket_policy("private", "Deny", "s3:PutObjectTagging"),
        it,
        kinds=("put", "upload"),
        ends=("put",),
    )


def case(change, **how):
    return partial(check, change, **how)


replace_secret = partial(edit_key, newSecretKey="another-secret")
narrow_key = partial(edit_key, newPolicy=json.loads(LITTLE))
BY_TAG = {"who": "anonymous", "kinds": ["get"], "bucket": "data"}
CASES = {
    "key deleted": case(
        lambda it: it.root.iam("DeleteAccessKey", UserName="ann", AccessKeyId=it.user.key)
    ),
    "key disabled before an outage": case(revoke_before_outage),
    "key expired": case(expire_key),
    "secret replaced": case(replace_secret),
    "key narrowed": case(narrow_key),
    "parent secret replaced": case(replace_secret, who="session"),
    "parent key narrowed": case(narrow_key, who="session"),
    "user disabled": case(admin("PUT", "set-user-status", accessKey="ann", status="disabled")),
    "user recreated": case(recreate_user),
    "policy detached": case(iam("DetachGroupPolicy", GroupName="staff", PolicyArn=WIDE)),
    "policy edited": case(
        iam("CreatePolicyVersion", PolicyArn=WIDE, PolicyDocument=LITTLE, SetAsDefault="true")
    ),
    "group left": case(iam("RemoveUserFromGroup", GroupName="staff", UserName="ann")),
    "boundary": case(
        iam(
            "PutUserPermissionsBoundary", UserName="ann", PermissionsBoundary=f"{IAM}:policy/little"
        )
    ),
    "bucket policy": case(
        lambda it: it.root.put_bucket_policy("private", "Deny", "s3:*"), ends=("watch", *TRANSFERS)
    ),
    "role deleted": case(delete_role, who="role"),
    "account deleted": case(
        lambda it: it.root.call("DELETE", "/admin/v1/accounts/tenant", port=CONSOLE_PORT),
        who="tenant",
        kinds=("watch", "watch all", *TRANSFERS),
        bucket="tenant",
    ),
    "logout": case(log_out, who="role", ends=("download", "upload", "zip")),
    "session expired": case(expire_session, who="role", ends=STREAMS),
    "tag removed": case(
        lambda it: it.root.call("DELETE", "/data/large", query=[("tagging", "")]), **BY_TAG
    ),
    "object replaced": case(lambda it: it.root.call("PUT", "/data/large"), ends=(), **BY_TAG),
    "small bodies after a revocation": partial(finish_small_bodies_late, replace_secret, 403),
    "small bodies after another change": partial(finish_small_bodies_late, delete_role, 200),
    "tagging denied": deny_tagging_during_an_upload,
    "node lost": case(lose_node, ends=()),
    "quorum lost": case(lose_quorum_briefly, kinds=("get", "download", "zip", "log"), ends=()),
}


def test_open_requests_end_exactly_when_their_access_does():
    run_branches(prepare, CASES, drives=1, workers=2)


async def check_watch(statements, expected, root, *, bucket_denies=False, **query):
    """`expected` has the keys that a listener on the bucket sees, or is None if it is refused."""
    user = await root.add_user("ann", *statements)
    if bucket_denies:
        await root.put_bucket_policy("data", "Deny", "s3:ListBucket")
    one, everywhere = (user.open(kind, "data", **query) for kind in ("watch", "watch all"))
    await asyncio.sleep(1)
    for key in KEYS:
        await root.call("PUT", f"/data/{key}")
    await asyncio.sleep(1)
    assert (one.status, everywhere.status) == (403 if expected is None else 200, 200)
    for listener in (one, everywhere):
        assert [key for key in KEYS if key.encode() in listener.body] == (expected or [])


KEYS = ["public/a", "secret/b"]


def test_a_listener_learns_no_key_that_it_may_not_list():
    wildcard = statement("Allow", "s3:List*")
    named = statement("Allow", ["s3:ListenBucketNotification", "s3:ListenNotification"])
    deny = partial(statement, "Deny", "s3:ListBucket*", "arn:aws:s3:::data")
    secret = deny(Condition={"StringLike": {"s3:prefix": "secret/*"}})
    outside = deny(Condition={"StringNotLike": {"s3:prefix": "public/*"}})
    all_but = {"Effect": "Allow", "NotAction": "s3:ListBucket", "Resource": "*"}
    cases = {
        "wildcard": partial(check_watch, [wildcard], KEYS),
        "named": partial(check_watch, [named], KEYS),
        "denied": partial(check_watch, [wildcard, deny()], None),
        "named and denied": partial(check_watch, [named, deny()], None),
        "bucket policy": partial(check_watch, [wildcard], None, bucket_denies=True),
        "NotAction": partial(check_watch, [all_but], None),
        "suffix": partial(check_watch, [statement("Allow", "s3:*Notification")], None),
        "denied prefix": partial(check_watch, [wildcard, secret], KEYS[:1]),
        "pattern as prefix": partial(check_watch, [wildcard, secret], [], prefix="*cret/"),
        "own prefix": partial(check_watch, [wildcard, outside], KEYS[:1], prefix="public/"),
    }
    run_branches(start_as_root, cases, nodes=1, drives=1)
