"""The LDAP client against a real OpenLDAP. Each test also fails if a socket or task remains."""

from __future__ import annotations

import asyncio
import socket

import pytest

from iam.distinguished_names import fold_dn
from iam.ldap_users import LdapUser
from node.runtime.ldap import client as client_module
from node.runtime.ldap import connection as connection_module
from node.runtime.ldap import session as session_module
from node.runtime.ldap.interface import LdapUnavailable, LdapUserRefused
from node.runtime.network.name_resolver import NameResolver
from tests.interop.brokers.adapter_harness import in_strict_loop, list_sockets, wait_until
from tests.interop.ldap.client_harness import (
    check_password,
    expect_outage,
    find_user,
    find_user_by_dn,
    make_client,
)
from tests.servers.ldap_server import (
    BASE,
    FORMER,
    GROUPS,
    LOCKING_POLICY,
    LOOKUP_DN,
    PASSWORD,
    PEOPLE,
    Slapd,
)
from tests.servers.process import free_port

BOB, STAFF = f"uid=bob,{PEOPLE}", f"cn=staff,{GROUPS}"
EITHER = "(|(uid=%s)(mail=%s))"


def start_with_bob(servers, *settings, **options):
    started = Slapd(servers, *settings, **options)
    started.add_group("staff", [started.add_user("bob", mail="Robert@example.com")])
    return started


@pytest.fixture(scope="module")
def slapd(servers):
    # One response has at most 300 entries, and all pages together 600.
    return start_with_bob(servers, "sizelimit size=300 size.prtotal=600")


@pytest.fixture(scope="module")
def replica(servers):
    """Its bob has another id. It has no certificate."""
    return start_with_bob(servers, tls=False)


@pytest.fixture(autouse=True)
def patient(monkeypatch, servers):
    monkeypatch.setenv("SSL_CERT_FILE", servers.tls.ca)
    monkeypatch.setattr(client_module, "CONNECT_S", 60)
    monkeypatch.setattr(connection_module, "OPERATION_S", 60)


@pytest.fixture
def freeze(slapd):
    yield slapd.freeze
    slapd.thaw()


def get_id(server, dn=BOB):
    return server.read(dn, "entryUUID")[0].decode()


def add_groups(server, dn, numbers):
    group = {"objectClass": "groupOfNames", "member": dn}
    server.add({f"cn=many-{number},{GROUPS}": group for number in numbers})


@pytest.mark.parametrize("mode", ["ldaps", "starttls", "plaintext", "name"])
@in_strict_loop
async def test_a_user_logs_in(slapd, mode):
    config = {
        "ldaps": slapd.config(plaintext=True),  # which does not apply to ldaps://
        "starttls": slapd.config(servers=[slapd.url]),
        "plaintext": slapd.plain_config(),
        "name": slapd.config(servers=[f"ldaps://localhost:{slapd.tls_port}/"]),
    }[mode]
    async with make_client(config).connect() as session:
        assert await session.find_user("nobody") is None
        user = await session.find_user("bob")
        assert user == LdapUser(dn=BOB, username="bob", unique_id=get_id(slapd), groups=(STAFF,))
        assert await session.check_password(user, PASSWORD)
        with pytest.raises(LdapUnavailable, match="is closed"):  # it would search as bob
            await session.find_user("bob")


@in_strict_loop
async def test_wrong_passwords(slapd):
    for password in ("wrong", "", " ", f"{PASSWORD}\0", "\ud800", "x" * 300_000):
        assert not await check_password(slapd.plain_config(), "bob", password)


@in_strict_loop
async def test_special_characters_in_names(slapd):
    config = slapd.plain_config()
    for name in ("Müller, Jörg", "a+b=c", 'x\\2a"y"', "(e*t)", "#1;<2>", "%d%s", "山田", "🙂"):
        dn = slapd.add_user(name, "pä ss(*)\\")
        group = slapd.add_group(f"of {name}", [dn])
        user = await find_user(config, name)
        assert (user.username, fold_dn(user.dn)) == (name.lower(), fold_dn(dn))
        assert [*map(fold_dn, user.groups)] == [fold_dn(group)]
        assert await find_user_by_dn(config, dn) == user
        assert await check_password(config, name, "pä ss(*)\\")


@in_strict_loop
async def test_a_name_cannot_change_the_filter(slapd):
    names = ("*", "bo*", "bob)(uid=*", "*)(|(uid=bob", "\\62ob", "bob\0", "bob\n", "\\", "\ud800")
    async with make_client(slapd.plain_config()).connect() as session:
        for name in (*names, "", " ", "bob" + " " * 254):
            assert await session.find_user(name) is None, name


