"""A verifying client: writes unique values during faults and checks every read against the acknowledged writes.

Each worker owns its keys and sends one request at a time, so the values that a read may return are known exactly:

    acknowledged write v   possible = {v} and every earlier write whose outcome is unknown
    unknown outcome v      possible gains v (a write that got a 5xx or a broken connection may have taken effect)
    read returned v        v must be possible; afterwards only v and unknown writes not yet seen are

This detects lost writes, stale reads, and unknown writes that appear and then vanish. Version 0 means "absent".

    python -m chaos.ledger write  --endpoints H:P,H:P --journal FILE --seconds 20
    python -m chaos.ledger verify --endpoints H:P,H:P --journal FILE

`write` stops after --seconds, or earlier when its standard input closes or delivers a line. Both commands print
one JSON object. Times are CLOCK_MONOTONIC, which all processes of a machine share.
"""

from __future__ import annotations

import argparse
import itertools
import json
import random
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from chaos.http_client import Credentials, Response, S3Client, TransportError, parse_endpoint

ABSENT = 0
MAX_LISTED_FAILURES = 40


def expected_body(key: str, version: int, size: int) -> bytes:
    """Returns the expected body of a version: a header with key, version and size, then `size` pseudorandom bytes."""
    head = f"{key} {version} {size}\n".encode()
    return head + random.Random(head).randbytes(size)


@dataclass(slots=True, kw_only=True)
class KeyState:
    """One key and the versions that a read of it may return."""

    key: str
    size: int
    last: int = ABSENT
    possible: set[int] = field(default_factory=lambda: {ABSENT})
    unknown: set[int] = field(default_factory=set)

    def record_ack(self, version: int) -> None:
        self.unknown.discard(version)
        self.possible = {version} | self.unknown

    def record_unknown_outcome(self, version: int) -> None:
        self.unknown.add(version)
        self.possible.add(version)

    def record_read(self, version: int) -> bool:
        """Records a read of `version` and returns whether it was allowed. Narrows what later reads may return."""
        if version not in self.possible:
            return False
        self.record_ack(version)
        return True

    def find_read_error(self, status: int, body: bytes) -> str | None:
        """Returns a description of the error in a read's response, or None if the response is correct."""
        if status == 404:
            return (
                None if self.record_read(ABSENT) else f"missing, expected {sorted(self.possible)}"
            )
        try:
            key, version_text, _ = body[: body.index(b"\n")].decode().split(" ")
            version = int(version_text)
        except ValueError:
            return f"unrecognisable body of {len(body)} bytes"
        if key != self.key:
            return f"body of another key: {key}"
        if body != expected_body(self.key, version, self.size):
            return f"version {version} is damaged"
        if not self.record_read(version):
            return f"stale version {version}, expected {sorted(self.possible)}"
        return None


class OperationRecord(NamedTuple):
    start: float
    end: float
    kind: str
    failure: str | None


