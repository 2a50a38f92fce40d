"""Restrictions survive `holdfast config export` and MinIO's archive, and applying a file needs each step's action."""

from __future__ import annotations

import json

import msgspec
import pytest
from msgspec.structs import replace

from iam.entities import DirectoryDocument
from iam.errors import DirectoryError
from iam.imports import plan_import
from iam.ldap_mappings import MappingKind, derive_mapping_name
from iam.model import AccessKey, Directory, Group, InlinePolicy, KeyStatus, Policy, User
from iam.row_map import run_steps
from node.services.identity import minio_archive
from node.services.identity.declarations import MAX_APPLY_BYTES, MAX_APPLY_STEPS, declare_entity
from node.services.identity.declared_changes import list_steps
from node.services.identity.portable_policies import drop_deleted_principals, find_restricted_id
from tests.fakes.console_server import Console
from tests.fakes.unthrottled_iam import unthrottled_iam  # noqa: F401
from tests.unit.api.console.users import allow, directory_of, user
from tests.unit.services.identity.identity_cluster import ROOT_USER

APPLY, READ = "/admin/v1/identities/apply", "/admin/v1/identities/declarations"
ID = "AIDA" + "B" * 17
DENIAL = {"Effect": "Deny", "Action": "s3:DeleteObject", "Resource": "*"}
DOCUMENT = {"Version": "2012-10-17", "Statement": [DENIAL]}
TEXT = json.dumps(DOCUMENT, separators=(",", ":"))
INLINE = InlinePolicy(name="inline", document=TEXT)
KEY = AccessKey(
    id="ann", secret="a-long-secret", status=KeyStatus.INACTIVE, created_s=1, policy=TEXT,
    expires_s=1e9, title="title", description="text",
)  # fmt: skip
POLICY = Policy(name="keep", document=TEXT, path="/p/", created_s=1)
GROUP = Group(
    name="staff", members=("ann",), policies=("keep",), created_s=1, path="/g/", inline=(INLINE,)
)
USER = User(
    name="ann", access_keys=(KEY,), policies=("keep",), enabled=False, created_s=1, path="/u/",
    inline=(INLINE,), tags=(("team", "a"),), boundary="keep",
)  # fmt: skip
# A field belongs here only if losing it cannot give anybody a right.
NOT_EXPORTED = {
    User: "made_as sign_ins",
    Group: "made_as ldap_dn",  # a mapping has no members, so it has its own round trip below
    AccessKey: "provider",  # such a key is left out
    Policy: "built_in description number newest changed_s others tags",
    DirectoryDocument: "version master_keys roles providers account owner accounts mfa_devices alias",
}
CONTENTS = {"policies": (POLICY,), "groups": (GROUP,), "users": (USER,)}


@pytest.mark.parametrize(
    "sample",
    [INLINE, KEY, POLICY, GROUP, USER, DirectoryDocument(**CONTENTS)],
    ids=lambda each: type(each).__name__,
)
def test_the_samples_set_every_field_that_must_be_exported(sample):
    """A new field needs a value in its sample, which the round trips below must then keep."""
    unset = {
        f.name
        for f in msgspec.structs.fields(sample)
        if not f.required
        and (f.default is msgspec.NODEFAULT or getattr(sample, f.name) == f.default)
    }
    assert unset == set(NOT_EXPORTED.get(type(sample), "").split())


@pytest.mark.parametrize("exists", [False, True])
def test_declarations_keep_every_field(exists):
    source, target = Directory(**CONTENTS), Directory()
    if exists:
        key = AccessKey(id=KEY.id, secret=KEY.secret, created_s=1)
        wide = User(
            name="ann",
            created_s=1,
            access_keys=(key,),
            policies=("admin",),
            tags=(("x", "y"),),
            inline=(replace(INLINE, name="other"),),
        )
        target = Directory(users=(wide,), groups=(Group(name="staff", created_s=1),))
    for kind, (entity,) in CONTENTS.items():
        wanted = declare_entity(source, kind, entity.name, with_secrets=True)
        for step in list_steps(entity.name, declare_entity(target, kind, entity.name), wanted, 1):
            target = step.apply(target)
        assert not list(list_steps(entity.name, declare_entity(target, kind, entity.name), wanted))
    assert {kind: getattr(target, kind) for kind in CONTENTS} == CONTENTS


def test_declarations_keep_an_ldap_mapping():
    dn = "cn=staff,dc=example,dc=com"
    name = derive_mapping_name(MappingKind.GROUP, dn)
    mapping = replace(GROUP, name=name, members=(), ldap_dn=dn)
    source, target = Directory(policies=(POLICY,), groups=(mapping,)), Directory(policies=(POLICY,))
    for step in list_steps(name, None, declare_entity(source, "groups", name), 1):
        target = step.apply(target)
    assert target.groups == (mapping,)


def through_archive(source, target=None):
    export, problems = minio_archive.read_archive(run_steps(minio_archive.write_archive(source)))
    assert not problems
    return plan_import(target or Directory(), export, root="", root_key="root", now_s=1)


@pytest.mark.parametrize("field", sorted({*User.__struct_fields__} - {"inline"}))
def test_minios_archive_keeps_a_field_of_a_user_or_is_refused(field):
    ann = replace(User(name="ann", created_s=1), **{field: getattr(USER, field)})
    source = Directory(users=(ann,), policies=(replace(POLICY, path="/"),))
    if field in ("path", "tags", "boundary"):
        with pytest.raises(DirectoryError, match="config export"):
            through_archive(source)
    else:
        assert through_archive(source).directory.users == (ann,)


