"""The LDAP client against a stand-in, for the responses that OpenLDAP does not send."""

from __future__ import annotations

import asyncio
import contextlib
import random
import ssl
from types import SimpleNamespace

import pytest

from node.runtime.ldap import client as client_module
from node.runtime.ldap import connection as connection_module
from node.runtime.ldap.filters import build_filter, check_filter
from node.runtime.ldap.interface import LdapUnavailable, LdapUserRefused
from tests.interop.brokers.adapter_harness import in_node_loop
from tests.interop.ldap.client_harness import (
    BIND_DONE,
    BOB,
    ENTRY,
    EXTENDED_DONE,
    REFERENCE,
    SEARCH_DONE,
    Raw,
    check_password,
    encode,
    encode_control,
    encode_entry,
    encode_message,
    encode_result,
    expect_outage,
    find_user,
    find_user_by_dn,
    make_client,
    stand_in,
)

DONE, GROUP, CLOSE = encode_result(SEARCH_DONE), encode_entry("cn=a,dc=test"), Raw()
NOTICE = encode_result(EXTENDED_DONE, 52, more=encode(0x8A, "1.3.6.1.4.1.1466.20036"))
PAGING, POLICY = "1.2.840.113556.1.4.319", "1.3.6.1.4.1.42.2.27.8.5.1"
NOW_S, NOW_IN_WINDOWS = 1_800_000_000, 134_444_736_000_000_000


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(client_module, "CONNECT_S", 30)
    monkeypatch.setattr(connection_module, "OPERATION_S", 30)


@pytest.mark.parametrize("stage", ["lookup", "base", "users", "groups"])
@in_node_loop
async def test_bad_responses_are_outages(stage):
    tag = BIND_DONE if stage == "lookup" else SEARCH_DONE
    for reply, text in (
        ([Raw(b"HTTP/1.1 400 Bad Request\r\n\r\n")], "malformed"),
        ([Raw(b"\x30\x80\0\0")], "malformed"),
        ([Raw(b"\x30\xff")], "malformed"),
        ([Raw(b"\x30\x02\x02\x00")], "malformed"),
        ([Raw(b"\x30\x84\x7f\xff\xff\xff")], "more than 65536 bytes"),
        ([Raw(b"\x30\x10\x02"), CLOSE], "closed the connection"),
        ([CLOSE], "closed the connection"),
        ([Raw(encode_message(0, NOTICE))], "closed the connection"),
        ([Raw(encode_message(0, encode_result(EXTENDED_DONE)))], "malformed"),
        ([Raw(encode_message(99, encode_result(tag)))], "malformed"),
        ([encode_result(EXTENDED_DONE), DONE], "malformed"),
        ([encode(ENTRY, b"\x04\x20cn=a"), DONE], "malformed"),
        ([encode_entry(b"cn=\xff"), DONE], "malformed"),
        ([encode(tag, encode(10, b"\1" * 3000), encode(4), encode(4))], "malformed"),
        ([encode_result(tag, 4711)], "result 4711, unknown"),
        ([encode_result(tag, 3)], "time limit exceeded"),
        ([encode_result(tag, 10)], "referral"),
        ([encode_result(tag, 51)], "busy"),
    ):
        async with stand_in(**{stage: reply}) as config:
            await expect_outage(config, text)


@in_node_loop
async def test_a_limit_refuses_a_user_only_in_the_search_for_groups():
    limited = encode_result(SEARCH_DONE, 11)
    async with stand_in(users=[limited]) as config:
        await expect_outage(config, "admin limit")
    for groups in ([GROUP, limited], [encode_entry("no dn"), DONE], [*[GROUP] * 5002, DONE]):
        async with stand_in(groups=groups) as config:
            with pytest.raises(LdapUserRefused):
                await find_user(config, "bob")


@in_node_loop
async def test_references_are_skipped():
    reference = encode(REFERENCE, encode(4, "ldap://other.test/dc=test"))
    async with stand_in(groups=[reference, GROUP, reference, DONE]) as config:
        assert (await find_user(config, "bob")).groups == ("cn=a,dc=test",)


@in_node_loop
async def test_endless_pages_time_out(monkeypatch):
    more = encode_control(PAGING, encode(0x30, encode(2, b"\0"), encode(4, "more")))
    async with stand_in(groups=[DONE + more]) as config, make_client(config).connect() as session:
        monkeypatch.setattr(connection_module, "OPERATION_S", 0.1)
        with pytest.raises(LdapUnavailable, match="did not respond"):
            await session.find_user("bob")


@in_node_loop
async def test_results_of_a_users_bind():
    def report(*fields):
        return encode_result(BIND_DONE) + encode_control(POLICY, encode(0x30, *fields))

    warning, error = encode(0xA0, encode(0x80, b"\1")), encode(0x81, b"\2")
    expired = encode_result(BIND_DONE) + encode_control("2.16.840.1.113730.3.4.4", b"0")
    refusals = [encode_result(BIND_DONE, code) for code in (19, 32, 48, 49, 53)]
    accepted = [report(), report(warning)]
    for reply in (*accepted, *refusals, expired, report(error), report(warning, error)):
        async with stand_in(password=[reply]) as config:
            assert await check_password(config, "bob", "secret") == (reply in accepted)
    for code in (14, 51, 52, 80, 4711):
        async with stand_in(password=[encode_result(BIND_DONE, code, "secret")]) as config:
            with pytest.raises(LdapUnavailable, match=f"result {code}") as raised:
                await check_password(config, "bob", "secret")
            assert "secret" not in str(raised.value)
    async with stand_in() as config:  # which accepts every password
        assert not await check_password(config, "bob", "")