class LoadThread(threading.Thread):
    """A thread that sends one request at a time at a fixed rate and records every operation."""

    def __init__(self, args: argparse.Namespace, number: int, stop: threading.Event) -> None:
        super().__init__(daemon=True)
        endpoints = args.endpoints.split(",")
        self.args, self.number, self.stopped = args, number, stop
        self.rng = random.Random(f"{args.seed}/{number}")
        mine = endpoints[number % len(endpoints) :] + endpoints[: number % len(endpoints)]
        self.clients = [
            S3Client(parse_endpoint(each), Credentials.from_environment(), timeout_s=args.timeout)
            for each in (mine if args.failover else mine[:1])
        ]
        self.slots = [
            KeyState(key=f"{args.prefix}{number:02d}/{n:03d}", size=self._object_size(n))
            for n in range(args.slots)
        ]
        self.done: list[OperationRecord] = []
        self.wrong: list[str] = []

    def _object_size(self, n: int) -> int:
        large = self.args.large_every and n % self.args.large_every == self.args.large_every - 1
        return int(self.args.large if large else self.args.small)

    def run(self) -> None:
        pace_s = self.args.conns / self.args.rate if self.args.rate else 0.0
        due = time.monotonic() + pace_s * self.number / self.args.conns
        while not self.stopped.wait(max(0.0, due - time.monotonic())):
            due = max(due + pace_s, time.monotonic() - pace_s)  # no burst after a stall
            slot = self.rng.choice(self.slots)
            dice = self.rng.random()
            if dice < self.args.reads and slot.last:
                self.read_key(slot)
            elif dice > 0.97 and slot.last:
                self.write_key(slot, delete=True)
            else:
                self.write_key(slot)

    def _send_with_failover(
        self, kind: str, method: str, slot: KeyState, body: bytes, ok: set[int]
    ) -> tuple[Response | None, int]:
        """Performs one operation, with failover. Returns its response (None if it failed) and the attempt count."""
        start, failure, tries = time.monotonic(), "", 0
        while tries < len(self.clients):
            tries += 1
            try:
                response = self.clients[0].request(
                    method, f"/{self.args.bucket}/{slot.key}", body=body
                )
                if response.status in ok:
                    self.done.append(OperationRecord(start, time.monotonic(), kind, None))
                    return response, tries
                failure = f"{response.status} {response.body[:200].decode(errors='replace')}"
            except TransportError as error:
                failure = str(error)
            self.clients.append(self.clients.pop(0))  # later requests also use the next endpoint
        self.done.append(OperationRecord(start, time.monotonic(), kind, failure))
        return None, tries

    def write_key(self, slot: KeyState, delete: bool = False) -> None:
        if delete:
            version, method, body, ok = ABSENT, "DELETE", b"", {200, 204}
        else:
            slot.last += 1
            version, method, ok = slot.last, "PUT", {200}
            body = expected_body(slot.key, version, slot.size)
        response, tries = self._send_with_failover(method.lower(), method, slot, body, ok)
        if response is not None:
            slot.record_ack(version)
        if response is None or tries > 1:  # a failed attempt may still take effect later
            slot.record_unknown_outcome(version)

    def read_key(self, slot: KeyState) -> None:
        response, _ = self._send_with_failover("get", "GET", slot, b"", {200, 404})
        if response is not None and (
            complaint := slot.find_read_error(response.status, response.body)
        ):
            self.wrong.append(f"{time.monotonic():.3f} {slot.key}: {complaint}")


def longest_gap_between_successes(
    times: list[float], begin: float, end: float
) -> tuple[float, float]:
    """Returns the length and start of the longest interval without a success between `begin` and `end`."""
    points = [begin, *sorted(times), end]
    pairs = itertools.pairwise(points)
    return max(((b - a, a) for a, b in pairs), default=(0.0, begin))


def percentile(values: list[float], fraction: float) -> float:
    return values[min(len(values) - 1, int(len(values) * fraction))] if values else 0.0


def summarize_one_second(done: list[OperationRecord], second: int) -> dict[str, Any]:
    took = sorted(op.end - op.start for op in done if op.failure is None)
    return {
        "s": second,
        "ok": len(took),
        "failed": len(done) - len(took),
        "p99_ms": round(percentile(took, 0.99) * 1e3, 1),
    }


def summarize_run(done: list[OperationRecord], begin: float, end: float) -> dict[str, Any]:
    good = [op for op in done if op.failure is None]
    bad = [op for op in done if op.failure is not None]
    latencies = sorted(op.end - op.start for op in good)
    gap_s, gap_at = longest_gap_between_successes([op.end for op in good], begin, end)
    slowest = sorted(done, key=lambda op: op.start - op.end)[:5]
    seconds: dict[int, list[OperationRecord]] = {s: [] for s in range(int(end - begin) + 1)}
    for op in done:
        seconds[int(op.end - begin)].append(op)
    return {
        "begin": begin,
        "end": end,
        "ok": dict(Counter(op.kind for op in good)),
        "failed": len(bad),
        "failures": [
            {"at": op.end, "took_s": round(op.end - op.start, 3), "op": op.kind, "why": op.failure}
            for op in bad[:MAX_LISTED_FAILURES]
        ],
        "longest_gap_s": round(gap_s, 3),
        "longest_gap_at": gap_at,
        "p50_ms": round(percentile(latencies, 0.5) * 1e3, 1),
        "p99_ms": round(percentile(latencies, 0.99) * 1e3, 1),
        "longest_stall_s": round(slowest[0].end - slowest[0].start, 3) if slowest else 0.0,
        "slowest": [
            {"start": op.start, "took_s": round(op.end - op.start, 3), "op": op.kind}
            for op in slowest
        ],
        "operations": [[op.start, op.end, op.kind, op.failure is None] for op in done],
        "seconds": [summarize_one_second(seconds[s], s) for s in seconds],
    }


def _save_journal(path: str, slots: list[KeyState]) -> None:
    rows = [[s.key, s.size, s.last, sorted(s.possible), sorted(s.unknown)] for s in slots]
    Path(path).write_text(json.dumps(rows))


