"""Tests the clients of other servers on real sockets: a server that hangs holds nothing that another needs."""

from __future__ import annotations

import asyncio

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from iam.errors import AuthError
from iam.model import Provider
from node.base.config.declarations import BY_NAME
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import ADMIN, BACKGROUND_CALLS, RetryPolicy
from node.runtime.network.http_client import HttpClient
from node.runtime.observe.audit_log import create_syslog_sender
from node.runtime.system.system_resources import SystemClock, SystemRng
from node.services.identity.openid import IdTokenVerifier
from node.services.remote_s3.client import RemoteTargets
from tests.fakes.waiting import until
from tests.servers.hung import HungServer

CLOCK = SystemClock()
HTTPX_DEFAULT_TIMEOUT_S = 5


@pytest.fixture
def hung():
    with HungServer() as server:
        yield server


@pytest.fixture
def other():
    with HungServer() as server:
        yield server


async def cancel(tasks) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def test_a_slow_response_is_left_to_the_timeout_of_the_caller(hung, other) -> None:
    both = asyncio.gather(
        HttpClient().post_json(hung.url, b"{}"), HttpClient().get(other.url, max_bytes=10)
    )
    await until(lambda: hung.connections and other.connections)
    await asyncio.wait([both], timeout=HTTPX_DEFAULT_TIMEOUT_S + 0.5)
    hung.respond()
    other.respond(b"late")
    assert await both == [200, b"late"]


async def read_post(connection) -> bytes:
    request = b""
    while not request.endswith(b"{}"):
        connection.settimeout(30)
        chunk = await asyncio.to_thread(connection.recv, 4096)
        assert chunk, "the client closed the connection"
        request += chunk
    return request


async def test_posts_share_a_connection_and_no_cookies(hung, monkeypatch) -> None:
    monkeypatch.setattr("node.runtime.network.keepalive_http_client.DRAIN_S", 30)
    client = HttpClient()
    for last in (b"", b"", b"connection: close\r\n"):
        posting = asyncio.ensure_future(client.post_json(hung.url, b"{}"))
        await until(lambda: hung.connections)
        assert b"a=b" not in await read_post(hung.connections[0])
        head = b"HTTP/1.1 200 OK\r\nset-cookie: a=b\r\ncontent-length: 2\r\n"
        hung.connections[0].sendall(head + last + b"\r\nok")
        assert await posting == 200
    assert len(hung.connections) == 1


@pytest.mark.parametrize(
    "body", [b"", b"no chunk\r\n", b"fffff\r\n" + bytes(70_000)], ids=["hung", "invalid", "large"]
)
async def test_a_post_succeeds_regardless_of_the_response_body(hung, body) -> None:
    posting = asyncio.ensure_future(HttpClient().post_json(hung.url, b"{}"))
    await until(lambda: hung.connections)
    await read_post(hung.connections[0])
    hung.connections[0].sendall(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n" + body)
    await until(posting.done)
    assert posting.result() == 200


async def test_a_hung_webhook_leaves_connections_to_another_on_its_server(hung) -> None:
    post = HttpClient().post_json
    posts = [asyncio.ensure_future(post(f"{hung.url}/hung", b"{}")) for _ in range(100)]
    await until(lambda: len(hung.connections) == 100)
    posts.append(asyncio.ensure_future(post(f"{hung.url}/other", b"{}")))
    await until(lambda: len(hung.connections) == 101)
    assert (await read_post(hung.connections[100])).startswith(b"POST /other ")
    await cancel(posts)


async def test_a_timeout_ends_a_send_to_a_syslog_server_that_does_not_read(hung) -> None:
    send = create_syslog_sender(hung.url.replace("http", "syslog"))
    sending = asyncio.ensure_future(send((b"x" * 999 + b"\n") * 30_000))
    await until(lambda: hung.connections)
    assert await asyncio.to_thread(hung.connections[0].recv, 1)
    sending.cancel()
    await until(sending.cancelled)


@pytest.mark.parametrize("row", ["", "read_source"])
async def test_a_hung_target_leaves_connections_and_permits_to_another(hung, other, row) -> None:
    text = f"hung={hung.url} other={other.url}".replace("://", "://access:secret-key@")
    remotes = BY_NAME["replication_targets"].parse(text)
    targets = RemoteTargets(remotes, HttpClient().send, Guard(CLOCK, SystemRng()), CLOCK)
    headers = {"accept-encoding": "identity"} if row else {}  # selects the HTTP client

    def get(name):
        bucket = targets.open_bucket(name, "bucket", row=row)
        return asyncio.ensure_future(bucket.send_request("GET", "key", (), headers))

    stuck = [get("hung") for _ in range(BACKGROUND_CALLS["read_source"].max_running)]
    await until(lambda: len(hung.connections) == 32)
    getting = get("other")
    await until(lambda: other.connections)
    await asyncio.to_thread(other.connections[0].recv, 1)
    other.respond(b"data")
    assert (await getting).body == b"data"
    assert len(hung.connections) == 32 and not any(task.done() for task in stuck)
    await cancel(stuck)


async def test_tokens_of_a_hung_issuer_do_not_queue_or_block_another(
    hung, other, monkeypatch
) -> None:
    monkeypatch.setitem(ADMIN, "issuer_keys", RetryPolicy(120.0, 120.0, max_running=1))
    verifier = IdTokenVerifier(HttpClient().get, Guard(CLOCK, SystemRng()), CLOCK)

    def verify(server):
        token = jwt.encode({"iss": server.url}, jwt.Key.load(Ed25519PrivateKey.generate(), "EdDSA"))
        provider = Provider(url=server.url, clients=("app",), created_s=0)
        deadline = CLOCK.monotonic() + 120
        return asyncio.ensure_future(
            verifier.verify(token, {provider.name: provider}, deadline=deadline)
        )

    first = [verify(hung) for _ in range(20)]
    await until(lambda: hung.connections)
    hung.connections[0].close()
    await until(lambda: all(task.done() for task in first))
    assert {task.exception().code for task in first} == {"IDPCommunicationError"}

    probe = verify(hung)
    await until(lambda: len(hung.connections) == 2)
    with pytest.raises(AuthError, match="could not be reached"):
        await verify(hung)
    unaffected = verify(other)
    await until(lambda: other.connections)
    assert not probe.done()
    await cancel([probe, unaffected])
