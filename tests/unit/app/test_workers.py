"""Tests IPC, metrics merging and resource division among workers. tests/cluster/test_workers.py runs real nodes."""

from __future__ import annotations

import asyncio
import os
import random
import signal
import socket
import subprocess
import threading

import pytest

from node.api.http.asgi import Message, Receive, Scope, Send
from node.app.workers.fork_server import ForkServer
from node.app.workers.ipc_channel import Response, SocketChannel
from node.app.workers.lock_owners import first_lock_owner_id, process_number_of_lock_owner
from node.app.workers.messages import MessageType
from node.app.workers.relayed_streams import RelayedStreams
from node.app.workers.request_relay import RequestRelay, handle_relayed_request
from node.app.workers.shared_writes import SharedRecentWrites
from node.app.workers.stuck_timer import RunState, StuckTimer, read_run_state
from node.base.config import cgroup_limits, workers
from node.base.config.settings import load_settings
from node.base.errors import NoSuchBucket, TargetFailed
from node.base.limits import MIB, MIN_MEMORY_BYTES, WORKER_BYTES
from node.cluster.quorum.epoch_cache import EpochCache
from node.runtime.guard.memory_budget import split_memory_limit
from node.runtime.observe.metrics import Metrics
from node.runtime.observe.worker_metrics import MetricsMerger, MetricsReporter
from node.runtime.system.shared_memory import SharedMemory

LONG_S = 20.0


async def pair(*handlers: dict[int, object]) -> tuple[SocketChannel, SocketChannel]:
    ends = socket.socketpair()
    first, second = [
        await SocketChannel.from_socket(e, h) for e, h in zip(ends, handlers, strict=True)
    ]  # type: ignore[arg-type]
    return first, second


# ---- the channel -----------------------------------------------------------------------------------
async def test_many_large_responses_at_once_do_not_close_the_channel() -> None:
    async def respond(payload: bytes) -> bytes:
        return payload * (8 * MIB)

    here, there = await pair({}, {1: respond})
    async with asyncio.timeout(LONG_S):
        responses = await asyncio.gather(*(here.request(1, bytes([n])) for n in range(10)))
    assert [(each[0], len(each)) for each in responses] == [(n, 8 * MIB) for n in range(10)]
    here.close()
    there.close()


async def test_channel_handles_large_and_reordered_responses() -> None:
    first: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def later(payload: bytes) -> bytes:
        await first
        return payload[::-1]

    def immediately(payload: bytes) -> Response:
        first.set_result(None)
        return payload * 2

    here, there = await pair({}, {1: later, 2: immediately})
    long = os.urandom(3 * MIB)
    asked = [here.request(1, long), here.request(2, b"ab")]
    async with asyncio.timeout(LONG_S):
        assert await asyncio.gather(*asked) == [long[::-1], b"abab"]
    here.close()
    await there.lost


async def test_channel_preserves_error_classes_and_fails_pending_requests_on_close() -> None:
    def refuse(_payload: bytes) -> bytes:
        raise NoSuchBucket(bucket="b")

    here, there = await pair({}, {1: refuse, 2: lambda _: asyncio.Event().wait()})
    async with asyncio.timeout(LONG_S):
        with pytest.raises(NoSuchBucket):
            await here.request(1)
        never = here.request(2)
        await asyncio.sleep(0)
        there.close()
        with pytest.raises(TargetFailed):
            await never
        with pytest.raises(TargetFailed):
            await here.request(1)


# ---- the fork server -------------------------------------------------------------------------------
@pytest.mark.filterwarnings("ignore:.* is multi-threaded")  # xdist's thread, which a node lacks
def test_workers_are_forked_and_exit_with_the_fork_server() -> None:
    def work(message: bytes, descriptors: list[int]) -> None:
        os.write(descriptors[0], message + b" %d" % threading.active_count())
        os.read(descriptors[1], 1)  # blocks forever

    fork_server = ForkServer(work)
    reader, writer = os.pipe()
    hold, _held = os.pipe()
    for name in (b"one", b"two"):
        fork_server.fork_worker(name, [writer, hold])
        assert os.read(reader, 100) == name + b" 1"
    os.close(writer)
    fork_server.close()
    assert os.read(reader, 100) == b""  # every worker has closed the pipe
    os.wait()


