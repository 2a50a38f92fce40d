"""Reads a cluster's state through its public interfaces: health checks, metrics, console and redundancy scan."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable
from contextlib import closing
from typing import Any

from chaos.environments import ClusterEnvironment
from chaos.http_client import Connection, Response, TransportError, UnexpectedResponse

OPEN, CLOSED = 2, 0
_SAMPLE = re.compile(r"^(\w+)(?:\{(.*)\})? ([-+.\deE]+|NaN|[+-]Inf)$")
_LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')


def parse_metric_samples(text: str, name: str) -> list[tuple[dict[str, str], float]]:
    found = []
    for line in text.splitlines():
        if line.startswith(name) and (match := _SAMPLE.match(line)) and match[1] == name:
            found.append((dict(_LABEL.findall(match[2] or "")), float(match[3])))
    return found


def raise_if_unexpected(response: Response, is_expected: bool) -> None:
    if not is_expected:
        raise UnexpectedResponse(str(response))


class ClusterProbe:
    """Queries the nodes of a cluster. Each request has its own timeout."""

    def __init__(self, world: ClusterEnvironment) -> None:
        self.world = world
        self.cookies: dict[int, str] = {}

    def _connect(self, address: tuple[str, int], timeout_s: float) -> closing[Connection]:
        return closing(Connection(*address, timeout_s=timeout_s, network=self.world.client_network))

    def get_from_s3_port(self, node: int, target: str, timeout_s: float = 5.0) -> Response:
        with self._connect(self.world.s3_address(node), timeout_s) as connection:
            return connection.request("GET", target)

    def passes_health_check(self, node: int, what: str = "ready/write") -> bool:
        try:
            return self.get_from_s3_port(node, f"/health/{what}", 3.0).status == 200
        except TransportError:
            return False

    def fetch_metrics(self, node: int) -> str:
        response = self.get_from_s3_port(node, "/metrics")
        raise_if_unexpected(response, response.status == 200)
        return response.body.decode()

    def fetch_breaker_states(self, node: int, peer: int) -> dict[str, int]:
        """Returns the state of the node's circuit breakers for a peer, by class. Empty if the node does not respond."""
        try:
            text = self.fetch_metrics(node)
        except TransportError:
            return {}
        name = self.world.peer_name(peer)
        rows = parse_metric_samples(text, "holdfast_breaker_state")
        return {labels["class"]: int(state) for labels, state in rows if labels.get("peer") == name}

    def all_breakers_in_state(self, node: int, peer: int, state: int) -> bool:
        states = self.fetch_breaker_states(node, peer)
        return bool(states) and set(states.values()) == {state}

    def fetch_gauge(self, node: int, name: str) -> float | None:
        """Returns the sum of a gauge's samples, or None if the node does not respond."""
        try:
            return sum(value for _, value in parse_metric_samples(self.fetch_metrics(node), name))
        except TransportError:
            return None

    # -- the console

    def request_console(
        self,
        node: int,
        method: str,
        target: str,
        body: Any = None,
        timeout_s: float = 5.0,
        cookie: str | None = None,
    ) -> Response:
        headers = {"Cookie": cookie} if cookie else {}
        data = b""
        if body is not None:
            headers["Content-Type"], data = "application/json", json.dumps(body).encode()
        with self._connect(self.world.console_address(node), timeout_s) as connection:
            return connection.request(method, target, headers, data)

    def login(self, node: int, timeout_s: float = 5.0) -> str:
        root = self.world.credentials
        keys = {"access_key": root.access_key, "secret_key": root.secret_key}
        response = self.request_console(node, "POST", "/api/login", keys, timeout_s)
        raise_if_unexpected(response, response.status in (200, 204))
        cookie = response.headers.get("set-cookie", "").partition(";")[0]
        raise_if_unexpected(response, bool(cookie))
        return cookie

    def fetch_console_json(self, node: int, target: str, timeout_s: float = 5.0) -> Any:
        """Returns a JSON response of the console API. Logs in once per node."""
        if node not in self.cookies:
            self.cookies[node] = self.login(node)
        response = self.request_console(node, "GET", target, None, timeout_s, self.cookies[node])
        if response.status == 401:  # a restart may have ended the session
            self.cookies[node] = self.login(node)
            response = self.request_console(
                node, "GET", target, None, timeout_s, self.cookies[node]
            )
        raise_if_unexpected(response, response.status == 200)
        return json.loads(response.body)

    def run_redundancy_scan(self, node: int) -> dict[str, Any]:
        """Runs a redundancy scan and returns its result, which includes "objects", "by_shards" and "complete"."""
        found: dict[str, Any] = self.fetch_console_json(node, "/admin/v1/heal/census", 30.0)
        return found


def wait_for(
    what: str, test: Callable[[], object], limit_s: float, step_s: float = 0.1, since: float = 0.0
) -> float:
    """Waits until `test` is true and returns the seconds from `since` (default: now). Raises TimeoutError."""
    since = since or time.monotonic()
    while not test():
        passed = time.monotonic() - since
        if passed >= limit_s:
            raise TimeoutError(f"timed out after {passed:.1f} s waiting until: {what}")
        time.sleep(step_s)
    return time.monotonic() - since
