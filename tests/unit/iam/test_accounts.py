"""Tests authorization and storage of accounts, roles and sessions."""

from __future__ import annotations

import base64
import json
from typing import Any

import msgspec
import pytest

from iam import accounts, policies, stored
from iam import directory as ops
from iam.decide import authorize, find_credential, may_assume_role
from iam.document import PolicyKind
from iam.errors import (
    AccessKeyExists,
    AccountExists,
    AccountInUse,
    CorruptDirectory,
    InvalidName,
    MalformedPolicy,
    NoSuchAccount,
    NoSuchPolicy,
    PolicyInUse,
    UserExists,
)
from iam.evaluate import Decision, Request, load_policy
from iam.model import (
    ACCOUNT_ID,
    ROOT,
    AccessKey,
    Directory,
    KeyStatus,
    Policy,
    Principal,
    PrincipalKind,
    Provider,
    Role,
    User,
)
from iam.session import Session, compute_parent_key_mac, open_session, seal_session
from tests import ROOT as REPOSITORY

GOLDEN = REPOSITORY / "tests" / "golden" / "identity"
ANN = f"arn:aws:iam::{ACCOUNT_ID}:user/ann"
GET = Request("s3:GetObject", "arn:aws:s3:::b/k")
PUT = Request("s3:PutObject", "arn:aws:s3:::b/k")
ALLOW, DENY, NOTHING = Decision.ALLOW, Decision.EXPLICIT_DENY, Decision.IMPLICIT_DENY


def policy(effect: str, action: str | list[str], **more: object) -> str:
    statement = {"Effect": effect, "Action": action, "Resource": "*", **more}
    return json.dumps({"Version": "2012-10-17", "Statement": statement})


def trust(principal: object) -> str:
    statement = {"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": principal}
    return json.dumps({"Version": "2012-10-17", "Statement": statement})


def bucket_policy(effect: str, principal: object) -> Any:
    statement = {
        "Effect": effect, "Action": "s3:GetObject", "Principal": principal, "Resource": "arn:aws:s3:::b/*",
    }  # fmt: skip
    return load_policy(json.dumps({"Statement": statement}), PolicyKind.RESOURCE)


def key(name: str) -> AccessKey:
    return AccessKey(id=f"HF{name}", secret="s" * 40, created_s=2.0)


def world() -> Directory:
    """Returns a directory with user ann in the default account, and an administrator ann in the account red."""
    directory = ops.add_user(Directory(), "ann", now_s=1.0)
    directory = ops.add_access_key(directory, "ann", key("ANN"))
    directory = accounts.add_account(directory, "red", key("RED"), now_s=1.0)
    red = accounts.get_account(directory, "red").id

    def fill(inside: Directory) -> Directory:
        inside = ops.add_user(inside, "ann", now_s=1.0)
        inside = ops.add_access_key(inside, "ann", key("REDANN"))
        return policies.put_inline_policy(
            inside, ops.get_holder(inside, user="ann"), "all", policy("Allow", "*")
        )

    return accounts.modify_account(directory, red, fill)


def who(directory: Directory, key_id: str) -> Principal:
    found = find_credential(directory, key_id)
    assert found is not None
    return found.principal


# ---- accounts ---------------------------------------------------------------------------------------
def test_an_allow_on_one_side_is_not_enough_between_accounts() -> None:
    directory = world()
    red, user = who(directory, "HFRED"), who(directory, "HFREDANN")
    assert (red.kind, red.name, user.owner) == (PrincipalKind.OWNER, "red", red.owner)
    for each in (red, user):
        assert authorize(directory, each, GET, owner=red.owner) is ALLOW
        assert authorize(directory, each, GET, owner="ann") is NOTHING
        assert authorize(directory, each, GET, owner="root") is NOTHING
        opened = bucket_policy("Allow", {"AWS": red.account})
        assert authorize(directory, each, GET, resource_policy=opened, owner="root") is ALLOW
        assert authorize(directory, each, PUT, resource_policy=opened, owner="root") is NOTHING
        denied = bucket_policy("Deny", {"AWS": red.account})
        assert authorize(directory, each, GET, resource_policy=denied, owner=red.owner) is DENY
    ann = who(directory, "HFANN")
    opened = bucket_policy("Allow", {"AWS": ann.arn})
    assert authorize(directory, ann, GET, resource_policy=opened, owner="root") is ALLOW
    assert authorize(directory, ann, GET, resource_policy=opened, owner=red.owner) is NOTHING


