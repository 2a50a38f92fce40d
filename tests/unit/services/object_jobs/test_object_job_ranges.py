"""Tests of the object jobs' key ranges: sharing, power-offs, older releases, and work that does not grow."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable

import pytest

from node.base.errors import QuorumLost
from node.base.model.inventory_rules import write_inventory_documents
from node.base.model.lifecycle_rules import merge_prefixes
from node.base.model.objects import NewObjectMetadata
from node.base.protocol import drive_ops
from node.services.jobs import ranges
from node.services.jobs.controls import JobSettings
from node.services.object_jobs import bucket_ranges, inventory_rows, lifecycle_actions
from node.services.object_jobs.expiration_intents import INTENTS
from node.services.rebalance import key_mover, source_drain
from tests.fakes.in_process_cluster import InProcessCluster, simulate, simulate_with
from tests.unit.services.buckets.listings import count_rows_read
from tests.unit.services.object_jobs import inventories
from tests.unit.services.object_jobs.lifecycle_rules import ShortDays, bucket, midnight, rule, work
from tests.unit.services.objects.versioning import delete, put, versions
from tests.unit.services.rebalance.rebalancing import live_keys, move
from tests.unit.services.replication import replicating_cluster as replication

EXPIRE = "<Expiration><Days>1</Days></Expiration>"
NEVER = "<Expiration><Days>1000</Days></Expiration>"
KEEP_TWO = (
    "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>"
    "<NewerNoncurrentVersions>2</NewerNoncurrentVersions></NoncurrentVersionExpiration>"
)
ABORT = (
    "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation>"
    "</AbortIncompleteMultipartUpload>"
)
KEYS = [f"k{number:03}" for number in range(90)]


@pytest.fixture(autouse=True)
def small_ranges(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bucket_ranges, "RANGE_KEYS", 3)
    monkeypatch.setattr(bucket_ranges, "PAGE_KEYS", 2)
    monkeypatch.setattr(lifecycle_actions, "REQUEST_PAGES", 2)
    monkeypatch.setattr(source_drain, "REDUNDANCY_SCAN_PAGE", 3)
    monkeypatch.setattr(source_drain, "DELETE_RANGE_KEYS", 4)
    monkeypatch.setattr(ranges, "SAVE_INTERVAL_S", 0.005)


def run(scenario) -> None:
    simulate_with(ShortDays, scenario, drives=1)


def rules(*pairs: tuple[str, str]) -> str:
    """Returns a configuration with a rule for each (prefix, actions)."""
    body = "".join(
        f"<Rule><ID>r{number}</ID><Prefix>{prefix}</Prefix><Status>Enabled</Status>{actions}</Rule>"
        for number, (prefix, actions) in enumerate(pairs)
    )
    return f"<LifecycleConfiguration>{body}</LifecycleConfiguration>"


async def set_rules(world: InProcessCluster, text: str, at: int = 1) -> None:
    await world.on(
        at,
        lambda o, d: o.configure_bucket("bucket", lambda s: s.update(lifecycle=text), deadline=d),
    )


async def watch_ranges(
    world: InProcessCluster, job: str, on_range: Callable[[], None] = lambda: None
) -> list[tuple[int, bytes]]:
    """Lets all nodes take ranges. Returns a list that gets the node and the request of each range that starts."""
    started: list[tuple[int, bytes]] = []
    for number, node in enumerate(world.up(), start=1):
        handlers = node.engine.scheduler.executor.handlers

        async def handle(request: bytes, number: int = number, inner=handlers[job]) -> bytes:
            started.append((number, request))
            on_range()
            return await inner(request)

        handlers[job] = handle
        world.run_in(node.process, node.maintenance.publish_heartbeat_values)
    await asyncio.sleep(1)
    return started


async def fill_with_due_objects(world: InProcessCluster) -> None:
    await bucket(world, rule(EXPIRE))
    for key in KEYS:
        await world.put(key, b"1")
    await midnight(world)
    await midnight(world)


def test_prefixes_are_merged_and_matched_with_ranges() -> None:
    assert merge_prefixes(["b/x", "a", "b/", "ab", "b/", "b0"]) == ["a", "b/", "b0"]
    assert merge_prefixes(["a", ""]) == [""]
    keys = bucket_ranges.BucketRange("bucket", "", after="c/5", until="e/5")
    overlapping = [p for p in ("", "b", "c/", "c/4", "d", "e/", "e/6") if keys.overlaps_prefix(p)]
    assert overlapping == ["", "c/", "d", "e/"]


# ---- power-offs ----
@pytest.mark.parametrize("victim", [1, 3], ids=["coordinator", "executor"])
def test_lifecycle_scan_survives_a_power_off(victim: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await fill_with_due_objects(world)
        await world.put("young", b"1")

        def cut_power() -> None:
            if len(started) >= 20 and started[-1][0] == 3 and world.node(victim).process.alive:
                asyncio.get_running_loop().call_later(0.003, world.power_off, victim)

        started = await watch_ranges(world, "lifecycle", cut_power)
        leader = world.node(1)
        await asyncio.wait({world.spawn(leader.process, leader.engine.lifecycle.run_once())})
        assert not world.node(victim).process.alive
        assert {number for number, _ in started} == {1, 2, 3, 4}
        await world.detect_failures()
        if victim == 1:
            assert len(await world.keys(at=2)) > 1
            started.clear()
            await world.spawn(world.node(2).process, world.node(2).engine.lifecycle.run_once())
            resumed = min(lifecycle_actions.decode_request(data).keys.after for _, data in started)
            assert resumed >= KEYS[8], "it continues from the stored cursor"
        assert await world.keys(at=2) == ["young"]
        await world.power_on(victim)
        await world.repair()
        assert await world.keys(at=victim) == ["young"]
        assert not (await world.census()).degraded_keys

    run(scenario)


@pytest.mark.system
@pytest.mark.parametrize("role", ["coordinator", "executor"])
def test_rebalance_survives_a_power_off(role: str) -> None:
    keys = [f"k{number:03}" for number in range(180)]  # enough for the cursor to be stored first

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for key in keys:
            await world.put(key, key.encode())
        world.set_weights(1, 3)
        off: list[int] = []

        def cut_power() -> None:
            requests = list_scan_requests()
            if not off and len(requests) >= 54 and requests[-1][0] != requests[0][0]:
                off.append(requests[0 if role == "coordinator" else -1][0])
                asyncio.get_running_loop().call_later(0.003, world.power_off, off[0])

        def list_scan_requests() -> list[tuple[int, key_mover.MoveRequest]]:
            decoded = [(number, key_mover.decode_request(data)) for number, data in started]
            return [(number, one) for number, one in decoded if one.set_index == 0]

        async def run_every_node() -> None:
            await asyncio.wait(
                [
                    world.spawn(node.process, node.maintenance.rebalancer.run_once())
                    for node in world.up()
                ]
            )

        started = await watch_ranges(world, "rebalance", cut_power)
        await run_every_node()
        assert off and len({number for number, _ in list_scan_requests()}) == 8
        await world.detect_failures()
        if role == "coordinator":
            started.clear()
            await run_every_node()
            assert min(one.after for _, one in list_scan_requests()) > b"bucket\0k"
        copied = live_keys(world, 1)
        await world.power_on(off[0])
        await world.repair()
        await move(world)
        await world.repair()
        assert live_keys(world, 1) == copied, "all copies were made without the node"
        assert len(copied) > len(keys) / 2 and live_keys(world, 0) == set(keys) - copied
        for key in keys:
            assert await world.get(key, at=5) == key.encode()

    simulate(scenario, nodes=8, drives=1, pools=(4, 4))


def test_a_range_of_an_ended_rebalance_deletes_nothing() -> None:
    """Otherwise a late request could delete a key that a later rebalance has moved back."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"1")
        started = await watch_ranges(world, "rebalance")
        for weights in ((0, 1), (1, 0)):
            world.set_weights(*weights)
            await move(world)
        late = [data for _, data in started if b"delete" in data]
        assert late
        world.set_weights(1, 0)
        node = world.node(1)
        for data in late:
            with pytest.raises(QuorumLost, match="placement has changed"):
                handler = node.engine.scheduler.executor.handlers["rebalance"]
                await world.spawn(node.process, handler(data))
        assert await world.get("k") == b"1"

    simulate(scenario, nodes=4, drives=2, pools=(2, 2))


