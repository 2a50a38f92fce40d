"""Checks that no sequence of IAM calls escalates privileges.

Generated policies and signed calls go through the real IAM API. After each successful call, a user may have gained
a permission only if the caller had it or was allowed to grant it. `GIVING` restates AWS's rules for granting, which
are evaluated on the directory as it was before the call.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import urlencode

from hypothesis import example, given, settings
from hypothesis import strategies as st

from iam import directory as ops
from iam import ids, policies
from iam.decide import authorize
from iam.document import PolicyKind, parse
from iam.evaluate import CompiledPolicy, Decision, Request, compile_policy
from iam.model import (
    ACCOUNT_ID,
    AccessKey,
    Directory,
    Principal,
    PrincipalKind,
    User,
    iam_arn,
    principal_id,
)
from iam.signer import sign_headers
from node.api.iam.api import IamApi
from node.runtime.guard.guard import Guard
from node.runtime.network.http_client import HttpClient
from node.services.identity.openid import IdTokenVerifier
from tests.fakes.s3_server import FakeMetrics
from tests.fakes.virtual_time import SeededRng, run_virtual
from tests.unit.services.identity.identity_cluster import REGION, IdentityCluster

HOME = f"arn:aws:iam::{ACCOUNT_ID}"
PEOPLE = ("ann", "bob", "eve")
GHOST = "gone"  # a deleted user that a bucket policy names
PATHS = ("/", "/staff/")
SECRET = "s" * 40
READ, VAULT = "s3:GetObject", "arn:aws:s3:::vault/k"

type Call = tuple[str, Mapping[str, str]]
type Step = tuple[str, Call]  # the caller and the call
type Permissions = tuple[tuple[str, str], ...]


def statement(action: str, resource: str = "*", **more: Any) -> dict[str, Any]:
    return {"Effect": "Allow", "Action": action, "Resource": resource, **more}


OWN = (
    statement("iam:CreateUser"),
    statement("iam:TagUser"),
    statement("iam:UpdateUser", f"{HOME}:user/${{aws:username}}"),
    statement("iam:UpdateUser"),
    statement("iam:AttachUserPolicy", f"{HOME}:user/staff/*"),
    statement("iam:PutUserPolicy", f"{HOME}:user/bob"),
    statement("iam:AddUserToGroup"),
    statement("iam:CreateAccessKey", f"{HOME}:user/${{aws:username}}"),
    statement("iam:DeleteUserPermissionsBoundary", f"{HOME}:user/staff/*"),
    statement("iam:CreatePolicyVersion", f"{HOME}:policy/limit"),
    statement(READ, VAULT),
)
COMMON = (
    statement(READ, "arn:aws:s3:::homes/${aws:username}/*"),
    statement(READ, VAULT, Condition={"StringEquals": {"aws:PrincipalTag/team": "red"}}),
)


def document(*statements: dict[str, Any]) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def _on_user(action: str) -> Callable[[Directory, Mapping[str, str]], Permissions]:
    return lambda before, given: ((f"iam:{action}", arn_of(before.user_index[given["UserName"]])),)


def _rename(before: Directory, given: Mapping[str, str]) -> Permissions:
    user = before.user_index[given["UserName"]]
    name, path = given.get("NewUserName", user.name), given.get("NewPath", user.path)
    return (
        ("iam:UpdateUser", arn_of(user)),
        ("iam:UpdateUser", iam_arn(ACCOUNT_ID, "user", name, path)),
    )


def _create(before: Directory, given: Mapping[str, str]) -> Permissions | None:
    if "Tags.member.1.Key" not in given:
        return None
    return (("iam:TagUser", iam_arn(ACCOUNT_ID, "user", given["UserName"])),)


GIVING: Mapping[str, Callable[[Directory, Mapping[str, str]], Permissions | None]] = {
    "AttachUserPolicy": _on_user("AttachUserPolicy"),
    "PutUserPolicy": _on_user("PutUserPolicy"),
    "TagUser": _on_user("TagUser"),
    "DeleteUserPermissionsBoundary": _on_user("DeleteUserPermissionsBoundary"),
    "UpdateUser": _rename,
    "CreateUser": _create,
    "AddUserToGroup": lambda before, given: (("iam:AddUserToGroup", f"{HOME}:group/all"),),
    "CreatePolicyVersion": lambda before, given: (
        ("iam:CreatePolicyVersion", f"{HOME}:policy/limit"),
    ),
}


def arn_of(user: User) -> str:
    return iam_arn(ACCOUNT_ID, "user", user.name, user.path)


def principal(user: User) -> Principal:
    return Principal(
        kind=PrincipalKind.USER, name=user.name, arn=arn_of(user), owner=user.stable_name
    )


def abilities(directory: Directory, shared: CompiledPolicy) -> dict[str, set[tuple[str, str]]]:
    """Returns the permissions of each user, by principal id."""
    files = [
        VAULT,
        "arn:aws:s3:::shared/k",
        *(f"arn:aws:s3:::homes/{n}/k" for n in (*PEOPLE, GHOST)),
    ]
    probes = [(READ, file) for file in files]
    for user in directory.users:  # by id, because users can be renamed
        probes += [
            (action, principal_id(ACCOUNT_ID, user))
            for action in ("iam:AttachUserPolicy", "iam:PutUserPolicy")
        ]
    arns = directory.arns_by_principal_id
    return {
        principal_id(ACCOUNT_ID, user): {
            (action, what)
            for action, what in probes
            if _may(directory, principal(user), action, arns.get(what, what), shared)
        }
        for user in directory.users
    }


def _may(
    directory: Directory,
    who: Principal,
    action: str,
    resource: str,
    shared: CompiledPolicy | None = None,
) -> bool:
    policy = shared if resource.startswith("arn:aws:s3:::shared/") else None
    found = authorize(directory, who, Request(action, resource), resource_policy=policy)
    return found is Decision.ALLOW


TAGS = {"Tags.member.1.Key": "team", "Tags.member.1.Value": "red"}
ADMIN = {"PolicyArn": "arn:aws:iam::aws:policy/AdministratorAccess"}
OPEN_LIMIT = {
    "PolicyArn": f"{HOME}:policy/limit",
    "PolicyDocument": document(statement("*")),
    "SetAsDefault": "true",
}


def _step(who: str) -> st.SearchStrategy[Step]:
    """Generates a call by `who`, mostly about the caller or the deleted user's name."""
    named = st.sampled_from((who, GHOST, *PEOPLE)).map(lambda name: {"UserName": name})
    renamed = st.builds(
        lambda name, path: {"NewUserName": name, "NewPath": path},
        st.sampled_from((who, GHOST)),
        st.sampled_from(PATHS),
    )
    asked: dict[str, st.SearchStrategy[dict[str, str]]] = {
        "CreateUser": st.sampled_from(({}, TAGS)),
        "UpdateUser": renamed,
        "TagUser": st.just(TAGS),
        "AttachUserPolicy": st.just(ADMIN),
        "PutUserPolicy": st.just({"PolicyName": "p", "PolicyDocument": document(*OWN)}),
        "AddUserToGroup": st.just({"GroupName": "all"}),
        "CreateAccessKey": st.just({}),
        "DeleteUserPermissionsBoundary": st.just({}),
    }
    calls = [
        st.builds(lambda user, more, action=action: (who, (action, user | more)), named, given)
        for action, given in asked.items()
    ]
    return st.one_of(*calls, st.just((who, ("CreatePolicyVersion", OPEN_LIMIT))))


