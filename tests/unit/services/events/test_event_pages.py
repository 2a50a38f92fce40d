"""Tests that a queue far longer than the outboxes loses nothing, keeps each key's order and needs little memory."""

from __future__ import annotations

import asyncio
import json
import random
from collections import defaultdict
from contextlib import asynccontextmanager, suppress

import pytest
from structlog.testing import capture_logs

from node.base.config.options import Secret
from node.base.errors import HoldfastError, Shed, Unavailable
from node.base.limits import EVENTS_INTERVAL_S
from node.base.model.notifications import NotificationEvent
from node.services.documents.store import DocumentCorrupt
from node.services.events import event_outbox, event_overflow, event_pages
from node.services.events.event_backlog import EventBacklog, OutboxDocument
from node.services.events.event_pages import MARKER, PAGES
from tests.fakes.event_cluster import EventCluster
from tests.fakes.in_process_cluster import NodePoweredOff, simulate_with

EVENT_BYTES = 100
LOADED_EVENTS = 60


@pytest.fixture(autouse=True)
def small_sizes(monkeypatch):
    monkeypatch.setattr(event_outbox, "EVENTS_DOCUMENT_BYTES", 4 * 140)
    monkeypatch.setattr(event_outbox, "EVENTS_DOCUMENTS", 1)
    monkeypatch.setattr(event_pages, "PAGE_BYTES", 20 * EVENT_BYTES)
    monkeypatch.setattr(event_overflow, "LOADED_BYTES", LOADED_EVENTS * EVENT_BYTES)
    monkeypatch.setattr(event_overflow, "LOADED_EVENTS_WHILE_FAILING", 10)
    monkeypatch.setattr("node.services.events.event_delivery.MAX_EVENTS_BACKOFF_S", 4.0)


class Receivers(EventCluster):
    """Two webhooks, and the reference: the acknowledged and the received events of each key, in order."""

    webhooks = {"a": Secret("a"), "b": Secret("b")}

    def __init__(self, **options):
        super().__init__(**{"drives": 1, **options})
        self.respond = lambda target, key: 503
        self.delay_s = 0.01
        self.acknowledged, self.received = defaultdict(list), defaultdict(list)
        self.count = 0

    def run_once(self, node):
        return node.maintenance.delivery.run_once()

    async def post(self, sender, url, data):
        await asyncio.sleep(self.delay_s)
        (record,) = json.loads(data)["Records"]
        if (status := self.respond(url, record["key"])) == 200:
            self.received[url, record["key"]].append(record["number"])
        return status

    def make_event(self, key, target="a"):
        self.count += 1
        record = json.dumps({"key": key, "number": self.count}).ljust(EVENT_BYTES - len(key))
        now = self.clock.now()
        return NotificationEvent(target, "bucket", key, f"{self.count:08}", now, record)

    async def queue(self, key, target="a", at=1):
        event = self.make_event(key, target)
        self.node(at).objects.outbox.require_room(target)
        await self.on(at, lambda objects, _: objects.outbox.add((event,), None))
        self.acknowledged[target, key].append(int(event.order))

    async def queue_many(self, count, keys=7, target="a"):
        for number in range(count):
            await self.queue(f"k{number % keys}", target, at=1 + number % len(self.names))

    @asynccontextmanager
    async def delivering(self):
        """Runs the job on every node that is up, as the scheduler does."""

        async def run(number):
            while True:
                if (node := self.node(number)).process.alive:
                    task = self.spawn(node.process, self.run_once(node))
                    try:
                        await asyncio.wait([task])
                    finally:
                        task.cancel()
                    assert task.cancelled() or task.result() is None
                await asyncio.sleep(EVENTS_INTERVAL_S)

        async with asyncio.TaskGroup() as group:
            loops = [group.create_task(run(n + 1)) for n in range(len(self.names))]
            yield
            for loop in loops:
                loop.cancel()

    async def list_documents(self, prefix="event"):
        async def list_names(objects, _deadline):
            scan = objects.lister.scan_system_bucket(prefix, lambda: self.clock.monotonic() + 10)
            return [name async for entry in scan if (name := entry.key.decode()) != MARKER]

        return await self.on(len(self.names), list_names)

    async def drain(self):
        self.respond = lambda target, key: 200
        for _ in range(200):
            await asyncio.sleep(2)
            if not await self.list_documents():
                return
        pytest.fail(f"left: {await self.list_documents()}")

    def check_order(self, *, exactly_once=False):
        """Every acknowledged event has arrived, and for the first time after those before it."""
        for lane, numbers in self.acknowledged.items():
            got = self.received[lane] if exactly_once else dict.fromkeys(self.received[lane])
            assert [number for number in got if number in numbers] == numbers, lane

    @property
    def delivery(self):
        return self.up()[0].maintenance.delivery

    @property
    def overflow(self):
        return self.delivery._overflow  # noqa: SLF001

    def list_problems(self):
        return [(problem.code, problem.subject) for problem in self.delivery.list_problems()]