def test_a_paused_scan_reports_its_progress_and_continues() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await fill_with_due_objects(world)

        def set_paused(*jobs: str) -> None:
            for node in world.up():
                node.engine.scheduler.controls.settings = JobSettings(paused=frozenset(jobs))

        started = await watch_ranges(
            world, "lifecycle", lambda: set_paused("lifecycle") if len(started) == 20 else None
        )
        expired = await work(world)
        assert 0 < expired < len(KEYS) and len(await world.keys()) == len(KEYS) - expired
        (report,) = world.node(1).engine.scheduler.build_reports()
        assert report.job == "lifecycle" and 0 < report.done <= expired
        set_paused()
        assert await work(world) == len(KEYS)
        assert world.node(1).engine.scheduler.build_reports() == []

    run(scenario)


# ---- what a scan reads ----
def test_versions_are_counted_across_pages_and_ranges() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await bucket(world, rules(("", EXPIRE), ("v", KEEP_TWO)), versioning="Enabled")
        ids = {f"v{n}": [await put(world, f"v{n}", b"1") for _ in range(n)] for n in range(1, 10)}
        for number in range(8):  # delete markers at every position of a page
            first = await put(world, f"m{number}", b"1")
            await delete(world, f"m{number}")
            if number % 3:
                await delete(world, f"m{number}", first)
        await watch_ranges(world, "lifecycle")
        await midnight(world)
        await midnight(world)
        await work(world, 1)
        left = await versions(world)
        assert [one.key for one in left if one.key < "v"] == ["m0", "m0", "m3", "m3", "m6", "m6"]
        for key, written in ids.items():
            marker, *kept = [one for one in left if one.key == key]
            assert marker.is_delete_marker
            assert [one.version_id for one in kept] == written[:-4:-1]

    run(scenario)


