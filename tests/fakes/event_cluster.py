"""Base class of the in-process clusters that test bucket notifications and replication."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from node.base import limits
from node.base.errors import HoldfastError
from node.base.model.notifications import RequestOrigin, removal_event_name
from node.base.model.objects import NewObjectMetadata
from node.base.protocol.record import Record
from node.cluster.shards.upload_bodies import BytesBody
from tests.fakes.in_process_cluster import FakeNode, InProcessCluster, NodePoweredOff


class EventCluster(InProcessCluster):
    """A cluster whose writes queue events, as the S3 API's do. Subclasses name the delivery job in `run_once`."""

    def run_once(self, node: FakeNode) -> Awaitable[None]:
        raise NotImplementedError

    async def make(self, name: str, **settings: str) -> None:
        await self.on(1, lambda o, d: o.create_bucket(name, "root", settings=settings, deadline=d))

    async def write(
        self, key: str, data: bytes = b"1", *, to: str = "bucket", at: int = 1, **new: Any
    ) -> Record:
        async def work(objects: Any, deadline: float) -> Record:
            record = await objects.put(
                to, key, BytesBody(data), NewObjectMetadata(**new), deadline=deadline
            )
            await objects.publish_event(to, key, "ObjectCreated:Put", record, RequestOrigin("root"))
            return record

        return await self.on(at, work)

    async def remove(self, key: str, *, of: str = "bucket", at: int = 1) -> None:
        async def work(objects: Any, deadline: float) -> None:
            gone = await objects.delete(of, key, deadline=deadline)
            if gone is not None:
                await objects.publish_event(
                    of, key, removal_event_name(gone), gone, RequestOrigin("root")
                )

        await self.on(at, work)

    async def run_delivery(self, count: int = 3) -> None:
        for _ in range(count):
            for node in self.up():
                await self.spawn(node.process, self.run_once(node))
            await asyncio.sleep(limits.EVENTS_INTERVAL_S)

    async def lose_power_at(self, moment: int, work: Callable[[], Awaitable[None]]) -> None:
        """Powers off node 1, which takes the writes and delivers their events, at its `moment`th message.

        The other nodes then deliver the remaining events.
        """
        left_over = [moment]
        name = self.node(1).name

        def sent(sender: str, _target: str, _what: str) -> None:
            left_over[0] -= sender == name
            if left_over[0] == 0:
                self.power_off(1)

        async def deliver() -> None:
            for _ in range(4):
                node = self.node(1)
                await asyncio.wait({self.spawn(node.process, self.run_once(node))})
                await asyncio.sleep(0.05)

        self.on_send = sent
        with suppress(HoldfastError, NodePoweredOff):
            await asyncio.gather(work(), deliver(), return_exceptions=True)
        if self.node(1).process.alive:
            self.power_off(1)
        self.on_send = lambda sender, target, what: None
        await self.detect_failures()
        await self.run_delivery(4)
