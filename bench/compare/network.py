"""A private network with one namespace per node, and one for the client and the bridge.

Unlike those of chaos.lab, the namespaces have no names, so the kernel removes them with their last process. They have
no route to the machine or beyond.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

from bench.cluster import NODES
from chaos.lab.linux_helpers import CLONE_NEWNET, LabError, libc, run_command

CLIENT, CLIENT_ADDRESS = 0, "10.99.0.100"
ADDRESSES = {node: f"10.99.0.{node}" for node in range(1, NODES + 1)}
_OWN_NAMESPACE = "/proc/thread-self/ns/net"


def _configure(*commands: str) -> None:
    run_command("ip", "-batch", "-", stdin="\n".join(commands) + "\n")


@contextlib.contextmanager
def _enter(namespace: int | None) -> Iterator[None]:
    """Moves the calling thread to an open namespace, or to a new one, for the duration of the block."""
    with open(_OWN_NAMESPACE) as home:
        if libc.unshare(CLONE_NEWNET) if namespace is None else libc.setns(namespace, CLONE_NEWNET):
            raise LabError("cannot use network namespaces: this needs root with CAP_SYS_ADMIN")
        try:
            yield
        finally:
            libc.setns(home.fileno(), CLONE_NEWNET)


class Network:
    def __init__(self, namespaces: dict[int, int]) -> None:
        self._namespaces = namespaces

    def enter(self, node: int) -> contextlib.AbstractContextManager[None]:
        """Sockets, threads and processes that are created within the block are on the node, or on the CLIENT."""
        return _enter(self._namespaces[node])

    def set_connected(self, node: int, connected: bool) -> None:
        """Cuts or restores a node's link. Packets are dropped silently, without a carrier change."""
        _configure(f"link set n{node} {'master br0' if connected else 'nomaster'}")


@contextlib.contextmanager
def create_network() -> Iterator[Network]:
    """Builds the network. Within the block, the calling thread and those that it starts are the client."""
    with _enter(None), contextlib.ExitStack() as handles:
        _configure(
            "link set lo up",
            # Without an address of its own, the bridge borrows a port's, and changes it when that link is cut.
            "link add br0 address 02:00:00:00:00:64 type bridge forward_delay 0 mcast_snooping 0",
            f"address add {CLIENT_ADDRESS}/24 dev br0",
            "link set br0 up",
        )
        namespaces = {CLIENT: handles.enter_context(open(_OWN_NAMESPACE)).fileno()}
        for node, address in ADDRESSES.items():
            with _enter(None):
                namespaces[node] = handles.enter_context(open(_OWN_NAMESPACE)).fileno()
            path = f"/proc/{os.getpid()}/fd/{namespaces[node]}"
            _configure(
                f"link add n{node} type veth peer name eth0 netns {path}",
                f"link set n{node} master br0 up",
            )
            with _enter(namespaces[node]):
                _configure(
                    "link set lo up", f"address add {address}/24 dev eth0", "link set eth0 up"
                )
        yield Network(namespaces)
