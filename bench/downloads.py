"""Measures the effect of many slow downloads on node memory and a fast client: python -m bench.downloads

Each slow client reads a 64 MiB object at 64 KiB/s. Prints their response statuses, each node's memory including its
drive processes, and the throughput of a fast client in a separate process before and during the slow downloads.
"""

from __future__ import annotations

import argparse
import asyncio
import socket
import sys
from collections import Counter
from typing import Any
from urllib.parse import urlsplit

from bench import cli
from bench.cluster import BenchCluster, make_scratch_dir
from bench.http_engine import MIB
from bench.overload import node_mib
from chaos.signer import Signer

SIZE = 64 * MIB
STEP, PAUSE_S = 16 * 1024, 0.25
QUICK = """
import http.client, sys, time
for target in sys.argv[2:]:
    connection = http.client.HTTPConnection(sys.argv[1], timeout=60)
    began = time.perf_counter()
    connection.request("GET", target)
    response = connection.getresponse()
    size = sum(iter(lambda: len(response.read(1 << 20)), 0))
    print(response.status, size, time.perf_counter() - began)
"""


class DownloadClients:
    """Slow and fast clients that download one object. The slow ones are spread over all nodes."""

    def __init__(self, cluster: BenchCluster) -> None:
        self._signer = Signer(cluster.access_key, cluster.secret_key)
        self._hosts = [urlsplit(endpoint).netloc for endpoint in cluster.endpoints]
        self.responses: Counter[str] = Counter()
        self.taken: Counter[int] = Counter()

    async def download_slowly(self, number: int) -> None:
        host = self._hosts[number % len(self._hosts)]
        target = self._signer.presign("GET", host, "/bench/object")
        connection = socket.socket()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, STEP)
        connection.setblocking(False)
        name, port = host.split(":")
        await asyncio.get_running_loop().sock_connect(connection, (name, int(port)))
        reader, writer = await asyncio.open_connection(sock=connection, limit=STEP)
        try:
            writer.write(f"GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
            head = await reader.readuntil(b"\r\n\r\n")
            self.responses[head[9:12].decode()] += 1
            while data := await reader.read(STEP):
                self.taken[number] += len(data)
                await asyncio.sleep(PAUSE_S)
            self.responses["truncated"] += self.taken[number] < SIZE
        finally:
            writer.transport.abort()

    async def download_fast(self, count: int) -> list[float]:
        """Downloads the object `count` times in sequence from one node and returns the MiB/s of each."""
        host = self._hosts[0]
        targets = [self._signer.presign("GET", host, "/bench/object") for _ in range(count)]
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-c", QUICK, host, *targets, stdout=asyncio.subprocess.PIPE
        )
        output, _ = await process.communicate()
        rows = [line.split() for line in output.decode().splitlines()]
        return [round(int(size) / MIB / float(took), 1) for _status, size, took in rows]


async def measure_downloads(cluster: BenchCluster, args: argparse.Namespace) -> dict[str, Any]:
    downloads = DownloadClients(cluster)
    before, rest = await downloads.download_fast(args.quick), node_mib(cluster)
    tasks = [
        asyncio.ensure_future(downloads.download_slowly(number)) for number in range(args.slow)
    ]
    await asyncio.sleep(args.seconds / 2)
    during = await downloads.download_fast(args.quick)
    highest = node_mib(cluster)
    await asyncio.sleep(args.seconds / 2)
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    return {
        "slow client responses": dict(downloads.responses),
        "slow clients read, MiB": round(sum(downloads.taken.values()) / MIB, 1),
        "fast MiB/s before": before,
        "fast MiB/s during": during,
        "node MiB before": rest,
        "node MiB during": highest,
    }


def main() -> int:
    top = cli.build_parser("bench.downloads", __doc__)
    top.add_argument(
        "--slow", type=int, default=400, help="number of clients that read at 64 KiB/s"
    )
    top.add_argument(
        "--quick", type=int, default=4, help="number of sequential full-speed downloads"
    )
    top.add_argument("--seconds", type=float, default=30.0)
    top.add_argument("--memory", default="512MiB", help="HOLDFAST_MEMORY_LIMIT")
    args = top.parse_args()
    with BenchCluster(make_scratch_dir(), {"HOLDFAST_MEMORY_LIMIT": args.memory}) as cluster:
        cluster.create_bucket("bench")
        with cluster.connect() as s3:
            s3.request_expecting_status("PUT", "/bench/object", body=bytes(SIZE))
        found = asyncio.run(measure_downloads(cluster, args))
    cli.save_results("downloads", arguments=vars(args), figures=found)
    for name, value in found.items():
        print(f"{name:24} {value}")
    return 0


if __name__ == "__main__":
    cli.run_main(main)