@pytest.mark.parametrize("nodes", [1, 4])
def test_a_long_outage_refuses_nothing_and_holds_few_events_in_memory(nodes):
    async def scenario(world):
        async with world.delivering():
            await world.queue_many(500)
            await asyncio.sleep(3)
            assert world.delivery.status.waiting == {"a": 500}
            assert world.overflow.loaded.waiting.total() <= LOADED_EVENTS + 20
            assert len(await world.list_documents(PAGES)) <= 2 * 500 // 20
            world.delay_s, peak = 0.2, 0

            def accept(_target, _key):
                nonlocal peak
                peak = max(peak, world.overflow.loaded.waiting.total())
                return 200

            world.respond = accept
            await world.queue_many(100)  # these must not overtake
            await world.until(lambda: not world.delivery.status.waiting, 200)
            await world.drain()
        assert 0 < peak <= LOADED_EVENTS + 20
        world.check_order(exactly_once=True)

    simulate_with(Receivers, scenario, nodes=nodes)


def test_polls_are_not_spaced_out_while_events_arrive_for_a_dead_target(monkeypatch):
    """The delay grew with the outbox, which then filled up before the next poll."""
    monkeypatch.setattr("node.services.events.event_delivery.STALLED_POLL_S_PER_DOCUMENT", 5 / 8)

    async def scenario(world):
        async with world.delivering():
            await world.queue_many(400)
        assert not await world.list_documents("events/reserve")
        assert max(waits) < 3

    waits, add = [], event_outbox.EventOutbox.add

    async def timed(outbox, events):
        began = asyncio.get_running_loop().time()
        await add(outbox, events)
        waits.append(asyncio.get_running_loop().time() - began)

    monkeypatch.setattr(event_outbox.EventOutbox, "add", timed)
    simulate_with(Receivers, scenario, nodes=1)


def test_a_slow_target_gets_no_duplicates_and_delays_no_other():
    async def scenario(world):
        world.respond = lambda target, key: 200
        async with world.delivering():
            world.delay_s = 3.0
            await world.queue_many(200, keys=20)
            world.delay_s = 0.01
            world.respond = lambda target, key: 200 if target == "b" else 503
            await asyncio.sleep(5)
            await world.queue("new", "b")
            await world.until(lambda: world.received["b", "new"], 8)
            await world.drain()
        world.check_order(exactly_once=True)

    simulate_with(Receivers, scenario)


def test_a_trickle_beside_a_working_target_makes_few_pages():
    async def scenario(world):
        world.respond = lambda target, key: 200 if target == "b" else 503
        async with world.delivering():
            for number in range(100):
                await world.queue(f"k{number}", "a")
                await world.queue(f"k{number}", "b")
                await asyncio.sleep(1.5)
            assert len(await world.list_documents(PAGES + "a/")) <= 20
            await world.drain()
        world.check_order(exactly_once=True)

    simulate_with(Receivers, scenario, nodes=1)


