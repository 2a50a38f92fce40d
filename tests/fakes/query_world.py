"""The whole S3 port on real sockets with real identities, over documents and objects in memory."""

from __future__ import annotations

from typing import Any

import boto3
from botocore.config import Config

from node.guard.guard import Guard
from node.iam_api.api import QueryApi
from node.identity.directory_encryption import DirectoryCipher
from node.identity.key_usage import KeyUsageTracker
from node.identity.openid import TokenVerifier
from node.identity.replica import DirectoryReplica
from node.identity.service import Identity
from node.runtime.http import fetch
from node.runtime.system import SystemClock, SystemRng
from tests.fakes.s3_world import ROOT, ROOT_SECRET, FakeSettings, World
from tests.unit.identity_world import CLUSTER_ID, KEKS, REGION, Drives, Seen, Store

_CONFIG = Config(retries={"max_attempts": 0}, connect_timeout=10, read_timeout=30)


class ShiftedClock(SystemClock):
    """The system's clock, which a test may put forward."""

    ahead_s = 0.0

    def now(self) -> float:
        return super().now() + self.ahead_s


class Alone:
    """node.identity.ports.Broadcaster of a node without others."""

    async def broadcast(self, version: int, *, needed: int, deadline: float) -> int:
        return 0


class QueryWorld(World):
    def __init__(self, settings: FakeSettings | None = None) -> None:
        clock, rng = ShiftedClock(), SystemRng()
        self.documents = Store()
        self.old: list[str] = []  # nodes of an older program
        guard = Guard(clock, rng)
        self.replica = replica = DirectoryReplica(
            1,
            self.documents,
            Drives(),
            Alone(),
            DirectoryCipher(KEKS, CLUSTER_ID, rng),
            guard,
            clock,
            rng,
            Seen(),
            lambda name, version: None,
            lambda: 0,
            lambda level: tuple(self.old),
        )
        uses = KeyUsageTracker(self.documents, clock)
        self.identities = Identity(ROOT, ROOT_SECRET, REGION, replica, KEKS, clock, rng, uses)
        super().__init__(settings, identity=self.identities)
        self.shifted = clock
        self.app.query = QueryApi(
            lambda: self.identities,
            TokenVerifier(fetch, guard, clock),
            guard,
            self.metrics,
            clock,
            rng,
            log=self.log,
        )

    def client(
        self,
        service: str,
        key: str = ROOT,
        secret: str = ROOT_SECRET,
        token: str | None = None,
        config: Config | None = None,
    ) -> Any:
        """boto3's client for s3, iam or sts; all of them ask the same endpoint."""
        return boto3.client(
            service,
            endpoint_url=f"http://127.0.0.1:{self.port}",
            aws_access_key_id=key,
            aws_secret_access_key=secret,
            aws_session_token=token,
            region_name=REGION,
            config=_CONFIG.merge(config) if config is not None else _CONFIG,
        )
