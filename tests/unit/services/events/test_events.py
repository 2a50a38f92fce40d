"""Tests that bucket notifications are delivered at least once, in order per key."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from itertools import pairwise
from typing import Any

import pytest

from node.base import limits
from node.base.config.options import Secret
from node.base.errors import QuorumLost, Unavailable
from node.base.model.notifications import NOTIFICATION
from node.runtime.guard.shares import Share
from tests.fakes.in_process_cluster import InProcessCluster, simulate_with
from tests.unit.services.events.webhook_cluster import RULE, WebhookCluster, left, put


def run(scenario: Callable[[WebhookCluster], Awaitable[None]]) -> None:
    simulate_with(WebhookCluster, scenario)  # type: ignore[arg-type]


def test_each_event_is_delivered_once_and_in_order() -> None:
    async def scenario(world: WebhookCluster) -> None:
        await world.make("bucket", **{NOTIFICATION: RULE})
        etags = [await put(world, "a b/ü", b"%d" % n, at=1 + n % 4) for n in range(6)]
        await world.remove("a b/ü", at=3)
        await world.remove("never there", at=3)
        await world.run_delivery()
        names = [event["eventName"] for event in world.delivered]
        assert names == ["ObjectCreated:Put"] * 6 + ["ObjectRemoved:Delete"]
        about = [event["s3"]["object"] for event in world.delivered]
        assert [one["eTag"] for one in about[:6]] == etags
        assert {one["key"] for one in about} == {"a+b/%C3%BC"}
        order = [one["sequencer"] for one in about]
        assert order == sorted(set(order))
        assert await left(world) == 0
        await world.run_delivery()
        assert len(world.delivered) == 7

    run(scenario)


def test_writes_during_delivery_lose_no_event() -> None:
    async def scenario(world: WebhookCluster) -> None:
        await world.make("bucket", **{NOTIFICATION: RULE})
        done = asyncio.Event()

        async def writer(at: int) -> None:
            for n in range(12):
                await put(world, f"k{n % 3}", b"%d %d" % (at, n), at=at)

        async def deliver() -> None:
            while not done.is_set():
                await world.run_delivery(1)

        delivering = asyncio.ensure_future(deliver())
        await asyncio.gather(*(writer(at) for at in (1, 2, 3, 4)))
        done.set()
        await delivering
        await world.run_delivery()
        assert (
            len({e["s3"]["object"]["sequencer"] for e in world.delivered})
            == len(world.delivered)
            == 48
        )
        assert await left(world) == 0

    run(scenario)


def slowly(read: Any) -> Any:
    """Slows down document reads, so that one scan sees the outboxes at different times."""

    async def slow(name: str, *, deadline: float) -> Any:
        document = await read(name, deadline=deadline)
        await asyncio.sleep(0.03)
        return document

    return slow


def test_sequential_writes_on_different_nodes_keep_their_order(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Outboxes are read at different times, so an event is sent only by the second scan that finds it."""

    async def scenario(world: WebhookCluster) -> None:
        await world.make("bucket", **{NOTIFICATION: RULE})
        delivery = world.node(1).maintenance.delivery
        monkeypatch.setattr("node.services.events.outbox_poller.EVENTS_CONCURRENCY", 1)
        documents = world.node(1).engine.data_path.documents
        monkeypatch.setattr(documents, "read", slowly(documents.read))
        etags: list[str] = []
        done = asyncio.Event()

        async def deliver() -> None:
            while not done.is_set():
                await world.spawn(world.node(1).process, delivery.run_once())

        delivering = asyncio.ensure_future(deliver())
        for n in range(60):
            etags.append(await put(world, "k", b"%d" % n, at=4 - n % 4))
        done.set()
        await delivering
        await world.run_delivery()
        assert [event["s3"]["object"]["eTag"] for event in world.delivered] == etags

    run(scenario)


