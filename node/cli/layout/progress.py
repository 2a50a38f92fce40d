"""Follows a layout change until it ends. The cluster does the work, so an interrupted command needs no cleanup."""

from __future__ import annotations

import time
from dataclasses import replace
from urllib.parse import urlsplit

from node.base.limits import NODE_POLL_INTERVAL_S, NODE_RESTART_TIMEOUT_S
from node.cli import responses
from node.cli.client import TIMEOUT_S, AdminClient, ClientConfig, RequestFailed, decode_response
from node.cli.layout.output import format_progress
from node.cli.terminal_output import print_line

_PRINT_INTERVAL_S = 5.0  # for counters; a new step is printed immediately
_BUSY_RETRIES = 3


class LayoutWatcher:
    """Reads the layout from the selected node, or from another one when that node restarts or leaves."""

    def __init__(self, config: ClientConfig) -> None:
        """Learns the other nodes now, because a change may remove the selected one."""
        self._config = config
        self._console = config.console
        self._response = self._fetch_first()
        self._layout = decode_response(responses.Layout, self._response)

    def _fetch_first(self) -> object:
        for _ in range(_BUSY_RETRIES):
            try:
                return self._fetch(self._console)
            except RequestFailed as error:
                if error.status != 503:
                    raise
            time.sleep(NODE_POLL_INTERVAL_S)
        return self._fetch(self._console)

    def wait(self, revision: int = 0) -> object:
        """Returns the layout's JSON once it has reached `revision` and nothing is pending. Prints progress."""
        pending: tuple[str, ...] = ()
        printed: list[str] = []
        printed_at = 0.0
        while (layout := self._poll(revision)).pending:
            if layout.pending != pending or time.monotonic() - printed_at >= _PRINT_INTERVAL_S:
                lines = format_progress(layout) + [f"Warning: {p}" for p in layout.problems]
                for line in (each for each in lines if each not in printed):
                    print_line(f"  {line}", err=True)
                pending, printed, printed_at = layout.pending, lines, time.monotonic()
            time.sleep(NODE_POLL_INTERVAL_S)
        return self._response

    def _poll(self, revision: int) -> responses.Layout:
        until, is_reported = time.monotonic() + NODE_RESTART_TIMEOUT_S, False
        while problem := self._refresh(max(revision, self._layout.revision)):
            if time.monotonic() >= until:
                raise RequestFailed(
                    f"{problem}. The change is not cancelled: follow it with "
                    "`holdfast layout --wait` on a node that remains"
                )
            if not is_reported:
                print_line(f"  retrying: {problem}", err=True)
                is_reported = True
            time.sleep(NODE_POLL_INTERVAL_S)
        return self._layout

    def _refresh(self, revision: int) -> str:
        """Reads the layout from the first node that knows `revision`. Returns why none does, or ""."""
        scheme = urlsplit(self._config.console).scheme
        others = (f"{scheme}://{n.console}" for n in self._layout.nodes if n.console)
        problems = []
        for console in dict.fromkeys((self._console, self._config.console, *others)):
            try:
                # An explicit timeout turns off the client's retries, which would delay trying the next node.
                response = self._fetch(console, TIMEOUT_S)
                found = decode_response(responses.Layout, response)
            except RequestFailed as error:
                if console == self._config.console and error.status in (401, 403):
                    raise
                problems.append(str(error))
                continue
            if found.cluster_id != self._layout.cluster_id or found.revision < revision:
                problems.append(f"{console} does not know the change")
            elif found.pending and all(n.id != found.node for n in found.nodes):
                problems.append(f"{found.node} has left the cluster")
            else:
                self._console, self._response, self._layout = console, response, found
                return ""
        return problems[0]

    def _fetch(self, console: str, timeout_s: float | None = None) -> object:
        client = AdminClient(replace(self._config, console=console, timeout_s=timeout_s))
        return client.request("GET", "/admin/v1/layout")
