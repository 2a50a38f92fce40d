"""Connects this node's lock server (the `locks` package) to the network and to membership.

A restarted server skips recovery once it has seen every peer recovering since its own start: all servers are then
new, so no earlier lock can have a quorum. The first server to notice opens before the others have seen it
recovering, so it keeps publishing a digest of the processes that it had seen. A peer with the same digest counts it
as new too.

The peers' tables shorten a recovery only while the lock servers are not changing (node.cluster.layout.voters).
"""

from __future__ import annotations

import asyncio
import contextlib
import zlib

import locks.server
from locks.messages import Reply, Request
from locks.messages import decode as decode_message
from locks.messages import encode as encode_message
from locks.server_driver import LockServerDriver
from locks.table import LockTable
from node.base.errors import TargetFailed
from node.base.limits import LOCK_LEASE_S, LOCK_TABLE_ENTRIES
from node.cluster.rpc.client import PeerClient
from node.cluster.rpc.methods import RpcMethod
from node.cluster.state.membership import Membership, PeerStatus
from node.cluster.state.topology import Topology
from node.runtime.interfaces import Clock

LOCK_TICK_S = 0.1
LOCK_WAITERS_PER_KEY = 256
LOCKS_RECOVERING = "locks_recovering"
# Heartbeat field: a digest of the processes that a server knew before it opened.
LOCKS_MET = "locks_met"
# Heartbeat fields: the range of the voters' revisions under which a node may hold locks,
VOTERS_OLDEST = "voters_oldest"
VOTERS_NEWEST = "voters_newest"
# and the revision before which it has granted and renewed nothing for a lease.
VOTERS_SETTLED = "voters_settled"


