"""Links and a heartbeat sender for a membership without a network."""

from __future__ import annotations

from collections.abc import Callable


class Links:
    def __init__(self) -> None:
        self.log: list[str] = []
        self.kicks = 0

    def on_peer_offline(self, peer: str) -> None:
        self.log.append(f"lost {peer}")

    def on_peer_online(self, peer: str) -> None:
        self.log.append(f"returned {peer}")

    def set_data_ports(self, peer, ports, main_port):
        pass

    def reconnect_and_probe(self, peer: str) -> None:
        self.kicks += 1

    def set_peer_activity_callback(self, on_traffic: Callable[[str], None]) -> None:
        self.on_traffic = on_traffic
