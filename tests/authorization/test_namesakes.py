"""Rights end with their subject: the namesake of a deleted account, user, group or policy inherits none."""

import json
from functools import partial

import pytest
from botocore.credentials import Credentials

from tests.authorization.model import DEFAULT_ACCOUNT
from tests.authorization.namesakes import History, InheritedRight, format_policy
from tests.authorization.server import ROOT, run_server

ROUNDS = 7
TRUST = format_policy("sts:AssumeRole", Principal={"AWS": DEFAULT_ACCOUNT})
EVERYTHING = format_policy("s3:*", "*")
ARN = f"arn:aws:iam::{DEFAULT_ACCOUNT}"


@pytest.fixture(scope="module")
def server():
    with run_server() as server:
        yield server


def iam(server, action, credentials=ROOT, **parameters):
    return server.query(credentials, "iam", action, **parameters).checked()


def create_account(server, name):
    made = server.admin("/accounts", {"name": name})
    return made, Credentials(made["access_key"], made["secret_key"])


def can_list(server, credentials):
    return server.s3(credentials, "GET", "/").status == 200


@pytest.mark.ci_cases("0", "1", "2")
@pytest.mark.parametrize("seed", range(12))
def test_a_namesake_inherits_nothing(server, seed):
    History(server, seed).run(ROUNDS)


@pytest.mark.parametrize(
    ("seed", "fault", "by_name"),
    [
        (100, "iam.accounts.unique_account_owner_name", lambda name, *_: name),
        (101, "iam.ids.unique_owner_name", lambda user: user.name),
    ],
)
def test_ownership_by_name_is_detected(server, monkeypatch, seed, fault, by_name):
    monkeypatch.setattr(fault, by_name)
    with pytest.raises(InheritedRight):
        History(server, seed).run(4 * ROUNDS)


def test_a_new_account_starts_empty_and_root_can_share_what_the_old_one_left(server):
    old, owner = create_account(server, "acme")
    server.s3(owner, "PUT", "/left").checked()
    server.s3(owner, "PUT", "/left/key", b"data").checked()
    iam(server, "CreateAccountAlias", owner, AccountAlias="acme-inc")
    iam(server, "CreateVirtualMFADevice", owner, VirtualMFADeviceName="phone")
    iam(server, "CreateOpenIDConnectProvider", owner, Url="https://login.example.org")
    server.admin_as(ROOT, "DELETE", "/accounts/acme").checked()

    new, owner = create_account(server, "acme")
    assert new["display_name"] == "acme"
    assert new["id"] != old["id"] and new["account_id"] != old["account_id"]
    for action in ("ListVirtualMFADevices", "ListOpenIDConnectProviders"):
        assert iam(server, action, owner).field("member") is None
    assert iam(server, "ListAccountAliases", owner).field("member") == "acme"
    assert iam(server, "ListAccessKeys", owner).field("UserName") == "acme"
    assert server.s3(owner, "GET", "/").checked().field("Bucket") is None
    assert server.s3(owner, "GET", "/left/key").status == 403

    policy = format_policy("s3:*", "left/*", Principal={"AWS": new["account_id"]})
    server.s3(ROOT, "PUT", "/left?policy", policy.encode()).checked()
    assert server.s3(owner, "GET", "/left/key").checked().body == b"data"
    server.s3(owner, "PUT", "/own").checked()
    acl = server.s3(owner, "GET", "/own?acl").checked().body
    assert acl.count(b"<DisplayName>acme</DisplayName>") == 2


def test_accounts_are_listed_and_paged_by_display_name(server):
    names = ["zed", "zed+", "zed-2", "zeda"]
    for name in reversed(names):
        create_account(server, name)
    for position, after in enumerate(["ze", "zed", "zed%2B", "zed-2"]):
        listed = server.admin_as(ROOT, "GET", f"/accounts?after={after}").json()["accounts"]
        assert [each["display_name"] for each in listed] == names[position:]
    assert server.admin_as(ROOT, "POST", "/accounts", {"name": "zed"}).status == 409
    assert server.query(ROOT, "iam", "CreateUser", UserName="ZED").status == 409