@pytest.mark.parametrize("status", [400, 500])
def test_a_rejected_event_in_a_page_blocks_only_its_key(status):
    async def scenario(world):
        async with world.delivering():
            await world.queue("bad")
            await world.queue_many(200)
            await world.queue("bad")
            world.respond = lambda target, key: status if key == "bad" else 200
            await world.until(lambda: world.delivery.status.waiting == {"a": 2}, 300)
            await world.queue("later")
            await world.until(lambda: world.received["a", "later"], 20)
            await world.drain()
        world.check_order(exactly_once=True)

    simulate_with(Receivers, scenario)


@pytest.mark.parametrize("hangs", [False, True])
def test_many_events_that_the_target_cannot_handle_do_not_stop_the_others(hangs):
    class Fragile(Receivers):
        async def post(self, sender, url, data):
            if hangs and b"bad" in data and self.respond(url, "bad") != 200:
                await asyncio.Event().wait()
            return await super().post(sender, url, data)

    async def scenario(world):
        async with world.delivering():
            for number in range(20):
                await world.queue(f"bad{number}")
            await world.queue_many(100, keys=100)
            await asyncio.sleep(60)  # some of the good ones fail too
            world.respond = lambda target, key: 500 if "bad" in key else 200
            await world.until(lambda: world.delivery.status.waiting == {"a": 20}, 600)
            await world.queue("later")
            await world.until(lambda: world.received["a", "later"], 30)
            await world.drain()
        world.check_order(exactly_once=True)

    simulate_with(Fragile, scenario, nodes=1)


@pytest.mark.system
@pytest.mark.ci_cases("1", "2", "3", "4")
@pytest.mark.parametrize("seed", range(1, 41))
def test_random_faults_lose_no_event_and_keep_the_order(seed):
    """Targets fail, leaders lose power in the middle of their work, and two nodes lead at once."""
    rng = random.Random(seed)

    async def write(world, writer):
        for _ in range(80):
            await asyncio.sleep(rng.expovariate(3))
            node = world.names.index(rng.choice(world.up()).name) + 1
            with suppress(HoldfastError, NodePoweredOff):
                await world.queue(f"{writer}-{rng.randrange(2)}", rng.choice("aab"), at=node)

    async def disturb(world):
        for _ in range(6):
            status = {target: rng.choice([200, 503, 503, 400]) for target in "ab"}
            world.respond = lambda target, _key, status=status: status[target]
            world.delay_s = rng.choice([0.01, 0.3, 2.0])
            if rng.random() < 0.5:
                cluster = world.node(2).engine.cluster
                cluster.is_leader = lambda: True
                await asyncio.sleep(rng.uniform(2, 8))
                del cluster.is_leader
                continue
            messages = iter(range(rng.randrange(1, 300), -1, -1))

            def count(sender, *_, messages=messages):
                if sender == world.names[0] and next(messages, None) == 0:
                    world.power_off(1)

            world.on_send = count
            await world.until(lambda: not world.node(1).process.alive, 300)
            await asyncio.sleep(rng.uniform(4, 8))
            await world.power_on(1)

    async def scenario(world):
        async with world.delivering():
            await asyncio.gather(disturb(world), *(write(world, n) for n in range(4)))
            world.delay_s = 0.01
            await world.drain()
            found = await world.on(
                1, lambda _, d: world.node(1).engine.data_path.documents.read(MARKER, deadline=d)
            )
        assert found is not None and sum(map(len, world.acknowledged.values())) > 200
        world.check_order()

    simulate_with(Receivers, scenario, seed=seed)


