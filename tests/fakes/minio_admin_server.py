"""The MinIO admin API of one node, and a client that signs and encrypts requests as `mc admin` does."""

from __future__ import annotations

import hashlib
import json
from typing import Any

import httpx

from iam.sigv4 import encode_pairs, sign_headers
from node.api.iam.local_client import LocalIamClient
from node.api.minio.api import MinioAdminApi
from node.api.minio.body_encryption import BodyCipher, decrypt_body, encrypt_body
from node.api.minio.dispatch import PREFIX, MinioAdminDispatcher
from node.api.minio.types import HandlerDependencies
from node.runtime.guard.guard import Guard
from node.runtime.network.http_client import HttpClient
from node.services.identity.openid import IdTokenVerifier
from tests.fakes.console_server import Console, FakeSettings
from tests.fakes.in_process_cluster import InlineCpu
from tests.fakes.s3_server import FakeMetrics
from tests.fakes.virtual_time import SeededRng
from tests.unit.services.identity.identity_cluster import REGION, ROOT_PASSWORD, ROOT_USER

HOST = "node1:9000"
ROOT = (ROOT_USER, ROOT_PASSWORD)
# Selects PBKDF2, because Argon2 is slow and needs 64 MiB.
_HEAD = bytes(32) + b"\x02" + bytes(8)


class FakeRestarts:
    def __init__(self) -> None:
        self.names: tuple[str, ...] = ()

    async def start(self, names: tuple[str, ...], *, deadline: float) -> None:
        self.names = names


class MinioAdminServer(Console):
    def __init__(self, *, minio_compatible: bool = False) -> None:
        super().__init__(minio_compatible=minio_compatible)
        self.restarts = FakeRestarts()
        self.is_stopping = False
        identity = self.identities.identity(1)
        guard = Guard(self.clock, SeededRng())
        authorizer = LocalIamClient(
            lambda: identity,
            IdTokenVerifier(HttpClient().get, guard, self.clock),
            self.clock,
            FakeSettings.trusted_proxies,
        )
        services = HandlerDependencies(
            get_store=lambda: self.store,
            authorizer=authorizer,
            view=self.view,
            monitoring=self.view,
            restarts=self.restarts,
            clock=self.clock,
            region=REGION,
            s3=self.s3.local_client,
            is_stopping=lambda: self.is_stopping,
            minio_compatible=minio_compatible,
        )
        rng = SeededRng()
        api = MinioAdminApi(
            services,
            lambda: identity,
            BodyCipher(InlineCpu(), rng),
            guard,
            FakeMetrics(),
            self.clock,
            rng,
        )
        self.s3.madmin = MinioAdminDispatcher(api)

    async def ask(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        who: tuple[str, str] = ROOT,
        sealed: bool = False,
        region: str = "",
        **query: str | list[str],
    ) -> httpx.Response:
        """Sends a request that is signed for `region`. `sealed` encrypts its body."""
        data = (
            body if isinstance(body, bytes) else b"" if body is None else json.dumps(body).encode()
        )
        if sealed:
            data = encrypt_body(who[1], _HEAD, data)
        pairs = [
            (name, each)
            for name, value in query.items()
            for each in (value if isinstance(value, list) else [value])
        ]
        target = PREFIX.decode() + path
        digest = hashlib.sha256(data).hexdigest()
        headers = {"host": HOST}
        headers |= sign_headers(
            method, target, pairs, headers, *who, region, self.clock.now(), digest
        )
        transport = httpx.ASGITransport(self.s3, raise_app_exceptions=False)
        async with httpx.AsyncClient(transport=transport, base_url=f"http://{HOST}") as client:
            url = f"{target}?{encode_pairs(pairs)}" if pairs else target
            return await client.request(method, url, headers=headers, content=data)

    async def request_json(self, *arguments: Any, who: tuple[str, str] = ROOT, **named: Any) -> Any:
        """Sends a request and returns its decrypted JSON response."""
        answer = await self.ask(*arguments, who=who, **named)
        assert answer.status_code == 200, answer.text
        return json.loads(decrypt_body(who[1], answer.content))


def status_and_code(answer: httpx.Response) -> tuple[int, str]:
    return answer.status_code, answer.json()["Code"]
