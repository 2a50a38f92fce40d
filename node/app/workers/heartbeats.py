"""Heartbeats that a node's own process gets, for its workers to hear as well."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from node.runtime.ports import HeartbeatSender


class ForwardingHeartbeats:
    """node.runtime.ports.HeartbeatSender: another one, and `forward(peer, beat, round trip)` for each answer."""

    def __init__(
        self, sender: HeartbeatSender, forward: Callable[[str, bytes, float], None]
    ) -> None:
        self._sender = sender
        self._forward = forward

    def start(
        self,
        peers: Sequence[str],
        interval_s: float,
        make: Callable[[str], bytes],
        answered: Callable[[str, bytes, float], None],
    ) -> None:
        def both(peer: str, beat: bytes, rtt_s: float) -> None:
            answered(peer, beat, rtt_s)
            self._forward(peer, beat, rtt_s)

        self._sender.start(peers, interval_s, make, both)

    def kick(self, peer: str) -> None:
        self._sender.kick(peer)

    def stop(self) -> None:
        self._sender.stop()


class NoHeartbeats:
    """Of a worker: its node speaks for it."""

    def start(self, *_: object) -> None:
        pass

    def kick(self, peer: str) -> None:
        pass

    def stop(self) -> None:
        pass
