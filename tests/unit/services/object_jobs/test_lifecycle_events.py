"""Lifecycle deletions send their events at least once, and none for a version that stays."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress

import pytest

from node.base.errors import Shed, Unavailable
from node.base.model.notifications import NotificationEvent
from node.services.documents.store import DocumentStore
from node.services.events.notification_outbox import NotificationOutbox
from node.services.object_jobs import expiration_events, lifecycle, lifecycle_actions
from node.services.object_jobs.expiration_intents import INTENTS
from node.services.objects.store import ObjectStore
from tests.fakes.in_process_cluster import InProcessCluster, NodePoweredOff, simulate_with
from tests.unit.services.object_jobs.lifecycle_rules import ShortDays, bucket, midnight, rule, work
from tests.unit.services.objects.versioning import delete, put, versions

DELETED, MARKED = "LifecycleExpiration:Delete", "LifecycleExpiration:DeleteMarkerCreated"
CURRENT = "<Expiration><Days>1</Days></Expiration>"
OVERDUE = "<Expiration><Date>2000-01-01T00:00:00Z</Date></Expiration>"
NONCURRENT = (
    "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>"
)


def notify(*names: str) -> str:
    events = "".join(f"<Event>s3:{name}</Event>" for name in names or ("LifecycleExpiration:*",))
    return (
        "<NotificationConfiguration><QueueConfiguration><Queue>arn:aws:sqs:::hook</Queue>"
        f"{events}</QueueConfiguration></NotificationConfiguration>"
    )


class Queue:
    """Records the events that the outbox has acknowledged. It refuses them while `error` is set.

    The targets in `full` have reached their limit, which only `require_room` enforces.
    """

    def __init__(self) -> None:
        self.events: list[NotificationEvent] = []
        self.error: Exception | None = None
        self.full: set[str] = set()

    def summarize(self) -> set[tuple[str, str, str]]:
        records = [(event.key, json.loads(event.record)) for event in self.events]
        return {
            (each["eventName"], key, each["s3"]["object"].get("versionId", "null"))
            for key, each in records
        }


@pytest.fixture
def queue(monkeypatch: pytest.MonkeyPatch) -> Queue:
    found, add = Queue(), NotificationOutbox.add

    async def record(outbox, events, share) -> None:
        if events and found.error is not None:
            raise found.error
        await add(outbox, events, share)
        found.events += events

    monkeypatch.setattr(NotificationOutbox, "add", record)
    monkeypatch.setattr(NotificationOutbox, "is_refusing", lambda _, target: target in found.full)
    return found


async def count_intents(world: InProcessCluster) -> int:
    async def count(objects: ObjectStore, deadline: float) -> int:
        return len([_ async for _ in objects.lister.scan_system_bucket(INTENTS, lambda: deadline)])

    return await world.on(2, count)


async def two_days(world: InProcessCluster) -> None:
    await midnight(world)
    await midnight(world)


async def fill(world: InProcessCluster, versioning: str) -> None:
    """Makes a bucket in which each kind of version is due."""
    settings = {"versioning": versioning} if versioning else {}
    await bucket(world, rule(CURRENT + NONCURRENT), notification=notify(), **settings)
    for key in ("a", "b", "b", "lone"):
        version = await put(world, key, b"1")
    if versioning:
        await delete(world, "lone")
    if versioning == "Enabled":
        await delete(world, "lone", version)
    await two_days(world)


async def list_names(world: InProcessCluster) -> set[tuple[str, str, bool]]:
    return {(one.key, one.version_id, one.is_delete_marker) for one in await versions(world)}


def expect(before: set, after: set) -> set[tuple[str, str, str]]:
    """Returns the events that explain the difference. A null marker replaces its version in a single step."""
    marked = {(key, version) for key, version, _ in after - before}
    gone = {(key, version) for key, version, _ in before - after} - marked
    return {(MARKED, *name) for name in marked} | {(DELETED, *name) for name in gone}


@pytest.mark.parametrize(("versioning", "count"), [("", 3), ("Enabled", 4), ("Suspended", 3)])
def test_each_deletion_has_one_event(queue: Queue, versioning: str, count: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await fill(world, versioning)
        before = await list_names(world)
        assert await work(world) == count == len(queue.events)
        assert queue.summarize() == expect(before, await list_names(world))
        assert json.loads(queue.events[0].record)["userIdentity"] == {
            "principalId": "s3.amazonaws.com"
        }
        assert await count_intents(world) == 0

    simulate_with(ShortDays, scenario)


@pytest.mark.parametrize("as_minio", [False, True])
def test_a_rule_for_removals_gets_expirations_only_in_minios_format(
    queue: Queue, monkeypatch: pytest.MonkeyPatch, as_minio: bool
) -> None:
    written, write = [], DocumentStore.write

    async def record(documents, name, *arguments, **options):
        written.append(name)
        return await write(documents, name, *arguments, **options)

    monkeypatch.setattr(DocumentStore, "write", record)

    async def scenario(world: InProcessCluster) -> None:
        for node in world.up() if as_minio else ():
            node.engine.objects.webhook_format = node.engine.objects.listener_format
        await bucket(world, rule(CURRENT), notification=notify("ObjectRemoved:*"))
        await put(world, "k", b"1")
        await two_days(world)
        assert await work(world) == 1
        assert queue.summarize() == (
            {("s3:ObjectRemoved:Delete", "k", "null")} if as_minio else set()
        )
        assert any(name.startswith(INTENTS) for name in written) == as_minio

    simulate_with(ShortDays, scenario)


@pytest.mark.parametrize("versioning", ["", "Enabled", "Suspended"])
def test_power_failure_loses_no_event_and_invents_none(
    queue: Queue, monkeypatch: pytest.MonkeyPatch, versioning: str
) -> None:
    """Node 1 loses power at every eighth message of a batch. The rule is then removed, so no scan can help."""
    expire_batch, outcomes = expiration_events.ExpirationEvents.expire_batch, set()
    run = {"left": 0, "has_begun": False}

    async def begin(events, *arguments):
        run["has_begun"] = True
        await expire_batch(events, *arguments)
        run["has_begun"] = False

    monkeypatch.setattr(expiration_events.ExpirationEvents, "expire_batch", begin)

    async def scenario(world: InProcessCluster) -> None:
        await fill(world, versioning)
        before, node = await list_names(world), world.node(1)

        def sent(sender: str, _target: str, _what: str) -> None:
            if sender == node.name and run["has_begun"]:
                run["left"] -= 1
                if run["left"] == 0:
                    world.power_off(1)

        world.on_send = sent
        request = lifecycle_actions.LifecycleRequest(lifecycle_actions.BucketRange("bucket"))
        run_range = node.engine.scheduler.executor.handlers["lifecycle"]
        with suppress(NodePoweredOff):
            await asyncio.wait(
                {world.spawn(node.process, run_range(lifecycle_actions.encode(request)))}
            )
        world.on_send = lambda sender, target, what: None
        await world.detect_failures()
        await remove_setting(world, "lifecycle")
        queued = len(queue.events)
        await asyncio.sleep(expiration_events.RESOLVE_AFTER_S)
        await work(world)
        assert queue.summarize() == expect(before, await list_names(world))
        assert await count_intents(world) == 0
        outcomes.add((bool(queued), len(queue.events) > queued))

    for moment in range(1, 1000, 8):
        queue.events.clear()
        run.update(left=moment, has_begun=False)
        simulate_with(ShortDays, scenario)
        if run["left"] > 0:
            break
    assert outcomes >= {(False, False), (False, True), (True, False)}


async def remove_setting(world: InProcessCluster, name: str) -> None:
    await world.on(2, lambda o, d: o.configure_bucket("bucket", lambda s: s.pop(name), deadline=d))


@pytest.mark.parametrize("error", [Shed("full"), Unavailable("no quorum")])
def test_expiration_waits_while_the_queue_refuses(
    queue: Queue, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    monkeypatch.setattr(lifecycle_actions, "EXPIRATION_BATCH", 2)

    async def scenario(world: InProcessCluster) -> None:
        await bucket(world, rule(CURRENT), notification=notify())
        for key in "abcdef":
            await put(world, key, b"1")
        await two_days(world)
        queue.error = error
        await work(world)
        await midnight(world)
        await work(world)
        assert await world.keys() == list("cdef")
        assert "until its events can be queued" in world.node(1).engine.lifecycle.status.problem
        queue.error = None
        await work(world)
        assert await world.keys() == []
        assert [event.key for event in queue.events] == list("abcdef")
        assert not world.node(1).engine.lifecycle.status.problem
        assert await count_intents(world) == 0

    simulate_with(ShortDays, scenario)


@pytest.mark.parametrize("versioning", ["", "Enabled"])
def test_nothing_expires_while_the_queue_is_full(queue: Queue, versioning: str) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await fill(world, versioning)
        before, queue.full = await list_names(world), {"hook"}
        assert await work(world) == 0
        assert await list_names(world) == before
        assert await count_intents(world) == 0

    simulate_with(ShortDays, scenario)


def test_a_full_queue_holds_up_only_deletions_that_it_would_get(queue: Queue) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await bucket(world, rule(CURRENT), notification=notify(MARKED))
        await put(world, "k", b"1")
        await two_days(world)
        queue.full = {"hook"}
        assert await work(world) == 1

    simulate_with(ShortDays, scenario)


async def run_for(world: InProcessCluster, seconds: int) -> tuple[str, str]:
    """Runs the job as its loop does. Returns why it is blocked, in `status` and in `jobs`."""
    node = world.node(1)
    for _ in range(seconds // 5):
        await world.spawn(node.process, node.engine.lifecycle.run_once())
        await asyncio.sleep(5)
    runs = [run for run in node.engine.scheduler.build_reports() if run.job == "lifecycle"]
    return node.engine.lifecycle.status.problem, "".join(run.blocked for run in runs)


async def fill_overdue(world: InProcessCluster) -> None:
    """Needs no short days, with which the hourly retry would hide a late resumption."""
    await bucket(world, rule(OVERDUE), notification=notify())
    for key in "abcd":
        await put(world, key, b"1")


@pytest.mark.parametrize("obstacle", ["limit", "outbox"])
def test_expiration_resumes_soon_and_does_not_scan_until_then(
    queue: Queue, monkeypatch: pytest.MonkeyPatch, obstacle: str
) -> None:
    pages, list_page = [], lifecycle_actions.list_range_page

    async def record(*arguments, **options):
        pages.append(arguments)
        return await list_page(*arguments, **options)

    monkeypatch.setattr(lifecycle_actions, "list_range_page", record)
    monkeypatch.setattr(lifecycle_actions, "EXPIRATION_BATCH", 2)

    async def scenario(world: InProcessCluster) -> None:
        await fill_overdue(world)
        if obstacle == "limit":
            queue.full = {"hook"}
        else:
            queue.error = Shed("full")
        await run_for(world, 30)
        pages.clear()
        in_status, in_jobs = await run_for(world, 120)
        assert "until its events can be queued" in in_status
        assert in_jobs == in_status
        assert not pages
        queue.full, queue.error = set(), None
        assert await run_for(world, 30) == ("", "")
        assert await world.keys() == []
        assert [event.key for event in queue.events] == list("abcd")

    simulate_with(InProcessCluster, scenario)


def test_a_new_leader_resumes_a_waiting_bucket(queue: Queue) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await fill_overdue(world)
        queue.full = {"hook"}
        await run_for(world, 30)
        assert await world.keys() == list("abcd")
        world.power_off(1)
        await world.detect_failures()
        queue.full = set()
        assert await work(world) == 4

    simulate_with(InProcessCluster, scenario)


def test_a_bucket_beyond_the_waiting_list_counts_as_failed(
    queue: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lifecycle, "MAX_WAITING_BUCKETS", 0)

    async def scenario(world: InProcessCluster) -> None:
        await fill(world, "")
        queue.full = {"hook"}
        assert await work(world) == 0
        assert "until its events can be queued" in world.node(1).engine.lifecycle.status.problem
        queue.full = set()
        assert await work(world) == 3

    simulate_with(ShortDays, scenario)


@pytest.mark.parametrize(("setting", "left"), [("notification", ""), ("lifecycle", "abcd")])
def test_removing_a_rule_ends_the_wait(queue: Queue, setting: str, left: str) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await fill_overdue(world)
        queue.full = {"hook"}
        assert all(await run_for(world, 30))
        await remove_setting(world, setting)
        assert await run_for(world, 30) == ("", "")
        assert await world.keys() == list(left)

    simulate_with(InProcessCluster, scenario)


@pytest.mark.parametrize("versioning", ["", "Enabled"])
@pytest.mark.parametrize("is_outcome_known", [True, False])
@pytest.mark.parametrize("removed", ["rule", "bucket", "bucket, then created again"])
def test_an_intent_outlives_its_rule_and_bucket(
    queue: Queue,
    monkeypatch: pytest.MonkeyPatch,
    removed: str,
    is_outcome_known: bool,
    versioning: str,
) -> None:
    expire_batch = ObjectStore.expire_batch

    async def break_off(objects, name, due, *, deadline):
        await expire_batch(objects, name, due, deadline=deadline)
        raise Unavailable("broken off")

    async def scenario(world: InProcessCluster) -> None:
        settings = {"versioning": versioning} if versioning else {}
        await bucket(world, rule(CURRENT), notification=notify(), **settings)
        await put(world, "k", b"1")
        await two_days(world)
        queue.error = Shed("full")
        with monkeypatch.context() as patch:
            if not is_outcome_known:
                patch.setattr(ObjectStore, "expire_batch", break_off)
            await work(world, 1)
        assert await count_intents(world) == 1
        if removed == "rule":
            await remove_setting(world, "notification")
        else:
            for one in await versions(world):
                await delete(world, one.key, one.version_id)
            await world.on(1, lambda o, d: o.delete_bucket("bucket", deadline=d))
        if removed.endswith("again"):
            await world.on(1, lambda o, d: o.create_bucket("bucket", "root", deadline=d))
        queue.error = None
        await asyncio.sleep(expiration_events.RESOLVE_AFTER_S)
        await work(world)
        assert [name[:2] for name in queue.summarize()] == [
            (MARKED if versioning else DELETED, "k")
        ]
        assert await count_intents(world) == 0
        assert not world.node(1).engine.lifecycle.status.problem

    simulate_with(ShortDays, scenario)


@pytest.mark.parametrize("versioning", ["", "Enabled"])
def test_later_writes_do_not_confuse_an_intent(
    queue: Queue, monkeypatch: pytest.MonkeyPatch, versioning: str
) -> None:
    """A batch deletes `a` and breaks off. Clients then write `a` again, and overwrite or delete `b`."""
    expire_batch = ObjectStore.expire_batch

    async def break_off(objects, name, due, *, deadline):
        await expire_batch(objects, name, due[:1], deadline=deadline)
        raise Unavailable("broken off")

    async def scenario(world: InProcessCluster) -> None:
        settings = {"versioning": versioning} if versioning else {}
        await bucket(world, rule(CURRENT), notification=notify(), **settings)
        for key in "ab":
            await put(world, key, b"old")
        await two_days(world)
        with monkeypatch.context() as patch:
            patch.setattr(ObjectStore, "expire_batch", break_off)
            await work(world, 1)
        await remove_setting(world, "lifecycle")
        await put(world, "a", b"new")
        await (delete(world, "b") if versioning else put(world, "b", b"new"))
        assert not queue.events
        await asyncio.sleep(expiration_events.RESOLVE_AFTER_S)
        await work(world)
        assert {name[:2] for name in queue.summarize()} == {
            (MARKED if versioning else DELETED, "a")
        }
        written = (await versions(world))[0].record
        assert all(event.order < written.epoch.hex().upper() for event in queue.events)

    simulate_with(ShortDays, scenario)


def test_a_failed_delete_has_an_event_only_if_it_took_effect(
    queue: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    expire_batch = ObjectStore.expire_batch

    async def fail(objects, name, due, *, deadline):
        await expire_batch(objects, name, due[:1], deadline=deadline)
        assert due[1].is_still_due(due[1].due.record, True)  # accepted, but never committed
        return [Unavailable("no response")] * len(due)

    async def scenario(world: InProcessCluster) -> None:
        await fill(world, "")
        with monkeypatch.context() as patch:
            patch.setattr(ObjectStore, "expire_batch", fail)
            await work(world, 1)
        await remove_setting(world, "lifecycle")
        await delete(world, "lone")  # the batch knows that it did not delete this one
        await asyncio.sleep(expiration_events.RESOLVE_AFTER_S)
        await work(world)
        assert queue.summarize() == {(DELETED, "a", "null")}

    simulate_with(ShortDays, scenario)


def test_a_new_marker_stays_until_its_intent_is_resolved(
    queue: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With suspended versioning, the marker is at once its key's only version, which the next run would remove."""
    expire_batch = ObjectStore.expire_batch
    markers = "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>"

    async def break_off(objects, name, due, *, deadline):
        await expire_batch(objects, name, due, deadline=deadline)
        raise Unavailable("broken off")

    async def scenario(world: InProcessCluster) -> None:
        await bucket(world, rule(CURRENT), notification=notify(), versioning="Suspended")
        await put(world, "k", b"1")
        await two_days(world)
        with monkeypatch.context() as patch:
            patch.setattr(ObjectStore, "expire_batch", break_off)
            await work(world, 1)
        change = {"lifecycle": rule(markers)}
        await world.on(
            1, lambda o, d: o.configure_bucket("bucket", lambda s: s.update(change), deadline=d)
        )
        for _ in range(3):
            await work(world)
            await midnight(world)
        assert [json.loads(event.record)["eventName"] for event in queue.events] == [
            MARKED,
            DELETED,
        ]
        assert queue.events[0].order < queue.events[1].order

    simulate_with(ShortDays, scenario)
