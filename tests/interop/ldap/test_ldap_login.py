"""Real nodes and slapd: logins through STS and the console, removal, and outages."""

import json
import re
import subprocess
import sys

import httpx
import pytest
from botocore.exceptions import ClientError

from tests.cluster.dev_cluster import DevCluster
from tests.interop.ldap.login_harness import assume, create_key, log_in, works
from tests.servers import minio
from tests.servers.holdfast import PASSWORD as ROOT_PASSWORD
from tests.servers.holdfast import USER as ROOT_USER
from tests.servers.holdfast import Holdfast
from tests.servers.ldap_samba import Samba
from tests.servers.ldap_server import LOOKUP_PASSWORD, PASSWORD, Slapd
from tests.servers.process import ROOT, aws_client, until


@pytest.fixture(scope="module")
def slapd(servers):
    return Slapd(servers)


@pytest.fixture(scope="module")
def staff(slapd):
    return slapd.add_group("Staff, Zürich")


@pytest.fixture(scope="module")
def node(servers, slapd, staff):
    node = Holdfast(
        servers,
        "ldap-login",
        HOLDFAST_LDAP=json.dumps(slapd.config()),
        HOLDFAST_LDAP_CHECK_INTERVAL="1s",
        HOLDFAST_AUDIT=str(servers.dir / "audit.log"),
        HOLDFAST_TRUSTED_CAS=slapd.ca,
    )
    node.s3.create_bucket(Bucket="data")
    node.command("policy", "attach", "readwrite", "--ldap-group", staff)
    return node


@pytest.fixture
def hire(slapd, staff):
    def add(name):
        slapd.add_member(staff, dn := slapd.add_user(name))
        return dn

    return add


def console_login(client, name, password):
    return client.post("/api/login", json={"access_key": name, "secret_key": password})


def test_a_disabled_user_loses_sessions_for_good_and_keys_until_enabled(node, slapd, hire):
    dn = hire("zoë, jr")
    session = log_in(node.url, "Zoë, Jr")
    key = create_key(node.url, session)
    assert works(node.url, session) and works(node.url, key)
    with pytest.raises(ClientError, match="AccessDenied"):
        aws_client("iam", node.url, key).create_access_key()
    for words in (("user", "disable"), ("user", "show"), ("key", "create")):
        assert "their IAM user: ldap-" in node.command(*words, "zoë, jr", code=1)
    slapd.disable_user(dn)
    until("the key to stop", lambda: not works(node.url, key))
    assert not works(node.url, session)
    assert assume(node.url, "zoë, jr", PASSWORD).status_code == 403
    slapd.enable_user(dn)
    until("the key to work again", lambda: works(node.url, key))
    assert not works(node.url, session)


def test_the_remedy_for_a_stolen_password_ends_all_access(node, hire):
    hire("vic")
    session = log_in(node.url, "vic")
    key = create_key(node.url, session)
    sts = aws_client("sts", node.url, key)
    user, given = sts.get_caller_identity()["Arn"].split("/")[-1], sts.get_session_token()
    of_key = [given["Credentials"][k] for k in ("AccessKeyId", "SecretAccessKey", "SessionToken")]
    for verb in ("disable", "enable"):
        node.command("user", verb, user)
    assert [works(node.url, each) for each in (session, key, of_key)] == [False, True, True]
    assert key[0] in node.command("key", "list")
    node.command("key", "delete", key[0])
    assert not works(node.url, key) and not works(node.url, of_key)


def test_wrong_credentials_get_one_error_and_no_password_is_logged(node, servers, hire):
    hire("wendy")
    log_in(node.url, "wendy")
    attempts = [("wendy", "Wrong-secret"), ("stranger", PASSWORD), ("*", PASSWORD), (PASSWORD, "x")]
    for name, password in attempts:
        response = assume(node.url, name, password)
        assert response.status_code == 403 and "password is incorrect" in response.text
    assert assume(node.url, "wendy", "").status_code == 400
    audit = servers.dir / "audit.log"
    until("the audit record", lambda: "uid=wendy" in audit.read_text())
    for text in (node.log(), audit.read_text(), node.command("config")):
        for secret in (PASSWORD, "Wrong-secret", LOOKUP_PASSWORD):
            assert secret.lower() not in text.lower()


def test_the_manuals_settings_are_those_of_the_test_server(slapd):
    manual = (ROOT / "docs/deploy/ldap.md").read_text()
    example, for_samba = map(json.loads, re.findall(r"```json(.*?)```", manual, re.DOTALL))
    assert example == slapd.config(servers=example["servers"], lookup_password="…")
    assert for_samba == {"user_filter": Samba.user_filter, "group_filter": Samba.group_filter}