def test_other_accounts_cannot_administer_the_cluster() -> None:
    directory = world()
    asked = Request("admin:GetCluster", "*")
    for name in ("HFRED", "HFREDANN"):
        assert authorize(directory, who(directory, name), asked) is NOTHING


def test_invalid_account_operations_are_rejected() -> None:
    directory = world()
    red = accounts.get_account(directory, "red").id
    assert red != ACCOUNT_ID and len(red) == 12
    for name in ("red", "ann", "root"):
        with pytest.raises(AccountExists):
            accounts.add_account(directory, name, key("NEW"), now_s=1.0)
    with pytest.raises(UserExists):
        ops.add_user(directory, "red", now_s=1.0)
    with pytest.raises(InvalidName):
        accounts.add_account(directory, "a/b", key("NEW"), now_s=1.0)
    with pytest.raises(AccessKeyExists):
        accounts.add_account(directory, "blue", key("REDANN"), now_s=1.0)
    for taken in ("ANN", "RED"):
        with pytest.raises(AccessKeyExists):
            accounts.modify_account(
                directory, red, lambda inside, taken=taken: ops.add_access_key(inside, "ann", key(taken))  # type: ignore[misc]
            )  # fmt: skip
    with pytest.raises(NoSuchAccount):
        accounts.modify_account(directory, "1" * 12, lambda inside: inside)
    with pytest.raises(AccountInUse):
        accounts.remove_account(directory, "red")
    empty = accounts.modify_account(directory, red, lambda inside: ops.remove_user(inside, "ann"))
    assert find_credential(accounts.remove_account(empty, "red"), "HFRED") is None


# ---- roles and sessions -------------------------------------------------------------------------------
def with_role(trusted: object) -> tuple[Directory, Role]:
    directory = ops.add_role(world(), Role(name="writer", trust=trust(trusted), created_s=5.0))
    holder = ops.get_holder(directory, role="writer")
    directory = policies.put_inline_policy(directory, holder, "s3", policy("Allow", "s3:*"))
    return directory, directory.role_index["writer"]


def assumed(**more: Any) -> Principal:
    session = Session(
        access_key_id="HT", secret="session-secret", issued_s=10.0, expires_s=20.0, account=ACCOUNT_ID,
        role="writer", role_created_s=5.0, name="job", **more,
    )  # fmt: skip
    return Principal(
        kind=PrincipalKind.ROLE,
        name="writer/job",
        arn=f"arn:aws:sts::{ACCOUNT_ID}:assumed-role/writer/job",
        owner="root",
        session=session,
    )


def test_a_session_policy_only_narrows() -> None:
    directory, _ = with_role("*")
    assert authorize(directory, assumed(), PUT) is ALLOW
    assert authorize(directory, assumed(policy=policy("Allow", "s3:Get*")), GET) is ALLOW
    assert authorize(directory, assumed(policy=policy("Allow", "s3:Get*")), PUT) is NOTHING
    assert authorize(directory, assumed(policy=policy("Deny", "s3:Put*")), PUT) is DENY
    assert (
        authorize(directory, assumed(policy=policy("Allow", "*")), Request("kms:X", "*")) is NOTHING
    )
    assert authorize(directory, assumed(policies=("readonly",)), GET) is ALLOW
    assert authorize(directory, assumed(policies=("readonly",)), PUT) is NOTHING
    assert authorize(directory, assumed(policies=("gone",)), GET) is NOTHING
    opened = bucket_policy("Allow", "*")
    narrowed = assumed(policy=policy("Allow", "s3:Put*"))
    assert authorize(directory, narrowed, GET, resource_policy=opened) is NOTHING
    for_role = bucket_policy("Allow", {"AWS": f"arn:aws:iam::{ACCOUNT_ID}:role/writer"})
    assert authorize(directory, narrowed, GET, resource_policy=for_role) is NOTHING


def test_a_bucket_policy_that_names_the_session_is_not_narrowed() -> None:
    directory, _ = with_role("*")
    opened = bucket_policy("Allow", {"AWS": assumed().arn})
    narrowed = assumed(policy=policy("Allow", "s3:Put*"))
    assert authorize(directory, narrowed, GET, resource_policy=opened) is ALLOW
    denied = assumed(policy=policy("Deny", "s3:Get*"))
    assert authorize(directory, denied, GET, resource_policy=opened) is DENY
    abroad = authorize(
        directory, narrowed, GET, resource_policy=opened, owner=who(directory, "HFRED").owner
    )
    assert abroad is NOTHING