class LockServer:
    """Runs this node's share of the distributed lock service, including its recovery after a restart."""

    def __init__(
        self,
        topology: Topology,
        incarnation: int,
        clock: Clock,
        membership: Membership,
        peers: PeerClient,
    ) -> None:
        self._me = me = topology.me
        # Recovery concerns the locks from before the start, so these three do not follow later changes.
        self._first_revision = topology.voters_revision
        self._others = tuple(node for node in topology.lock_servers if node != me)
        # Releases go only to voters. Any other node would keep the locks that it adopted, so it waits a lease instead.
        has_vote = not topology.has_layout or me in topology.lock_servers
        self._sources = self._others if has_vote else ()
        # A member without a vote keeps its locks while all servers restart.
        self._may_skip_recovery = not topology.has_layout or {*topology.nodes} <= {
            *topology.lock_servers
        }
        self._clock = clock
        self._membership = membership
        self.table = LockTable(
            clock.monotonic(),
            incarnation,
            LOCK_LEASE_S,
            peers=self._others,
            writes_only=True,
            max_entries=LOCK_TABLE_ENTRIES,
            max_waiters=LOCK_WAITERS_PER_KEY,
        )
        self._driver = LockServerDriver(locks.server.LockServer(self.table), clock)
        self.transport = PeerLockTransport(me, self, peers, clock)
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        self.refuse_revisions_before(self._first_revision)  # as the previous process may have
        if self._first_revision:
            self._membership.set_heartbeat_value(VOTERS_OLDEST, self._first_revision)
        self._membership.add_peer_status_listener(self._on_peer_status_change)
        for peer in self._membership.peer_states():
            # A peer that is still unseen when this server starts granting has been unresponsive longer than a
            # suspect.
            self._driver.set_suspected(peer.name, peer.status is not PeerStatus.UP)
        if self._may_skip_recovery and not self._others:
            self.table.skip_recovery()
            # The nodes of a later pool read this.
            self._membership.set_heartbeat_value(LOCKS_RECOVERING, 0)
            return
        self._membership.set_heartbeat_value(LOCKS_RECOVERING, 1)
        loop = asyncio.get_running_loop()
        recovery = self._driver.recover(
            self.transport, self._sources, self._me, has_same_servers=self._has_same_servers
        )
        self._tasks = [
            loop.create_task(recovery),
            loop.create_task(self._skip_recovery_if_all_restarted()),
        ]

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task
        self._driver.close()

    def apply_voters_revision(self, revision: int) -> None:
        if revision:
            self._membership.set_heartbeat_value(VOTERS_NEWEST, revision)
            self.refuse_revisions_before(revision - 1)

    def refuse_revisions_before(self, revision: int) -> None:
        server = self._driver.server
        server.oldest_revision = max(server.oldest_revision, revision)

    def report_settled(self, revision: int) -> None:
        """Publishes that this node has neither requested nor granted a lock under an older revision for a lease."""
        self._membership.set_heartbeat_value(VOTERS_OLDEST, revision)
        self._membership.set_heartbeat_value(VOTERS_SETTLED, revision)

    def _has_same_servers(self) -> bool:
        """Peers that are not up do not count, because this server would revoke their locks anyway."""
        return all(
            peer.versions.get(name, 0) == self._first_revision
            for peer in self._membership.peer_states()
            if peer.status is PeerStatus.UP and LOCKS_RECOVERING in peer.versions
            for name in (VOTERS_OLDEST, VOTERS_NEWEST)
        )

    async def handle_request(self, message: Request) -> Reply:
        """Returns the server's reply. A queued request gets it by the deadline in the message."""
        answer = self._handle(message)
        return await answer if isinstance(answer, asyncio.Future) else answer

    def handle_encoded_request(self, data: bytes) -> Reply | asyncio.Future[Reply]:
        return self._handle(decode_lock_request(data))

    def handle_one_way_request(self, data: bytes) -> None:
        self._handle(decode_lock_request(data))

    def _handle(self, request: Request) -> Reply | asyncio.Future[Reply]:
        return self._driver.handle(request)

    def collect_table(self) -> LockTable:
        """Returns the table for inspection, with the locks that workers have granted."""
        return self.table

    def count_locks(self) -> int:
        return self.table.size

    async def _skip_recovery_if_all_restarted(self) -> None:
        seen: set[str] = set()
        digest = 0
        while self.table.recovering:
            digest = self._hash_server_incarnations()
            for peer in self._others:
                state = self._membership.peer_state(peer)
                recovering = state.versions.get(LOCKS_RECOVERING) == 1
                if state.status is PeerStatus.UP and (
                    recovering or state.versions.get(LOCKS_MET) == digest
                ):
                    seen.add(peer)
            if self._may_skip_recovery and seen.issuperset(self._others):
                self.table.skip_recovery()
                break
            await self._clock.sleep(LOCK_TICK_S)
        self._membership.set_heartbeat_value(LOCKS_MET, digest)
        self._membership.set_heartbeat_value(LOCKS_RECOVERING, 0)

    def _hash_server_incarnations(self) -> int:
        """Returns a digest of all lock servers' incarnations, equal on nodes that know the same ones."""
        known = {peer: self._membership.peer_state(peer).incarnation for peer in self._others}
        known[self._me] = self._membership.incarnation
        return zlib.crc32(repr(sorted(known.items())).encode())

    def _on_peer_status_change(self, peer: str, _old: PeerStatus, new: PeerStatus) -> None:
        self._driver.set_suspected(peer, new in (PeerStatus.SUSPECT, PeerStatus.DEAD))
        incarnation = self._membership.peer_state(peer).incarnation
        if new is PeerStatus.UP and incarnation:
            self._driver.set_incarnation(peer, incarnation)


class PeerLockTransport:
    """Implements `LockTransport`: calls the local server directly and the others by RPC."""

    def __init__(self, me: str, server: LockServer, peers: PeerClient, clock: Clock) -> None:
        self._me = me
        self._server = server
        self._peers = peers
        self._clock = clock

    async def call(self, server: str, message: Request, timeout_s: float) -> Reply:
        if server == self._me:
            return await asyncio.wait_for(self._server.handle_request(message), timeout_s)
        deadline = self._clock.monotonic() + timeout_s
        data = await self._peers.call(
            server, RpcMethod.LOCK, encode_message(message), deadline=deadline
        )
        reply = decode_message(data)
        if isinstance(reply, Request):
            raise TargetFailed(f"{server} responded to a lock request with a request")
        return reply


def decode_lock_request(data: bytes) -> Request:
    message = decode_message(data)
    if not isinstance(message, Request):
        raise TargetFailed("expected a lock request, received a reply")
    return message
