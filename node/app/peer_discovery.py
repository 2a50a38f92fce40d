"""Finds the members of a stored layout when addresses have changed or the layout is outdated (docs/decisions/0052).

A member that has moved announces its address in its heartbeats. If that is not enough, because both ends have moved or
do not know each other, probes return the id at an address and any newer layout. A connected cluster probes only
its former members, which may be running a diverged copy.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import deque

from node.app.core import ProcessCore
from node.base.config.volumes import LOCAL_HOST
from node.base.errors import ConfigError, HoldfastError
from node.cluster.drives.format_file import ClusterLayout, decode_format, encode_format
from node.cluster.rpc import probes
from node.cluster.rpc.auth import NONCE_BYTES
from node.cluster.rpc.errors import wrong_address_error
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb
from node.cluster.state.bootstrap import ClusterBootstrap
from node.cluster.state.copy_check import RIVAL_PROBE_INTERVAL_S
from node.cluster.state.peer_directory import PeerDirectory

PROBE_INTERVAL_S = 1.0
PROBE_TIMEOUT_S = 3.0
START_TIMEOUT_S = 1.0  # the longest that a round of probes delays the node's start
_OWN_PROBE_ROUNDS = 10  # rarely, because NAT may keep a node from ever reaching its own address
_MAX_HINTS = 64


class DuplicateNodeError(ConfigError):
    def __init__(self, node: str, address: str) -> None:
        super().__init__(
            f"node {node} is already running at {address}, and this machine has a copy of its "
            "drives or its name. If drives were mixed up, put each back in its own machine. "
            "To move the node here, stop it there first. To add this machine, "
            "use empty drives and `holdfast node invite`. If the other one stays offline, restart it"
        )


class PeerDiscovery:
    """Passes what heartbeats and probes reveal to the directory."""

    def __init__(
        self, core: ProcessCore, directory: PeerDirectory, bootstrap: ClusterBootstrap
    ) -> None:
        self._core, self._directory, self._bootstrap = core, directory, bootstrap
        self._rivals_due = 0.0
        self._me = core.inbound.me
        self._hints: deque[str] = deque(maxlen=_MAX_HINTS)  # further addresses to probe once
        self._probes: dict[str, asyncio.Task[bool]] = {}  # in flight, by address
        self._confirmed_address = ""  # where this process answered its own probe
        self._duplicate: DuplicateNodeError | None = None
        core.membership.screen_heartbeat = self._screen_heartbeat

    async def check_before_start(self) -> None:
        """Fetches a peer's layout, and raises DuplicateNodeError if this node runs elsewhere.

        It precedes links and heartbeats, whose later incarnation would displace the running node.
        """
        own = self._get_stored_address()
        await self._probe_until_first_reply(own, self._list_addresses_to_probe())
        if self._get_stored_address() != own:
            await self._probe_until_first_reply(self._get_stored_address(), [])
        if self._duplicate:
            raise self._duplicate

    async def _probe_until_first_reply(self, own: str, addresses: list[str]) -> None:
        others = [self._start_probe(address) for address in addresses if address != own]
        required = [self._start_probe(own)] if own else []
        deadline = self._core.clock.monotonic() + START_TIMEOUT_S
        while (left_s := deadline - self._core.clock.monotonic()) > 0:
            if any(task.done() and task.result() for task in others):
                others = []
            pending = [task for task in (*required, *others) if not task.done()]
            if not pending:
                return
            await asyncio.wait(pending, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)

    async def run(self) -> None:
        for round_number in itertools.count(1):
            await self._core.guard.pacer.sleep(PROBE_INTERVAL_S)
            if self._duplicate:
                raise self._duplicate
            # The original of a copy may have been too slow for the check at the start.
            own = self._get_stored_address()
            if own not in ("", self._confirmed_address) and round_number % _OWN_PROBE_ROUNDS == 0:
                self._start_probe(own)
            for address in self._list_addresses_to_probe(round_number):
                self._start_probe(address)
            if (now := self._core.clock.monotonic()) >= self._rivals_due:
                self._rivals_due = now + RIVAL_PROBE_INTERVAL_S
                for address in self._list_former_addresses():
                    self._start_probe(address)

    def _list_former_addresses(self) -> list[str]:
        layout, table = self._directory.layout, self._directory.table
        former = {n.address for n in (layout.members if layout else ()) if not n.is_member}
        return sorted(filter(_is_routable, former - {table.address, *table.peers.values()}))

    def stop(self) -> None:
        for task in self._probes.values():
            task.cancel()

    def _get_stored_address(self) -> str:
        own = self._directory.own_entry
        return own.address if own and own.is_member and _is_routable(own.address) else ""

    def _list_addresses_to_probe(self, round_number: int = 0) -> list[str]:
        directory, peers = self._directory, self._directory.table.peers
        found = list(self._hints)
        self._hints.clear()
        linked = {peer: at for peer, at in peers.items() if self._core.peers.is_connected(peer)}
        informants = []
        if directory.layout and len(linked) < len(peers):
            stored = (node.address for node in directory.layout.members if node.is_member)
            found += (*peers.values(), *directory.listed, *stored)
            # A connected peer may know where a missing one has moved.
            informants = [list(linked.values())[round_number % len(linked)]] if linked else []
        known = {*linked.values(), directory.table.address}
        unknown = (at for at in dict.fromkeys(found) if at not in known and _is_routable(at))
        return [*unknown, *informants]

    def _start_probe(self, address: str) -> asyncio.Task[bool]:
        if address not in self._probes:
            task = self._probes[address] = asyncio.ensure_future(self._probe(address))
            task.add_done_callback(lambda _: self._probes.pop(address))
        return self._probes[address]

    async def _probe(self, address: str) -> bool:
        """Returns whether another node of this cluster replied."""
        core, layout = self._core, self._directory.layout
        probe = pb.Probe(nonce=core.rng.bytes(NONCE_BYTES))
        if layout is not None:
            probe.cluster_id, probe.revision = layout.cluster_id, layout.revision
            if address in self._list_former_addresses():
                probe.revision = 0  # a diverged layout need not be newer
        try:
            async with asyncio.timeout(PROBE_TIMEOUT_S + core.membership.timeout_extension_s):
                reply = await probes.send_probe(core.machine.wire, self._me.keys, address, probe)
            return self._record_reply(address, reply)
        except HoldfastError, TimeoutError:
            return False  # the links report why a peer is unreachable

    def _record_reply(self, address: str, reply: pb.ProbeReply) -> bool:
        directory = self._directory
        if not self._is_own_cluster(reply.cluster_id):
            return False
        if reply.layout:
            if self._may_have_diverged(theirs := decode_format(reply.layout), reply.node):
                if reply.node != self._me.node:
                    return False
            else:
                directory.apply_format(theirs)
        if reply.node == self._me.node:
            if reply.incarnation == self._me.incarnation:
                self._confirmed_address = address
            elif address == self._get_stored_address():
                self._duplicate = DuplicateNodeError(reply.node, address)
            return False
        if directory.layout and reply.node not in directory.layout.nodes:
            self._bootstrap.finder.copies.record_former_member(reply.node)
        if reply.address:
            self._follow_member(reply.node, reply.incarnation, reply.address)
        for peer, at in sorted(reply.online.items()):
            if directory.table.peers.get(peer, at) != at:
                self._hints.append(at)
        return True

    def _may_have_diverged(self, theirs: ClusterLayout, sender: str) -> bool:
        if (mine := self._bootstrap.cluster) is None:
            return self._directory.may_lose_writes(theirs)
        if self._bootstrap.refuses_peer_format(theirs, sender):
            return True
        return self._bootstrap.finder.copies.awaits_confirmation(mine, theirs, sender)

    def answer_probe(self, data: bytes) -> bytes:
        return probes.answer_probe(self._me.keys, data, self._build_reply)

    def _build_reply(self, probe: pb.Probe) -> pb.ProbeReply:
        layout, table = self._directory.layout, self._directory.table
        if layout is None or probe.cluster_id not in ("", layout.cluster_id):
            return pb.ProbeReply()
        is_outdated = not probe.cluster_id or probe.revision < layout.revision
        return pb.ProbeReply(
            node=self._me.node,
            incarnation=self._me.incarnation,
            cluster_id=layout.cluster_id,
            address=table.address if table.cluster_id else "",
            layout=encode_format(layout) if is_outdated else b"",
            online={peer: table.peers[peer] for peer in self._core.membership.online_peers()},
        )

    def _screen_heartbeat(self, beat: pb.Beat) -> None:
        """Learns from an authenticated heartbeat. Raises PeerRefused if its sender is not where that peer is."""
        directory = self._directory
        if not beat.cluster_id:
            directory.record_applicant(beat.node)
        elif self._is_own_cluster(beat.cluster_id):
            self._follow_member(beat.node, beat.incarnation, beat.address)
            if beat.target != self._me.node or directory.table.peers.get(beat.node) != beat.address:
                self._hints.append(beat.address)
        claimed = beat.address or beat.node
        if (expected := directory.table.peers.get(beat.node, claimed)) != claimed:
            raise wrong_address_error(beat.node, claimed, expected)

    def _is_own_cluster(self, cluster_id: str) -> bool:
        return bool(cluster_id) and self._directory.cluster_id in ("", cluster_id)

    def _follow_member(self, node: str, incarnation: int, address: str) -> None:
        """Accepts a new address, unless another process of that node is newer or still online."""
        core, before = self._core, self._directory.table.peers.get(node, address)
        if before == address or self._directory.layout is None:
            return
        current = core.inbound.incarnations.highest_seen(node)
        is_online = node in core.membership.online_peers()
        if incarnation == current or (incarnation > current and not is_online):
            core.log.warning("peer address changed", peer=node, before=before, now=address)
            self._directory.record_address(node, address)


def _is_routable(address: str) -> bool:
    return not address.startswith(f"{LOCAL_HOST}:")