@pytest.mark.parametrize("seed", range(5))
def test_a_silent_worker_is_stuck_while_it_is_blocked_or_computing(seed: int) -> None:
    chance, now = random.Random(seed), 0.0
    starved, spinning, blocked = StuckTimer(), StuckTimer(), StuckTimer()
    for _ in range(200):
        now += chance.choice((0.1, 0.1, 0.1, 20.0))  # the observer stalls too
        before_s = blocked.stuck_s
        starved.observe(now, RunState(True, now / 1000))
        spinning.observe(now, RunState(True, now))
        blocked.observe(now, RunState(False, 0.0))
        assert blocked.stuck_s - before_s < 1.0
    assert starved.stuck_s <= now / 1000 and spinning.stuck_s == blocked.stuck_s > 19.9


def test_the_kernel_tells_a_running_process_from_a_stopped_one() -> None:
    assert read_run_state(os.getpid()).is_runnable and read_run_state(os.getpid()).cpu_s > 0
    with subprocess.Popen(["sleep", "60"]) as child:
        child.send_signal(signal.SIGSTOP)
        os.waitpid(child.pid, os.WUNTRACED)
        stopped = read_run_state(child.pid)
        child.kill()
    assert not stopped.is_runnable and read_run_state(child.pid) == RunState()


# ---- state shared with the main process ------------------------------------------------------------
def test_worker_counters_are_summed_and_survive_worker_exit() -> None:
    page, one, two = Metrics(), Metrics(), Metrics()
    pairs = [(MetricsReporter(each), MetricsMerger(page)) for each in (one, two)]
    for each, n in ((one, 3), (two, 5)):
        for _ in range(n):
            each.requests.record_request("PutObject", 200, 0.02)
            each.requests.adjust_in_flight("PutObject", 1)
            each.drives.record_state_check(0.1)
    for _ in range(2):  # the second report is empty
        for reporter, merger in pairs:
            merger.merge_report(reporter.build_report())
    text = page.render().decode()
    assert 'holdfast_requests_total{operation="PutObject",status="200"} 8.0' in text
    assert 'holdfast_request_duration_seconds_count{operation="PutObject"} 8.0' in text
    assert 'holdfast_requests_in_flight{operation="PutObject"} 8.0' in text
    # Reported by the main process only.
    assert "rustfs_disk_state_check_duration_seconds_count 0.0" in text
    pairs[1][1].reset_gauges()
    text = page.render().decode()
    assert 'holdfast_requests_total{operation="PutObject",status="200"} 8.0' in text
    assert 'holdfast_requests_in_flight{operation="PutObject"} 3.0' in text


async def test_relay_preserves_request_and_response() -> None:
    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        body = (await receive())["body"]
        shown = f"{scope['method']} {scope['path']} {scope['client'][0]} ".encode()
        headers = [(b"X-Asked", dict(scope["headers"])[b"host"])]
        await send({"type": "http.response.start", "status": 201, "headers": headers})
        await send({"type": "http.response.body", "body": shown, "more_body": True})
        await send({"type": "http.response.body", "body": body})

    here, _there = await pair(
        {},
        {MessageType.RELAY: lambda payload: handle_relayed_request(app, payload, RelayedStreams())},
    )
    given = [
        {"type": "http.request", "body": b"a", "more_body": True},
        {"type": "http.request", "body": b"b"},
    ]
    sent: list[Message] = []

    async def receive() -> Message:
        return given.pop(0)

    async def send(message: Message) -> None:
        sent.append(message)

    scope = {
        "method": "POST",
        "path": "/ä",
        "raw_path": b"/%C3%A4",
        "query_string": b"",
        "headers": [(b"host", b"h")],
        "client": ("192.0.2.7", 4),
        "scheme": "http",
    }
    await RequestRelay(here.request, max_bytes=100)(scope, receive, send)
    assert sent[0]["status"] == 201 and sent[0]["headers"] == [(b"X-Asked", b"h")]
    assert sent[1]["body"] == "POST /ä 192.0.2.7 ab".encode()
    here.close()
    sent.clear()
    await RequestRelay(here.request)(scope, receive, send)
    assert sent[0]["status"] == 503


def test_processes_share_recent_writes_and_ignore_torn_or_foreign_entries() -> None:
    writes = SharedRecentWrites.create(1)
    other_view = SharedRecentWrites(SharedMemory(os.dup(writes.memory.descriptor)))
    one, other, epoch = EpochCache(writes), EpochCache(other_view), b"e" * 24

    def predict(set_index=0, key=b"k"):
        return other.predict_latest_epoch(set_index, "bucket", key).base

    one.record_commit_notification(0, b"k", epoch, is_object=True)
    one.record_commit_notification(0, b"k", b"d" * 24, is_object=False)
    assert predict() == epoch and other.last_write_was_object(0, b"k")
    assert predict(key=b"other") == predict(set_index=1) == bytes(24)
    for at in range(len(writes.memory.data)):
        writes.memory.data[at] ^= 1
        assert predict() == bytes(24)
        writes.memory.data[at] ^= 1
    one.invalidate(0, b"k")
    assert predict() == bytes(24)


