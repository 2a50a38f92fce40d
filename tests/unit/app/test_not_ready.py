"""Tests that every API of a node responds with 503 until cluster bootstrap has finished."""

from __future__ import annotations

import hashlib
from pathlib import Path

import httpx

from iam.sigv4 import sign_headers
from node.app.machine import App
from node.app.storage_node import Node
from node.base.config.settings import load_settings

USER, PASSWORD = "admin", "long-enough"


async def test_every_api_responds_with_503_before_bootstrap(tmp_path: Path) -> None:
    environment = {
        "HOLDFAST_VOLUMES": f"{tmp_path}/disk{{1...4}}",
        "HOLDFAST_ROOT_USER": USER,
        "HOLDFAST_ROOT_PASSWORD": PASSWORD,
        "HOLDFAST_WORKERS": "1",
    }
    node = Node(load_settings({}, environment))  # never started, so it opens no port and no drive
    node.formation.bootstrap.waiting_for = ("node2 does not respond",)

    async def send(
        app: App, method: str, path: str, body: bytes = b"", kind: str = "", **signing: str
    ) -> httpx.Response:
        headers = {"host": "node1"} | ({"content-type": kind} if kind else {})
        if signing:
            region, digest = signing.pop("region"), hashlib.sha256(body).hexdigest()
            now = node.core.clock.now()
            headers |= sign_headers(
                method, path, (), headers, USER, PASSWORD, region, now, digest, **signing
            )
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as client:
            return await client.request(
                method, f"http://node1{path}", headers=headers, content=body
            )

    region, form = node.core.settings.region, "application/x-www-form-urlencoded"
    list_users = b"Action=ListUsers&Version=2010-05-08"
    keys = f'{{"access_key": "{USER}", "secret_key": "{PASSWORD}"}}'.encode()
    try:
        responses = {
            "S3 list": await send(node.apps.s3, "GET", "/", region=region),
            "S3 put": await send(node.apps.s3, "PUT", "/bucket/key", b"data", region=region),
            "IAM": await send(
                node.apps.s3, "POST", "/", list_users, form, region=region, service="iam"
            ),
            "MinIO admin": await send(node.apps.s3, "GET", "/minio/admin/v3/info", region=""),
            "admin": await send(node.apps.console, "GET", "/admin/v1/users", region=region),
            "login": await send(node.apps.console, "POST", "/api/login", keys, "application/json"),
        }
        for name, response in responses.items():
            assert response.status_code == 503, (name, response.text)
            assert "ServiceUnavailable" in response.text, name
        assert "node2 does not respond" in responses["admin"].text
        assert "<ErrorResponse" in responses["IAM"].text
        assert (await send(node.apps.s3, "GET", "/health/ready")).status_code == 503
        assert (await send(node.apps.s3, "GET", "/health/live")).status_code == 200
    finally:
        await node.stop()