@pytest.mark.system
def test_acknowledged_events_survive_power_off() -> None:
    acknowledged = 0
    for moment in range(5, 400, 30):

        async def scenario(world: WebhookCluster, moment: int = moment) -> None:
            nonlocal acknowledged
            await world.make("bucket", **{NOTIFICATION: RULE})
            acknowledged_etags: list[str] = []

            async def write() -> None:
                for n in range(8):
                    acknowledged_etags.append(await put(world, "k", b"%d" % n))

            await world.lose_power_at(moment, write)
            delivered = [event["s3"]["object"]["eTag"] for event in world.delivered]
            assert set(acknowledged_etags) <= set(delivered), moment
            first = [delivered.index(etag) for etag in acknowledged_etags]
            assert first == sorted(first), moment
            acknowledged += len(acknowledged_etags)

        run(scenario)
    assert acknowledged > 20


def test_failing_webhook_is_retried_with_backoff() -> None:
    async def scenario(world: WebhookCluster) -> None:
        await world.make("bucket", **{NOTIFICATION: RULE})
        asked: list[float] = []

        def down(event: dict[str, Any]) -> int:
            asked.append(world.clock.monotonic())
            if len(asked) % 2:
                raise Unavailable("cannot be reached")
            return 503

        world.answer = down
        for n in range(3):
            await put(world, "k", b"%d" % n)
        await world.run_delivery(60)
        (listed,) = world.node(1).engine.scheduler.job("events").build_reports()
        assert listed.remaining == 3 and listed.blocked.startswith("the webhook")
        pauses = [after - before for before, after in pairwise(asked)]
        assert 3 <= len(asked) <= 6 and pauses == sorted(pauses)
        status = world.node(1).maintenance.delivery.status
        assert status.waiting.total() == 3 and status.problem.startswith("the webhook hook ")
        world.answer = lambda event: 200
        await asyncio.sleep(limits.MAX_EVENTS_BACKOFF_S)
        await world.run_delivery()
        assert len(world.delivered) == 3 and status.waiting.total() == 0 and await left(world) == 0
        await world.run_delivery(1)
        assert status.problem == ""

    run(scenario)


