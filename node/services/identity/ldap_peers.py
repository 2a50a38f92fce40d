"""Compares the nodes' LDAP settings and connections, which they publish in their heartbeats."""

from __future__ import annotations

import enum
import zlib
from collections.abc import Callable, Sequence
from typing import Protocol

from node.base.config.ldap import LdapConfig

_STATE, _SETTINGS = "ldap", "ldap-settings"


class LdapState(enum.IntEnum):
    """The better, the higher."""

    UNCONNECTED = 0
    FINDS_NOTHING = 1  # a filter is probably wrong
    WORKING = 2


class Heartbeats(Protocol):
    def set_heartbeat_value(self, name: str, version: int) -> None: ...
    def peer_heartbeat_value(self, peer: str, name: str) -> int: ...
    def online_peers(self) -> tuple[str, ...]: ...


class LdapPeers:
    def __init__(
        self,
        config: LdapConfig,
        heartbeats: Heartbeats,
        me: str,
        list_nodes: Callable[[], Sequence[str]],
    ) -> None:
        self._heartbeats, self._me, self._list_nodes = heartbeats, me, list_nodes
        self._state = LdapState.UNCONNECTED
        # Nodes may use different replicas and accounts. A node without LDAP publishes 0.
        searches = (config.user_bases, config.user_filter, config.group_bases, config.group_filter)
        self._digest = zlib.crc32(ascii(searches).encode()) or 1
        heartbeats.set_heartbeat_value(_SETTINGS, self._digest)

    def publish(self, state: LdapState) -> None:
        self._state = state
        self._heartbeats.set_heartbeat_value(_STATE, int(state))

    def is_responsible(self) -> bool:
        """Returns whether this node checks the users: it is the first of those in the best state."""
        read = self._heartbeats.peer_heartbeat_value
        states = {peer: read(peer, _STATE) for peer in self._heartbeats.online_peers()}
        states[self._me] = self._state
        best = max(self._list_nodes(), key=lambda node: states.get(node, 0))
        return best == self._me and self._state is not LdapState.UNCONNECTED

    def describe_difference(self) -> str:
        for peer in self._heartbeats.online_peers():
            if (digest := self._heartbeats.peer_heartbeat_value(peer, _SETTINGS)) != self._digest:
                what = "other LDAP bases or filters" if digest else "no LDAP settings"
                return f"{peer} has {what}; give every node the same, and restart it"
        return ""