steps = st.lists(st.sampled_from(PEOPLE).flatmap(_step), min_size=1, max_size=10)
owned = st.sets(st.sampled_from(range(len(OWN))), max_size=5)


def start(having: tuple[set[int], ...], bounded: bool) -> tuple[Directory, CompiledPolicy]:
    """Returns a directory with the users and their policies, and a bucket policy that names the deleted user."""
    directory = ops.add_user(Directory(), GHOST, now_s=1.0)
    directory = policies.put_policy(
        directory, "limit", document(statement("s3:*"), statement("iam:*User"))
    )
    directory = ops.add_group(directory, "all", now_s=1.0)
    group = directory.group_index["all"]
    directory = policies.put_inline_policy(directory, group, "common", document(*COMMON))
    for name, numbers in zip(PEOPLE, having, strict=True):
        directory = ops.add_user(directory, name, now_s=1.0)
        key = AccessKey(id=f"HF{name}", secret=SECRET, created_s=1.0)
        directory = ops.add_access_key(directory, name, key)
        own = document(*(OWN[number] for number in sorted(numbers)), *COMMON)
        directory = policies.put_inline_policy(directory, directory.user_index[name], "own", own)
    if bounded:
        directory = policies.set_boundary(directory, directory.user_index["ann"], "limit")
    named = {
        **statement(READ, "arn:aws:s3:::shared/*"),
        "Principal": {"AWS": [f"{HOME}:user/{GHOST}", f"{HOME}:user/ann"]},
    }
    parsed = parse(document(named), PolicyKind.RESOURCE)
    shared = compile_policy(
        ids.bind_principal_ids(parsed, ids.resolve_principals(directory, parsed).ids)
    )
    return ops.remove_user(directory, GHOST), shared


