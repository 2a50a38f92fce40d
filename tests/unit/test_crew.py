"""What a node's own process and its workers have between them. Whole nodes: tests/cluster/test_workers.py."""

from __future__ import annotations

import asyncio
import os
import socket
import threading

import pytest

from node.app.workers import messages
from node.app.workers.channel import Response, SocketChannel
from node.app.workers.fork_server import ForkServer
from node.app.workers.lock_owners import first_owner, owner_process
from node.app.workers.messages import Subject
from node.app.workers.relay import Relay, answer
from node.app.workers.shared_epochs import SharedEpochCache
from node.config import resources, workers
from node.config.settings import load
from node.errors import NoSuchBucket, TargetFailed
from node.guard.memory import divide
from node.http.asgi import Message, Receive, Scope, Send
from node.limits import MIB, MIN_MEMORY_BYTES, WORKER_BYTES
from node.observe.metrics import Metrics
from node.observe.worker_metrics import MetricsMerger, MetricsReporter

LONG_S = 20.0


async def pair(*handlers: dict[int, object]) -> tuple[SocketChannel, SocketChannel]:
    ends = socket.socketpair()
    first, second = [await SocketChannel.over(e, h) for e, h in zip(ends, handlers, strict=True)]  # type: ignore[arg-type]
    return first, second


# ---- the channel -----------------------------------------------------------------------------------
async def test_questions_are_answered_whatever_their_length_and_order() -> None:
    first: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def later(payload: bytes) -> bytes:
        await first
        return payload[::-1]

    def at_once(payload: bytes) -> Response:
        first.set_result(None)
        return payload * 2

    here, there = await pair({}, {1: later, 2: at_once})
    long = os.urandom(3 * MIB)
    asked = [here.request(1, long), here.request(2, b"ab")]
    async with asyncio.timeout(LONG_S):
        assert await asyncio.gather(*asked) == [long[::-1], b"abab"]
    here.close()
    await there.lost


async def test_errors_keep_their_class_and_an_end_fails_what_is_open() -> None:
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


# ---- the nursery -----------------------------------------------------------------------------------
def test_workers_are_forked_and_end_with_their_nursery() -> None:
    def work(letter: bytes, descriptors: list[int]) -> None:
        os.write(descriptors[0], letter + b" %d" % threading.active_count())
        os.read(descriptors[1], 1)  # for ever

    fork_server = ForkServer(work)
    said, say = os.pipe()
    hold, _held = os.pipe()
    for name in (b"one", b"two"):
        fork_server.spawn(name, [say, hold])
        assert os.read(said, 100) == name + b" 1"
    os.close(say)
    fork_server.close()
    assert os.read(said, 100) == b""  # nobody has the other end any more
    os.wait()


# ---- what a node says for all ------------------------------------------------------------------------
def test_counts_of_workers_add_up_and_outlive_them() -> None:
    page, one, two = Metrics(), Metrics(), Metrics()
    givers = [(MetricsReporter(each), MetricsMerger(page)) for each in (one, two)]
    for each, n in ((one, 3), (two, 5)):
        for _ in range(n):
            each.requests.request("PutObject", 200, 0.02)
            each.requests.in_flight("PutObject", 1)
            each.drives.disk_check(0.1)
    for _ in range(2):  # the second time there is nothing new
        for giver, taker in givers:
            taker.add(giver.take())
    text = page.render().decode()
    assert 'holdfast_requests_total{operation="PutObject",status="200"} 8.0' in text
    assert 'holdfast_request_duration_seconds_count{operation="PutObject"} 8.0' in text
    assert 'holdfast_requests_in_flight{operation="PutObject"} 8.0' in text
    assert "rustfs_disk_state_check_duration_seconds_count 0.0" in text  # the node's own business
    givers[1][1].forget()
    text = page.render().decode()
    assert 'holdfast_requests_total{operation="PutObject",status="200"} 8.0' in text
    assert 'holdfast_requests_in_flight{operation="PutObject"} 3.0' in text


