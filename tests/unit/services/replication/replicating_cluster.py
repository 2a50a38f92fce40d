"""An in-process cluster that replicates to its own S3 API, and requests for it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Any

import httpx

from node.api.s3.app import create_app
from node.base import limits
from node.base.config.options import RemoteTargetConfig, Secret
from node.base.model.object_lock_rules import ObjectLockState
from node.base.model.objects import Subresource
from node.base.model.replication import REPLICATION, ResyncProgress, replication_status
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.runtime.network.http_client import HttpResponse
from tests.fakes.event_cluster import EventCluster
from tests.fakes.in_process_cluster import FakeNode, simulate_with
from tests.fakes.s3_server import (
    ROOT,
    ROOT_SECRET,
    FakeHealth,
    FakeMetrics,
    FakeSettings,
    root_identity,
)
from tests.unit.services.identity import identity_cluster

TO_COPY = (
    "<ReplicationConfiguration><Role>r</Role><Rule><ID>all</ID><Priority>1</Priority><Filter/>"
    "<Status>Enabled</Status><Destination><Bucket>arn:aws:s3:::%s</Bucket></Destination>"
    "<DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>"
    "</Rule></ReplicationConfiguration>"
)


class ReplicatingCluster(EventCluster):
    """A cluster that is its own replication target."""

    replication_targets = {
        "default": RemoteTargetConfig(
            endpoint="http://there:9000",
            region="us-east-1",
            access_key=ROOT,
            secret=Secret(ROOT_SECRET),
        )
    }

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.requests: list[tuple[str, str]] = []
        self.apps: dict[Any, Any] = {}  # by serving node
        self.fault: Callable[[str, str], HttpResponse | None] = lambda method, url: None

    def run_once(self, node: FakeNode) -> Awaitable[None]:
        return node.maintenance.replication.run_once()

    async def request(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: bytes | AsyncIterator[bytes],
        *,
        max_bytes: int,
    ) -> HttpResponse:
        self.requests.append((method, httpx.URL(url).raw_path.decode()))
        await asyncio.sleep(0.01)
        fault = self.fault(method, url)
        if fault is not None:
            return fault
        node = self.up()[-1]
        if node not in self.apps:
            identity = root_identity(identity_cluster.IdentityCluster(nodes=1))
            self.apps[node] = create_app(
                lambda node=node: node.objects,
                lambda: identity,
                FakeMetrics(),
                self.clock,
                node.rng,
                FakeSettings(),
                FakeHealth(),
                node.guard,
            )
        app = _copying(self.apps[node])
        encoded = [(name.encode(), value.encode()) for name, value in headers.items()]
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app=app)) as client:
            answer = await client.request(method, url, headers=encoded, content=body)
        return HttpResponse(answer.status_code, dict(answer.headers), answer.content)


def _copying(app: Any) -> Any:
    """Copies response bodies, because httpx keeps views of buffers that the node reuses."""

    async def copying(scope: Any, receive: Any, send: Any) -> None:
        async def copied(message: dict[str, Any]) -> None:
            body = {"body": bytes(message["body"])} if "body" in message else {}
            await send({**message, **body})

        await app(scope, receive, copied)

    return copying


def third_party_target(method: str, url: str) -> HttpResponse | None:
    """Makes the remote target look like another vendor's S3 server."""
    if method == "HEAD" or "holdfast" in url:
        return HttpResponse(200, {"server": "other"}, b"")
    return None


def run(scenario: Callable[[ReplicatingCluster], Awaitable[None]]) -> None:
    simulate_with(ReplicatingCluster, scenario)  # type: ignore[arg-type]


async def bucket(world: ReplicatingCluster, name: str, to: str = "", **settings: str) -> None:
    settings |= {"versioning": "Enabled"} | ({REPLICATION: TO_COPY % to} if to else {})
    await world.make(name, **settings)


async def put(
    world: ReplicatingCluster,
    key: str,
    data: bytes = b"1",
    *,
    to: str = "here",
    at: int = 1,
    **new: Any,
) -> Record:
    return await world.write(key, data, to=to, at=at, **new)


async def versions(world: ReplicatingCluster, name: str) -> list[tuple[str, str, str, int]]:
    page = await world.on(2, lambda o, d: o.list_versions(name, deadline=d))
    return [(v.key, v.version_id, v.etag, v.mtime_ns) for v in page.versions]


async def state(world: ReplicatingCluster, key: str, version: str = "", name: str = "here") -> str:
    return replication_status(
        await world.on(3, lambda o, d: o.head(name, key, version=version, deadline=d))
    )


async def run_resync(world: ReplicatingCluster, name: str = "here") -> ResyncProgress:
    for _ in range(6):
        for node in world.up():
            await world.spawn(node.process, node.maintenance.resync.run_once())
        await world.run_delivery()
        await asyncio.sleep(limits.RESYNC_POLL_INTERVAL_S)
    node = world.up()[-1]
    return await node.engine.resync_scans.read(name, deadline=world.clock.monotonic() + 5)


async def rules(world: ReplicatingCluster, to: str) -> None:
    def change(settings: dict[str, str]) -> None:
        settings[REPLICATION] = TO_COPY % to

    await world.on(1, lambda o, d: o.configure_bucket("here", change, at_once=True, deadline=d))


async def tag(
    world: ReplicatingCluster, key: str, version: str = "", at: int = 1, **tags: str
) -> Record:
    return await world.on(
        at,
        lambda o, d: o.update_metadata(
            "here", key, lambda r: records.replace(r, tags=tags), version=version, deadline=d
        ),
    )


async def protect(
    world: ReplicatingCluster, key: str, aspect: Subresource, **protection: Any
) -> None:
    def change(there: ObjectLockState) -> ObjectLockState:
        return replace(there, **protection)

    await world.on(
        2, lambda o, d: o.update_object_lock_state("here", key, change, aspect=aspect, deadline=d)
    )
