"""An in-process cluster that delivers its events to a recording webhook."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Any

from node.base.config.options import Secret
from node.cluster.quorum.cluster import SYSTEM_BUCKET
from tests.fakes.event_cluster import EventCluster
from tests.fakes.in_process_cluster import FakeNode

RULE = (
    "<NotificationConfiguration><QueueConfiguration><Id>r</Id><Queue>arn:aws:sqs:::hook</Queue>"
    "<Event>s3:ObjectCreated:*</Event><Event>s3:ObjectRemoved:*</Event>"
    "</QueueConfiguration></NotificationConfiguration>"
)


class WebhookCluster(EventCluster):
    """A cluster with a webhook that records its events."""

    webhooks = {"hook": Secret("http://hook/")}

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.delivered: list[dict[str, Any]] = []
        self.answer: Callable[[dict[str, Any]], int] = lambda event: 200

    def run_once(self, node: FakeNode) -> Awaitable[None]:
        return node.maintenance.delivery.run_once()

    async def post(self, sender: str, url: str, data: bytes) -> int:
        assert url == "http://hook/"
        await asyncio.sleep(0.01)
        (event,) = json.loads(data)["Records"]
        status = self.answer(event)
        if status == 200:
            self.delivered.append(event)
        return status

    @property
    def delivered_keys(self) -> list[str]:
        return [event["s3"]["object"]["key"] for event in self.delivered]


async def put(world: WebhookCluster, key: str, data: bytes = b"1", at: int = 1) -> str:
    """Returns the ETag."""
    return (await world.write(key, data, at=at)).etag


async def left(world: WebhookCluster) -> int:
    """Counts the outbox documents."""
    entries, _ = await world.on(
        2,
        lambda o, d: world.node(2).engine.data_path.lister.list_entries(
            SYSTEM_BUCKET, prefix=b"events/", after=b"", limit=1000, deadline=d
        ),
    )  # fmt: skip
    return len(entries)
