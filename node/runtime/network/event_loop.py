"""The event loop of a node's processes: uvloop, with name lookups by node.runtime.network.name_resolver.

uvloop's own lookups share two threads and have no timeout. Replacing them in the loop also covers libraries.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable, Coroutine
from typing import Any

import uvloop

from node.runtime.network.name_resolver import RESOLVER, Addresses, is_ip_address


class ResolvingLoop(uvloop.Loop):
    async def getaddrinfo(self, host: Any, port: Any, **options: int) -> Any:
        if not host:
            return socket.getaddrinfo(None, port, **options)
        addresses = await RESOLVER.resolve(host.decode() if isinstance(host, bytes) else host)
        family = options.pop("family", socket.AF_UNSPEC)
        options["flags"] = options.get("flags", 0) | socket.AI_NUMERICHOST  # never blocks
        found = [each for one in addresses for each in socket.getaddrinfo(one, port, **options)]
        if found := [each for each in found if family in (socket.AF_UNSPEC, each[0])]:
            return found
        raise socket.gaierror(socket.EAI_NODATA, "the host has no address of this family")

    async def create_connection(
        self, protocol_factory: Any, host: Any = None, port: Any = None, **options: Any
    ) -> Any:
        if not host or is_ip_address(host):
            return await super().create_connection(protocol_factory, host, port, **options)
        addresses = await RESOLVER.resolve(host)
        return await connect_to_any(protocol_factory, host, addresses, port, **options)


async def connect_to_any(
    protocol_factory: Callable[[], asyncio.BaseProtocol],
    host: str,
    addresses: Addresses,
    port: int,
    **options: Any,
) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
    """Connects to the first of the host's addresses that accepts. TLS verifies the name, not the address."""
    if options.get("ssl") and options.get("server_hostname") is None:
        options["server_hostname"] = host
    connect = asyncio.get_running_loop().create_connection
    for address in addresses[:-1]:
        try:
            return await connect(protocol_factory, address, port, **options)
        except ssl.SSLError:
            raise
        except OSError:
            continue
    return await connect(protocol_factory, addresses[-1], port, **options)


def run_event_loop(main: Coroutine[Any, Any, None]) -> None:
    with asyncio.Runner(loop_factory=ResolvingLoop) as runner:
        runner.run(main)
