"""Imports of LDAP mappings and keys, from archives and from MinIO's folders, never grant more than MinIO did."""

import base64
import json
from collections import defaultdict

import pytest
from msgspec.structs import replace

from iam import directory as ops
from iam import ldap_users, policies
from iam.decide import authorize, find_credential
from iam.errors import AuthError, DirectoryError
from iam.evaluate import Decision, Request
from iam.ldap_imports import DENY_ALL, plan_import_with_ldap
from iam.ldap_mappings import MappingKind, derive_mapping_name, get_mapping_kind, iter_mappings
from iam.ldap_users import LdapUser
from iam.model import Directory
from iam.row_map import run_steps
from node.migration.minio_drives.identity_import import add_identities
from node.migration.minio_drives.stored_identities import parse_identities
from node.migration.minio_drives.stored_settings import list_variables
from node.services.identity import archive_import, minio_archive
from node.services.identity.sign_on import NO_PROVIDERS
from tests.fakes.minio_archives import allow_policy, iam_archive, iam_export, service_account

ANN, DEVS, TEMPS = "uid=ann,dc=x", "cn=devs,dc=x", "cn=temps,dc=x"
NOW_S = 2e9
UNSUPPORTED_DENY = {
    "Version": "2012-10-17",
    "Statement": [
        {
            "Effect": "Deny",
            "Action": ["s3:GetObject"],
            "Resource": ["arn:aws:s3:::*"],
            "Condition": {"StringEquals": {"new:key": "x"}},
        }
    ],
}


def attach(**by_dn):
    return {dn: {"policy": names} for dn, names in by_dn.items()}


def make_archive():
    archive = iam_export()
    archive["stsuser_mappings"] = attach(**{ANN: "reports", "UID=Ann, DC=x": "writeonly,reports"})
    archive["group_mappings"] |= attach(**{r"cn=S\c3\bcd\, Ost,dc=x": "readwrite"})
    return archive


def plan(archive, directory=None):
    raw = archive if isinstance(archive, bytes) else iam_archive(archive)
    export, _ = minio_archive.read_archive(raw)
    return run_steps(plan_import_with_ldap(directory or Directory(), export, "", "root", NOW_S))


def describe(directory):
    return {(get_mapping_kind(m), m.ldap_dn): m.policies for m in iter_mappings(directory)}


def test_an_archive_keeps_mappings_and_merges_spellings():
    found = plan(make_archive())
    assert found.lost == found.conflicts == ()
    assert describe(found.directory) == {
        ("user", ANN): ("reports", "minio-writeonly"),
        ("group", r"cn=Süd\, Ost,dc=x"): ("readwrite",),
    }
    again = plan(make_archive(), found.directory)
    assert again.steps == again.lost == again.conflicts == again.surplus == ()


def test_an_export_has_mappings_by_dn_and_no_users_who_only_logged_in():
    directory = plan(make_archive()).directory
    users = [LdapUser(dn=f"uid={name}", username=name, unique_id=name) for name in "ab"]
    for user in users:
        directory = ldap_users.confirm_user(directory, user, NOW_S, 0)
    directory = ops.set_user_enabled(directory, users[1].holder_name, False)
    found = plan(run_steps(minio_archive.write_archive(directory)))
    assert found.lost == found.conflicts == ()
    assert describe(found.directory) == describe(directory)
    assert users[0].holder_name not in found.directory.user_index
    assert not found.directory.user_index[users[1].holder_name].enabled


def test_a_built_in_group_whose_name_is_a_dn_gives_nothing_to_an_ldap_group():
    archive = make_archive()
    archive["groups"][DEVS] = {"members": ["carla"]}
    archive["group_mappings"] |= attach(**{DEVS: "readwrite"})
    found = plan(archive)
    assert ("group", DEVS) not in describe(found.directory)
    assert [DEVS in line for line in found.lost] == [True]
    both = plan(iam_export() | {"group_mappings": attach(**{DEVS: "readwrite"}), "groups": {}})
    with pytest.raises(DirectoryError, match="also an LDAP group"):
        run_steps(minio_archive.write_archive(ops.add_group(both.directory, DEVS, now_s=NOW_S)))


def test_an_ordinary_group_with_the_name_of_a_mapping_is_a_conflict():
    name = derive_mapping_name(MappingKind.USER, ANN)
    found = plan(make_archive(), ops.add_group(Directory(), name, now_s=NOW_S))
    assert [name in line for line in found.conflicts] == [True]


def test_a_mapping_that_minio_ignores_is_only_reported():
    archive = iam_export()
    archive["user_mappings"] |= attach(**{ANN: "readwrite"})
    found = plan(archive)
    assert describe(found.directory) == {} and [ANN in line for line in found.lost] == [True]


def test_an_archive_reports_the_keys_of_ldap_users():
    archive = make_archive()
    archive["svcaccts"]["annkey"] = service_account(ANN, "annkey", claims={"ldapUser": ANN})
    assert ["'annkey'" in line for line in plan(archive).lost] == [True]


