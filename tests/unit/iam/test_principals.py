"""Tests how policies match principals: by name, by id and through NotPrincipal."""

from __future__ import annotations

import json

import msgspec
import pytest

from iam import accounts, ids, stored
from iam import directory as ops
from iam.decide import authorize, find_credential, may_assume_role
from iam.document import PolicyKind, parse
from iam.errors import MalformedPolicy
from iam.evaluate import CompiledPolicy, Decision, Request, compile_policy
from iam.model import (
    ACCOUNT_ID,
    ANONYMOUS,
    AccessKey,
    Directory,
    InlinePolicy,
    Principal,
    PrincipalKind,
    Role,
    canonical_id,
    owner_display_name,
)
from iam.public import is_public
from iam.session import Session
from node.services.identity.policy_audit import PolicyAuditor

GET = Request("s3:GetObject", "arn:aws:s3:::b/k")
ALLOW, DENY, NOTHING = Decision.ALLOW, Decision.EXPLICIT_DENY, Decision.IMPLICIT_DENY
HOME = f"arn:aws:iam::{ACCOUNT_ID}"


def text(effect: str, element: str, principal: object) -> str:
    statement = {
        "Effect": effect, element: principal, "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*"
    }  # fmt: skip
    return json.dumps({"Version": "2012-10-17", "Statement": statement})


def with_users(*names: str, now_s: float = 1.0) -> Directory:
    directory = Directory()
    for name in names:
        directory = ops.add_user(directory, name, now_s=now_s)
        key = AccessKey(id=f"HF{name}", secret="s" * 40, created_s=now_s)
        directory = ops.add_access_key(directory, name, key)
    return directory


def who(directory: Directory, name: str) -> Principal:
    found = find_credential(directory, f"HF{name}")
    assert found is not None
    return found.principal


def by_id(directory: Directory, document: str) -> CompiledPolicy:
    parsed = parse(document, PolicyKind.RESOURCE)
    return compile_policy(
        ids.bind_principal_ids(parsed, ids.resolve_principals(directory, parsed).ids)
    )


def session_of(role: Role, name: str) -> Principal:
    session = Session(
        access_key_id=f"HT{name}", secret="s" * 40, issued_s=1.0, expires_s=9e9,
        account=ACCOUNT_ID, role=role.name, role_created_s=role.created_s, name=name,
    )  # fmt: skip
    arn = f"arn:aws:sts::{ACCOUNT_ID}:assumed-role/{role.name}/{name}"
    return Principal(kind=PrincipalKind.ROLE, name=f"{role.name}/{name}", arn=arn, session=session)


# ---- NotPrincipal -----------------------------------------------------------------------------------
@pytest.mark.parametrize("root", [f"{HOME}:root", ACCOUNT_ID])
def test_not_principal_of_a_user_and_their_account_exempts_only_that_user(root: str) -> None:
    directory = with_users("ann", "bob")
    for named in (by_id, lambda _, found: compile_policy(parse(found, PolicyKind.RESOURCE))):
        denied = named(directory, text("Deny", "NotPrincipal", {"AWS": [f"{HOME}:user/ann", root]}))
        assert authorize(directory, who(directory, "ann"), GET, resource_policy=denied) is NOTHING
        assert authorize(directory, who(directory, "bob"), GET, resource_policy=denied) is DENY
        whole = named(directory, text("Deny", "NotPrincipal", {"AWS": root}))
        assert authorize(directory, who(directory, "bob"), GET, resource_policy=whole) is NOTHING


def test_not_principal_of_a_session_exempts_no_other_session_of_its_role() -> None:
    role = Role(name="audit", trust=text("Allow", "Principal", "*"), created_s=1.0)
    directory = with_role(role)
    session = f"arn:aws:sts::{ACCOUNT_ID}:assumed-role/audit/app"
    above = [f"{HOME}:role/audit", f"{HOME}:root"]
    one = by_id(directory, text("Deny", "NotPrincipal", {"AWS": [session, *above]}))
    every = by_id(directory, text("Deny", "NotPrincipal", {"AWS": above}))
    app, other = session_of(role, "app"), session_of(role, "other")
    assert authorize(directory, app, GET, resource_policy=one) is NOTHING
    assert authorize(directory, other, GET, resource_policy=one) is DENY
    assert authorize(directory, other, GET, resource_policy=every) is NOTHING


