"""Tests that the cost of delivering an event, and of waiting for a target, does not depend on the backlog."""

from __future__ import annotations

import asyncio
import cProfile
import json
from collections.abc import Awaitable
from itertools import cycle

import msgspec
import pytest

from node.app.status.replication import fetch_replication_status
from node.base.errors import Unavailable
from node.base.limits import EVENTS_CONCURRENCY
from node.base.model.notifications import NOTIFICATION, NotificationEvent
from node.base.protocol import drive_ops
from node.base.protocol.record import SYSTEM_BUCKET
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.services.events.event_outbox import EVENTS, REPLICATION, EventOutbox
from node.services.jobs.controls import JobSettings
from tests.fakes.in_process_cluster import InProcessCluster, simulate_with
from tests.unit.services.events.webhook_cluster import RULE, WebhookCluster, left, put
from tests.unit.services.replication import replicating_cluster as replication

SIZES = (400, 4000)


async def queue_events(world: InProcessCluster, count: int, prefix: str = EVENTS) -> None:
    """Fills one document for each 100 events, on the nodes in turn."""
    nodes = world.up()
    outboxes = [
        EventOutbox(node.engine.cluster, node.engine.data_path.documents, node.rng, prefix)
        for node in nodes
    ]
    for first, (node, outbox) in zip(
        range(0, count, 100), cycle(zip(nodes, outboxes, strict=True))
    ):
        events = tuple(
            NotificationEvent("hook", "bucket", key, "1", world.clock.now(), describe(key))
            for key in (f"k{number}" for number in range(first, first + 100))
        )
        await world.spawn(node.process, outbox.add(events))


def describe(key: str) -> str:
    return json.dumps({"s3": {"object": {"key": key}}, "padding": "x" * 500})


async def count_calls(work: Awaitable[None]) -> int:
    """Returns the number of function calls in all nodes and drives."""
    with cProfile.Profile() as profile:
        await work
    return sum(entry.callcount for entry in profile.getstats())


@pytest.mark.system
def test_an_event_costs_the_same_at_ten_times_the_backlog() -> None:
    per_event = []
    for size in SIZES:

        async def scenario(world: WebhookCluster, size: int = size) -> None:
            await queue_events(world, size)
            per_event.append(await count_calls(world.run_delivery(2)) / size)
            assert sorted(world.delivered_keys) == sorted(f"k{n}" for n in range(size))
            assert await left(world) == 0

        simulate_with(WebhookCluster, scenario, drives=1)
    assert per_event[1] <= per_event[0]


@pytest.mark.system
def test_waiting_for_a_target_costs_little_at_any_backlog() -> None:
    def refuse(_event: object) -> int:
        raise Unavailable("cannot be reached")

    costs = []
    for size in (5000, 50_000):

        async def scenario(world: WebhookCluster, size: int = size) -> None:
            world.answer = refuse
            await queue_events(world, size)
            await world.run_delivery(40)
            costs.append(await count_calls(world.run_delivery(40)))
            assert world.node(1).maintenance.delivery.status.waiting.total() == size

        simulate_with(WebhookCluster, scenario, drives=1)
    assert costs[1] <= 1.5 * costs[0]


def test_delivered_events_leave_one_tombstone_for_each_outbox() -> None:
    async def scenario(world: WebhookCluster) -> None:
        await world.make("bucket", **{NOTIFICATION: RULE})
        for number in range(12):
            await put(world, f"k{number}", at=1 + number % 2)
            await world.run_delivery(2)
        assert len(world.delivered) == 12
        node = world.node(1)
        scan = drive_ops.Scan(SYSTEM_BUCKET, EVENTS.encode())
        view, deadline = node.engine.cluster.views[0], world.clock.monotonic() + 5
        replies = await run_ops_on_slots(node.engine.cluster, view, {0: (scan,)}, deadline=deadline)
        assert len(replies[0][0].entries) == 2

    simulate_with(WebhookCluster, scenario, drives=1)


def test_counting_a_bucket_s_backlog_again_reads_only_changed_documents() -> None:
    async def scenario(world: WebhookCluster) -> None:
        await queue_events(world, 500, REPLICATION)
        maintenance, names = world.node(3).maintenance, []
        read = maintenance.engine.data_path.documents.read
        maintenance.engine.data_path.documents.read = lambda name, **how: (
            names.append(name) or read(name, **how)
        )

        async def count() -> tuple[int, int]:
            names.clear()
            queued = await world.on(
                3, lambda _, d: maintenance.replication_backlog.count_queued("bucket", deadline=d)
            )
            return len(queued["hook"].versions), len(names)

        assert await count() == (500, 5)
        await queue_events(world, 100, REPLICATION)  # the same versions again
        assert await count() == (500, 1)

    simulate_with(WebhookCluster, scenario, drives=1)


@pytest.mark.parametrize("load", [0.0, 1.0])
def test_replication_keeps_every_sender_busy_at_any_client_load(load: float) -> None:
    count, delivery_s = 800, 0.035

    async def scenario(world: replication.ReplicatingCluster) -> None:
        await queue_events(world, count, REPLICATION)
        engine, times, spread = world.node(1).engine, [], cycle((0.4, 1.3, 0.7, 1.6, 1.0))

        async def deliver(_event: NotificationEvent) -> None:
            await asyncio.sleep(delivery_s * next(spread))
            times.append(world.clock.monotonic())

        world.node(1).maintenance.replication._sender.deliver = deliver  # noqa: SLF001
        engine.scheduler.main_process_state = msgspec.structs.replace(
            engine.scheduler.build_state(), load=load
        )
        await world.run_delivery(2)
        assert len(times) == count
        assert times[-1] - times[0] <= 1.1 * count * delivery_s / EVENTS_CONCURRENCY

    simulate_with(replication.ReplicatingCluster, scenario, drives=1)


def test_paused_replication_sends_nothing_and_reports_its_backlog() -> None:
    async def scenario(world: replication.ReplicatingCluster) -> None:
        await replication.bucket(world, "here", to="there")
        await replication.bucket(world, "there")
        scheduler = world.node(1).engine.scheduler
        scheduler.controls.settings = JobSettings(paused=frozenset({"replication"}))
        for key in ("a", "b"):
            await replication.put(world, key)
        await world.run_delivery()
        (report,) = scheduler.build_reports()
        assert (report.done, report.total) == (0, 2) and await world.keys(bucket="there") == []
        maintenance = world.node(3).maintenance
        status = await world.on(
            3, lambda _, d: fetch_replication_status(maintenance, "here", {}, deadline=d)
        )
        (destination,) = status.destinations
        assert destination.waiting == 2 and destination.oldest_s > 1
        scheduler.controls.settings = JobSettings()
        await asyncio.sleep(1)
        await world.run_delivery()
        assert await world.keys(bucket="there") == ["a", "b"] and not scheduler.build_reports()

    simulate_with(replication.ReplicatingCluster, scenario, drives=1)
