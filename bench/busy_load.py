"""The clients of bench.busy_drives: one thread per connection, no retries, and every downloaded byte compared."""

from __future__ import annotations

import collections
import random
import re
import secrets
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass

from bench.cluster import BUCKET
from chaos.http_client import Credentials, Response, S3Client, TransportError

KIB, MIB = 1 << 10, 1 << 20
REQUEST_TIMEOUT_S = 180.0  # three times what the slowest case needs for one upload
MAX_OBJECT_BYTES = 64 * MIB
SHARED_KEYS = [f"shared/{number}" for number in range(4)]
Workload = Callable[[S3Client, threading.Event], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredObject:
    """An object whose body is the slice of the load's random bytes that starts at `offset`."""

    key: str
    offset: int
    size: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    operation: str
    finished_at: float
    seconds: float
    size: int  # of the object that was transferred
    error: str  # empty for a success
    message: str


class Load:
    """Sends requests to a cluster and records their outcomes and the acknowledged objects."""

    def __init__(self, endpoints: list[tuple[str, int]], credentials: Credentials) -> None:
        self._endpoints, self._credentials = endpoints, credentials
        self._random_bytes = memoryview(random.randbytes(MAX_OBJECT_BYTES + MIB))
        self.outcomes: list[Outcome] = []
        self.objects: dict[str, StoredObject] = {}  # without the shared keys

    def connect(self, number: int) -> S3Client:
        endpoint = self._endpoints[number % len(self._endpoints)]
        return S3Client(endpoint, self._credentials, timeout_s=REQUEST_TIMEOUT_S)

    def take_outcomes(self) -> list[Outcome]:
        outcomes, self.outcomes = self.outcomes, []
        return outcomes

    def _record(
        self,
        operation: str,
        send: Callable[[], Response],
        *,
        size: int = 0,
        statuses: tuple[int, ...] = (200,),
        body: memoryview | None = None,
    ) -> bool:
        """Sends one request, records its outcome and returns whether it succeeded."""
        started_at, error, message = time.monotonic(), "", ""
        try:
            response = send()
        except TransportError as failure:
            error, _, message = str(failure).partition(": ")
        else:
            if response.status not in statuses:
                error = f"{response.status} {_find_element(response.body, 'Code')}".strip()
                message = _find_element(response.body, "Message")
            elif body is not None and response.body != bytes(body):
                error, message = "WrongData", "the body differs from the one that was uploaded"
        now = time.monotonic()
        outcome = Outcome(
            operation=operation, finished_at=now, seconds=now - started_at, size=size,
            error=error, message=message,
        )  # fmt: skip
        self.outcomes.append(outcome)
        return not error

    def _slice_body(self, stored: StoredObject) -> memoryview:
        return self._random_bytes[stored.offset : stored.offset + stored.size]

    def put(self, s3: S3Client, size: int, shared_key: str = "") -> StoredObject | None:
        """Uploads an object, under a new random key by default, and returns it if it was acknowledged."""
        key = shared_key or secrets.token_hex(12)
        stored = StoredObject(key=key, offset=random.randrange(MIB), size=size)
        body = [self._slice_body(stored)]
        path = f"/{BUCKET}/{key}"
        if not self._record(
            "PUT", lambda: s3.request("PUT", path, (), body, length=size), size=size
        ):
            return None
        if not shared_key:
            self.objects[key] = stored
        return stored

    def get(self, s3: S3Client, stored: StoredObject) -> None:
        path, body = f"/{BUCKET}/{stored.key}", self._slice_body(stored)
        self._record("GET", lambda: s3.request("GET", path), size=stored.size, body=body)

    def send_without_body(self, s3: S3Client, method: str, key: str, *statuses: int) -> None:
        self._record(method, lambda: s3.request(method, f"/{BUCKET}/{key}"), statuses=statuses)

    def list_keys(self, s3: S3Client) -> None:
        query = [("list-type", "2"), ("max-keys", "50")]
        self._record("LIST", lambda: s3.request("GET", f"/{BUCKET}", query))

    # -- workloads; each runs on one connection until `stop` is set

    def run_puts(self, s3: S3Client, stop: threading.Event, size: int) -> None:
        while not stop.is_set():
            self.put(s3, size)

    def run_paced_gets(
        self, s3: S3Client, stop: threading.Event, objects: list[StoredObject]
    ) -> None:
        """Reads one of the objects every second, or as often as responses arrive if that is slower."""
        due_at = time.monotonic() + random.random()
        while not stop.wait(max(0.0, due_at - time.monotonic())):
            due_at = time.monotonic() + 1.0
            self.get(s3, random.choice(objects))

    def run_single_gets(
        self, s3: S3Client, stop: threading.Event, objects: collections.deque[StoredObject]
    ) -> None:
        """Reads each of the objects once, sharing them with the other connections."""
        while not stop.is_set():
            try:
                stored = objects.popleft()
            except IndexError:
                return
            self.get(s3, stored)

    def run_mixed(self, s3: S3Client, stop: threading.Event) -> None:
        """Sends every kind of request. It pauses between them, so that the drives are the only bottleneck."""
        own: list[StoredObject] = []
        while not stop.wait(random.uniform(0.0, 0.4)):
            draw = random.randrange(100)
            if draw < 30 or not own:
                size = random.choices([4 * KIB, 256 * KIB, MIB, 16 * MIB], [12, 4, 3, 1])[0]
                if stored := self.put(s3, size):
                    own.append(stored)
            elif draw < 55:
                self.get(s3, random.choice(own))
            elif draw < 65:
                self.send_without_body(s3, "HEAD", random.choice(own).key, 200)
            elif draw < 75:
                key = own.pop(random.randrange(len(own))).key
                del self.objects[key]
                self.send_without_body(s3, "DELETE", key, 204)
            elif draw < 80:
                self.list_keys(s3)
            elif draw < 90:
                self.put(s3, 4 * KIB, random.choice(SHARED_KEYS))
            elif draw < 97:
                self.send_without_body(s3, "GET", random.choice(SHARED_KEYS), 200, 404)
            else:
                self.send_without_body(s3, "DELETE", random.choice(SHARED_KEYS), 204)


class ClientGroup:
    """Runs a workload on several connections, which are spread over the nodes."""

    def __init__(self, load: Load, connections: int, workload: Workload) -> None:
        self._load, self._workload = load, workload
        self._stop = threading.Event()
        self._crashes: list[Exception] = []
        self._threads = [
            threading.Thread(target=self._run, args=(number,), daemon=True)
            for number in range(connections)
        ]

    def _run(self, number: int) -> None:
        try:
            with self._load.connect(number) as s3:
                self._workload(s3, self._stop)
        except Exception as error:  # raised again by `finish`
            self._crashes.append(error)

    def __enter__(self) -> ClientGroup:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_exc: object) -> None:
        self._stop.set()

    def wait(self, seconds: float) -> None:
        """Waits until the workload ends on all connections, for at most `seconds`."""
        deadline = time.monotonic() + seconds
        for thread in self._threads:
            thread.join(max(0.0, deadline - time.monotonic()))

    def finish(self) -> None:
        """Starts no further requests and waits for those in flight."""
        self._stop.set()
        self.wait(REQUEST_TIMEOUT_S + 5)
        if self._crashes:
            raise self._crashes[0]


def _find_element(document: bytes, name: str) -> str:
    found = re.search(f"<{name}>([^<]*)<", document.decode(errors="replace"))
    return found[1] if found else ""
