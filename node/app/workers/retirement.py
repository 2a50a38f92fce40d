"""Winds down a worker that its node no longer needs, without cutting anything off.

Its clients leave after their next response or at the usual idle timeout, and its peers when the heartbeats no longer
list its data port. Until the last has left, the node can take the worker back.
"""

from __future__ import annotations

from node.app.core import ProcessCore
from node.app.machine import SharedServer

QUIET_S = 5.0  # covers a heartbeat, the next poll of a key range, and writes that follow a response


class Retirement:
    """Tracks whether a worker that was started on demand is wanted, and whether anything still uses it."""

    def __init__(self, core: ProcessCore, server: SharedServer) -> None:
        self._core, self._server = core, server
        self.has_begun = False
        self._is_used = False
        self._used_at = 0.0
        core.inbound.on_peer_activity = self._on_peer_call

    def set_wanted(self, is_wanted: bool) -> None:
        self.has_begun, self._is_used = not is_wanted, True
        self._server.accept_from({0} if is_wanted else ())
        self._server.set_keep_alive(is_wanted)

    def record_use(self) -> None:
        self._is_used = True

    def count_connections(self) -> int:
        return self._server.count_connections() + self._core.inbound.count_transfers()

    def check_complete(self, now: float) -> bool:
        """Returns whether the worker can exit. Call it regularly."""
        core = self._core
        if not self.has_begun:
            return False
        if self._is_used or self.count_connections() or core.inbound.count_running_calls():
            self._is_used, self._used_at = False, now
        return now - self._used_at > QUIET_S + core.membership.timeout_extension_s

    def _on_peer_call(self, peer: str) -> None:
        self._is_used = True
        self._core.membership.record_peer_activity(peer)
