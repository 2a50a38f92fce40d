"""Tests which requests may use a session, and which hosts may share the console's origin."""

from __future__ import annotations

import base64
from dataclasses import replace
from typing import Any

import msgspec
import pytest

from node.api.admin import session
from node.api.s3.console_isolation import ConsoleOrigin
from tests.fakes import console_server
from tests.fakes.console_server import HOST, Console, FakeSettings
from tests.unit.services.identity.identity_cluster import ROOT_PASSWORD, ROOT_USER

KEYS = {"access_key": ROOT_USER, "secret_key": ROOT_PASSWORD}


@pytest.mark.parametrize(
    ("console_url", "s3_url", "shared", "apart"),
    [
        ("https://h/ui", None, "h H:443 h:9000 10.0.0.1:9000 upstream", "a.web.h a.s3.h:8443"),
        ("https://h/ui", "https://s3.h", "h upstream", "s3.h s3.h:443"),
        ("https://h:8443/ui", "https://h:8443", "h h:8443 upstream", "a.web.h"),
        ("https://ui.web.h:8443/ui", None, "ui.web.h ui.web.h:8443", "a.web.h"),
        ("https://h", "https://h", "h upstream", "a.web.h"),
        ("https://h:9001", None, "h:9001 h", "h:9000 upstream"),
        ("https://h:9001", "https://h", "h:9001", "h h:9000"),
    ],
)
def test_only_a_name_of_s3_proves_another_origin(
    console_url: str, s3_url: str | None, shared: str, apart: str
) -> None:
    settings: Any = FakeSettings(
        console_url=console_url, s3_url=s3_url, domains=("s3.h",), website_domain="web.h"
    )
    origin = ConsoleOrigin(settings)
    assert [h for h in (*shared.split(), *apart.split()) if origin.may_be_at(h)] == shared.split()


async def test_a_forwarded_host_adds_the_sandbox() -> None:
    settings: Any = FakeSettings(console_url="https://h/ui", website_domain="web.h")
    sent: list[Any] = []

    async def send(message: Any) -> None:
        sent.append(bool(message["headers"]))

    for more in ([], [(b"x-forwarded-host", b"h")], [(b"forwarded", b'for=a;Host="h"')]):
        scope = {"path": "/", "headers": [(b"host", b"a.web.h"), *more]}
        start = {"type": "http.response.start", "status": 304, "headers": []}
        await ConsoleOrigin(settings).sandbox_if_shared(scope, send)(start)
    assert sent == [False, True, True]


@pytest.mark.parametrize(("console_url", "status"), [(None, 403), (f"http://{HOST}", 200)])
async def test_no_login_where_stored_pages_have_no_sandbox(
    monkeypatch: pytest.MonkeyPatch, console_url: str | None, status: int
) -> None:
    class Shared(FakeSettings):
        def __new__(cls) -> Any:
            return replace(FakeSettings(), s3_url=f"http://{HOST}", console_url=console_url)

    monkeypatch.setattr(console_server, "FakeSettings", Shared)
    for headers in ({}, {"origin": f"http://{HOST}"}):
        answer = await Console().client().post("/api/login", json=KEYS, headers=headers)
        assert (answer.status_code, "set-cookie" in answer.headers) == (status, status == 200)


async def test_another_origin_may_only_link_to_pages() -> None:
    client = await Console().logged_in()
    del client.headers["X-CSRF-Token"]
    for path, kind, status in (
        ("/buckets", "document", 200),
        ("/buckets", "empty", 403),
        ("/api/buckets", "document", 403),
        ("/admin/v1/heal/census", "image", 403),
    ):
        headers = {"sec-fetch-site": "same-site", "sec-fetch-dest": kind}
        assert (await client.get(path, headers=headers)).status_code == status, (path, kind)


def test_a_cookie_of_0_4_0_is_refused_and_its_nodes_can_read_a_new_one() -> None:
    class Older(msgspec.Struct, array_like=True):
        format: int
        access_key: str
        expires_s: int
        nonce: bytes
        session_token: str = ""
        key_created_s: float = 0.0

    token, _, _ = session.issue_session([b"k"], "ann", "secret", now_s=0, nonce=b"12345678")
    claims = session.decode_session(token)
    assert claims is not None
    older = msgspec.msgpack.decode(claims.payload, type=Older)
    assert (older.format, older.access_key) == (1, "ann")
    stolen = base64.urlsafe_b64encode(msgspec.msgpack.encode(older) + claims.mac).decode()
    assert session.decode_session(stolen) is None
