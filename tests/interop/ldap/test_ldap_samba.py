"""LDAP against Samba as an Active Directory domain controller."""

from __future__ import annotations

import json
import re
import uuid
from urllib.parse import urlencode

import pytest
from botocore.exceptions import ClientError

from iam.distinguished_names import fold_dn
from node.runtime.ldap import client as client_module
from node.runtime.ldap import connection as connection_module
from tests.interop.brokers.adapter_harness import in_strict_loop
from tests.interop.ldap.client_harness import (
    check_password,
    expect_outage,
    find_user,
    find_user_by_dn,
    make_client,
)
from tests.servers.holdfast import Holdfast
from tests.servers.ldap_samba import Samba
from tests.servers.ldap_server import BASE, GROUPS, PASSWORD, PEOPLE
from tests.servers.process import request, until

pytestmark = [pytest.mark.full, pytest.mark.timeout(1200)]  # the first test installs Samba
PAST, FUTURE = "132223104000000000", "157469184000000000"  # 2020 and 2100 as accountExpires


@pytest.fixture(scope="module")
def samba(servers):
    started = Samba(servers)
    started.add_user("bob")
    return started


@pytest.fixture(autouse=True)
def patient(monkeypatch, samba):
    monkeypatch.setenv("SSL_CERT_FILE", samba.ca)
    monkeypatch.setattr(client_module, "CONNECT_S", 60)
    monkeypatch.setattr(connection_module, "OPERATION_S", 60)


@in_strict_loop
async def test_logins_need_tls(samba):
    for url, account in ((samba.url, "lookup@example.com"), (samba.tls_url, "EXAMPLE\\lookup")):
        config = samba.config(servers=[url], lookup_dn=account)
        assert await check_password(config, "bob", PASSWORD)
        assert not await check_password(config, "bob", "wrong")
        assert not await check_password(config, "bob", "")
    await expect_outage(samba.plain_config(), "requires TLS")
    await expect_outage(samba.config(lookup_password="mistyped"), "check lookup_dn")
    await expect_outage(samba.config(lookup_password=""), "check lookup_dn")
    await expect_outage(samba.config(user_bases=[f"ou=x,{BASE}"]), "check user_bases")


@in_strict_loop
async def test_nested_groups_and_a_comma_in_the_name(samba):
    dn = samba.add_user("JMueller", cn="Müller, Jörg (IT)")
    inner = samba.add_group("Büro, Süd", [dn])
    outer = samba.add_group("everyone-in-it", [inner])
    user = await find_user(samba.config(), "jMUELLER")
    assert (user.username, user.dn) == (
        "jmueller",
        "CN=Müller\\, Jörg (IT),OU=people,DC=example,DC=com",
    )
    assert {*map(fold_dn, user.groups)} == {fold_dn(inner), fold_dn(outer)}
    assert len((await find_user(samba.config(group_filter="(member=%d)"), "jmueller")).groups) == 1
    principal = samba.config(user_filter="(userPrincipalName=%s@example.com)")
    assert await find_user_by_dn(principal, dn.replace("\\,", "\\2C")) == user
    async with make_client(samba.config()).connect() as session:
        assert await session.find_useless_filter() == ""
        assert await session.find_group(inner) in user.groups
        assert await session.find_group(f"cn=none,{GROUPS}") is None
        assert await session.check_password(user, PASSWORD)


@in_strict_loop
async def test_the_guid_follows_the_entry(samba):
    dn = samba.add_user("mover")
    guid = str(uuid.UUID(bytes_le=samba.read(dn, "objectGUID")[0]))
    assert samba.read(f"<GUID={guid}>", "sAMAccountName") == [b"mover"]
    moved = samba.move_user(dn, PEOPLE, "cn=renamed")
    assert (await find_user(samba.config(), "mover")).unique_id == guid
    assert await find_user_by_dn(samba.config(), dn) is None
    samba.remove_user(moved)
    assert await find_user(samba.config(), "mover") is None
    samba.add_user("mover")
    assert (await find_user(samba.config(), "mover")).unique_id not in ("", guid)


@in_strict_loop
async def test_account_states(samba):
    dn, config = samba.add_user("carol"), samba.config()
    samba.disable_user(dn)
    assert [await find_user(config, "carol"), await find_user_by_dn(config, dn)] == [None, None]
    samba.enable_user(dn)
    samba.modify(dn, "accountExpires", PAST)
    assert await find_user(config, "carol") is None
    samba.modify(dn, "accountExpires", FUTURE)
    assert await check_password(config, "carol", PASSWORD)
    samba.modify(dn, "pwdLastSet", "0")  # she must change her password
    assert await find_user(config, "carol")
    assert not await check_password(config, "carol", PASSWORD)


@in_strict_loop
async def test_a_search_of_the_whole_domain_has_references_and_pages(samba):
    dn = samba.add_user("joiner")
    samba.add({f"cn=many-{n},{GROUPS}": {"objectClass": "group", "member": dn} for n in range(260)})
    config = samba.config(user_bases=[BASE], group_bases=[BASE])
    assert len((await find_user(config, "joiner")).groups) == 260
    assert await find_user(config, "nobody") is None


def test_a_nested_group_gives_access_until_the_account_is_disabled(servers, samba):
    dn = samba.add_user("erika", cn="Mustermann, Erika")
    group = samba.add_group("storage", [samba.add_group("team", [dn])])
    node = Holdfast(
        servers,
        "samba-login",
        HOLDFAST_LDAP=json.dumps(samba.config(user_bases=[BASE])),
        HOLDFAST_LDAP_CHECK_INTERVAL="1s",
        SSL_CERT_FILE=samba.ca,
    )
    node.s3.create_bucket(Bucket="data")
    node.command("policy", "attach", "readwrite", "--ldap-group", group)

    def assume():
        login = {"LDAPUsername": "Erika", "LDAPPassword": PASSWORD}
        return request("POST", f"{node.url}/?Action=AssumeRoleWithLDAPIdentity&{urlencode(login)}")

    fields = dict(re.findall(r"<(\w+)>([^<]*)</", assume().body.decode()))
    s3 = node.client(keys=[fields[n] for n in ("AccessKeyId", "SecretAccessKey", "SessionToken")])

    def is_denied():
        try:
            s3.put_object(Bucket="data", Key="a")
        except ClientError as error:
            return error.response["ResponseMetadata"]["HTTPStatusCode"] in (400, 403)
        return False

    s3.put_object(Bucket="data", Key="a")
    samba.disable_user(dn)
    until("the session to end", is_denied)
    assert assume().status == 403
