"""`mc idp ldap` prints the same for a real MinIO and for Holdfast, which share one OpenLDAP server."""

from __future__ import annotations

import json
import os
import pty
import select
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.interop.ldap.admin_harness import SECRET, log_in, run_mc, start_holdfast
from tests.interop.mc_client import normalize
from tests.interop.minio_identities import policy, statement
from tests.servers import minio
from tests.servers.ldap_server import GROUPS, PASSWORD, PEOPLE, Slapd
from tests.servers.process import START_S, find_program

pytestmark = [pytest.mark.full, pytest.mark.timeout(400)]

BOB, DEVS = f"uid=bob,{PEOPLE}", f"cn=devs,{GROUPS}"
POLICY, KEY, GIVEN = "idp ldap policy", "idp ldap accesskey", f"--secret-key {SECRET} --access-key"
# Each line begins with the caller: root, an LDAP user's session, or an access key.
COMMANDS = f"""
root admin policy create s reader reader.json
root admin policy create s associates associates.json
root admin policy create s attaches attaches.json
root {POLICY} entities s
root {POLICY} attach s consoleAdmin --user ann
root {POLICY} attach s consoleAdmin --user UID=Ann,{PEOPLE}
root {POLICY} attach s readonly reader --group {DEVS}
root {POLICY} attach s writeonly --user {BOB}
root {POLICY} attach s readonly --group devs
root {POLICY} attach s readonly --group cn=none,{GROUPS}
root {POLICY} attach s readonly --user none
root {POLICY} attach s none --user cy
root {POLICY} detach s readwrite --user bob
root {POLICY} detach s readwrite --user uid=none,{PEOPLE}
root {POLICY} detach s readwrite --user none
root {POLICY} entities s --user bob --user cy --user none
root {POLICY} entities s --user {BOB.upper()} --group {DEVS.upper()} --group junk
root {POLICY} entities s --policy reader --policy readwrite --policy none
root admin policy entities s
root admin policy rm s reader
root {KEY} create s
root {KEY} create s bob {GIVEN} bob-1 --name first --description text
root {KEY} create s {BOB} {GIVEN} bob-dn
root {KEY} create s cy
root {KEY} create s none
root admin user svcacct add s bob {GIVEN} bob-2
root admin user svcacct info s bob-1
root admin user ls s
root admin user info s {BOB}
root admin user info s bob
root admin group ls s
root admin group info s {DEVS}
root {KEY} rm s bob-dn
root {KEY} edit s bob-2 --name second
root {KEY} disable s bob-2
root {KEY} enable s bob-2
root admin user svcacct ls s {BOB}
root {KEY} ls s bob cy --svcacc-only
root {KEY} rm s bob-2
ann {KEY} create s {GIVEN} ann-1
ann {KEY} create s bob {GIVEN} bob-3
ann {POLICY} detach s writeonly --user bob
bob {KEY} create s {GIVEN} bob-4
bob {KEY} create s bob {GIVEN} bob-5
bob {KEY} create s {BOB} {GIVEN} bob-6
bob {KEY} create s ann
bob {KEY} ls s --svcacc-only
bob {KEY} ls s ann
bob {KEY} rm s bob-4
bob {KEY} rm s ann-1
bob {POLICY} entities s
bob {POLICY} attach s readwrite --user bob
ann {KEY} ls s --users-only
ann {KEY} ls s --svcacc-only
bob-1 {KEY} ls s --users-only
bob-1 {KEY} create s {GIVEN} bob-7
root {POLICY} attach s attaches --user cy
cy {POLICY} attach s readonly --user ann
root {POLICY} attach s associates --user cy
cy {POLICY} attach s writeonly --user ann
ann {POLICY} entities s
""".strip().splitlines()
# With Holdfast's error code, or None if it succeeds.
KNOWN_DIFFERENCES = {
    f"root {POLICY} attach s readonly --group devs": "XMinioAdminInvalidArgument",
    f"root {KEY} create s {BOB} {GIVEN} bob-dn": None,
    f"root {KEY} rm s bob-dn": None,
    f"root {KEY} create s none": "XMinioAdminNoSuchUser",
    f"bob {KEY} rm s ann-1": "AccessDenied",
    f"bob-1 {KEY} ls s --users-only": "AccessDenied",
    f"bob-1 {KEY} create s {GIVEN} bob-7": "AccessDenied",
}