def test_lock_owner_ids_identify_their_process() -> None:
    service = 1 << 62
    for number in (0, 1, 2, 1 << 19):
        for attempt in (
            first_lock_owner_id(number) + 1,
            service + first_lock_owner_id(number) + 12345,
        ):
            assert process_number_of_lock_owner(attempt) == number


# ---- worker count ----------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("cores", "memory_mib", "expected"),
    [(1, 4096, 1), (2, 4096, 1), (4, 4096, 4), (16, 512, 1), (16, 8192, 16), (4, 256, 1)],
)
def test_default_worker_count_is_limited_by_cores_and_memory(
    monkeypatch: pytest.MonkeyPatch, cores: int, memory_mib: int, expected: int
) -> None:
    monkeypatch.setattr(cgroup_limits, "available_cores", lambda: cores)
    count = workers.default_worker_count(memory_mib * MIB)
    assert count == expected and not workers.describe_insufficient_memory(count, memory_mib * MIB)


@pytest.mark.parametrize(
    ("cores", "machine_gib", "variables", "count", "limit_mib"),
    [
        (16, 64, {}, 16, 8192),
        (16, 8, {}, 4, 2048),
        (16, 1, {}, 1, 512),
        (2, 64, {}, 1, 512),
        (16, 64, {"HOLDFAST_WORKERS": "1"}, 1, 512),
        (2, 64, {"HOLDFAST_WORKERS": "6"}, 6, 3072),
        (16, 64, {"HOLDFAST_MEMORY_LIMIT": "512MiB"}, 1, 512),
    ],
)
def test_worker_count_and_memory_limit_default_to_the_machine(
    monkeypatch, cores, machine_gib, variables, count, limit_mib
) -> None:
    monkeypatch.setattr(cgroup_limits, "available_cores", lambda: cores)
    monkeypatch.setattr(cgroup_limits, "available_memory_bytes", lambda: machine_gib << 30)
    needed = {
        "HOLDFAST_VOLUMES": "node1:9002/data/disk{1...4}",
        "HOLDFAST_ROOT_USER": "root-of-it",
        "HOLDFAST_ROOT_PASSWORD": "a long enough password",
    }
    settings = load_settings(environ=needed | variables)
    assert (settings.workers, settings.memory_limit_bytes) == (count, limit_mib * MIB)
    assert settings.workers_on_demand == ("HOLDFAST_WORKERS" not in variables)


@pytest.mark.parametrize(
    ("groups", "files"),
    [
        ("0::/", {"cpu.max": "250000 100000", "memory.max": 64 * MIB}),
        (
            "0::/system.slice/holdfast.service",
            {
                "system.slice/cpu.max": "max 100000",
                "system.slice/memory.max": 64 * MIB,
                "system.slice/holdfast.service/cpu.max": "300000 100000",
                "system.slice/holdfast.service/memory.max": "max",
            },
        ),
        (
            "5:cpu,cpuacct:/docker/1f\n4:memory:/docker/1f",
            {
                "cpu/cpu.cfs_quota_us": 300000,
                "cpu/cpu.cfs_period_us": 100000,
                "memory/memory.limit_in_bytes": 64 * MIB,
            },
        ),
    ],
    ids=["container", "systemd unit", "container of cgroup v1"],
)
def test_cgroup_limits_are_detected(monkeypatch, tmp_path, groups, files) -> None:
    monkeypatch.setattr("os.sched_getaffinity", lambda _: range(16))
    assert cgroup_limits.available_cores(tmp_path) == 16
    there = {f"sys/fs/cgroup/{name}": value for name, value in files.items()}
    for name, value in (there | {"proc/self/cgroup": groups}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{value}\n")
    assert (
        cgroup_limits.available_cores(tmp_path),
        cgroup_limits.available_memory_bytes(tmp_path),
    ) == (
        3,
        64 * MIB,
    )


@pytest.mark.parametrize("count", [2, 5, 16, 64])
def test_the_memory_of_a_node_is_divided_among_its_workers(count: int) -> None:
    limit = MIN_MEMORY_BYTES + count * 128 * MIB
    assert (
        workers.describe_insufficient_memory(count, limit)
        == ""
        != workers.describe_insufficient_memory(count + 1, limit)
    )
    plan = split_memory_limit(limit, count)
    whole = (count + 1) * plan.arena_bytes + count * (
        plan.request_bytes + plan.record_cache_bytes + WORKER_BYTES
    )
    assert whole <= limit - 144 * MIB
    assert plan.request_bytes >= 32 * MIB and plan.arena_bytes >= 48 * MIB