def with_role(role: Role) -> Directory:
    return ops.build_next_version(with_users("ann", "bob"), roles=(role,))


# ---- several statements -----------------------------------------------------------------------------
ANN, BOB = {"AWS": f"{HOME}:user/ann"}, {"AWS": f"{HOME}:user/bob"}


def decide_for_ann(directory, *statements):
    """Each statement is (effect, element, principal, key). Ann reads the key "k"."""
    listed = [
        json.loads(text(*each))["Statement"] | {"Resource": f"arn:aws:s3:::b/{key}"}
        for *each, key in statements
    ]
    policy = by_id(directory, json.dumps({"Statement": listed}))
    return authorize(directory, who(directory, "ann"), GET, resource_policy=policy)


@pytest.mark.parametrize("ann", [ANN, {"CanonicalUser": canonical_id("ann")}])
@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        (("Allow", "Principal", BOB), NOTHING),
        (("Allow", "Principal", {"Service": ANN["AWS"]}), NOTHING),
        (("Deny", "Principal", BOB), NOTHING),
        (("Deny", "NotPrincipal", BOB), DENY),
    ],
)
def test_statement_ignores_the_principals_of_other_statements(ann, statement, expected):
    about_ann = ("Allow", "Principal", ann, "another")
    assert decide_for_ann(with_users("ann", "bob"), about_ann, (*statement, "k")) is expected


@pytest.mark.parametrize("account", [f"{HOME}:root", ACCOUNT_ID])
def test_naming_the_own_account_grants_its_users_nothing(account):
    statement = ("Allow", "Principal", {"AWS": account}, "k")
    assert decide_for_ann(with_users("ann"), statement) is NOTHING


def test_only_a_grant_to_the_user_exceeds_the_boundary():
    directory = with_users("ann")
    ann = msgspec.structs.replace(directory.user_index["ann"], boundary="writeonly")
    directory = ops.build_next_version(directory, users=(ann,))
    everyone = ("Allow", "Principal", "*", "k")
    assert decide_for_ann(directory, everyone) is NOTHING
    assert decide_for_ann(directory, everyone, ("Deny", "NotPrincipal", ANN, "k")) is not ALLOW
    assert decide_for_ann(directory, everyone, ("Allow", "Principal", ANN, "k")) is ALLOW


def test_resource_account_of_assume_role_is_that_of_the_role():
    at_home = {"StringEquals": {"aws:ResourceAccount": ACCOUNT_ID}}
    statement = {"Effect": "Allow", "Action": "sts:*", "Resource": "*", "Condition": at_home}
    own = InlinePolicy(name="own", document=json.dumps({"Statement": statement}))
    directory = with_users("ann")
    ann = msgspec.structs.replace(directory.user_index["ann"], inline=(own,))
    directory = ops.build_next_version(directory, users=(ann,))
    role = Role(name="backup", trust=trusting("ann").replace("user/ann", "root"), created_s=1.0)
    assert may_assume_role(directory, who(directory, "ann"), ACCOUNT_ID, role, {})
    assert not may_assume_role(directory, who(directory, "ann"), "111111111111", role, {})


@pytest.mark.parametrize(
    ("condition", "expected", "changed"),
    [
        ({"StringEqualsIfExists": {"aws:PrincipalAccount": ACCOUNT_ID}}, NOTHING, True),
        ({"StringEquals": {"aws:PrincipalAccount": ACCOUNT_ID}}, NOTHING, False),
        ({"StringEquals": {"aws:PrincipalAccount": "anonymous"}}, ALLOW, True),
        ({"Null": {"aws:PrincipalAccount": "false"}}, ALLOW, True),
        ({"Null": {"aws:PrincipalArn": "false"}}, NOTHING, False),
        ({"StringNotEquals": {"aws:PrincipalType": "${aws:principalaccount}"}}, ALLOW, True),
        ({"StringEquals": {"aws:PrincipalType": "${aws:PrincipalAccount, 'x'}"}}, NOTHING, True),
    ],
)
def test_account_of_an_unsigned_request_is_anonymous(condition, expected, changed):
    statement = json.loads(text("Allow", "Principal", "*"))["Statement"] | {"Condition": condition}
    source = json.dumps({"Version": "2012-10-17", "Statement": statement})
    policy = parse(source, PolicyKind.RESOURCE)
    assert authorize(Directory(), ANONYMOUS, GET, resource_policy=policy) is expected
    assert is_public(policy) or expected is NOTHING
    found = PolicyAuditor(Directory()).audit_bucket("b", "root", policy.text, ())
    assert [each.fault for each in found] == ["anonymous"] * changed