def run_load(args: argparse.Namespace) -> dict[str, Any]:
    stop = threading.Event()

    def watch() -> None:
        sys.stdin.readline()
        stop.set()

    threading.Thread(target=watch, daemon=True).start()
    workers = [LoadThread(args, n, stop) for n in range(args.conns)]
    begin = time.monotonic()
    for worker in workers:
        worker.start()
    second = 0
    while args.live and second + 1 <= args.seconds:
        low = begin + second
        if stop.wait(max(0.0, low + 1 - time.monotonic())):
            break
        ended = [op for w in workers for op in list(w.done) if low <= op.end < low + 1]
        print(json.dumps(summarize_one_second(ended, second)), flush=True)
        second += 1
    stop.wait(max(0.0, begin + args.seconds - time.monotonic()))
    stop.set()
    for worker in workers:
        worker.join(args.timeout + 5)
    end = time.monotonic()
    slots = [slot for worker in workers for slot in worker.slots if slot.last]
    _save_journal(args.journal, slots)
    done = sorted((op for w in workers for op in w.done), key=lambda op: op.end)
    return {
        **summarize_run(done, begin, end),
        "keys": len(slots),
        "wrong": [text for w in workers for text in w.wrong],
    }


def verify_journal(args: argparse.Namespace) -> dict[str, Any]:
    """Reads every key back, spread over the endpoints, and reports incorrect and failed reads."""
    rows = json.loads(Path(args.journal).read_text())
    endpoints = [parse_endpoint(text) for text in args.endpoints.split(",")]
    slots = [
        KeyState(key=key, size=size, last=last, possible=set(possible), unknown=set(unknown))
        for key, size, last, possible, unknown in rows
    ]
    wrong: list[str] = []
    failed: list[str] = []

    def read_share(number: int) -> None:
        address = endpoints[number % len(endpoints)]
        with S3Client(address, Credentials.from_environment(), timeout_s=args.timeout) as s3:
            for slot in slots[number :: args.conns]:
                try:
                    response = s3.request("GET", f"/{args.bucket}/{slot.key}")
                except TransportError as error:
                    failed.append(f"{slot.key} through {address[0]}: {error}")
                    continue
                if response.status not in (200, 404):
                    failure = f"{response.status} {response.body[:200].decode(errors='replace')}"
                    failed.append(f"{slot.key} through {address[0]}: {failure}")
                elif complaint := slot.find_read_error(response.status, response.body):
                    wrong.append(f"{slot.key}: {complaint}")

    with ThreadPoolExecutor(args.conns) as pool:
        list(pool.map(read_share, range(args.conns)))
    _save_journal(args.journal, slots)
    return {
        "keys": len(rows),
        "wrong": wrong,
        "failed": len(failed),
        "failures": failed[:MAX_LISTED_FAILURES],
    }


def build_parser() -> argparse.ArgumentParser:
    top = argparse.ArgumentParser(prog="python -m chaos.ledger", description=__doc__)
    top.formatter_class = argparse.RawDescriptionHelpFormatter
    top.add_argument("command", choices=["write", "verify"])
    top.add_argument("--endpoints", required=True, help="host:port, separated by commas")
    top.add_argument(
        "--journal", required=True, help="file that passes the expected values from write to verify"
    )
    top.add_argument("--bucket", default="ledger")
    top.add_argument("--prefix", default="led/")
    top.add_argument("--conns", type=int, default=16)
    top.add_argument(
        "--rate", type=float, default=0, help="total operations per second (0: unlimited)"
    )
    top.add_argument("--seconds", type=float, default=20)
    top.add_argument("--slots", type=int, default=8, help="keys per connection")
    top.add_argument("--small", type=int, default=4096)
    top.add_argument("--large", type=int, default=1 << 20)
    top.add_argument(
        "--large-every", type=int, default=8, help="make every n-th key large (0: none)"
    )
    top.add_argument(
        "--reads", type=float, default=0.5, help="fraction of operations that are reads"
    )
    top.add_argument("--timeout", type=float, default=15.0, help="seconds per request")
    top.add_argument("--seed", default="1")
    top.add_argument("--live", action="store_true", help="also print a line of JSON every second")
    top.add_argument(
        "--failover", action="store_true", help="retry a failed request at the next endpoint"
    )
    return top


def main(argv: list[str] | None = None) -> int:
    args = build_parser().parse_args(argv)
    print(json.dumps(run_load(args) if args.command == "write" else verify_journal(args)))
    return 0


if __name__ == "__main__":
    sys.exit(main())