@in_strict_loop
async def test_the_username_does_not_depend_on_the_spelling(slapd):
    for user_filter, spellings, username in (
        (EITHER, ("bob", "BOB", " bob ", "ｂob", "robert@EXAMPLE.com"), "bob"),  # noqa: RUF001
        ("(|(title=%s)(mail=%s)(uid=%s))", ("bob",), "robert@example.com"),
        ("(mail=%s@EXAMPLE.com)", ("ROBERT", " robert"), "robert"),
        ("(mail=%s@*)", ("ROBERT",), "robert"),
        ("(&(!(mail=%s))((uid:caseIgnoreMatch:=%s)))", ("BOB",), "bob"),
    ):
        config = slapd.plain_config(user_filter=user_filter)
        user = await find_user_by_dn(config, "UID=Bob, OU=People, DC=Example, DC=Com")
        assert (user.dn, user.username) == (BOB, username)
        for spelling in spellings:
            assert await find_user(config, spelling) == user
    # The server returns this attribute under its other name.
    user = await find_user(slapd.plain_config(user_filter="(userid=%s)"), " BOB")
    assert user.username == "bob"


@in_strict_loop
async def test_several_names_of_one_entry(slapd):
    slapd.add_user("zoe", uid=["zoe", "abby"], mail=["z@example.com", "a@example.com"])
    assert (await find_user(slapd.plain_config(), "abby")).username == "zoe"
    user = await find_user(slapd.plain_config(user_filter="(mail=%s)"), "z@example.com")
    assert user.username == "a@example.com"


@in_strict_loop
async def test_no_user_gets_the_name_of_another(slapd):
    slapd.add_user("twin")
    slapd.add_user("twin", parent=FORMER, mail="second@example.com")
    config = slapd.plain_config(user_bases=[PEOPLE, FORMER], user_filter=EITHER)
    for name in ("twin", "second@example.com"):
        with pytest.raises(LdapUserRefused, match="matches both"):
            await find_user(config, name)

    slapd.add_user("Twin2", title="Boss")
    config = slapd.plain_config(user_filter="(title:caseExactMatch:=%s)")
    assert (await find_user(config, "Boss")).username == "boss"
    slapd.add_user("twin3", title="boss")
    with pytest.raises(LdapUserRefused, match="does not find that entry"):
        await find_user(config, "Boss")

    with pytest.raises(LdapUserRefused, match="matches both"):  # more than the search asks for
        await find_user(slapd.plain_config(user_filter="(uid=%s*)", user_bases=[BASE]), "twin")


@in_strict_loop
async def test_overlapping_bases_count_once(slapd):
    config = slapd.plain_config(user_bases=[BASE, PEOPLE], group_bases=[GROUPS, BASE])
    assert (await find_user(config, "bob")).groups == (STAFF,)
    config = slapd.plain_config(group_bases=[], group_filter="")
    assert (await find_user(config, "bob")).groups == ()


@in_strict_loop
async def test_posix_groups_get_the_name_as_the_server_spells_it(slapd):
    slapd.add_user("McCoy")
    group = f"cn=posix,{GROUPS}"
    slapd.add({group: {"objectClass": "posixGroup", "gidNumber": "1", "memberUid": "McCoy"}})
    user = await find_user(slapd.plain_config(group_filter="(memberUid=%s)"), "mccoy")
    assert (user.username, user.groups) == ("mccoy", (group,))


@in_strict_loop
async def test_entries_by_dn(slapd):
    outside = slapd.add_user("outside", parent=FORMER)
    config = slapd.plain_config(user_bases=["organizationalUnitName=people,dc=example,dc=com"])
    async with make_client(config).connect() as session:
        assert (await session.find_user_by_dn(BOB)).dn == BOB
        assert await session.find_group(STAFF.upper()) == STAFF
        for dn in (outside, LOOKUP_DN, "bob", "", "cn=a,dc=other", f"x=y,{PEOPLE}", PEOPLE, STAFF):
            assert await session.find_user_by_dn(dn) is None, dn
        for dn in (BOB, "staff", f"cn=none,{GROUPS}", f"x=y,{GROUPS}"):
            assert await session.find_group(dn) is None, dn
    assert await find_user_by_dn(slapd.plain_config(user_filter="(&(uid=%s)(sn=x))"), BOB) is None