@pytest.mark.parametrize("api", ["iam", "admin", "mc", "file"])
def test_a_session_policy_does_not_pass_to_its_namesake(server, api):
    name, role = f"limit-{api}", {"RoleName": f"role-{api}"}

    def create_policy():
        document = json.loads(EVERYTHING)
        if api == "iam":
            iam(server, "CreatePolicy", PolicyName=name, PolicyDocument=EVERYTHING)
        elif api == "admin":
            server.admin("/policies", {"name": name, "document": document})
        elif api == "mc":
            path = f"add-canned-policy?name={name}"
            server.minio_admin(ROOT, "PUT", path, EVERYTHING.encode()).checked()
        else:
            server.admin("/identities/apply", {"policies": {name: {"document": document}}})

    def assume():
        given = {"RoleArn": arn, "PolicyArns.member.1.arn": f"{ARN}:policy/{name}"}
        return server.query(ROOT, "sts", "AssumeRole", RoleSessionName="job", **given).credentials()

    arn = iam(server, "CreateRole", **role, AssumeRolePolicyDocument=TRUST).field("Arn")
    iam(server, "PutRolePolicy", **role, PolicyName="all", PolicyDocument=EVERYTHING)
    create_policy()
    old = assume()
    assert can_list(server, old)
    iam(server, "DeletePolicy", PolicyArn=f"{ARN}:policy/{name}")
    create_policy()
    assert can_list(server, assume()) and not can_list(server, old)


def test_a_group_passes_on_neither_members_nor_policies(server):
    key = server.admin("/users", {"name": "member", "key": {}})["key"]
    member, group = Credentials(key["access_key"], key["secret_key"]), {"GroupName": "staff"}
    iam(server, "CreateGroup", **group)
    iam(server, "AddUserToGroup", **group, UserName="member")
    iam(server, "UpdateGroup", **group, NewGroupName="former")

    iam(server, "CreateGroup", **group)
    iam(server, "AttachGroupPolicy", **group, PolicyArn="arn:aws:iam::aws:policy/readonly")
    assert not can_list(server, member)
    removal = {"group": "staff", "members": [], "isRemove": True}
    server.minio_admin(ROOT, "PUT", "update-group-members", json.dumps(removal).encode()).checked()

    iam(server, "CreateGroup", **group)
    iam(server, "AddUserToGroup", **group, UserName="member")
    assert not can_list(server, member)


def test_archives_name_the_accounts_of_the_store_that_imports_them(server):
    def deny(account, **more):
        condition = {"StringEquals": {"aws:PrincipalAccount": account["account_id"]}}
        return format_policy(
            "s3:GetObject", "guarded/*", Effect="Deny", Condition=condition, **more
        )

    with run_server() as source:
        old, _ = create_account(source, "north")
        iam(source, "CreatePolicy", PolicyName="guard", PolicyDocument=deny(old))
        source.s3(ROOT, "PUT", "/guarded").checked()
        source.s3(ROOT, "PUT", "/guarded?policy", deny(old, Principal="*").encode()).checked()
        identities = source.minio_admin(ROOT, "GET", "export-iam").checked().body
        buckets = server.folder / "buckets.zip"
        buckets.write_bytes(
            source.minio_admin(ROOT, "GET", "export-bucket-metadata").checked().body
        )
    assert server.minio_admin(ROOT, "PUT", "import-iam-v2", identities).status == 400

    new, _ = create_account(server, "north")
    server.minio_admin(ROOT, "PUT", "import-iam-v2", identities).checked()
    server.command("bucket", "import", buckets)
    stored = iam(server, "GetPolicyVersion", PolicyArn=f"{ARN}:policy/guard", VersionId="v1")
    for response in (stored, server.s3(ROOT, "GET", "/guarded?policy")):
        assert new["account_id"].encode() in response.body


def test_an_export_gives_a_namesake_nothing_in_the_store_that_made_it():
    with run_server() as server:
        old, _ = create_account(server, "south")
        condition = {"StringEquals": {"aws:PrincipalAccount": old["account_id"]}}
        text = partial(format_policy, "s3:GetObject", "lent/*", Condition=condition)
        iam(server, "CreatePolicy", PolicyName="lend", PolicyDocument=text())
        server.s3(ROOT, "PUT", "/lent").checked()
        server.s3(ROOT, "PUT", "/lent?policy", text(Principal="*").encode()).checked()
        exports = {
            ("config", "apply"): server.command("config", "export").encode(),
            ("iam", "import"): server.minio_admin(ROOT, "GET", "export-iam").body,
            ("bucket", "import"): server.minio_admin(ROOT, "GET", "export-bucket-metadata").body,
        }
        server.admin_as(ROOT, "DELETE", "/accounts/south").checked()
        new, _ = create_account(server, "south")
        for words, export in exports.items():
            if words[0] != "iam":
                server.s3(ROOT, "DELETE", "/lent?policy").checked()
            if words[0] != "bucket":
                iam(server, "DeletePolicy", PolicyArn=f"{ARN}:policy/lend")
            (server.folder / "export").write_bytes(export)
            server.command(*words, server.folder / "export")
            stored = server.command("config", "export")
            assert stored.count(old["account_id"]) == 2 and new["account_id"] not in stored, words