@pytest.fixture(scope="module")
def both(servers):
    slapd = Slapd(servers)
    for name in ("ann", "bob", "cy"):
        slapd.add_user(name)
    slapd.add_group("devs", [BOB])
    documents = {
        "reader": statement("Allow", "GetObject"),
        "associates": {"Effect": "Allow", "Action": ["admin:UpdatePolicyAssociation"]},
        "attaches": {"Effect": "Allow", "Action": ["admin:AttachUserOrGroupPolicy"]},
    }
    for name, each in documents.items():
        (servers.dir / f"{name}.json").write_text(json.dumps(policy(each)))
    return minio.Minio(servers, **slapd.minio_variables()), start_holdfast(servers, slapd)


def select_comparable(value):
    """Leaves out times, and the details of a key that MinIO's lists do not have."""
    if isinstance(value, list):
        return [select_comparable(each) for each in value]
    if not isinstance(value, dict):
        return value
    if value.get("svcaccs"):
        return value | {"svcaccs": [key["accessKey"] for key in value["svcaccs"]]}
    if (
        value.keys() >= {"accessKey", "status"}
        and "userStatus" not in value
        and "secretKey" not in value
    ):
        value = {name: value.get(name) for name in ("accessKey", "policyName")}
    return {name: select_comparable(each) for name, each in value.items() if name != "timestamp"}


def run_commands(server):
    callers, results = {"root": (), "bob-1": ("bob-1", SECRET)}, {}
    for line in COMMANDS:
        caller, _, command = line.partition(" ")
        if caller not in callers:
            callers[caller] = log_in(server, caller)
        results[line] = run_mc(server, command, callers[caller])
    return results


@pytest.fixture(scope="module")
def results(both):
    with ThreadPoolExecutor(2) as pool:
        return list(pool.map(run_commands, both))


def test_only_the_known_commands_differ(results):
    there, here = (
        {line: normalize(select_comparable(run[line])) for line in COMMANDS} for run in results
    )
    differing = [line for line in COMMANDS if there[line] != here[line]]
    new = [
        f"{line}\n  MinIO:    {there[line]}\n  Holdfast: {here[line]}"
        for line in differing
        if line not in KNOWN_DIFFERENCES
    ]
    assert not new, "\n".join(new)
    codes = {line: here[line][0].get("error", {}).get("code") for line in differing}
    assert codes == KNOWN_DIFFERENCES


def test_a_key_has_the_dn_as_its_parent(results):
    for run in results:
        (key,) = run["root admin user svcacct info s bob-1"]
        assert (key["parentUser"], key["name"], key["impliedPolicy"]) == (BOB, "first", True)
        actions = {name for each in key["policy"]["Statement"] for name in each["Action"]}
        assert actions == {"s3:GetObject", "s3:GetBucketLocation", "s3:PutObject"}


def test_create_with_login_makes_a_key(servers, both, results):
    for server in both:
        ours, theirs = pty.openpty()  # the command refuses to read a password from a pipe
        servers.callback(os.close, ours)
        servers.callback(os.close, theirs)
        words = f"{KEY} create-with-login {server.url} {GIVEN} bob-login".split()
        env = servers.env | {"MC_UPDATE": "off", "TERM": "dumb"}
        process = subprocess.Popen(
            [find_program("mc"), *words], stdin=theirs, stdout=theirs, stderr=theirs, env=env
        )
        servers.callback(process.kill)
        for prompt, text in ((b"Username", "bob"), (b"Password", PASSWORD)):
            seen = b""
            while prompt not in seen:
                assert select.select([ours], [], [], START_S)[0], seen
                seen += os.read(ours, 4096)
            os.write(ours, f"{text}\n".encode())
        assert process.wait(START_S) == 0
        assert run_mc(server, "admin user svcacct info s bob-login")[0]["parentUser"] == BOB