@pytest.mark.parametrize(("version", "changed"), [("2012-10-17", True), ("2008-10-17", False)])
def test_audit_finds_the_account_as_a_variable_in_a_resource(version, changed):
    statement = json.loads(text("Allow", "Principal", "*"))["Statement"]
    statement["Resource"] = "arn:aws:s3:::b/${aws:PrincipalAccount}/*"
    source = json.dumps({"Version": version, "Statement": statement})
    found = PolicyAuditor(Directory()).audit_bucket("b", "root", source, ())
    assert [each.fault for each in found] == ["anonymous"] * changed


# ---- ids --------------------------------------------------------------------------------------------
def test_recreated_user_inherits_no_grants() -> None:
    before = with_users("ann")
    after = with_users("ann", now_s=2.0)
    for principal in ({"AWS": f"{HOME}:user/ann"}, {"CanonicalUser": canonical_id("ann")}):
        allowed = by_id(before, text("Allow", "Principal", principal))
        assert authorize(before, who(before, "ann"), GET, resource_policy=allowed) is ALLOW
        assert authorize(after, who(after, "ann"), GET, resource_policy=allowed) is NOTHING


def test_renamed_or_moved_user_keeps_grants() -> None:
    directory = with_users("ann", "bob")
    document = text("Allow", "Principal", {"AWS": f"{HOME}:user/ann"})
    allowed = by_id(directory, document)
    renamed = ops.rename_user(ops.set_user_path(directory, "ann", "/staff/"), "ann", "eve")
    assert authorize(renamed, who(renamed, "ann"), GET, resource_policy=allowed) is ALLOW
    assert authorize(renamed, who(renamed, "bob"), GET, resource_policy=allowed) is NOTHING
    found = ids.resolve_principals(directory, parse(document, PolicyKind.RESOURCE)).ids
    assert ids.refresh_principal_names(directory, document, found) == document
    shown = json.loads(ids.refresh_principal_names(renamed, document, found))
    assert shown["Statement"]["Principal"] == {"AWS": f"{HOME}:user/staff/eve"}
    gone = json.loads(ids.refresh_principal_names(ops.remove_user(renamed, "eve"), document, found))
    assert gone["Statement"]["Principal"]["AWS"].startswith("AIDA")


def test_principal_that_was_never_bound_does_not_read_back_as_its_successor():
    document = text("Allow", "Principal", ANN)
    bound = ids.resolve_principals(Directory(), parse(document, PolicyKind.RESOURCE)).ids
    assert ids.refresh_principal_names(Directory(), document, bound) == document
    assert "user/ann" not in ids.refresh_principal_names(with_users("ann"), document, bound)


def trusting(name: str) -> str:
    statement = {
        "Effect": "Allow", "Principal": {"AWS": f"{HOME}:user/{name}"}, "Action": "sts:AssumeRole"
    }  # fmt: skip
    return json.dumps({"Version": "2012-10-17", "Statement": statement})


def test_trust_policy_stored_by_name_is_resolved_when_read() -> None:
    role = Role(name="backup", trust=trusting("ann"), created_s=1.0)
    raw = stored.encode(with_role(role))  # as the previous version stored it
    read = ids.bind_trust_policies(stored.decode(raw))
    assert may_assume_role(read, who(read, "ann"), ACCOUNT_ID, read.role_index["backup"], {})
    assert ids.bind_trust_policies(read) is read
    again = ops.add_user(ops.remove_user(read, "ann"), "ann", now_s=2.0)
    again = ops.add_access_key(again, "ann", AccessKey(id="HFann", secret="s" * 40, created_s=2.0))
    again = ids.bind_trust_policies(stored.decode(stored.encode(again)))
    assert not may_assume_role(again, who(again, "ann"), ACCOUNT_ID, again.role_index["backup"], {})


