"""Measures the queue of bucket notifications during an outage, and their delivery afterwards."""

from __future__ import annotations

import asyncio
import contextlib
import re
import threading
import time
from collections.abc import Iterator
from itertools import islice

import uvloop

from bench import deletes, procfs
from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.filler import generate_keys
from bench.scale.frame import Case, Figure, Sizes
from bench.scale.object_jobs import BUCKET, TIMEOUT_S, send_xml
from chaos.lab.linux_helpers import wait_until

IDLE_WINDOW_S, IDLE_WINDOWS = 10.0, 4
SLOW_RESPONSE_S = 0.05
MIB = 1 << 20
NOTIFICATION = (
    "<NotificationConfiguration><QueueConfiguration><Queue>arn:aws:sqs:::hook</Queue>"
    "<Event>s3:ObjectRemoved:*</Event></QueueConfiguration></NotificationConfiguration>"
)
_LENGTH = re.compile(rb"content-length: (\d+)", re.IGNORECASE)
_KEY = re.compile(rb'"key":"([^"]*)"')


class Webhook:
    """A receiver that costs little CPU. It responds with 503 until `delay_s` is set, and then with 200 after that."""

    def __init__(self) -> None:
        self.delay_s: float | None = None
        self.keys: set[int] = set()  # hashes, because there may be millions
        self.first_at = self.last_at = 0.0

    def accept(self, body: bytes) -> None:
        self.last_at = time.monotonic()
        self.first_at = self.first_at or self.last_at
        self.keys.update(map(hash, _KEY.findall(body)))


class _Connection(asyncio.Protocol):
    def __init__(self, webhook: Webhook) -> None:
        self._webhook = webhook
        self._received = b""

    def connection_made(self, transport: asyncio.Transport) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        self._received += data
        head, separator, body = self._received.partition(b"\r\n\r\n")
        if not separator or len(body) < int(_LENGTH.findall(head)[0]):
            return
        self._received = b""
        if self._webhook.delay_s is None:
            self._respond(503)
        else:
            self._webhook.accept(body)
            asyncio.get_running_loop().call_later(self._webhook.delay_s, self._respond, 200)

    def _respond(self, status: int) -> None:
        if not self._transport.is_closing():
            self._transport.write(b"HTTP/1.1 %d -\r\ncontent-length: 0\r\n\r\n" % status)


@contextlib.contextmanager
def start_with_webhook(nodes: int, events: int) -> Iterator[tuple[ScaleCluster, Webhook]]:
    """Yields a cluster whose webhook is down, with a key to delete for each event."""
    webhook, loop = Webhook(), uvloop.new_event_loop()
    server = loop.run_until_complete(
        loop.create_server(lambda: _Connection(webhook), "127.0.0.1", 0, backlog=1024)
    )
    settings = {"HOLDFAST_WEBHOOKS": f"hook=http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"}
    threading.Thread(target=loop.run_forever, daemon=True).start()
    try:
        with start_cluster(nodes=nodes, drives=1, settings=settings) as cluster:
            cluster.create_bucket(BUCKET)
            send_xml(cluster, "PUT", "notification", NOTIFICATION)
            with cluster.fill() as filler:
                filler.add_objects(BUCKET, generate_keys(events))
            yield cluster, webhook
    finally:
        loop.call_soon_threadsafe(server.close)
        loop.call_soon_threadsafe(loop.stop)


def queue_events(cluster: ScaleCluster, events: int) -> None:
    keys = generate_keys(events)
    while batch := "".join(f"<Object><Key>{k}</Key></Object>" for k in islice(keys, 1000)):
        text = f"<Delete><Quiet>true</Quiet>{batch}</Delete>"
        with cluster.connect() as s3:
            response = deletes.send_xml(s3, "POST", BUCKET, "delete", text)
        if response.status != 200 or b"<Error>" in response.body:
            raise RuntimeError(f"a delete was refused: {response.body[:500]!r}")
    time.sleep(IDLE_WINDOW_S / 2)  # until the last events have been read


def end_backoff(cluster: ScaleCluster) -> None:
    """Restarts the cluster, because its next retry may be minutes away."""
    cluster.stop()
    cluster.start()


def deliver_events(webhook: Webhook, events: int, delay_s: float) -> float:
    """Ends the outage, and returns the events per second from the first to the last."""
    webhook.delay_s = delay_s
    wait_until(lambda: len(webhook.keys) >= events, TIMEOUT_S, "all events", 0.05)
    return events / (webhook.last_at - webhook.first_at)


def measure_backlog(events: int) -> dict[str, float]:
    with start_with_webhook(1, events) as (cluster, webhook):
        with cluster.measure() as queuing:
            queue_events(cluster, events)
        # The drive cleans up after the deletes for a while, which is not the queue's cost.
        waiting = []
        for _ in range(IDLE_WINDOWS):
            with cluster.measure() as window:
                time.sleep(IDLE_WINDOW_S)
            waiting.append(100 * window.cpu_s / window.elapsed_s)
        # Without the drive's process, whose cache has its own limit.
        sizes = [procfs.pss_bytes(cluster.node_pids()[0][:1])]
        end_backoff(cluster)
        main_process = cluster.node_pids()[0][:1]

        def is_delivered() -> bool:
            sizes.append(procfs.pss_bytes(main_process))
            return len(webhook.keys) >= events

        webhook.delay_s = 0.0
        wait_until(lambda: webhook.keys, TIMEOUT_S, "the first event", 0.01)
        first = len(webhook.keys)
        with cluster.measure() as draining:
            wait_until(is_delivered, TIMEOUT_S, "all events", 0.2)
    return {
        "CPU per delete and queued event": 1000 * queuing.cpu_s / events,
        "CPU while the target is down": min(waiting),
        "CPU per delivery": 1000 * draining.cpu_s / max(events - first, 1),
        "peak memory": max(sizes) / MIB,
    }


def measure_rates(nodes: int, events: int) -> dict[str, float]:
    rates = []
    for delay_s in (0.0, SLOW_RESPONSE_S):
        with start_with_webhook(nodes, events) as (cluster, webhook):
            queue_events(cluster, events)
            end_backoff(cluster)
            rates.append(deliver_events(webhook, events, delay_s))
    return {"responds at once": rates[0], "takes 50 ms": rates[1], "share": rates[1] / rates[0]}


RATES = [
    Figure("responds at once", "events/s"),
    Figure("takes 50 ms", "events/s"),
    Figure("share", at_least=0.5),
]
CASES = [
    Case(
        name="backlog",
        counts="queued events",
        # In a shorter queue, fewer events are loaded, so it needs less memory.
        sizes=Sizes(small=100, default=50_000, full=500_000),
        measure=measure_backlog,
        figures=[
            Figure("CPU per delete and queued event", "ms", max_ratio=2),
            Figure("CPU while the target is down", "%", max_ratio=2),
            Figure("CPU per delivery", "ms", max_ratio=2),
            Figure("peak memory", "MiB", max_ratio=1.25),
        ],
    ),
    *(
        Case(
            name=name,
            counts="queued events",
            sizes=Sizes(small=100, default=20_000, full=100_000),
            measure=lambda events, nodes=nodes: measure_rates(nodes, events),
            figures=RATES,
        )
        for name, nodes in (("rates-one-drive", 1), ("rates-cluster", 4))
    ),
]