def test_an_event_is_moved_only_once_no_earlier_one_can_turn_up():
    backlog = EventBacklog()
    first, second, third = (NotificationEvent("a", "bucket", "k", n, 0.0, "{}") for n in "123")
    for found, expected in ((first, []), (third, [first]), (second, [first, second, third])):
        backlog.begin_poll()
        backlog.update_document(found.order, OutboxDocument(1, (found,)))
        backlog.complete_poll(0.0)
        assert backlog.list_confirmed_events(("a", "bucket", "k")) == expected


def test_a_failure_ends_when_another_leader_has_delivered_the_event():
    async def scenario(world):
        world.respond = lambda target, key: 400 if key == "bad" else 200
        await world.queue("bad")
        await world.run_delivery(20)
        assert world.delivery.status.problem
        world.respond, second = lambda target, key: 200, world.node(2)
        second.engine.cluster.is_leader = lambda: True
        for _ in range(2):
            await world.spawn(second.process, world.run_once(second))
        del second.engine.cluster.is_leader
        for number in range(3):  # the queue is never empty
            await world.queue(f"k{number}")
            await world.run_delivery(1)
        assert world.delivery.status.waiting and not world.delivery.status.problem

    simulate_with(Receivers, scenario)


def test_a_leader_notices_what_another_has_moved():
    async def scenario(world):
        await world.queue("first", "b")
        await world.run_delivery(1)  # node 1 finds no pages
        second = world.node(2)
        second.engine.cluster.is_leader = lambda: True
        for _ in range(12):
            await world.queue("k")
        for _ in range(2):
            await world.spawn(second.process, world.run_once(second))
        del second.engine.cluster.is_leader
        assert not await world.list_documents("events/")
        await world.queue("k")
        async with world.delivering():
            await world.drain()
        world.check_order()

    simulate_with(Receivers, scenario)


@pytest.mark.parametrize("name", [PAGES, MARKER])
@pytest.mark.parametrize("is_stored", [False, True])
def test_a_write_without_a_response_loses_nothing(name, is_stored):
    async def scenario(world):
        documents, failures = world.node(1).engine.data_path.documents, iter([0, 0, 1, 0, 1, 1])
        write = documents.write

        async def fail(written, *data, **options):
            if not written.startswith(name) or not next(failures, 0):
                return await write(written, *data, **options)
            if is_stored:
                await write(written, *data, **options)
            raise Unavailable("no response")

        documents.write = fail
        async with world.delivering():
            await world.queue_many(300)
            assert next(failures, None) is None
            await world.drain()
        world.check_order()

    simulate_with(Receivers, scenario, nodes=1)


def test_a_new_leader_counts_the_queue_behind_many_deleted_pages(monkeypatch):
    monkeypatch.setattr("node.services.buckets.listing.MAX_SKIPPED_ROWS", 2)

    async def scenario(world):
        async with world.delivering():
            await world.queue("bad")
            await world.queue_many(300)
            world.respond = lambda target, key: 400 if key == "bad" else 200
            await world.until(lambda: world.delivery.status.waiting == {"a": 1}, 300)
            world.respond = lambda target, key: 503
            await world.queue_many(200)
            world.power_off(1)
            await asyncio.sleep(15)
            assert world.delivery.status.waiting == {"a": 201}
            await world.drain()
        world.check_order()

    simulate_with(Receivers, scenario)


def test_a_corrupt_page_stops_only_its_target_until_it_is_given_up():
    async def scenario(world):
        documents = world.node(1).engine.data_path.documents
        async with world.delivering():
            await world.queue_many(200)
            lost, read = (await world.list_documents(PAGES))[5], documents.read

            async def read_corrupt(name, *, deadline):
                found = await read(name, deadline=deadline)
                if found is not None and name == lost:
                    raise DocumentCorrupt(name, found.version)
                return found

            documents.read = read_corrupt
            world.respond = lambda target, key: 200
            await world.queue_many(100, target="b")
            await asyncio.sleep(30)
            assert set(world.delivery.status.waiting) == {"a"}
            assert "cannot read the queue of a" in world.delivery.status.problem
            remedy = world.node(1).maintenance.lost_documents._replace_if_lost  # noqa: SLF001
            assert await world.on(1, lambda _, deadline: remedy(lost, deadline))
            await world.drain()
            await asyncio.sleep(2)
            assert not world.delivery.status.waiting and not world.delivery.status.problem
        assert 280 <= sum(map(len, world.received.values())) < 300

    simulate_with(Receivers, scenario, nodes=1)


