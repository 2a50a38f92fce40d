"""Administrators manage the policies and keys of LDAP users with the command, the console and `mc`."""

from __future__ import annotations

import json
import tomllib

import httpx
import pytest
from botocore.exceptions import ClientError

from iam.ldap_mappings import MappingKind, derive_mapping_name
from tests.cluster.dev_cluster import run_cli
from tests.interop.ldap.admin_harness import SECRET, get_outcome, log_in, run_mc, start_holdfast
from tests.servers import holdfast
from tests.servers.ldap_server import GROUPS, PASSWORD, PEOPLE, Slapd
from tests.servers.process import until

pytestmark = pytest.mark.timeout(200)

POLICY, KEY, GIVEN = "idp ldap policy", "idp ldap accesskey", f"--secret-key {SECRET} --access-key"


@pytest.fixture(scope="module")
def slapd(servers):
    return Slapd(servers)


@pytest.fixture(scope="module")
def node(servers, slapd):
    return start_holdfast(servers, slapd)


@pytest.fixture
def outage(slapd):
    """Stops the server when it is called. A request that asks the server then fails with 503."""
    stopped = []
    yield lambda: stopped.append(slapd.stop())
    if stopped:
        slapd.start()


def document(*statements):
    listed = [
        {"Effect": effect, "Action": action, "Resource": on} for effect, action, on in statements
    ]
    return json.dumps({"Version": "2012-10-17", "Statement": listed})


def add_user(node, name, *statements):
    node.iam.create_user(UserName=name)
    if statements:
        node.iam.put_user_policy(
            UserName=name, PolicyName="own", PolicyDocument=document(*statements)
        )
    key = node.iam.create_access_key(UserName=name)["AccessKey"]
    return key["AccessKeyId"], key["SecretAccessKey"]


def command_as(node, keys, *words):
    settings = {
        "HOLDFAST_ENDPOINT": node.url,
        "HOLDFAST_ROOT_USER": keys[0],
        "HOLDFAST_ROOT_PASSWORD": keys[1],
    }
    done = run_cli(settings, *words)
    return done.stdout + done.stderr


def list_mappings(node):
    groups = json.loads(node.command("group", "list", "--json"))["groups"]
    return {each["ldap_dn"]: each["policies"] for each in groups}


def find_holder(node, dn):
    users = json.loads(node.command("user", "list", "--json"))["users"]
    return next(each for each in users if each["ldap_dn"] == dn)


def read_page(node, path, name=holdfast.USER, password=holdfast.PASSWORD):
    with httpx.Client(
        base_url=node.console, trust_env=False, timeout=60, follow_redirects=True
    ) as client:
        client.post(
            "/api/login", json={"access_key": name, "secret_key": password}
        ).raise_for_status()
        return client.get(path).raise_for_status().text


def test_the_command_attaches_lists_and_detaches(node, slapd):
    dn = slapd.add_user("Ann/B, é")
    group = slapd.add_group("Devs", [dn])
    node.iam.create_policy(PolicyName="lists", PolicyDocument=document(("Allow", "s3:List*", "*")))
    assert dn in node.command("policy", "attach", "readonly", "--ldap-user", "ann/b, é")
    assert group in node.command("policy", "attach", "lists", "--ldap-group", group.upper())
    found = json.loads(node.command("policy", "list", "--ldap-user", dn, "--json"))["mappings"]
    assert [(each["dn"], each["policies"]) for each in found] == [
        (dn, ["readonly"]),
        (group, ["lists"]),
    ]
    assert "lists" in node.command("policy", "list", "--ldap-group", group)
    assert f"(LDAP group: {group})" in node.command("group", "list")
    assert f"the LDAP group {group}" in node.command("policy", "delete", "lists", code=1)
    page = f"/groups/{found[1]['group']}"
    assert group in read_page(node, "/groups") and "Members" not in read_page(node, page)

    node.command("policy", "detach", "readonly", "--ldap-user", "ann/b, é")
    assert "not attached" in node.command("policy", "detach", "readonly", "--ldap-user", dn, code=1)
    node.command("policy", "detach", "lists", "--group", found[1]["group"])  # as the console does
    assert not {dn, group} & list_mappings(node).keys()
    assert "<h1>Groups</h1>" in read_page(node, page)