async def test_a_relayed_request_is_answered_as_if_it_had_come_there() -> None:
    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        body = (await receive())["body"]
        shown = f"{scope['method']} {scope['path']} {scope['client'][0]} ".encode()
        headers = [(b"X-Asked", dict(scope["headers"])[b"host"])]
        await send({"type": "http.response.start", "status": 201, "headers": headers})
        await send({"type": "http.response.body", "body": shown, "more_body": True})
        await send({"type": "http.response.body", "body": body})

    here, _there = await pair({}, {Subject.RELAY: lambda payload: answer(app, payload)})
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
    await Relay(here.request, max_bytes=100)(scope, receive, send)
    assert sent[0]["status"] == 201 and sent[0]["headers"] == [(b"X-Asked", b"h")]
    assert sent[1]["body"] == "POST /ä 192.0.2.7 ab".encode()
    here.close()
    sent.clear()
    await Relay(here.request)(scope, receive, send)
    assert sent[0]["status"] == 503


def test_news_of_epochs_is_told_once() -> None:
    own, worker = SharedEpochCache(forward_observed=True), SharedEpochCache(forward_observed=False)
    worker.wrote(0, b"k", b"e" * 24, is_object=True)
    worker.observe_commit(0, b"other", b"e" * 24, is_object=True)
    written = messages.decode_written(messages.encode(worker.take()))
    assert written == ((0, b"k", b"e" * 24, True),) and worker.take() == ()
    own.observe_commit(0, b"k", b"e" * 24, is_object=True)
    assert own.take() == written


def test_no_two_processes_of_a_node_have_the_same_owners_of_locks() -> None:
    service = 1 << 62
    for number in (0, 1, 2, 1 << 19):
        for attempt in (first_owner(number) + 1, service + first_owner(number) + 12345):
            assert owner_process(attempt) == number


# ---- how many there are ------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("cores", "memory_mib", "expected"),
    [(1, 4096, 1), (2, 4096, 1), (4, 4096, 4), (16, 512, 1), (16, 8192, 16), (4, 256, 1)],
)
def test_there_are_as_many_workers_as_cores_and_memory_for_them(
    monkeypatch: pytest.MonkeyPatch, cores: int, memory_mib: int, expected: int
) -> None:
    monkeypatch.setattr(resources, "cores", lambda: cores)
    count = workers.default_workers(memory_mib * MIB)
    assert count == expected and not workers.memory_problem(count, memory_mib * MIB)


@pytest.mark.parametrize(
    ("cores", "machine_gib", "said", "count", "limit_mib"),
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
def test_a_node_uses_the_cores_of_its_machine_unless_it_is_told_otherwise(
    monkeypatch, cores, machine_gib, said, count, limit_mib
) -> None:
    monkeypatch.setattr(resources, "cores", lambda: cores)
    monkeypatch.setattr(resources, "memory_bytes", lambda: machine_gib << 30)
    needed = {
        "HOLDFAST_VOLUMES": "node1:9002/data/disk{1...4}",
        "HOLDFAST_ROOT_USER": "root-of-it",
        "HOLDFAST_ROOT_PASSWORD": "a long enough password",
    }
    settings = load(environ=needed | said)
    assert (settings.workers, settings.memory_limit_bytes) == (count, limit_mib * MIB)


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
def test_control_groups_say_what_a_node_is_given(monkeypatch, tmp_path, groups, files) -> None:
    monkeypatch.setattr("os.sched_getaffinity", lambda _: range(16))
    assert resources.cores(tmp_path) == 16
    there = {f"sys/fs/cgroup/{name}": said for name, said in files.items()}
    for name, said in (there | {"proc/self/cgroup": groups}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{said}\n")
    assert (resources.cores(tmp_path), resources.memory_bytes(tmp_path)) == (3, 64 * MIB)


@pytest.mark.parametrize("count", [2, 5, 16, 64])
def test_the_memory_of_a_node_is_divided_among_its_workers(count: int) -> None:
    limit = MIN_MEMORY_BYTES + count * 128 * MIB
    assert workers.memory_problem(count, limit) == "" != workers.memory_problem(count + 1, limit)
    plan = divide(limit, count)
    whole = (count + 1) * plan.arena_bytes + count * (plan.request_bytes + WORKER_BYTES)
    assert whole <= limit - 144 * MIB
    assert plan.request_bytes >= 32 * MIB and plan.arena_bytes >= 48 * MIB
