"""Tests the session cookie's attributes and size, and its revocation at logout."""

from __future__ import annotations

import httpx
import pytest

from iam.session import MAX_TOKEN_BYTES
from node.api.admin import revoked_sessions, session
from tests.fakes.console_server import HOST, Console
from tests.unit.services.identity.identity_cluster import ROOT_PASSWORD, ROOT_USER
from tests.unit.services.identity.identity_cluster import IdentityCluster as Identities

KEYS = {"access_key": ROOT_USER, "secret_key": ROOT_PASSWORD}


def client_of(console: Console, scheme: str, address: str = "192.0.2.1") -> httpx.AsyncClient:
    transport = httpx.ASGITransport(console.app, client=(address, 4711))
    return httpx.AsyncClient(transport=transport, base_url=f"{scheme}://{HOST}")


async def test_tls_cookie_has_the_host_prefix() -> None:
    """A host that shares a parent domain can set any cookie but those whose names begin with __Host-."""
    console = Console()
    async with client_of(console, "https") as client:
        answer = await client.post("/api/login", json=KEYS)
        header = answer.headers["set-cookie"]
        name, _, value = header.partition(";")[0].partition("=")
        assert name.startswith("__Host-") and "domain" not in header.lower()
        assert "; Secure" in header and "Path=/" in header
        assert (await client.get("/api/buckets")).status_code == 200
    async with client_of(console, "https") as client:
        planted = {"cookie": f"holdfast_session={value}"}
        assert (await client.get("/api/buckets", headers=planted)).status_code == 401


async def test_cookie_has_the_host_prefix_behind_a_tls_proxy() -> None:
    async with client_of(Console(), "http", "10.0.0.1") as client:
        client.headers["x-forwarded-proto"] = "https"
        header = (await client.post("/api/login", json=KEYS)).headers["set-cookie"]
        assert header.startswith("__Host-") and "; Secure" in header


async def test_logout_revokes_a_copied_cookie_on_every_node() -> None:
    identities = Identities()
    here, there = Console(identities, 1), Console(identities, 2)
    client = await here.logged_in()
    kept = await here.logged_in()
    copies = []
    for console in (here, there):
        copy = console.client()
        copy.cookies.update(dict(client.cookies))
        copies.append(copy)
        assert (await copy.get("/api/buckets")).status_code == 200
    assert (await client.post("/api/logout")).status_code == 204
    there.clock.shift_s += revoked_sessions.CACHE_S
    for copy in copies:
        assert (await copy.get("/api/buckets")).status_code == 401
    assert (await kept.get("/api/buckets")).status_code == 200  # another session of the same key


async def test_sessions_stay_revoked_when_the_revocation_list_overflows(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(revoked_sessions, "MAX_SESSIONS", 3)
    console, copies = Console(), []
    for _ in range(6):
        client = await console.logged_in()
        copies.append(console.client())
        copies[-1].cookies.update(dict(client.cookies))
        assert (await client.post("/api/logout")).status_code == 204
        console.clock.shift_s += 10
    assert [(await copy.get("/api/buckets")).status_code for copy in copies] == [401] * 6
    assert (await (await console.logged_in()).get("/api/buckets")).status_code == 200


def test_the_longest_session_token_fits_into_cookies() -> None:
    token = "t" * MAX_TOKEN_BYTES
    value, _, _ = session.issue_session(
        [b"k"], "A" * 20, "s", now_s=2e9, nonce=b"n" * 8, session_token=token
    )
    cookies = session.split_into_cookies("https", value)
    assert all(name.startswith("__Host-") for name in cookies)
    assert max(len(name) + len(part) for name, part in cookies.items()) < 4000
    claimed = session.decode_session(session.join_cookies("https", cookies))
    assert claimed is not None and claimed.session_token == token
    # The browser may still hold parts of an earlier, longer session.
    for shorter in ("short", "x" * 5000):
        assert (
            session.join_cookies("https", cookies | session.split_into_cookies("https", shorter))
            == shorter
        )


async def test_logout_is_503_if_revocation_cannot_be_stored() -> None:
    console = Console()
    client = await console.logged_in()
    console.identities.store.reachable = False
    assert (await client.post("/api/logout")).status_code == 503
    assert (await client.get("/api/buckets")).status_code == 200  # the session is still valid


async def test_the_logouts_of_one_account_end_no_session_of_another(monkeypatch):
    monkeypatch.setattr(revoked_sessions, "MAX_SESSIONS", 3)
    console = Console()
    writer, deadline = (
        console.identities.identity(1).directory_writer,
        console.clock.monotonic() + 60,
    )
    greedy, other = [
        (await writer.create_account(name, deadline=deadline)).access_keys[0]
        for name in ("greedy", "other")
    ]
    kept = [await console.logged_in(), await console.logged_in(other.id, other.secret)]
    for key in (other, *[greedy] * 6):
        console.clock.shift_s += 1
        client = await console.logged_in(key.id, key.secret)
        assert (await client.post("/api/logout")).status_code == 204
    assert [(await each.get("/api/buckets")).status_code for each in kept] == [200, 200]