def test_permissions_boundary_limits_and_grants_nothing() -> None:
    """This holds for users and roles. Only a resource policy that names the user or session itself bypasses it."""
    directory, role = with_role("*")
    ann = ops.get_holder(directory, user="ann")
    assert isinstance(ann, User)
    user = Principal(kind=PrincipalKind.USER, name="ann", arn=ANN, owner="ann")
    directory = policies.set_boundary(directory, ann, "readonly")
    assert authorize(directory, user, GET) is NOTHING, "a boundary grants nothing"
    directory = policies.put_inline_policy(
        directory, directory.user_index["ann"], "s3", policy("Allow", "s3:*")
    )
    assert [authorize(directory, user, each) for each in (GET, PUT)] == [ALLOW, NOTHING]
    directory = policies.set_boundary(directory, directory.user_index["ann"], "writeonly")
    assert [authorize(directory, user, each) for each in (GET, PUT)] == [NOTHING, ALLOW]
    for opened, expected in (("*", NOTHING), ({"AWS": ACCOUNT_ID}, NOTHING), ({"AWS": ANN}, ALLOW)):
        found = authorize(directory, user, GET, resource_policy=bucket_policy("Allow", opened))
        assert found is expected, opened
    with pytest.raises(NoSuchPolicy):
        policies.set_boundary(directory, role, "none")

    directory = policies.put_policy(directory, "limit", policy("Deny", "s3:Put*"))
    directory = policies.set_boundary(directory, directory.role_index["writer"], "limit")
    named = bucket_policy("Allow", {"AWS": assumed().arn})
    assert authorize(directory, assumed(), PUT) is DENY
    assert authorize(directory, assumed(), GET) is NOTHING
    assert authorize(directory, assumed(), GET, resource_policy=named) is ALLOW
    with pytest.raises(PolicyInUse):
        policies.remove_policy(directory, "limit")
    assert stored.decode(stored.encode(directory)) == directory


def test_permissions_boundary_applies_to_assume_role() -> None:
    def may(trusted: object, boundary: str) -> bool:
        directory, role = with_role(trusted)
        ann = directory.user_index["ann"]
        directory = policies.put_inline_policy(directory, ann, "all", policy("Allow", "*"))
        directory = policies.put_policy(directory, "no", policy("Deny", "sts:*"))
        directory = policies.set_boundary(directory, directory.user_index["ann"], boundary)
        user = Principal(kind=PrincipalKind.USER, name="ann", arn=ANN, owner="ann")
        return may_assume_role(directory, user, ACCOUNT_ID, role, {})

    account = {"AWS": ACCOUNT_ID}
    assert may(account, "admin") and not may(account, "readonly")
    assert may({"AWS": ANN}, "readonly") and not may({"AWS": ANN}, "no")


def test_role_session_matches_the_role_arn_and_ends_with_the_role() -> None:
    directory, role = with_role("*")
    denied = bucket_policy("Deny", {"AWS": f"arn:aws:iam::{ACCOUNT_ID}:role/writer"})
    assert authorize(directory, assumed(), GET, resource_policy=denied) is DENY
    later = {"DateLessThan": {"aws:TokenIssueTime": "1970-01-01T00:00:11Z"}}
    revoked = policies.put_inline_policy(
        directory, role, "stop", policy("Deny", "*", Condition=later)
    )
    assert authorize(revoked, assumed(), GET) is DENY
    without = ops.remove_role(directory, "writer")
    assert authorize(without, assumed(), GET) is NOTHING
    another = ops.add_role(without, msgspec.structs.replace(role, created_s=6.0))
    assert authorize(another, assumed(), GET) is NOTHING


def test_assume_role_permissions() -> None:
    ann = f"arn:aws:iam::{ACCOUNT_ID}:user/ann"

    def may(trusted: object, key_id: str = "HFANN", own: str = "") -> bool:
        directory, role = with_role(trusted)
        if own:
            directory = policies.put_inline_policy(
                directory, directory.user_index["ann"], "own", own
            )
        return may_assume_role(directory, who(directory, key_id), ACCOUNT_ID, role, {})

    allowed = policy("Allow", "sts:AssumeRole")
    assert may({"AWS": ann}) and not may({"AWS": ann + "a"})
    assert not may({"AWS": ACCOUNT_ID}) and may({"AWS": ACCOUNT_ID}, own=allowed)
    assert not may({"AWS": ann + "a"}, own=allowed), "own policies do not open a role"
    assert not may({"AWS": ann}, own=policy("Deny", "sts:*"))
    red = accounts.get_account(world(), "red").id
    assert may({"AWS": red}, "HFREDANN") and may({"AWS": red}, "HFRED")
    assert not may({"AWS": ACCOUNT_ID}, "HFREDANN")
    directory, role = with_role({"AWS": ann})
    assert may_assume_role(directory, ROOT, ACCOUNT_ID, role, {})