@in_node_loop
async def test_account_states_and_ids_of_other_servers():
    async def find(**attributes):
        reply = [encode_entry(BOB, UID="bob", **attributes), DONE]
        clock = SimpleNamespace(now=lambda: NOW_S)
        async with stand_in(users=reply) as config, make_client(config, clock).connect() as session:
            return await session.find_user("bob")

    assert await find(userAccountControl="514") is None
    assert await find(accountExpires=str(NOW_IN_WINDOWS - 10**7)) is None
    assert await find(nsaccountlock="TRUE") is None
    assert await find(userAccountControl="528", nsAccountLock="false")
    for end in (0, NOW_IN_WINDOWS + 10**7, 2**63 - 1):
        assert await find(accountExpires=str(end))
    with pytest.raises(LdapUserRefused):
        await find(userAccountControl="off")

    guid = bytes(range(16))
    assert (await find(objectGUID=guid)).unique_id == "03020100-0504-0706-0809-0a0b0c0d0e0f"
    assert (await find(ipaUniqueID="b", nsUniqueId="A")).unique_id == "a"
    assert (await find()).unique_id == ""


@in_node_loop
async def test_an_error_for_a_dn_is_no_deletion():
    replies = iter([[DONE], [encode_result(SEARCH_DONE, 10)]])
    async with stand_in(base=lambda: next(replies)) as config:
        with pytest.raises(LdapUnavailable, match="referral"):
            await find_user_by_dn(config, BOB)


@in_node_loop
async def test_no_password_is_sent_after_a_refused_starttls():
    for reply in (*(encode_result(EXTENDED_DONE, code) for code in (2, 4711)), DONE):
        requests = []
        async with stand_in(requests, start_tls=[reply]) as config:
            await expect_outage(config | {"plaintext": False}, "refuses StartTLS|malformed")
        assert len(requests) == 1
    async with stand_in(start_tls=[encode_result(EXTENDED_DONE), CLOSE]) as config:
        await expect_outage(config | {"plaintext": False}, "TLS settings")
    async with stand_in(start_tls=[encode_result(EXTENDED_DONE, 0, "x" * 3000)]) as config:
        await expect_outage(config | {"plaintext": False}, "more than 2048 bytes")


@in_node_loop
async def test_bytes_from_before_the_handshake_are_dropped(servers):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(servers.tls.crt, servers.tls.key)

    async def respond(reader, writer):
        with contextlib.closing(writer):
            await reader.read(1000)
            forged = encode_message(2, encode_result(BIND_DONE))
            writer.write(encode_message(1, encode_result(EXTENDED_DONE)) + forged)
            await writer.start_tls(context)
            await reader.read(1000)
            writer.write(encode_message(2, encode_result(BIND_DONE, 49)))
            with contextlib.suppress(ConnectionError):
                await reader.read()

    async with stand_in() as config, await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        url = f"ldap://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        config |= {"servers": [url], "plaintext": False, "skip_verify": True}
        await expect_outage(config, "refuses the lookup account")


@pytest.mark.parametrize("count", [200, pytest.param(5000, marks=pytest.mark.full)])
@in_node_loop
async def test_damaged_responses_raise_only_the_documented_errors(count):
    rng = random.Random(count)
    entry = encode_entry(BOB, uid="bob", objectGUID=bytes(16), accountExpires="0")
    last_page = DONE + encode_control(PAGING, encode(0x30, encode(2, b"\0"), encode(4)))
    bound = encode_result(BIND_DONE) + encode_control(POLICY, encode(0x30, encode(0xA0, b"\0")))

    def damage(*operations):
        damaged = [bytearray(each) for each in operations]
        chosen = rng.choice(damaged)
        if rng.random() < 0.5:  # not the first tag, or the client could wait for more
            chosen[rng.randrange(1, len(chosen))] = rng.randrange(256)
        return [*map(bytes, damaged)]

    async with stand_in(
        users=lambda: damage(entry, DONE),
        groups=lambda: damage(GROUP, last_page),
        password=lambda: damage(bound),
    ) as config:
        for _ in range(count):
            with contextlib.suppress(LdapUnavailable, LdapUserRefused):
                async with make_client(config).connect() as session:
                    if user := await session.find_user("bob"):
                        await session.check_password(user, "secret")


def test_filters_that_parse():
    for text in (
        "(&(objectClass=group)(member:1.2.840.113556.1.4.1941:=%d))",
        "(&(sAMAccountName=%s)(!(userAccountControl:1.2.840.113556.1.4.803:=2)))",
        "(&(uid=%s)(|(memberOf=cn=Büro \\28Süd\\29,dc=x)(&(!(|(a=1)(b>=2)))(c=*)(d~=50%))))",
        "(&(ou:dn:=people) (uid=%s) (cn=a*b*))",
    ):
        check_filter(text)
    assert str(build_filter("((&((a=%s))(((b=%d)))))", "%d*", "c=%s")) == "(&(a=%d\\2a)(b=c=%s))"
    assert str(build_filter("(&(a=%s)(!b:1.2:=2))", "x")) == "(&(a=x)(!(b:1.2:=2)))"


@pytest.mark.parametrize(
    "text",
    [
        "",
        "(uid=%s",
        "(uid=%s))",
        "(a=b)(c=d)",
        "(%s=a)",
        "(a=\\%s)",
        "(&(a=b(c))",
        "(!" * 999 + ")" * 999,
    ],
    ids=lambda text: text[:12],
)
def test_filters_that_do_not_parse(text):
    with pytest.raises(ValueError, match=r"\w"):
        check_filter(text)