@pytest.mark.system
def test_a_scan_reads_only_what_its_rules_need(monkeypatch: pytest.MonkeyPatch) -> None:
    counted = count_rows_read(monkeypatch)

    async def scenario(world: InProcessCluster) -> None:
        text = rules(("logs/", NEVER), ("logs/a", NEVER), ("old/", KEEP_TWO), ("up/", ABORT))
        await bucket(world, text, versioning="Enabled")
        for key in ("logs/a1", "logs/b1", "old/1", "old/1"):
            await world.put(key, b"1")
        scans: list[tuple[str, bytes]] = []
        world.disk(0).seen = lambda op: (
            scans.append((op.bucket, op.prefix)) if isinstance(op, drive_ops.Scan) else None
        )
        world.on_send = lambda *_: counted.update(["messages"])
        await work(world, 1)
        costs = []
        for numbers in (range(6), range(6, 60)):
            for number in numbers:
                for key in (f"a{number}", f"logs0{number}", f"up/{number}", "logs/a1"):
                    await world.put(key, b"1")
                await world.on(
                    1, lambda o, d: o.create_upload("bucket", "z", NewObjectMetadata(), deadline=d)
                )
            await midnight(world)
            counted.clear()
            scans.clear()
            await work(world, 1)
            costs.append(dict(counted))
        assert costs[1]["rows"] <= 1.1 * costs[0]["rows"]
        assert costs[1]["messages"] <= 1.1 * costs[0]["messages"]
        assert {prefix for name, prefix in scans if name == "bucket"} == {b"logs/", b"old/"}
        others = sorted({prefix for name, prefix in scans if name != "bucket"})
        others.remove(INTENTS.encode())  # once for the whole cluster
        assert [prefix.partition(b"/bucket/")[2] for prefix in others] == [b"up/", b"old/"]

    run(scenario)


