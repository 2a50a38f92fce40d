"""The cookie of a session: who may set it, and that it ends when its holder says so."""

from __future__ import annotations

import httpx

from node.console import endings
from tests.fakes.console_world import HOST, Console
from tests.unit.identity_world import ROOT_PASSWORD, ROOT_USER
from tests.unit.identity_world import World as Identities

KEYS = {"access_key": ROOT_USER, "secret_key": ROOT_PASSWORD}


def client_of(console: Console, scheme: str, address: str = "192.0.2.1") -> httpx.AsyncClient:
    transport = httpx.ASGITransport(console.app, client=(address, 4711))
    return httpx.AsyncClient(transport=transport, base_url=f"{scheme}://{HOST}")


async def test_under_tls_no_neighbour_can_set_the_cookie() -> None:
    """A host that shares a parent domain can set any cookie but those whose names begin with __Host-."""
    console = Console()
    async with client_of(console, "https") as client:
        answer = await client.post("/api/login", json=KEYS)
        told = answer.headers["set-cookie"]
        name, _, value = told.partition(";")[0].partition("=")
        assert name.startswith("__Host-") and "domain" not in told.lower()
        assert "; Secure" in told and "Path=/" in told
        assert (await client.get("/api/buckets")).status_code == 200
    async with client_of(console, "https") as client:
        planted = {"cookie": f"holdfast_session={value}"}
        assert (await client.get("/api/buckets", headers=planted)).status_code == 401


async def test_the_same_behind_a_proxy_that_ends_tls() -> None:
    async with client_of(Console(), "http", "10.0.0.1") as client:
        client.headers["x-forwarded-proto"] = "https"
        told = (await client.post("/api/login", json=KEYS)).headers["set-cookie"]
        assert told.startswith("__Host-") and "; Secure" in told


async def test_a_copied_cookie_ends_with_its_session_on_every_node() -> None:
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
    there.clock.shift_s += endings.KNOWN_S
    for copy in copies:
        assert (await copy.get("/api/buckets")).status_code == 401
    assert (await kept.get("/api/buckets")).status_code == 200  # another session of the same key


async def test_who_cannot_be_logged_out_everywhere_is_told() -> None:
    console = Console()
    client = await console.logged_in()
    console.identities.store.reachable = False
    assert (await client.post("/api/logout")).status_code == 503
    assert (await client.get("/api/buckets")).status_code == 200  # and the console goes on