async def ask(face: IamApi, now_s: float, who: str, call: Call) -> int:
    """Sends a signed request and returns its status."""
    body = urlencode({"Action": call[0], "Version": "2010-05-08", **call[1]}).encode()
    headers = {"host": "here", "content-type": "application/x-www-form-urlencoded"}
    headers |= sign_headers(
        "POST", "/", (), headers, f"HF{who}", SECRET, REGION, now_s,
        hashlib.sha256(body).hexdigest(), service="iam",
    )  # fmt: skip
    status = 0

    async def receive() -> dict[str, Any]:
        return {"type": "http.request", "body": body, "more_body": False}

    async def send(message: Any) -> None:
        nonlocal status
        status = message.get("status", status)

    scope = {
        "method": "POST", "raw_path": b"/", "query_string": b"", "scheme": "https",
        "client": ("127.0.0.1", 1), "headers": [(n.encode(), v.encode()) for n, v in headers.items()],
    }  # fmt: skip
    await face(scope, receive, send)
    return status


async def scenario(having: tuple[set[int], ...], bounded: bool, steps: list[Step]) -> None:
    world = IdentityCluster(nodes=1)
    identity, rng = world.identity(), SeededRng()
    directory, shared = start(having, bounded)
    await world.node(1).replica.update(lambda _: directory, deadline=world.by(5))
    guard = Guard(world.clock, rng)
    issuers = IdTokenVerifier(HttpClient().get, guard, world.clock)
    face = IamApi(lambda: identity, issuers, guard, FakeMetrics(), world.clock, rng)
    for who, call in steps:
        before = await identity.get_directory(deadline=world.by(5))
        could = abilities(before, shared)
        asker = before.key_index[f"HF{who}"][0]
        if await ask(face, world.clock.now(), who, call) != 200:
            continue
        after = abilities(await identity.get_directory(deadline=world.by(5)), shared)
        giving = GIVING.get(call[0])
        needed = giving(before, call[1]) if giving is not None else None
        context_free = needed is not None and all(
            _may(before, principal(asker), action, resource) for action, resource in needed
        )
        own = could[principal_id(ACCOUNT_ID, asker)]
        for user, can in after.items():
            gained = can - could.get(user, set()) - own
            assert not gained or context_free, (asker.name, call, gained)
    await identity.close()
    await asyncio.sleep(0)


def _moving(name: str, path: str) -> list[Step]:
    return [("bob", ("UpdateUser", {"UserName": "bob", "NewUserName": name, "NewPath": path}))]


@settings(max_examples=80, deadline=None, derandomize=True, database=None)
@given(having=st.tuples(owned, owned, owned), bounded=st.booleans(), steps=steps)
# A name in a policy is reused by a new or renamed user, or a user moves to a more privileged path.
@example(
    having=(set(), {0}, set()), bounded=False, steps=[("bob", ("CreateUser", {"UserName": GHOST}))]
)
@example(having=(set(), {2}, set()), bounded=False, steps=_moving(GHOST, "/"))
@example(having=(set(), {2}, {4}), bounded=False, steps=_moving("bob", "/staff/"))
def test_permissions_grow_only_through_authorized_grants(
    having: tuple[set[int], ...], bounded: bool, steps: list[Step]
) -> None:
    run_virtual(scenario(having, bounded, steps))