@pytest.mark.parametrize("action", ["iam:CreateGroup", "iam:AttachGroupPolicy"])
async def test_each_step_for_a_mapping_is_authorized(action):
    refused = (action, derive_mapping_name(MappingKind.USER, ANN))

    class Caller:
        now_s, root_key, directory = NOW_S, "root", Directory()
        store_id = ""

        def is_allowed(self, action, **given):
            return (action, given.get("GroupName")) != refused

    with pytest.raises(AuthError, match=f"LDAP user .*{action}"):
        await archive_import.import_archive(
            Caller(), iam_archive(make_archive()), root="", partial=True, dry_run=True
        )


# ---- MinIO's folders -----------------------------------------------------------------------------
def stored_key(dn=ANN, groups=(DEVS,), username="Ann", **more):
    claims = json.dumps({"ldapUser": dn, "ldapUsername": username}).encode()
    token = f"header.{base64.urlsafe_b64encode(claims).decode()}.signature"
    known = {"secretKey": "key-secret", "parentUser": dn, "groups": groups, "sessionToken": token}
    return {"credentials": known | more}


def take_over(changes=(), directory=None, has_ldap=True, **options):
    files = {
        "policydb/groups": attach(**{DEVS: "readwrite"}),
        "service-accounts": {"one": stored_key()},
        **dict(changes),
    }
    stored = parse_identities(defaultdict(dict, files), "root", has_ldap=has_ldap)
    return add_identities(directory or Directory(), stored, NO_PROVIDERS, "root", NOW_S, **options)


def may_read(directory, key):
    found = find_credential(directory, key)
    request = Request("s3:GetObject", "arn:aws:s3:::reports/may")
    return found is not None and authorize(directory, found.principal, request) is Decision.ALLOW


def test_a_second_takeover_changes_nothing_and_finds_a_user_whom_the_server_has_confirmed():
    directory, lost = take_over()
    assert may_read(directory, "one") and lost == []
    assert take_over(directory=directory) == (directory, [])
    ann = LdapUser(dn=ANN, username="ann", unique_id="1")
    directory = ldap_users.confirm_user(directory, ann, NOW_S, 0)
    directory, _ = take_over({"service-accounts": {"two": stored_key()}}, directory)
    assert [len(user.access_keys) for user in directory.users] == [2]
    assert not may_read(directory, "two")


def test_a_lost_deny_denies_everything_until_an_administrator_decides():
    changes = {
        "policies": {"odd": UNSUPPORTED_DENY},
        "policydb/groups": attach(**{DEVS: "readwrite,deleted", TEMPS: "odd,readonly"}),
        "service-accounts": {"one": stored_key(), "two": stored_key("uid=bob", (DEVS, TEMPS))},
    }
    directory, lost = take_over(changes)
    assert may_read(directory, "one") and not may_read(directory, "two")
    assert [TEMPS in line for line in lost if DENY_ALL in line] == [True]
    assert take_over(changes, directory) == (directory, lost)
    directory = policies.detach(
        directory, DENY_ALL, group=derive_mapping_name(MappingKind.GROUP, TEMPS)
    )
    assert may_read(take_over(changes, directory)[0], "two")


@pytest.mark.parametrize(
    ("other", "works"),
    [
        (stored_key(groups=["CN=Devs, DC=x"], username="ANN"), True),
        (stored_key(groups=[], status="off"), True),
        (stored_key(groups=[], expiration="2020-01-01T00:00:00Z"), True),
        (stored_key(groups=[]), False),
        (stored_key(groups=[DEVS, TEMPS]), False),
        (stored_key(username="ann@example.com"), False),
    ],
)
def test_keys_that_disagree_about_their_user_wait_for_the_server(other, works):
    directory, lost = take_over({"service-accounts": {"other": other, "one": stored_key()}})
    assert (may_read(directory, "one"), lost) == (works, [])
    ann = LdapUser(dn=ANN, username="ann", unique_id="1", groups=(DEVS,))
    assert may_read(ldap_users.confirm_user(directory, ann, NOW_S, 0), "one")
    assert not may_read(
        ldap_users.confirm_user(directory, replace(ann, groups=()), NOW_S, 0), "one"
    )


@pytest.mark.parametrize(
    ("has_ldap", "mapped", "works"), [(True, DEVS, False), (True, "a", True), (False, DEVS, True)]
)
def test_built_in_users_are_disabled_if_minio_used_ldap(has_ldap, mapped, works):
    changes = {
        "users": {"carla": {"credentials": {"secretKey": "carla-secret"}}},
        "policies": {"read": allow_policy("s3:GetObject")},
        "policydb/users": attach(carla="read"),
        "policydb/groups": attach(**{mapped: "read"}),
    }
    directory, lost = take_over(changes, has_ldap=has_ldap)
    assert may_read(directory, "carla") is works
    assert any("built-in users" in line for line in lost) is not works


def test_an_older_feature_level_reports_what_it_leaves_out():
    directory, lost = take_over(stores_ldap=False)
    assert not directory.users and not directory.groups
    assert DEVS in lost[0] and "'one'" in lost[-1] and "feature level 8" in lost[-1]


def test_a_stored_provider_is_named_as_variables_without_its_secrets():
    stored = {"enable": "on", "client_id": "a b", "client_secret": "private", "scopes": ""}
    assert list_variables("identity_openid:work", stored) == [
        "MINIO_IDENTITY_OPENID_CLIENT_ID_work='a b'",
        "MINIO_IDENTITY_OPENID_CLIENT_SECRET_work=…",
    ]