@in_strict_loop
async def test_a_user_is_disabled_moved_and_removed(slapd):
    dn = slapd.add_user("carol")
    async with make_client(slapd.plain_config()).connect() as session:

        async def find():
            return [await session.find_user("carol"), await session.find_user_by_dn(dn)]

        user = await session.find_user("carol")
        slapd.disable_user(dn)
        assert await find() == [None, None]
        slapd.enable_user(dn)
        assert await find() == [user, user]
        moved = slapd.move_user(dn)
        assert await find() == [None, None]
        slapd.remove_user(moved)
        slapd.add_user("carol")
        assert (await session.find_user("carol")).holder_name != user.holder_name


@in_strict_loop
async def test_account_states_refuse_the_password_but_keep_the_user(slapd):
    config = slapd.plain_config()
    slapd.add_user("locked", pwdPolicySubentry=LOCKING_POLICY)
    assert await check_password(config, "locked", PASSWORD)
    for _ in range(3):
        assert not await check_password(config, "locked", "wrong")
    slapd.modify(slapd.add_user("reset"), "pwdReset", "TRUE")
    slapd.add_user("no-password", userPassword=())
    for name in ("locked", "reset", "no-password"):
        assert await find_user(config, name)
        assert not await check_password(config, name, PASSWORD)


@in_strict_loop
async def test_groups_are_complete_or_the_user_is_refused(slapd, monkeypatch):
    dn = slapd.add_user("joiner")
    add_groups(slapd, dn, range(550))
    async with make_client(slapd.config()).connect() as session:
        assert len((await session.find_user("joiner")).groups) == 550
        with monkeypatch.context() as patch:
            patch.setattr(session_module, "MAX_GROUPS", 550)
            assert await session.find_user("joiner")
            patch.setattr(session_module, "MAX_GROUPS", 549)
            with pytest.raises(LdapUserRefused, match="more than 549 groups"):
                await session.find_user("joiner")
        add_groups(slapd, dn, range(550, 601))
        with pytest.raises(LdapUserRefused, match=r"size limit exceeded.*raise its limits"):
            await session.find_user("joiner")
        assert (await session.find_user("bob")).groups == (STAFF,)


@in_strict_loop
async def test_mistakes_in_the_settings_are_named(slapd, replica):
    for overrides, text in (
        ({"lookup_password": "mistyped"}, "check lookup_dn and lookup_password"),
        ({"lookup_password": ""}, "check lookup_dn and lookup_password"),
        ({"lookup_dn": "bob@example.com"}, "check lookup_dn and lookup_password"),
        ({"lookup_dn": BOB, "lookup_password": PASSWORD}, "lookup account may read it"),
        ({"user_bases": [PEOPLE, f"ou=x,{BASE}"]}, "does not have ou=x.*check user_bases"),
        ({"group_bases": ["dc=other"]}, "does not have dc=other.*check group_bases"),
        ({"servers": [f"ldap://127.0.0.1:{free_port()}"]}, "Connection refused"),
        ({"servers": [f"ldaps://127.0.0.1:{slapd.port}"]}, "use ldap://"),
        ({"servers": [f"ldap://127.0.0.1:{slapd.tls_port}"]}, "use ldaps://"),
        ({"servers": [f"ldap://127.0.0.1:{slapd.tls_port}"], "plaintext": False}, "use ldaps://"),
        ({"servers": [replica.url], "plaintext": False}, "refuses StartTLS"),
    ):
        await expect_outage(slapd.plain_config(**overrides), text)
    for field in ("user_filter", "group_filter"):
        with pytest.raises(LdapUnavailable, match=f"{field} does not parse"):
            await find_user(slapd.plain_config(**{field: "(uid %s)"}), "bob")


@in_strict_loop
async def test_a_server_that_requires_tls(servers):
    strict = start_with_bob(servers, "security tls=1")
    await expect_outage(strict.plain_config(), "requires TLS")
    assert await check_password(strict.config(servers=[strict.url]), "bob", PASSWORD)


@pytest.mark.parametrize("scheme", ["ldap", "ldaps"])
@in_strict_loop
async def test_certificates_are_verified(slapd, scheme, monkeypatch):
    monkeypatch.setattr(connection_module, "RESOLVER", NameResolver(lambda _: ("127.0.0.1",)))
    url = slapd.url if scheme == "ldap" else slapd.tls_url
    misnamed = slapd.config(servers=[url.replace("127.0.0.1", "other.test")])
    await expect_outage(misnamed, "for another host name")
    monkeypatch.delenv("SSL_CERT_FILE")
    await expect_outage(slapd.config(servers=[url]), "not trusted.*HOLDFAST_TRUSTED_CAS")
    assert await find_user(misnamed | {"skip_verify": True}, "bob")


