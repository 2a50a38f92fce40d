"""Measures lifecycle scans and the delivery of queued events."""

from __future__ import annotations

import contextlib
import statistics
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import islice

from bench import deletes
from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.filler import generate_keys
from bench.scale.frame import Case, Figure, Sizes
from chaos.lab.linux_helpers import wait_until

BUCKET = "bench"
DAY_S = 20  # changed rules then apply within seconds
DUE_KEYS = 2000  # under the rule's prefix, beside the other keys
RUNS = 3
IDLE_WINDOW_S = 10.0
TIMEOUT_S = 7200.0
EXPIRATION = (
    "<LifecycleConfiguration><Rule><ID>r</ID><Filter><Prefix>due/</Prefix></Filter><Status>Enabled</Status>"
    "<Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>"
)
NOTIFICATION = (
    "<NotificationConfiguration><QueueConfiguration><Queue>arn:aws:sqs:::hook</Queue>"
    "<Event>s3:ObjectRemoved:*</Event></QueueConfiguration></NotificationConfiguration>"
)


def send_xml(cluster: ScaleCluster, method: str, subresource: str, text: str) -> None:
    with cluster.connect() as s3:
        response = deletes.send_xml(s3, method, BUCKET, subresource, text)
    if response.status != 200:
        raise RuntimeError(f"{method} ?{subresource}: {response.status} {response.body[:500]!r}")


def expire_keys(due: int, others: int) -> list[float]:
    """Returns each node's CPU seconds from setting a rule until it has expired the `due` keys."""
    with start_cluster(drives=1, settings={"HOLDFAST_LIFECYCLE_DAY_S": str(DAY_S)}) as cluster:
        cluster.create_bucket(BUCKET)
        with cluster.fill() as filler:
            filler.add_objects(BUCKET, generate_keys(due, "due/"), age_s=3 * DAY_S)
            filler.add_objects(BUCKET, generate_keys(others, "kept/"), age_s=3 * DAY_S)

        def is_finished() -> bool:
            status = cluster.call_admin("GET", "/admin/v1/cluster")["lifecycle"]
            return bool(status and status["expired"] >= due and status["finished_s"])

        with cluster.measure() as cost:
            send_xml(cluster, "PUT", "lifecycle", EXPIRATION)
            wait_until(is_finished, TIMEOUT_S, "the expiration", 1.0)
    return cost.cpu_s_by_node


def measure_prefix(others: int) -> dict[str, float]:
    """Takes the median, because background work after the start can exceed that of the expiration."""
    return {"CPU": statistics.median(sum(expire_keys(DUE_KEYS, others)) for _ in range(RUNS))}


def measure_expiration(due: int) -> dict[str, float]:
    cpu_s = expire_keys(due, 0)
    return {"CPU per key": 1000 * sum(cpu_s) / due, "busiest node": 100 * max(cpu_s) / sum(cpu_s)}


class Webhook(ThreadingHTTPServer):
    """Responds with `status`, and collects the events that it accepted."""

    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _WebhookHandler)
        self.status = 503
        self.accepted: set[bytes] = set()


class _WebhookHandler(BaseHTTPRequestHandler):
    server: Webhook

    def do_POST(self) -> None:
        body, status = self.rfile.read(int(self.headers["content-length"])), self.server.status
        if status == 200:
            self.server.accepted.add(body)
        self.send_response(status)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_arguments: object) -> None:
        """Prints nothing."""


@contextlib.contextmanager
def serve_webhook() -> Iterator[Webhook]:
    with Webhook() as webhook:
        threading.Thread(target=webhook.serve_forever, daemon=True).start()
        try:
            yield webhook
        finally:
            webhook.shutdown()


def measure_events(events: int) -> dict[str, float]:
    with serve_webhook() as webhook:
        settings = {"HOLDFAST_WEBHOOKS": f"hook=http://127.0.0.1:{webhook.server_port}/"}
        with start_cluster(nodes=1, drives=1, settings=settings) as cluster:
            cluster.create_bucket(BUCKET)
            send_xml(cluster, "PUT", "notification", NOTIFICATION)
            with cluster.fill() as filler:
                filler.add_objects(BUCKET, generate_keys(events))
            keys = generate_keys(events)
            while batch := "".join(f"<Object><Key>{k}</Key></Object>" for k in islice(keys, 500)):
                send_xml(cluster, "POST", "delete", f"<Delete><Quiet>true</Quiet>{batch}</Delete>")
            time.sleep(IDLE_WINDOW_S / 2)  # until the last events have been read
            with cluster.measure() as waiting:
                time.sleep(IDLE_WINDOW_S)
            webhook.status = 200
            wait_until(lambda: webhook.accepted, TIMEOUT_S, "the first event", 0.01)
            first = len(webhook.accepted)
            with cluster.measure() as draining:
                wait_until(lambda: len(webhook.accepted) >= events, TIMEOUT_S, "all events", 0.01)
    return {
        "CPU while the target is down": 100 * waiting.cpu_s / waiting.elapsed_s,
        "CPU per event": 1000 * draining.cpu_s / (events - first),
    }


CASES = [
    Case(
        name="lifecycle-prefix",
        counts="keys outside the rule's prefix",
        sizes=Sizes(small=100, default=20_000, full=1_000_000),
        measure=measure_prefix,
        figures=[Figure("CPU", "s", max_ratio=2)],
    ),
    Case(
        name="lifecycle-expiration",
        counts="due keys",
        sizes=Sizes(small=100, default=3000, full=100_000),
        measure=measure_expiration,
        figures=[Figure("CPU per key", "ms", max_ratio=2), Figure("busiest node", "%")],
    ),
    Case(
        name="event-backlog",
        counts="queued events",
        sizes=Sizes(small=100, default=1500, full=3000),  # the outboxes hold about 40,000
        measure=measure_events,
        figures=[
            Figure("CPU while the target is down", "%", max_ratio=2),
            Figure("CPU per event", "ms", max_ratio=2),
        ],
    ),
]
