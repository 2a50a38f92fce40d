"""Measures a cluster's memory and latency under more uploads than it can serve: python -m bench.overload

256 concurrent uploads of 1 GiB go to all nodes (or to one, with --node), along with clients that send one byte per
second and two clients that send small requests. An upload that gets SlowDown retries after about a second. Prints
each node's memory, the latency of rejections (for the uploaders, for a separate probe and from the nodes' logs),
unexpected errors, the number of uploads that made progress, and the latency of the small requests.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import multiprocessing
import random
import re
import socket
import statistics
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

from bench import cli, procfs
from bench.cluster import BenchCluster, make_scratch_dir
from bench.http_engine import MIB
from bench.run import endpoint_options, run_load
from chaos.signer import Signer

GIB = 1 << 30
CHUNK = bytes(256 * 1024)
SETTLE_S = 5.0
PROBE_TIMEOUT_S = 5.0
RETRY_S = 1.0  # matches Retry-After


@dataclass(slots=True)
class Responses:
    """The responses and progress of the upload clients."""

    refusals_s: list[float] = field(default_factory=list)
    other: Counter[str] = field(default_factory=Counter)
    sent_bytes: Counter[int] = field(default_factory=Counter)  # by upload


def build_upload_head(signer: Signer, host: str, number: int) -> bytes:
    """Returns the request head of an upload that waits for 100 Continue."""
    target = signer.presign("PUT", host, f"/bench/large/{number}")
    return (
        f"PUT {target} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {GIB}\r\n"
        "Expect: 100-continue\r\nConnection: close\r\n\r\n"
    ).encode()


def probe_rejections(
    endpoints: list[str], keys: tuple[str, str], seconds: float
) -> dict[str, float]:
    """Returns the latency of rejections, including the connection setup, for an otherwise idle client.

    The upload clients' own measurements include the delay of their busy event loop. A saturated cluster queues
    uploads instead of rejecting them, so probes without a response in PROBE_TIMEOUT_S are counted as `queued`.
    """
    signer, until = Signer(*keys), time.monotonic() + seconds
    took_s, queued = [], 0
    while time.monotonic() < until:
        for endpoint in endpoints:
            where = urlsplit(endpoint)
            head = build_upload_head(signer, where.netloc, 1_000_000)
            began = time.perf_counter()
            with socket.create_connection((where.hostname, where.port), timeout=30) as connection:
                connection.sendall(head)
                connection.settimeout(PROBE_TIMEOUT_S)
                try:
                    response = connection.recv(4096)
                except TimeoutError:
                    queued += 1
                    continue
            if response[9:12] == b"503":
                took_s.append(time.perf_counter() - began)
            time.sleep(0.1)
    return latency_summary(took_s) | {"queued": queued}


class UploadClients:
    """The upload clients, which share one event loop. They wait for 100 Continue, as the AWS SDKs do."""

    def __init__(self, cluster: BenchCluster, responses: Responses) -> None:
        self._signer = Signer(cluster.access_key, cluster.secret_key)
        self._responses = responses

    async def upload(self, endpoint: str, number: int, chunk: bytes, pause_s: float) -> None:
        """Repeats a 1 GiB upload until it is cancelled."""
        where = urlsplit(endpoint)
        head = build_upload_head(self._signer, where.netloc, number)
        while True:
            reader, writer = await asyncio.open_connection(where.hostname, where.port)
            try:
                began = time.perf_counter()
                writer.write(head)
                response = await reader.readuntil(b"\r\n\r\n")
                took = time.perf_counter() - began
                if response[9:12] == b"100":
                    await self._send(writer, number, chunk, pause_s)
                    response = await reader.readuntil(b"\r\n\r\n")
                self._note(response + await reader.read(), took)
            except (OSError, EOFError) as error:
                self._responses.other[type(error).__name__] += 1
            finally:
                writer.transport.abort()
            await asyncio.sleep(random.uniform(0.0, 2 * RETRY_S))  # jitter, as in the SDKs

    async def _send(
        self, writer: asyncio.StreamWriter, number: int, chunk: bytes, pause_s: float
    ) -> None:
        for _ in range(GIB // len(chunk)):
            writer.write(chunk)
            await writer.drain()
            self._responses.sent_bytes[number] += len(chunk)
            if pause_s:
                await asyncio.sleep(pause_s)

    def _note(self, response: bytes, took: float) -> None:
        code = re.search(rb"<Code>(\w+)<", response)
        name = code[1].decode() if code else response[9:12].decode()
        if name == "SlowDown":
            self._responses.refusals_s.append(took)
        else:
            self._responses.other[name] += 1


def node_mib(cluster: BenchCluster) -> list[dict[str, int]]:
    """Returns the memory of each node with its drive processes, in total and by kind."""
    kinds = {"all": "", "heaps": "Anon", "buffers": "Shmem", "files": "File"}
    return [
        {name: procfs.pss_bytes(pids, kind) // MIB for name, kind in kinds.items()}
        for pids in cluster.node_pids()
    ]


async def run_overload(cluster: BenchCluster, args: argparse.Namespace) -> dict[str, Any]:
    responses = Responses()
    clients = UploadClients(cluster, responses)
    chosen = cluster.endpoints if args.node is None else [cluster.endpoints[args.node - 1]]
    each = [chosen[number % len(chosen)] for number in range(args.slow + args.uploads)]
    rest = highest = node_mib(cluster)
    pause_s = len(CHUNK) / MIB / args.client_mib_s if args.client_mib_s else 0.0
    tasks = [
        asyncio.ensure_future(
            clients.upload(endpoint, n, b"x", 1.0)
            if n < args.slow
            else clients.upload(endpoint, n, CHUNK, pause_s)
        )
        for n, endpoint in enumerate(each)
    ]
    small = asyncio.ensure_future(
        asyncio.to_thread(measure_small_requests, cluster, chosen, args.seconds)
    )
    other = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
    keys = (cluster.access_key, cluster.secret_key)
    one = other.submit(probe_rejections, chosen, keys, args.seconds)
    while not small.done():
        await asyncio.sleep(2.0)
        now = await asyncio.to_thread(node_mib, cluster)
        highest = [
            max(pair, key=lambda each: each["all"]) for pair in zip(highest, now, strict=True)
        ]
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    await asyncio.sleep(SETTLE_S)
    moved = [size / MIB for size in responses.sent_bytes.values() if size >= 8 * MIB]
    return {
        "uploads with progress": len(moved),
        "MiB/s": round(sum(moved) / args.seconds, 1),
        "rejections, uploaders": latency_summary(responses.refusals_s),
        "rejections, probe": await asyncio.wrap_future(one),
        **summarize_logs(cluster),
        "other responses": dict(responses.other),
        "small requests": small.result(),
        "node MiB before": rest,
        "node MiB peak": highest,
        "node MiB afterwards": node_mib(cluster),
    }


def summarize_logs(cluster: BenchCluster) -> dict[str, Any]:
    """Returns the rejection latencies and the unexpected errors in the nodes' logs."""
    refusals_s, unexpected = [], []
    for path in cluster.folder.glob("data/node*/log"):
        for text in path.read_text(errors="replace").splitlines():
            with suppress(ValueError, TypeError, KeyError):
                line = json.loads(text)
                if line["event"] == "request" and line["code"] == "SlowDown":
                    refusals_s.append(float(line["seconds"]))
                elif line["event"] == "unexpected error":
                    unexpected.append(text)
    return {"rejections, node logs": latency_summary(refusals_s), "unexpected errors": unexpected}


