"""Passes the responses to the main process's heartbeats on to its workers, which send none themselves."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from node.runtime.interfaces import HeartbeatSender


class ForwardingHeartbeatSender:
    """Wraps a `HeartbeatSender` and also passes each response to `forward(peer, heartbeat, rtt_s)`."""

    def __init__(
        self, sender: HeartbeatSender, forward: Callable[[str, bytes, float], None]
    ) -> None:
        self._sender = sender
        self._forward = forward

    def start(
        self,
        peers: Sequence[str],
        interval_s: float,
        make_heartbeat: Callable[[str], bytes],
        on_response: Callable[[str, bytes, float], None],
    ) -> None:
        def both(peer: str, beat: bytes, rtt_s: float) -> None:
            on_response(peer, beat, rtt_s)
            self._forward(peer, beat, rtt_s)

        self._sender.start(peers, interval_s, make_heartbeat, both)

    def stop(self) -> None:
        self._sender.stop()