def test_trust_policy_rejects_unknown_principals() -> None:
    directory = with_users("ann")

    def add(name: str) -> Directory:
        role = Role(name="backup", trust=trusting(name), created_s=1.0)
        return accounts.modify_account(
            directory, ACCOUNT_ID, lambda inside: ops.add_role(inside, role)
        )

    assert add("ann").role_index["backup"].principals
    with pytest.raises(MalformedPolicy, match="Invalid principal"):
        add("eve")


# ---- owners -----------------------------------------------------------------------------------------
def test_recreated_user_inherits_no_ownership() -> None:
    stored_before = with_users("ann", "bob")  # users from the previous version own by name
    moved = ops.set_user_path(stored_before, "ann", "/staff/")
    assert ids.assign_owner_names(stored_before, moved) == moved
    owners = {who(stored_before, "ann").owner}
    directory = stored_before
    for now_s in (2.0, 3.0):
        gone = ids.assign_owner_names(directory, ops.remove_user(directory, "ann"))
        made = ids.assign_owner_names(gone, ops.add_user(gone, "ann", now_s=now_s))
        key = AccessKey(id="HFann", secret="s" * 40, created_s=now_s)
        directory = ids.assign_owner_names(made, ops.add_access_key(made, "ann", key))
        owner = who(directory, "ann").owner
        assert owner not in owners and owner_display_name(owner) == "ann"
        assert directory.get_account_id(owner) == ACCOUNT_ID
        assert directory.names_by_canonical_id[canonical_id(owner)] == "ann"
        assert not directory.names_by_canonical_id.keys() & {canonical_id(each) for each in owners}
        owners.add(owner)
    assert who(directory, "bob").owner == "bob"


def test_an_owner_stays_the_same_through_renames_and_storage() -> None:
    old = with_users("bob")
    directory = ids.assign_owner_names(old, ops.add_user(old, "ann", now_s=2.0))
    owner = directory.user_index["ann"].stable_name
    for name, new in (("ann", "eve"), ("eve", "ann")):
        renamed = ids.assign_owner_names(directory, ops.rename_user(directory, name, new))
        directory = stored.decode(stored.encode(renamed))
        assert directory.user_index[new].stable_name == owner
        assert directory.names_by_canonical_id[canonical_id(owner)] == new
    # A renamed user's old name can be reused, and the user keeps what they own.
    renamed = ops.rename_user(directory, "ann", "eve")
    again = ids.assign_owner_names(renamed, ops.add_user(renamed, "ann", now_s=3.0))
    assert again.user_index["eve"].stable_name == owner != again.user_index["ann"].stable_name


# ---- temporary credentials --------------------------------------------------------------------------
def test_session_credentials_need_mfa_for_iam_actions() -> None:
    directory = with_users("ann")
    session = Session(
        access_key_id="HT1", secret="s" * 40, issued_s=1.0, expires_s=9e9, parent="HFann"
    )
    everything = by_id(directory, text("Allow", "Principal", "*"))
    for kind in (PrincipalKind.ROOT, PrincipalKind.USER):
        person = Principal(
            kind=kind, name="ann", arn=f"{HOME}:user/ann", owner="ann", session=session
        )
        asked = Request("iam:CreateAccessKey", f"{HOME}:user/ann")
        assert authorize(directory, person, asked) is DENY
        assert authorize(directory, person, GET, resource_policy=everything) is ALLOW
    proved = Principal(kind=PrincipalKind.ROOT, name="root", session=session, mfa_s=5.0)
    assert authorize(directory, proved, asked) is ALLOW


@pytest.mark.parametrize(
    "name", ["CreateBackup", "RestoreBackup", "exportidentities", "CopyIdentities"]
)
def test_only_the_root_password_reaches_the_secrets_of_all_accounts(name: str) -> None:
    directory, root = with_users(), Principal(kind=PrincipalKind.ROOT, name="root")
    session = Session(
        access_key_id="HT1", secret="s" * 40, issued_s=1.0, expires_s=9e9, parent="root"
    )
    asked = Request(f"admin:{name}", "*")
    assert authorize(directory, root, asked) is ALLOW
    for other in (
        Principal(kind=PrincipalKind.ROOT, name="root", session=session, mfa_s=5.0),
        Principal(kind=PrincipalKind.OWNER, name="owner"),
    ):
        assert authorize(directory, other, Request("admin:GetCluster", "*")) is ALLOW
        assert authorize(directory, other, asked) is not ALLOW