def measure_small_requests(
    cluster: BenchCluster, chosen: list[str], seconds: float
) -> dict[str, Any]:
    """Returns the latency of two ordinary clients that run in a separate process."""
    argv = [part for endpoint in chosen for part in ("--endpoint", endpoint)]
    argv += ["--bucket", "bench", "--op", "mixed", "--keys", "100", "--conns", "2"]
    found = run_load(cluster, [*argv, "--duration", str(seconds)])
    return {name: found[name] for name in ("ops", "errors", "p50_ms", "p99_ms", "max_ms")}


def latency_summary(values: list[float]) -> dict[str, float]:
    if len(values) < 2:
        return {"count": len(values)}
    cuts = statistics.quantiles(values, n=100, method="inclusive")
    return {
        "count": len(values), "p50_ms": round(cuts[49] * 1e3, 1),
        "p99_ms": round(cuts[98] * 1e3, 1), "max_ms": round(max(values) * 1e3, 1),
        "within_100_ms": round(sum(value < 0.1 for value in values) / len(values), 4),
    }  # fmt: skip


def main() -> int:
    top = cli.build_parser("bench.overload", __doc__)
    top.add_argument("--uploads", type=int, default=256)
    top.add_argument(
        "--slow", type=int, default=16, help="number of clients that send one byte per second"
    )
    top.add_argument(
        "--client-mib-s",
        type=float,
        help="bandwidth of each upload; without it the clients saturate the cores that they share "
        "with the nodes, which delays responses",
    )
    top.add_argument("--node", type=int, choices=range(1, 5), help="send all requests to this node")
    top.add_argument("--seconds", type=float, default=40.0)
    top.add_argument("--memory", default="512MiB", help="HOLDFAST_MEMORY_LIMIT")
    args = top.parse_args()
    with BenchCluster(make_scratch_dir(), {"HOLDFAST_MEMORY_LIMIT": args.memory}) as cluster:
        first = "--bucket bench --create-bucket --op put --count 100 --strict"
        run_load(cluster, [*endpoint_options(cluster, None), *first.split()])
        found = asyncio.run(run_overload(cluster, args))
    cli.save_results("overload", arguments=vars(args), figures=found)
    for name, value in found.items():
        print(f"{name:22} {value}")
    return 0


if __name__ == "__main__":
    cli.run_main(main)
