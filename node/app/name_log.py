"""Logs each change in the state of a host name."""

from __future__ import annotations

import asyncio

from node.runtime.network.name_resolver import RESOLVER, NameChange
from node.runtime.observe.log import get_logger


def log_name_changes(*, include_peers: bool) -> None:
    """Starts logging. Workers leave the peers' names to the main process."""
    log = get_logger("holdfast.node")

    def write(change: NameChange) -> None:
        if change.is_peer and not include_peers:
            return
        fields = {"host": change.host, "addresses": " ".join(change.addresses)}
        if change.error:
            log.warning("name lookup failed; using the last address", **fields, reason=change.error)
        else:
            log.info("name resolved", **fields)

    loop = asyncio.get_running_loop()
    RESOLVER.on_change = lambda change: loop.call_soon_threadsafe(write, change)
