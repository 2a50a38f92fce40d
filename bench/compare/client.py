"""Uploads new objects and downloads earlier ones. It compares every downloaded byte and never retries."""

from __future__ import annotations

import collections
import functools
import hashlib
import itertools
import random
import time
from collections.abc import Iterator, Sequence

from bench.cluster import BUCKET
from bench.compare import cli_transfers
from bench.compare.cases import MULTIPART, READ_KEYS, Case
from bench.http_engine import Connection, DistinctBodies, HttpEngine, Request, RunCounters
from bench.keys import name_key
from chaos.http_client import Credentials
from chaos.signer import Signer

TIMEOUT_S = 60.0
get_bodies = functools.cache(DistinctBodies)


def limit_operations(numbers: Iterator[int], seconds: float, count: int) -> Iterator[int]:
    """Yields from `numbers` until both `seconds` and `count` are reached."""
    deadline, started = time.monotonic() + seconds, 0
    while started < count or time.monotonic() < deadline:
        started += 1
        yield next(numbers)


class Client:
    def __init__(self, addresses: Sequence[tuple[str, int]], credentials: Credentials) -> None:
        self.addresses, self.credentials = addresses, credentials
        self.stored: dict[int, list[int]] = collections.defaultdict(list)  # key numbers by size
        self._new_keys = itertools.count()

    def run(self, case: Case, *, seconds: float = 0.0, count: int = 0) -> RunCounters:
        """Starts transfers until both `seconds` and `count` are reached, and waits for them to end.

        Connections are assigned to the nodes in turn.
        """
        used: list[int] = []

        def choose_keys() -> Iterator[int]:
            readable = self.stored[case.size][: READ_KEYS[case.size]]
            keys = (
                self._new_keys
                if case.op == "put"
                else map(random.choice, itertools.repeat(readable))
            )
            for key in limit_operations(keys, seconds, count):
                used.append(key)
                yield key

        bodies = get_bodies(case.size)
        if case.size == MULTIPART:
            counters = cli_transfers.transfer(
                self.addresses[0], self.credentials, case, bodies, choose_keys()
            )
        else:
            counters = self._send_requests(case, bodies, choose_keys())
        if case.op == "put" and not counters.errors:
            self.stored[case.size] += used
        return counters

    def _send_requests(
        self, case: Case, bodies: DistinctBodies, keys: Iterator[int]
    ) -> RunCounters:
        signer = Signer(self.credentials.access_key, self.credentials.secret_key)
        method = case.op.upper()

        def build_request(connection: Connection) -> Request | None:
            if (key := next(keys, None)) is None:
                return None
            host, path = "{}:{}".format(*connection.address), f"/{BUCKET}/{name_key(key)}"
            if case.signed:
                digest = hashlib.sha256(bodies.view(key) if case.op == "put" else b"")
                target, headers = signer.sign(method, host, path, sha=digest.hexdigest())
            else:
                target, headers = signer.presign(method, host, path), {}
            if case.op == "put":
                headers["Content-Length"] = str(case.size)
            lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
            head = f"{method} {target} HTTP/1.1\r\nHost: {host}\r\n{lines}\r\n"
            return Request(case.op, key, head.encode())

        engine = HttpEngine(
            self.addresses,
            bodies,
            build_request,
            lambda _connection, _page: None,
            verify=True,
            ranged=False,
            timeout_s=TIMEOUT_S,
        )
        engine.run(case.connections)
        return engine.counters