@pytest.mark.system
def test_idle_jobs_cost_the_same_at_ten_times_the_buckets(monkeypatch: pytest.MonkeyPatch) -> None:
    counted = count_rows_read(monkeypatch)

    async def scenario(world: InProcessCluster) -> None:
        settings = {"lifecycle": rule(NEVER), "replication": replication.TO_COPY % "there"}
        write_inventory_documents(settings, {"daily": inventories.document()})
        await world.bucket("reports")
        node, costs = world.node(1), []
        world.on_send = lambda *_: counted.update(["messages"])

        async def run_jobs() -> None:
            for job in (node.engine.lifecycle, node.engine.inventories, node.maintenance.resync):
                await world.spawn(node.process, job.run_once())
            await asyncio.sleep(301)

        for numbers in (range(3), range(3, 30)):
            for name in (f"bucket{number}" for number in numbers):
                await world.bucket(name)
                await world.on(
                    2,
                    lambda o, d, name=name: o.configure_bucket(
                        name, lambda there: there.update(settings), deadline=d
                    ),
                )
                await world.on(2, lambda o, d, n=name: o.start_replication_resync(n, deadline=d))
            await run_jobs()
            manifests = [key for key in await world.keys(bucket="reports") if "checksum" in key]
            assert len(manifests) == numbers.stop
            counted.clear()
            await run_jobs()
            costs.append(dict(counted))
        assert costs[0] == costs[1]

    simulate(scenario, drives=1)


@pytest.mark.parametrize("leader_restarts", [False, True])
def test_changed_rules_apply_the_same_day(leader_restarts: bool) -> None:
    """A restart loses the notice of the change."""

    async def scenario(world: InProcessCluster) -> None:
        await bucket(world, rule(NEVER))
        await world.put("k", b"1")
        await midnight(world)
        await midnight(world)
        assert await work(world, 1) == 0
        await set_rules(world, rule(EXPIRE), at=3)
        if leader_restarts:
            world.power_off(1)
            await world.power_on(1)
        assert await work(world, 1) == 1

    run(scenario)


# ---- older releases ----
def test_lifecycle_progress_is_shared_with_an_older_release() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await fill_with_due_objects(world)
        documents, name = world.node(1).engine.data_path.documents, "lifecycle/progress"
        place = {"bucket": "bucket", "key": "k044", "version": "null", "older": 0, "written_ns": 1}
        released = {"done": {"a": "1.1"}, "place": place, "finished_s": 1.0, "failed": {}}
        data = json.dumps({**released, "failure": ""}).encode()
        await world.on(1, lambda _, d: documents.write(name, data, expected=None, deadline=d))
        started = await watch_ranges(world, "lifecycle")
        stored, write = [], documents.write

        async def record_write(name: str, data: bytes, **options):
            stored.append(json.loads(data))
            return await write(name, data, **options)

        documents.write = record_write
        await work(world, 1)
        assert await world.keys() == KEYS[:45], "it continues the older node's scan"
        cursors = [one["place"]["key"] for one in stored if one["place"]["bucket"] == "bucket"]
        assert len(cursors) > 2 and cursors == sorted(cursors), "which an older node can take back"
        await work(world, 1)
        assert await world.keys() == []
        assert {number for number, _ in started} == {1, 2, 3, 4}

    run(scenario)


def test_two_leaders_expire_each_object_once() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await bucket(world, rule(EXPIRE), versioning="Enabled")
        for key in KEYS[:12]:
            await world.put(key, b"1")
        await watch_ranges(world, "lifecycle")
        await midnight(world)
        await midnight(world)
        world.node(2).engine.cluster.is_leader = lambda: True
        nodes = world.up()[:2]
        await asyncio.gather(
            *(world.spawn(n.process, n.engine.lifecycle.run_once()) for n in nodes)
        )
        assert [one.is_delete_marker for one in await versions(world)] == [True, False] * 12

    run(scenario)


