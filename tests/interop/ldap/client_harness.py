"""Runs the LDAP client alone, against a real server or a stand-in that misbehaves."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Any

import msgspec
import pytest

from node.base.config.ldap import LdapConfig
from node.runtime.ldap.client import LdapClient
from node.runtime.ldap.interface import LdapUnavailable
from node.runtime.system.system_resources import SystemClock
from tests.servers.ldap_server import LOOKUP_PASSWORD

BIND, SEARCH, EXTENDED = 0x60, 0x63, 0x77
BIND_DONE, ENTRY, SEARCH_DONE, REFERENCE, EXTENDED_DONE = 0x61, 0x64, 0x65, 0x73, 0x78
BOB = "uid=bob,dc=test"


def make_client(config: dict[str, Any], clock: Any = None) -> LdapClient:
    return LdapClient(msgspec.convert(config, LdapConfig), clock or SystemClock())


async def find_user(config: dict[str, Any], name: str) -> Any:
    async with make_client(config).connect() as session:
        return await session.find_user(name)


async def find_user_by_dn(config: dict[str, Any], dn: str) -> Any:
    async with make_client(config).connect() as session:
        return await session.find_user_by_dn(dn)


async def check_password(config: dict[str, Any], name: str, password: str) -> bool:
    async with make_client(config).connect() as session:
        return await session.check_password(await session.find_user(name), password)


async def expect_outage(config: dict[str, Any], text: str) -> None:
    with pytest.raises(LdapUnavailable, match=text) as raised:
        await find_user(config, "bob")
    assert config["servers"][0] in str(raised.value)
    assert (config["lookup_password"] or LOOKUP_PASSWORD) not in str(raised.value)


def encode(tag: int, *parts: bytes | str) -> bytes:
    """Returns BER with a length of four bytes, as Active Directory writes it."""
    body = b"".join(part.encode() if isinstance(part, str) else part for part in parts)
    return bytes([tag, 0x84]) + len(body).to_bytes(4) + body


def encode_message(number: int, *parts: bytes) -> bytes:
    return encode(0x30, encode(2, number.to_bytes(4)), *parts)


def encode_result(tag: int, code: int = 0, text: str = "", more: bytes = b"") -> bytes:
    return encode(tag, encode(10, code.to_bytes(4)), encode(4), encode(4, text), more)


def encode_entry(dn: str | bytes, **attributes: str | bytes) -> bytes:
    pairs = (encode(0x30, encode(4, k), encode(0x31, encode(4, v))) for k, v in attributes.items())
    return encode(ENTRY, encode(4, dn), encode(0x30, *pairs))


def encode_control(oid: str, value: bytes) -> bytes:
    return encode(0xA0, encode(0x30, encode(4, oid), encode(4, value)))


class Raw(bytes):
    """Bytes that the stand-in sends as they are. Empty ones close the connection."""


@contextlib.asynccontextmanager
async def stand_in(
    requests: list[bytes] | None = None, **replies: list[bytes] | Callable[[], list[bytes]]
) -> AsyncIterator[dict[str, Any]]:
    """Yields the settings for a server with the user bob. `replies` replace its operations for a kind of request."""
    done, bound = encode_result(SEARCH_DONE), encode_result(BIND_DONE)
    usual = {"lookup": [bound], "password": [bound], "base": [done], "groups": [done]}
    replies = usual | {"users": [encode_entry(BOB, uid="bob"), done]} | replies
    tasks = []

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tasks.append(asyncio.current_task())
        with contextlib.closing(writer), contextlib.suppress(EOFError, ConnectionError):
            while True:
                length = (await reader.readexactly(2))[1]
                if length > 0x80:
                    length = int.from_bytes(await reader.readexactly(length - 0x80))
                request = await reader.readexactly(length)
                if requests is not None:
                    requests.append(request)
                end = 2 + request[1]
                number, reply = int.from_bytes(request[2:end]), replies[_classify(request[end:])]
                parts = reply() if callable(reply) else reply
                writer.writelines(p if type(p) is Raw else encode_message(number, p) for p in parts)
                if b"" in parts:
                    return

    server = await asyncio.start_server(respond, "127.0.0.1", 0)
    try:
        yield {
            "servers": [f"ldap://127.0.0.1:{server.sockets[0].getsockname()[1]}"],
            "plaintext": True,
            "lookup_dn": "cn=lookup,dc=test",
            "lookup_password": LOOKUP_PASSWORD,
            "user_bases": ["dc=test"],
            "user_filter": "(uid=%s)",
            "group_bases": ["dc=test"],
            "group_filter": "(member=%d)",
        }
    finally:
        server.close()
        await asyncio.gather(*tasks)  # they end only if the client has closed its connections


def _classify(operation: bytes) -> str:
    if operation[0] == BIND:
        return "lookup" if b"cn=lookup" in operation else "password"
    if operation[0] == EXTENDED:
        return "start_tls"
    if b"objectClass" in operation:
        return "base"
    return "groups" if b"member" in operation else "users"