def test_the_pages_of_a_dead_target_expire(monkeypatch):
    monkeypatch.setattr("node.services.events.event_delivery.EVENTS_KEEP_S", 200.0)

    async def scenario(world):
        async with world.delivering():
            await world.queue_many(200)
            await asyncio.sleep(100)
            await world.queue("recent")
            await asyncio.sleep(170)
            assert world.delivery.status.waiting == {"a": 1}
            await world.drain()
        assert list(world.received) == [("a", "recent")]

    simulate_with(Receivers, scenario, nodes=1)


class Dropping(Receivers):
    drop_events_when_full = ("b",)


class Limited(Dropping):
    event_queue_limit = 200


def test_a_full_queue_refuses_or_drops_only_the_events_of_its_target():
    async def scenario(world):
        async with world.delivering():
            await world.queue_many(20)
            await asyncio.sleep(3)
            assert world.list_problems() == [("EventQueueFilling", "a")]
            await world.queue_many(180)
            await asyncio.sleep(3)
            assert ("EventQueueFull", "a") in world.list_problems()
            for node in (1, 3):
                with pytest.raises(Shed, match="delivery to a"):
                    await world.queue("refused", at=node)
            begun = world.make_event("in progress")
            await world.on(3, lambda objects, _: objects.outbox.add((begun,), None))
            await world.queue_many(200, target="b")
            await asyncio.sleep(3)
            event = world.make_event("dropped", "b")
            await world.on(3, lambda objects, _: objects.outbox.add((event,), None))
            await world.drain()
            assert not world.list_problems() and not world.received["b", "dropped"]
            assert world.received["a", "in progress"]
            await world.until(lambda: any(one["event"] == "event dropped" for one in logs), 15)
            assert [(one["target"], one["count"]) for one in logs if "count" in one] == [("b", 1)]
            await world.queue("again", at=3)
            await world.drain()
        world.check_order(exactly_once=True)

    with capture_logs() as logs:
        simulate_with(Limited, scenario)


def test_reads_stay_out_of_a_long_queue():
    async def scenario(world):
        async def read(key):
            world.node(2).objects.access_events.add((world.make_event(key),))

        async with world.delivering():
            for key in ("first", "second", "late"):
                await world.spawn(world.node(2).process, read(key))
                await asyncio.sleep(3)
            await world.drain()
        assert sorted(key for _, key in world.received) == ["first", "second"]

    simulate_with(Limited, scenario)


def test_beside_an_older_node_nothing_leaves_the_outboxes():
    async def scenario(world):
        async with world.delivering():
            with pytest.raises(Shed):
                await world.queue_many(1000)
            await asyncio.sleep(3)
            assert ("EventQueueFull", "a") in world.list_problems()
            for _ in range(200):
                event = world.make_event("dropped", "b")
                await world.on(1, lambda objects, _, e=event: objects.outbox.add((e,), None))
            assert not await world.list_documents("event-queue/")
            await world.drain()
        world.check_order(exactly_once=True)
        assert 0 < len(world.received["b", "dropped"]) < 200

    simulate_with(Dropping, scenario, feature_level=7)


def test_existing_pages_are_delivered_at_an_older_feature_level():
    async def scenario(world):
        async with world.delivering():
            await world.queue_many(200)
            world.feature_levels[world.names[0]] = 7
            world.power_off(1)
            await world.detect_failures()
            await world.power_on(1)
            await world.queue_many(20)
            await world.drain()
        world.check_order()

    simulate_with(Receivers, scenario)