# ---- inventory and resync ----
@pytest.mark.parametrize("round_bytes", [1, 1 << 20])
def test_inventory_rows_from_all_nodes_stay_in_order(
    round_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inventory_rows, "REQUEST_PAGES", 1)
    monkeypatch.setattr(inventory_rows, "MAX_ROUND_BYTES", round_bytes)

    async def scenario(world: InProcessCluster) -> None:
        await inventories.buckets(world, inventories.document("", "All"), versioning="Enabled")
        written = sorted(KEYS[:30] + [KEYS[7]] * 6)
        for key in written:
            await world.put(key, b"1")
        started = await watch_ranges(world, "inventory")
        await inventories.work(world)
        (report,) = await inventories.reports(world)
        assert inventories.keys_of(report) == written
        assert len({(row["Key"], row["VersionId"]) for row in report["rows"]}) == len(written)
        assert {number for number, _ in started} == {1, 2, 3, 4}

    simulate_with(inventories.ShortDays, scenario, drives=1)


def test_resync_searches_on_all_nodes_and_waits_for_the_queue(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("node.services.replication.resync.MAX_RESYNC_BACKLOG", 4)

    async def scenario(world: replication.ReplicatingCluster) -> None:
        await replication.bucket(world, "there")
        await replication.bucket(world, "here")
        for key in KEYS[:20]:
            await replication.put(world, key)
        await replication.rules(world, to="there")
        await world.on(3, lambda o, d: o.start_replication_resync("here", deadline=d))
        started = await watch_ranges(world, "resync")
        leader = world.node(1).maintenance
        leader.replication.status.waiting["default/there"] = 4
        await world.spawn(world.node(1).process, leader.resync.run_once())
        (report,) = leader.engine.scheduler.build_reports()
        assert not started and "waiting for queued versions" in report.blocked
        scan = await replication.run_resync(world)
        assert (scan.seen, scan.lined_up) == (20, 20) and scan.finished_s
        assert await world.keys(bucket="there") == KEYS[:20]
        assert {number for number, _ in started} == {1, 2, 3, 4}

    simulate_with(replication.ReplicatingCluster, scenario, drives=1)


# ---- changes during a scan ----
def test_a_lost_change_notice_delays_a_rule_by_at_most_an_hour(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("node.services.buckets.change_feed.RECHECK_INTERVAL_S", 50.0)

    async def scenario(world: InProcessCluster) -> None:
        await bucket(world, rule(NEVER))
        await world.put("k", b"1")
        await midnight(world)
        await midnight(world)
        assert await work(world, 1) == 0
        buckets = world.node(1).objects.buckets
        with monkeypatch.context() as lossy:
            lossy.setattr(buckets.cache, "change_listeners", [])
            await set_rules(world, rule(EXPIRE), at=3)
        await asyncio.sleep(20)
        for listener in buckets.cache.change_listeners:  # a later notice must not hide the lost one
            listener("other")
        assert await work(world, 1) == 0
        await asyncio.sleep(30)
        assert await work(world, 1) == 1

    run(scenario)


def test_a_removed_rule_deletes_nothing_from_a_page_that_was_already_listed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await bucket(world, rule(EXPIRE))
        await world.put("k", b"1")
        await midnight(world)
        await midnight(world)

        async def list_then_change_rules(*args, **options):
            page = await bucket_ranges.list_range_page(*args, **options)
            await set_rules(world, rule(NEVER), at=3)
            return page

        monkeypatch.setattr(lifecycle_actions, "list_range_page", list_then_change_rules)
        assert await work(world, 1) == 0 and await world.keys() == ["k"]

    run(scenario)


def test_a_marker_that_becomes_due_during_its_page_still_hides_older_versions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await bucket(world, rule(EXPIRE), versioning="Enabled")
        for key in ("a", "b"):
            await put(world, key, b"1")
            await delete(world, key)
        # Midnight passes after the page's two markers were checked for the choice of a listing.
        answers = iter([False, False])
        monkeypatch.setattr(
            lifecycle_actions.LifecycleActions, "_is_due_marker", lambda *_: next(answers, True)
        )
        await work(world, 1)
        assert await world.keys() == [] and len(await versions(world)) == 4

    run(scenario)