def test_a_refused_attachment_stores_nothing(node, slapd):
    slapd.add_user("bea")
    before = list_mappings(node)
    for words, code in (
        (("readonly", "--ldap-user", "none"), "matches user_filter"),
        (("readonly", "--ldap-group", f"cn=none,{GROUPS}"), "matches group_filter"),
        (("readonly", "--ldap-group", GROUPS), "matches group_filter"),
        (("readonly", "--ldap-group", "devs"), "is not a DN"),
        (("none", "--ldap-user", "bea"), "NoSuchPolicy"),
        (("readonly", "bea", "--ldap-user", "bea"), "name either"),
    ):
        assert code in node.command("policy", "attach", *words, code=None)
    assert list_mappings(node) == before


def test_a_key_from_an_administrator_follows_the_directory(servers, slapd):
    node, dn = start_holdfast(servers, slapd), slapd.add_user("cy")
    node.command("policy", "attach", "readwrite", "--ldap-user", "cy")
    assert get_outcome(node, f"{KEY} create s cy {GIVEN} cy-1") == "success"
    (info,) = run_mc(node, f"{KEY} info s cy-1")
    assert (info["parentUser"], info["provider"]) == (dn, "ldap")
    assert [each["accessKey"] for each in run_mc(node, "admin user ls s")] == [dn]
    assert "expiration" not in info
    node.client("s3", ("cy-1", SECRET)).list_buckets()
    assert "of your LDAP user" in read_page(node, "/keys", "cy", PASSWORD)

    slapd.remove_user(dn)
    node.restart(HOLDFAST_LDAP_CHECK_INTERVAL="10s")
    until("the revocation", lambda: find_holder(node, dn)["ldap_revoked"])
    with pytest.raises(ClientError):
        node.client("s3", ("cy-1", SECRET)).list_buckets()
    assert "expiration" in run_mc(node, f"{KEY} info s cy-1")[0]
    assert f"(LDAP: cy, {dn}; removed or disabled" in node.command("user", "list")
    for path in ("/users", f"/users/{find_holder(node, dn)['name']}"):
        page = read_page(node, path)
        assert "LDAP: <bdi>cy" in page and dn in page and "Removed or disabled" in page
    node.stop()


def test_access_can_be_listed_and_removed_during_an_outage(node, slapd, outage):
    dn = slapd.add_user("dan")
    group = slapd.add_group("ops", [dn])
    for words in (("--ldap-user", dn), ("--ldap-group", group)):
        node.command("policy", "attach", "readonly", *words)
    assert get_outcome(node, f"admin user svcacct add s dan {GIVEN} dan-1") == "success"
    outage()
    assert "LDAP" in node.command("policy", "attach", "admin", "--ldap-user", dn, code=1)
    (entities,) = run_mc(node, f"{POLICY} entities s --user dan")
    assert entities["result"]["userMappings"][0]["memberOfMappings"][0]["group"] == group
    (keys,) = run_mc(node, f"{KEY} ls s dan")
    assert (keys["user"], keys["svcaccs"][0]["accessKey"]) == (dn, "dan-1")
    assert get_outcome(node, f"{KEY} rm s dan-1") == "success"
    assert get_outcome(node, f"{POLICY} detach s readonly --group {group}") == "success"
    node.command("policy", "detach", "readonly", "--ldap-user", "dan")
    assert not {dn, group} & list_mappings(node).keys()


def test_callers_without_permission_cause_no_lookup(node, outage):
    one = derive_mapping_name(MappingKind.USER, f"uid=one,{PEOPLE}")
    narrow = add_user(
        node,
        "narrow",
        ("Allow", "iam:*", [f"arn:aws:iam::*:group/{one}", "arn:aws:iam::*:user/eve"]),
    )
    made = json.loads(node.command("account", "create", "tenant", "--json"))
    outage()
    for keys in (narrow, (made["access_key"], made["secret_key"])):
        for words in (("attach", "readonly"), ("detach", "readonly"), ("list",)):
            assert "AccessDenied" in command_as(node, keys, "policy", *words, "--ldap-user", "eve")
        assert get_outcome(node, f"{KEY} create s eve", keys) == "AccessDenied"
    for command in (
        f"{POLICY} attach s readonly --group cn=devs,{GROUPS}",
        f"{POLICY} detach s readonly --user eve",
        f"{POLICY} entities s",
        f"{POLICY} entities s --user eve",
        f"{KEY} ls s eve",
        "admin user svcacct add s eve",
    ):
        assert get_outcome(node, command, narrow) == "AccessDenied", command