def test_rejected_event_blocks_only_its_key_and_expires(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("node.services.events.event_delivery.EVENTS_KEEP_S", 30.0)

    async def scenario(world: WebhookCluster) -> None:
        await world.make("bucket", **{NOTIFICATION: RULE})
        world.answer = lambda event: 400 if event["s3"]["object"]["key"] == "bad" else 200
        for key in ("bad", "good", "bad", "fine"):
            await put(world, key)
        await world.run_delivery(4)
        assert sorted(world.delivered_keys) == ["fine", "good"]
        assert world.node(1).maintenance.delivery.status.waiting.total() == 2
        await asyncio.sleep(30)
        await world.run_delivery()
        assert await left(world) == 0 and len(world.delivered) == 2

    run(scenario)


def test_unreadable_outbox_is_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(world: WebhookCluster) -> None:
        await world.make("bucket", **{NOTIFICATION: RULE})
        await put(world, "k")

        async def lost(*_: Any, **__: Any) -> None:
            raise QuorumLost("two nodes are offline")

        delivery = world.node(1).maintenance.delivery
        with monkeypatch.context() as patched:
            patched.setattr(world.node(1).engine.data_path.documents, "read", lost)
            await world.run_delivery()
        assert "two nodes are offline" in delivery.status.problem and not world.delivered
        await world.run_delivery()
        assert world.delivered_keys == ["k"]

    run(scenario)


def test_outboxes_are_rarely_scanned_without_webhooks() -> None:
    async def scenario(world: InProcessCluster) -> None:
        delivery = world.node(1).maintenance.delivery
        looks = []

        async def look(*_: Any, **__: Any) -> Any:
            looks.append(world.clock.monotonic())
            return [], None

        world.node(1).engine.data_path.lister.list_entries = look
        for _ in range(100):
            await delivery.run_once()
            await asyncio.sleep(1)
        assert len(looks) == 3  # one counts the pages

    simulate_with(InProcessCluster, scenario)


def test_full_outbox_refuses_writes_and_loses_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.services.events.event_outbox.EVENTS_DOCUMENT_BYTES", 1500)
    monkeypatch.setattr("node.services.events.event_outbox.EVENTS_DOCUMENTS", 4)

    async def scenario(world: WebhookCluster) -> None:
        await world.make("bucket", **{NOTIFICATION: RULE})
        taken = 0
        with pytest.raises(Unavailable, match="too many events"):
            while taken < 100:
                await put(world, f"k{taken}")
                taken += 1
        assert taken >= limits.EVENTS_TRIES
        await world.run_delivery()
        assert {f"k{n}" for n in range(taken)} == set(world.delivered_keys)
        await put(world, "again")

    run(scenario)


def test_a_removed_node_leaves_its_events_and_its_share_of_the_outbox(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("node.services.events.event_outbox.EVENTS_DOCUMENT_BYTES", 1)
    monkeypatch.setattr("node.services.events.event_outbox.EVENTS_DOCUMENTS", 48)

    async def scenario(world: WebhookCluster) -> None:
        await world.make("bucket", **{NOTIFICATION: RULE})
        await world.write("left behind", at=4)
        world.power_off(4)
        await world.detect_failures()
        for node in world.up():
            node.engine.apply_topology(replace(node.engine.topology, nodes=world.names[:3]), ())
        for number in range(48 // 3):
            await put(world, f"k{number}")
        await world.run_delivery()
        assert len(set(world.delivered_keys)) == 48 // 3 + 1

    run(scenario)


class TwoWebhookCluster(WebhookCluster):
    """Adds a webhook that never responds."""

    webhooks = {**WebhookCluster.webhooks, "hung": Secret("http://hung/")}

    async def post(self, sender: str, url: str, data: bytes) -> int:
        if url == "http://hung/":
            await asyncio.Event().wait()
        return await super().post(sender, url, data)


def test_a_hung_webhook_neither_refuses_nor_delays_the_events_of_another(monkeypatch) -> None:
    monkeypatch.setattr("node.services.events.event_outbox.EVENTS_DOCUMENT_BYTES", 1500)
    monkeypatch.setattr("node.services.events.event_outbox.EVENTS_DOCUMENTS", 4)

    async def scenario(world: TwoWebhookCluster) -> None:
        await world.make("bucket", **{NOTIFICATION: RULE})
        await world.make("stuck", **{NOTIFICATION: RULE.replace(":hook", ":hung")})
        with pytest.raises(Unavailable, match="too many events"):
            for number in range(100):
                await world.write(f"k{number}", b"1", to="stuck")
        delivering = asyncio.ensure_future(world.run_delivery(60))
        for number in range(6):
            await put(world, f"k{number}")
            await asyncio.sleep(4)
            assert len(world.delivered) == number + 1
        await delivering

    simulate_with(TwoWebhookCluster, scenario)


def test_the_backlog_of_one_account_fails_no_write_of_another(monkeypatch) -> None:
    monkeypatch.setattr("node.services.events.event_outbox.EVENTS_DOCUMENT_BYTES", 1500)
    monkeypatch.setattr("node.services.events.event_outbox.EVENTS_DOCUMENTS", 4)

    async def scenario(world: WebhookCluster) -> None:
        await world.make("bucket", **{NOTIFICATION: RULE})
        share = Share("greedy")
        for node in world.nodes.values():
            node.engine.buckets.get_share = lambda _: share
        with pytest.raises(Unavailable, match="too many events"):
            for number in range(100):
                await put(world, f"k{number}")
        share = Share("other")
        await put(world, "other")
        share = None
        await put(world, "root")
        await world.run_delivery()
        assert {"other", "root"} <= set(world.delivered_keys)

    run(scenario)
