"""Runs the realistic cases against one cluster, with a thread for each connection. It never retries."""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from bench.compare.cases import Case
from bench.compare.client import limit_operations
from bench.compare.cluster import NetworkCluster
from bench.compare.realistic.cases import RealisticCase
from bench.compare.realistic.fixtures import Fixture
from bench.compare.realistic.parquet_query import ParquetQuery
from bench.compare.realistic.session import Session
from bench.http_engine import RunCounters


class RealisticClient:
    """Call `prepare` before each `run`, and `verify` after it. Neither belongs to the measurement."""

    def __init__(self, cluster: NetworkCluster) -> None:
        self._cluster, self._root = cluster, Session(cluster)
        self._fixtures: set[Fixture] = set()
        self._case: Case | None = None
        self._sessions: list[Session] = []
        self._query: ParquetQuery | None = None
        self._numbers = itertools.count()
        self._written: tuple[str, int] | None = None

    def close(self) -> None:
        for each in (self._root, *self._sessions, self._query):
            if each:
                each.close()
        self._sessions, self._query = [], None

    def prepare(self, case: Case) -> None:
        """Creates what the case reads, and opens its connections, which are assigned to the nodes in turn."""
        if case != self._case:
            self.close()
            if isinstance(case, RealisticCase):
                self._create_fixtures(case.needs)
                nodes = itertools.islice(itertools.cycle(self._cluster.hosts), case.connections)
                self._sessions = [Session(self._cluster, node, case.user) for node in nodes]
            else:
                self._query = ParquetQuery(self._cluster, self._root)
            self._case, self._numbers = case, itertools.count()
        for session in self._sessions:
            session.connection.connect()

    def _create_fixtures(self, needs: Sequence[Fixture]) -> None:
        for fixture in needs:
            if fixture not in self._fixtures:
                fixture(self._cluster, self._root)
                self._fixtures.add(fixture)

    def run(self, case: Case, *, seconds: float = 0.0, count: int = 0) -> RunCounters:
        """Starts operations until both `seconds` and `count` are reached, and waits for them to end."""
        numbers = limit_operations(self._numbers, seconds, count)
        counters, lock = RunCounters(), threading.Lock()

        def take_number() -> int | None:
            with lock:
                return next(numbers, None)

        def work(send: Callable[[int], tuple[str, int] | None]) -> None:
            for number in iter(take_number, None):
                begun = time.perf_counter()
                try:
                    self._written = send(number)
                except OSError as error:
                    with lock:
                        counters.failure(type(error).__name__, begun, str(error))
                else:
                    with lock:
                        counters.success(case.op, begun, 0, 0)

        senders: list[Callable[[int], tuple[str, int] | None]] = []
        if isinstance(case, RealisticCase):
            senders += [partial(case.send, session) for session in self._sessions]
        elif self._query:
            senders.append(self._query.run)
        with ThreadPoolExecutor(len(senders)) as threads:
            list(threads.map(work, senders))
        return counters

    def verify(self) -> None:
        """Downloads and compares the last object that was written, if any."""
        written, self._written = self._written, None
        if written:
            self._root.get(*written)