def test_session_token_opens_only_with_its_key() -> None:
    session = assumed(policy=policy("Allow", "*"), claims={"a.b:groups": ("x", "y")}).session
    assert session is not None
    token = seal_session(session, b"k" * 32, b"n" * 12)
    assert open_session(token, [b"o" * 32, b"k" * 32]) == session
    assert open_session(token, [b"o" * 32]) is None
    assert session.secret not in repr(session)
    decoded = base64.urlsafe_b64decode(token)
    assert session.secret.encode() not in decoded and session.policy.encode() not in decoded
    for wrong in ("", "x", "é", token[:-4], token + "AAAA", "A" * 20_000, token.swapcase()):
        assert open_session(wrong, [b"k" * 32]) is None
    assert (
        compute_parent_key_mac("secret", "HT1")
        != compute_parent_key_mac("other", "HT1")
        != compute_parent_key_mac("other", "HT2")
    )


# ---- stored form --------------------------------------------------------------------------------------
def test_format_1_is_read_and_still_written_while_it_is_enough() -> None:
    raw = (GOLDEN / "directory-1.msgpack").read_bytes()
    old = stored.decode(raw)
    assert [user.name for user in old.users] == ["ann", "bob"]
    assert old.key_index["HFBOB"][1].status is KeyStatus.INACTIVE
    assert old.group_index["staff"].members == ("bob",)
    assert (
        authorize(old, who(old, "HFANN"), Request("s3:PutObject", "arn:aws:s3:::home/ann/x"))
        is ALLOW
    )
    again = stored.encode(ops.set_user_enabled(old, "ann", False))
    assert msgspec.msgpack.decode(again)["format"] == 1


def test_format_2_is_written_once_it_is_needed_and_read_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    plain, ann = Directory(), "ann"
    plain = ops.add_user(plain, ann, now_s=1.0)
    url = "https://login.example.org"
    new = (
        world(),
        with_role("*")[0],
        ops.add_user(plain, "bob", now_s=1.0, path="/staff/"),
        ops.add_user(plain, "bob", now_s=1.0, boundary="readonly"),
        policies.put_inline_policy(plain, plain.user_index[ann], "own", policy("Deny", "*")),
        policies.add_policy(plain, Policy(name="p", document=policy("Deny", "*"), description="d")),
        accounts.add_provider(plain, Provider(url=url, clients=("web",), created_s=1.0)),
    )
    for directory in new:
        raw = stored.encode(directory)
        assert msgspec.msgpack.decode(raw)["format"] == 2
        assert stored.decode(raw) == directory
    raw = (GOLDEN / "directory-2.msgpack").read_bytes()
    monkeypatch.setattr(
        accounts, "unique_account_owner_name", lambda name, *_: name
    )  # as it was then
    assert stored.decode(raw) == with_role("*")[0]


def test_identity_providers_of_other_accounts_require_https() -> None:
    plain = Provider(url="http://127.0.0.1:8080/latest", created_s=1.0)
    assert accounts.add_provider(Directory(), plain).providers == (plain,)
    with pytest.raises(InvalidName):
        accounts.modify_account(
            world(),
            accounts.get_account(world(), "red").id,
            lambda inside: accounts.add_provider(inside, plain),
        )


def test_corruption_inside_an_account_is_detected() -> None:
    directory = world()
    account = directory.accounts[0]
    inside = account.identities
    for broken in (
        msgspec.structs.replace(
            account, identities=msgspec.structs.replace(inside, users=inside.users * 2)
        ),
        msgspec.structs.replace(account, access_keys=(key("ANN"),)),
        msgspec.structs.replace(account, id=ACCOUNT_ID),
    ):
        with pytest.raises(CorruptDirectory):
            stored.decode(stored.encode(msgspec.structs.replace(directory, accounts=(broken,))))


def test_documents_of_roles_are_checked_when_they_are_written() -> None:
    with pytest.raises(MalformedPolicy):
        ops.add_role(Directory(), Role(name="r", trust=policy("Allow", "s3:*"), created_s=1.0))
    with pytest.raises(InvalidName):
        ops.add_role(Directory(), Role(name="r", trust=trust("*"), path="x", created_s=1.0))