@in_strict_loop
async def test_a_lost_base_is_an_outage_and_no_deletion(slapd):
    base = f"ou=lost,{BASE}"
    for method, argument in (("find_user", "dave"), ("find_user_by_dn", f"uid=dave,{base}")):
        slapd.add({base: {"objectClass": "organizationalUnit"}})
        async with make_client(slapd.plain_config(user_bases=[base])).connect() as session:
            slapd.remove_user(base)
            with pytest.raises(LdapUnavailable, match="check user_bases"):
                await getattr(session, method)(argument)


@in_strict_loop
async def test_the_server_that_worked_last_is_used(slapd, replica, freeze, monkeypatch):
    first, second = get_id(slapd), get_id(replica)
    client = make_client(slapd.plain_config(servers=[slapd.tls_url, replica.url]))

    async def find_id():
        async with client.connect() as session:
            return (await session.find_user("bob")).unique_id

    assert await find_id() == first
    async with client.connect() as session:
        freeze()
        with monkeypatch.context() as patch:
            patch.setattr(connection_module, "OPERATION_S", 0.05)
            with pytest.raises(LdapUnavailable, match="did not respond"):
                await session.find_user("bob")
    slapd.thaw()
    assert [await find_id(), await find_id()] == [second, second]

    replica.stop()
    try:
        assert await find_id() == first
        freeze()
        with monkeypatch.context() as patch:
            patch.setattr(client_module, "CONNECT_S", 0.05)
            with pytest.raises(
                LdapUnavailable, match=f"{slapd.tls_url} did not .*; .*{replica.url}"
            ):
                await find_id()
        slapd.thaw()
    finally:
        replica.start()
    assert await find_id() == first


@in_strict_loop
async def test_a_hung_address_does_not_hide_the_next_one(slapd, monkeypatch):
    resolver = NameResolver(lambda _: ("127.0.0.2", "127.0.0.1"))
    monkeypatch.setattr(connection_module, "RESOLVER", resolver)
    await resolver.resolve("replicas.test")
    client = make_client(slapd.plain_config(servers=[f"ldap://replicas.test:{slapd.port}"]))
    with socket.create_server(("127.0.0.2", slapd.port)):
        with monkeypatch.context() as patch:
            patch.setattr(client_module, "CONNECT_S", 0.05)
            with pytest.raises(LdapUnavailable, match="did not respond"):
                async with client.connect():
                    pass
        async with client.connect() as session:
            assert await session.find_user("bob")


@pytest.mark.parametrize("scheme", ["ldap", "ldaps"])
@in_strict_loop
async def test_cancellation_with_a_frozen_server(slapd, freeze, scheme):
    config = slapd.config(servers=[slapd.url if scheme == "ldap" else slapd.tls_url])
    client = make_client(config)

    async def connect():
        async with client.connect():
            pytest.fail("the server is frozen")

    async def cancel(work, iterations, started=lambda: True):
        task = asyncio.create_task(work)
        await wait_until(started)
        for _ in range(iterations):
            await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    async with client.connect() as session:
        freeze()
        before = list_sockets()
        await cancel(connect(), 5, lambda: list_sockets() - before)
        for iterations in range(1, 12):
            await cancel(connect(), iterations)
        await cancel(session.find_user("bob"), 2)
        slapd.thaw()
        with pytest.raises(LdapUnavailable, match="is closed"):  # or it would get bob's entry
            await session.find_user("nobody")


@in_strict_loop
async def test_a_restart_during_the_login_is_no_wrong_password(replica):
    async with make_client(replica.plain_config()).connect() as session:
        user = await session.find_user("bob")
        replica.restart()
        with pytest.raises(LdapUnavailable, match="closed the connection"):
            await session.check_password(user, PASSWORD)


@pytest.mark.parametrize(
    ("settings", "useless", "finds_group"),
    [
        ({}, "", True),
        ({"user_filter": "(&(|(uid=%s)(mail=%s@a))(!(sn=%s))(!(cn=x)))"}, "", True),
        ({"user_filter": "(sAMAccountName=%s)"}, "user_filter", True),
        ({"user_bases": [GROUPS]}, "user_filter", True),
        ({"group_filter": "(uniqueMember=%d)"}, "group_filter", True),
        ({"group_filter": "(&(objectClass=posixGroup)(member=%d))"}, "group_filter", False),
        ({"group_bases": [], "group_filter": ""}, "", False),
    ],
)
@in_strict_loop
async def test_a_filter_that_can_match_nothing_is_named(slapd, settings, useless, finds_group):
    async with make_client(slapd.plain_config(**settings)).connect() as session:
        assert await session.find_useless_filter() == useless
        assert await session.find_entry(BOB.upper()) == BOB
        assert await session.find_entry(f"uid=none,{PEOPLE}") is None
        assert (await session.find_group(STAFF) == STAFF) == finds_group
