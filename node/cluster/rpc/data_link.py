"""Connects a lane to a data port of a peer, where a worker serves it over plain TCP (docs/decisions/0027).

The peer lists its data ports in its heartbeats. No call waits for a data link: while it is not connected, the lane
uses its gRPC link to the peer's main process.
"""

from __future__ import annotations

from collections.abc import Sequence

from node.base.errors import TargetDown
from node.cluster.rpc.link import LinkState, PeerLink
from node.runtime.interfaces import DataConnection


class DataLink(PeerLink):
    """A link to the port in `set_port`."""

    backoff_cap_s = 30.0  # a firewall may block the port for good
    port = 0
    _dialed_port = 0
    _connection: DataConnection | None = None

    @property
    def is_usable(self) -> bool:
        return self.state is LinkState.READY and self.port == self._dialed_port

    def can_open_stream(self) -> bool:
        return self.is_usable and self._connection is not None and self._connection.check_usable()

    def set_port(self, port: int) -> None:
        """Sets the port, or 0 if the peer has withdrawn it. Calls in flight continue in that case."""
        if port == self.port:
            return
        self.port = port
        if port:
            if port != self._dialed_port:
                self.disconnect()
            self.retry_promptly()

    def retry_promptly(self) -> None:
        """Forgets the failed attempts, because their cause has ended."""
        self.failures = 0
        self.restart_connection_attempt()

    def _dial(self) -> DataConnection:
        if not self.port:
            raise TargetDown(f"{self.peer} offers no data port")
        self._dialed_port = self.port
        self._connection = self._wire.dial_data_port(self.address, self.port)
        return self._connection


def choose_data_port(ports: Sequence[int], caller_rank: int, worker: int, workers: int) -> int:
    """Returns the peer's port for one of this node's `workers`, or 0. `caller_rank` numbers the peer's peers.

    A process uses one worker of each peer, which keeps its batches as large as those of a node without workers. The
    processes of all callers take turns, which spreads them evenly if the worker counts differ.
    """
    return ports[(caller_rank * workers + worker) % len(ports)] if ports else 0