def test_a_denial_applies_to_the_entry_behind_a_login_name(node, slapd):
    dn = slapd.add_user("fay")
    slapd.add_user("gus")
    node.command("policy", "attach", "readonly", "--ldap-user", "fay")
    log_in(node, "fay")
    names = (
        f"group/{derive_mapping_name(MappingKind.USER, dn)}",
        f"user/{find_holder(node, dn)['name']}",
    )
    denied = [f"arn:aws:iam::*:{name}" for name in names]
    keys = add_user(node, "almost", ("Allow", "iam:*", "*"), ("Deny", "iam:*", denied))
    for words in (("attach", "readwrite"), ("detach", "readonly"), ("list",)):
        assert "AccessDenied" in command_as(node, keys, "policy", *words, "--ldap-user", "fay")
    assert "Attached" in command_as(
        node, keys, "policy", "attach", "readonly", "--ldap-user", "gus"
    )
    assert get_outcome(node, f"{KEY} create s fay", keys) == "AccessDenied"
    assert get_outcome(node, f"{KEY} create s gus", keys) == "success"
    for command in (f"{KEY} ls s", f"{POLICY} entities s"):
        shown = str(run_mc(node, command, keys))
        assert "uid=gus" in shown and dn not in shown


def test_keys_and_restricted_sessions_create_no_keys(node, slapd):
    for name in ("hal", "ida"):
        slapd.add_user(name)
        node.command("policy", "attach", "admin", "--ldap-user", name)
    assert get_outcome(node, f"{KEY} create s {GIVEN} hal-1", log_in(node, "hal")) == "success"
    restricted = log_in(node, "hal", Policy=document(("Allow", "iam:*", "*")))
    for keys in (("hal-1", SECRET), restricted):
        for target in ("", "ida"):
            assert get_outcome(node, f"{KEY} create s {target}", keys) == "AccessDenied"


def test_only_a_console_login_gives_others_a_key_that_outlives_it(node, slapd):
    slapd.add_user("joy")
    node.command("policy", "attach", "admin", "--ldap-user", "joy")
    add_user(node, "app")
    session = log_in(node, "joy")
    assert get_outcome(node, f"{KEY} create s {GIVEN} joy-1", session) == "success"
    for keys in (session, ("joy-1", SECRET)):
        assert get_outcome(node, "admin accesskey create s app", keys) == "AccessDenied"
    short = "admin accesskey create s app --expiry-duration 20m"
    assert get_outcome(node, short, session) == "success"
    with httpx.Client(base_url=node.console, trust_env=False, timeout=60) as client:
        login = client.post("/api/login", json={"access_key": "joy", "secret_key": PASSWORD})
        made = client.post(
            "/admin/v1/users/app/keys", headers={"x-csrf-token": login.json()["csrf"]}
        )
    assert made.raise_for_status().json()["expires_s"] is None


def test_mappings_survive_an_export_and_an_apply(servers, slapd):
    first, second = start_holdfast(servers, slapd), holdfast.Holdfast(servers, drives=1)
    dn = slapd.add_user("joe")
    group = slapd.add_group("interns", [dn])
    first.iam.create_policy(
        PolicyName="denies", PolicyDocument=document(("Deny", "s3:CreateBucket", "*"))
    )
    first.command("policy", "attach", "readwrite", "--ldap-user", "joe")
    first.command("policy", "attach", "denies", "--ldap-group", group)
    log_in(first, "joe")
    text, file = first.command("config", "export"), servers.dir / "ldap.toml"
    assert {each["ldap_dn"] for each in tomllib.loads(text)["groups"].values()} == {dn, group}
    for wrong, message in (
        (text.replace(f'ldap_dn = "{group}"', ""), "needs an ldap_dn"),
        (text.replace("cn=interns", "cn=others"), "must be named"),
    ):
        file.write_text(wrong)
        assert message in second.command("config", "apply", file, code=None)
    file.write_text(text)
    second.command("config", "apply", file)
    assert second.command("config", "export") == text
    second.command("policy", "detach", "readwrite", "--ldap-user", dn)  # without LDAP settings
    second.command("config", "apply", file)

    second.restart(HOLDFAST_LDAP=first.env["HOLDFAST_LDAP"])
    assert get_outcome(second, f"{KEY} create s {GIVEN} joe-1", log_in(second, "joe")) == "success"
    s3 = second.client("s3", ("joe-1", SECRET))
    s3.list_buckets()
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.create_bucket(Bucket="new")
    file.write_text(text.replace('"denies",', ""))
    second.command("config", "apply", file)
    assert list_mappings(second) == {dn: ["readwrite"]}