def test_a_comma_in_a_policys_name_attaches_no_other_policy():
    ann = User(name="ann", created_s=1, inline=(replace(INLINE, name="x,readwrite"),))
    copy = through_archive(Directory(users=(ann,))).directory
    assert [copy.policy_index[name].document for name in copy.users[0].policies] == [TEXT]
    policy = Policy(name="readonly,readwrite", document=TEXT)
    with pytest.raises(DirectoryError, match="comma"):
        through_archive(
            Directory(users=(replace(ann, policies=(policy.name,)),), policies=(policy,))
        )


def test_a_user_who_is_disabled_in_the_archive_gains_nothing_where_they_are_enabled():
    ann = User(name="ann", created_s=1, access_keys=(replace(KEY, status=KeyStatus.ACTIVE),))
    source = Directory(
        users=(replace(ann, enabled=False, policies=("admin",), access_keys=(KEY,)),)
    )
    plan = through_archive(source, Directory(users=(ann,)))
    assert plan.steps == () and plan.lost and len(plan.surplus) == 2


@pytest.mark.parametrize(
    ("effect", "operator", "found"),
    [
        ("Deny", "StringEquals", ID),
        ("Allow", "StringNotLike", ID),
        ("Deny", "StringNotLike", ""),
        ("Allow", "StringEquals", ""),
    ],
)
def test_a_restriction_on_a_unique_id_is_found(effect, operator, found):
    statement = {"Effect": effect, "Condition": {operator: {"aws:userId": [ID]}}}
    assert find_restricted_id({"Statement": statement}) == found


def test_a_deleted_principal_is_dropped_only_where_that_changes_nothing():
    assert drop_deleted_principals({"Statement": [{"Principal": {"AWS": ID}}]}) == {}
    with pytest.raises(ValueError, match="NotPrincipal"):
        drop_deleted_principals({"Statement": [{"NotPrincipal": {"AWS": ["000000000000", ID]}}]})


async def test_each_step_needs_its_action_and_a_refusal_changes_nothing():
    console = Console()
    key = {"id": "ANNKEY", "secret": "a-long-secret"}
    ann = {"keys": [key], "tags": {"a": "b"}}
    root = await console.logged_in()
    start = {
        "policies": {"keep": {"document": DOCUMENT}},
        "groups": {"staff": {}},
        "users": {"ann": ann | {"boundary": "keep"}},
    }
    assert (await root.post(APPLY, json=start)).status_code == 200
    for action, change in {
        "AttachUserPolicy": {"policies": ["admin"]},
        "DetachUserPolicy": {"policies": []},
        "PutUserPolicy": {"inline_policies": {"p": DOCUMENT}},
        "DeleteUserPolicy": {"inline_policies": {}},
        "AddUserToGroup": {"groups": ["staff"]},
        "RemoveUserFromGroup": {"groups": []},
        "TagUser": {"tags": {"a": "c"}},
        "UntagUser": {"tags": {}},
        "PutUserPermissionsBoundary": {"boundary": "admin"},
        "DeleteUserPermissionsBoundary": {"boundary": ""},
        "UpdateUser": {"path": "/other/"},
        "CreateAccessKey": {"keys": [key | {"expires": "2999-01-01T00:00:00Z"}]},
        "UpdateAccessKey": {"keys": [key | {"enabled": False}]},
        "SetUserEnabled": {"enabled": False},
    }.items():
        caller = await user(console, action, allow("*"), DENIAL | {"Action": f"iam:{action}"})
        before, body = await directory_of(console), {"users": {f"new-{action}": {}, "ann": change}}
        assert (await caller.post(APPLY, json=body)).status_code == 403, action
        assert (await directory_of(console)).users == before.users
        assert len((await root.post(APPLY, json=body)).json()["done"]) == 2


async def test_a_step_is_authorized_on_the_path_and_boundary_of_a_user_from_the_same_request():
    bounded = {"StringEquals": {"iam:PermissionsBoundary": "arn:aws:iam::aws:policy/readonly"}}
    caller = await user(
        Console(),
        "delegate",
        allow("iam:List*"),
        allow("iam:*", Condition=bounded),
        DENIAL | {"Action": "iam:Attach*", "Resource": "arn:aws:iam::*:user/guests/*"},
    )
    for more, status in (({"boundary": ""}, 403), ({"path": "/guests/"}, 403), ({}, 200)):
        ann = {"policies": ["admin"], "boundary": "readonly"} | more
        assert (await caller.post(APPLY, json={"users": {"ann": ann}})).status_code == status


async def test_a_caller_reads_only_what_their_policies_allow():
    caller = await user(Console(), "ann", allow(["iam:ListUsers", "iam:ListAccessKeys"]))
    ann = (await caller.get(READ)).json()["entities"]["ann"]
    assert ann.keys() == {"path", "keys"} and ann["keys"][0].keys() == {"id"}
    assert (await caller.get(READ, params={"secrets": True})).status_code == 403
    assert (await caller.post(APPLY, json={"users": {"ann": {"tags": {}}}})).status_code == 403


async def test_invalid_declarations_change_nothing():
    console = Console()
    root = await console.logged_in()
    for users in (
        {"ann": {"a_future_restriction": True}},
        {"ann": {"boundary": "missing"}},
        {"ann": {"keys": [{"id": ROOT_USER, "secret": "a-long-secret"}]}},
        {"ann": {"keys": [{"id": "NOSECRET"}]}},
        {
            "ann": {
                "keys": [{"id": "KEY", "secret": "a-long-secret", "name": "x" * MAX_APPLY_BYTES}]
            }
        },
        {f"user{number}": {} for number in range(MAX_APPLY_STEPS + 1)},
    ):
        assert (await root.post(APPLY, json={"users": users})).is_client_error
    assert not (await directory_of(console)).users