def test_minios_python_sdk_logs_in(node, servers, hire):
    hire("sam")
    code = f"""
from minio import Minio
from minio.credentials import LdapIdentityProvider
provider = LdapIdentityProvider({node.url!r}, "sam", {PASSWORD!r})
client = Minio(endpoint="127.0.0.1:{node.port}", secure=False, credentials=provider)
print(client.list_buckets()[0].name)
"""
    python = ROOT / "var/tools/clients/bin/python"
    assert servers.run([python, "-c", code]).stdout == "data\n"


def test_the_console_takes_passwords_and_access_keys(node, slapd, hire):
    dn = hire("carl")
    hire(ROOT_USER)
    minio.mc(node.servers, "admin", "user", "add", "it", "carl", "another-secret", it=node.target)
    with httpx.Client(base_url=node.console, trust_env=False, timeout=60) as client:
        assert "User name or access key" in client.get("/login").text
        assert console_login(client, ROOT_USER, PASSWORD).status_code == 401
        assert console_login(client, ROOT_USER, ROOT_PASSWORD).json()["root"]
        assert console_login(client, "carl", "another-secret").json()["name"] == "carl"
        for wrong in ("wrong", ""):
            assert console_login(client, "carl", wrong).status_code == 401
        assert console_login(client, "carl", PASSWORD).json()["name"].startswith("ldap-")
        assert "carl" in client.get("/keys").raise_for_status().text
        assert "data" in client.get("/api/buckets").raise_for_status().text
        assert "is not affected. Their IAM user: ldap-" in node.command("user", "disable", "carl")
        slapd.remove_user(dn)
        until("the session to end", lambda: client.get("/api/buckets").status_code == 401)


def test_an_outage_refuses_logins_and_keeps_keys_across_a_restart(node, slapd, hire):
    hire("otto")
    session = log_in(node.url, "otto")
    key = create_key(node.url, session)
    slapd.stop()
    try:
        node.restart()
        response = assume(node.url, "otto", PASSWORD)
        assert response.status_code == 503 and "LDAP server is unavailable" in response.text
        assert works(node.url, key) and works(node.url, session)
    finally:
        slapd.start()
    assert works(node.url, log_in(node.url, "otto"))


def test_the_client_is_not_loaded_without_the_setting():
    modules = "node.app.storage_node, node.api.console.app, node.api.minio.api"
    code = f"import sys, {modules}; print('sansldap' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True, timeout=60) == "False\n"


@pytest.mark.full
@pytest.mark.timeout(480)
def test_a_frozen_server_is_reported_and_blocks_no_other_login(node, slapd, hire):
    hire("fred")
    key = create_key(node.url, log_in(node.url, "fred"))
    slapd.freeze()
    try:
        assert assume(node.url, "fred", PASSWORD).status_code == 503
        with httpx.Client(base_url=node.console, trust_env=False, timeout=60) as client:
            assert console_login(client, "fred", PASSWORD).status_code == 503
            assert console_login(client, *key).status_code == 200
        until("the problem", lambda: "ldap-check" in node.command("status", code=None), 180, 5)
        assert works(node.url, key)
    finally:
        slapd.thaw()
    until("the recovery", lambda: "ldap-check" not in node.command("status", code=None), 180, 5)


@pytest.mark.full
@pytest.mark.timeout(480)
def test_a_node_that_loses_the_setting_reports_the_refused_keys(node, slapd, hire):
    hire("lena")
    key = create_key(node.url, log_in(node.url, "lena"))
    node.restart(HOLDFAST_LDAP="")
    try:
        assert not works(node.url, key)
        until("the problem", lambda: "no usable LDAP" in node.command("status", code=None), 180, 5)
    finally:
        node.restart(HOLDFAST_LDAP=json.dumps(slapd.config()))
    assert works(node.url, key) and "ldap-check" not in node.command("status", code=None)


@pytest.mark.full
@pytest.mark.timeout(480)
def test_another_node_checks_when_the_first_lacks_the_setting_or_dies(slapd, staff, hire):
    settings = {
        "HOLDFAST_LDAP": json.dumps(slapd.plain_config()),
        "HOLDFAST_LDAP_CHECK_INTERVAL": "1s",
    }
    with DevCluster(nodes=4, drives=1, **settings) as cluster:
        cluster.client().create_bucket(Bucket="data")
        cluster.command("policy", "attach", "readwrite", "--ldap-group", staff)
        urls = [cluster.s3_url(number) for number in (2, 3, 4)]

        def check_removal(name):
            dn = hire(name)
            session = log_in(urls[0], name)
            both = session, create_key(urls[1], session)
            assert all(works(url, keys) for url in urls for keys in both)
            slapd.remove_user(dn)
            until("every node to refuse", lambda: not any(works(u, k) for u in urls for k in both))

        cluster.kill(1)
        check_removal("first")
        cluster.start(1, HOLDFAST_LDAP="")
        cluster.wait_ready(1)
        check_removal("second")
        problem = re.compile("no (usable )?LDAP settings")  # the node's own report, or a peer's
        until("the problem", lambda: problem.search(cluster.run("status").stdout), 180, 5)
